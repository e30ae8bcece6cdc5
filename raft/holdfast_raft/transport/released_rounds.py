"""Converts read rounds to and from the messages that programs below feature level 6 know.

There, the rows of a leader are a Confirm, and each row of a follower is an IndexRequest of its own. The
replies arrive one by one, as parts of the reply to a round. A nonce is the counter of a Confirm, with the id
of the asking process above its 64 bits.
"""

from __future__ import annotations

from typing import Final

from holdfast_raft.transport.messages import Hurry, PeerMessage, RaftMessage, ReadRound, ReadRoundReply
from holdfast_raft.v1 import peer_pb2 as pb

_COUNTER_END: Final = 1 << 64


def encode_released(message: ReadRound | ReadRoundReply) -> bytes:
    """Encodes a round or its reply as an envelope of the equivalent older messages."""
    envelope = pb.Envelope()
    add = envelope.messages.add
    boot, counter = divmod(message.nonce, _COUNTER_END)
    if isinstance(message, ReadRound):
        if message.led:
            groups = [pb.GroupTerm(group=group, term=term) for group, term in _rows(message.led, 2)]
            add(confirm=pb.Confirm(boot=boot, counter=counter, groups=groups))
        for group, term in _rows(message.followed, 2):
            add(group=group, term=term, index_request=pb.IndexRequest(request=counter))
    else:
        if message.confirmed or message.others:
            others = [pb.HigherTerm(group=group, term=term) for group, term in _rows(message.others, 2)]
            reply = pb.ConfirmReply(boot=boot, counter=counter, groups=message.confirmed, others=others)
            add(confirm_reply=reply)
        for group, term, index in _rows(message.indexes, 3):
            add(group=group, term=term, index_reply=pb.IndexReply(request=counter, ok=index > 0, index=index))
    return envelope.SerializeToString()


def _rows(numbers: list[int], width: int) -> list[list[int]]:
    return [numbers[at : at + width] for at in range(0, len(numbers), width)]


def _read_confirm(wire: pb.Message) -> PeerMessage:
    confirm = wire.confirm
    led = [number for row in confirm.groups for number in (row.group, row.term)]
    return ReadRound(confirm.boot * _COUNTER_END + confirm.counter, led, [])


def _read_confirm_reply(wire: pb.Message) -> PeerMessage:
    reply = wire.confirm_reply
    others = [number for row in reply.others for number in (row.group, row.term)]
    return ReadRoundReply(reply.boot * _COUNTER_END + reply.counter, reply.groups[:], others, [])


def _read_index_request(wire: pb.Message) -> PeerMessage:
    if nonce := wire.index_request.request:
        return ReadRound(nonce, [], [wire.group, wire.term])
    return RaftMessage(wire.group, wire.term, Hurry())


def _read_index_reply(wire: pb.Message) -> PeerMessage:
    reply = wire.index_reply
    return ReadRoundReply(reply.request, [], [], [wire.group, wire.term, reply.index if reply.ok else 0])


READERS: Final = {
    "confirm": _read_confirm,
    "confirm_reply": _read_confirm_reply,
    "index_request": _read_index_request,
    "index_reply": _read_index_reply,
}
"""The decoders of the older messages, by message kind."""
