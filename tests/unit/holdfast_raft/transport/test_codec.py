"""The conversion of messages between nodes to bytes and back."""

from __future__ import annotations

import contextlib
import struct
from typing import get_args, get_type_hints

import pytest
from holdfast_raft.transport import messages as m
from holdfast_raft.transport.codec import decode, encode
from holdfast_raft.transport.handshake_codec import (
    Goodbye,
    Hello,
    WireError,
    decode_greeting,
    encode_goodbye,
    encode_hello,
    goodbye_in,
)
from holdfast_raft.v1 import peer_pb2 as pb
from hypothesis import given
from hypothesis import strategies as st

U64 = st.integers(0, 2**64 - 1)
U32 = st.integers(0, 2**32 - 1)
FLAG = st.booleans()
DATA = st.binary(max_size=40)
PAIRS = st.lists(st.tuples(U64, U64), max_size=3).map(tuple)
NUMBERS = st.lists(U64, max_size=3).map(tuple)


def rows(width: int) -> st.SearchStrategy[list[int]]:
    return st.integers(0, 3).flatmap(lambda n: st.lists(U64, min_size=n * width, max_size=n * width))


BODIES = {
    m.Append: st.builds(m.Append, U64, U64, U64, st.lists(st.tuples(U64, DATA), max_size=3).map(tuple)),
    m.AppendReply: st.builds(m.AppendReply, FLAG, U64),
    m.Vote: st.builds(m.Vote, U64, U64, FLAG),
    m.VoteReply: st.builds(m.VoteReply, FLAG),
    m.PreVote: st.builds(m.PreVote, U64, U64, U64),
    m.PreVoteReply: st.builds(m.PreVoteReply, U64, FLAG),
    m.TermNotice: st.builds(m.TermNotice),
    m.MatchNotice: st.builds(m.MatchNotice, U64),
    m.TimeoutNow: st.builds(m.TimeoutNow),
    m.SnapshotChunk: st.builds(m.SnapshotChunk, U64, U64, U64, U32, DATA, FLAG),
    m.SnapshotReply: st.builds(m.SnapshotReply, U64, U32, FLAG, FLAG),
    m.Hurry: st.builds(m.Hurry),
    m.GroupPayload: st.builds(m.GroupPayload, DATA),
    m.ReplicaRetired: st.builds(m.ReplicaRetired),
    m.ReplicaCreated: st.builds(m.ReplicaCreated),
    m.CopyPull: st.builds(m.CopyPull, U64, U64, U64, U32, U32, U32),
    m.CopyChunk: st.builds(m.CopyChunk, U64, U64, U64, U32, U32, DATA, FLAG, U64, U64),
    m.CopyEntries: st.builds(
        m.CopyEntries, U64, U64, U64, st.lists(st.tuples(U64, DATA), max_size=3).map(tuple), U64, U64, FLAG
    ),
    m.CopyRefused: st.builds(m.CopyRefused, U64, st.text(max_size=20)),
}
BEATS = st.lists(st.builds(m.Heartbeat, U64, U64, U64, U32), max_size=3)


def heartbeats(
    times: tuple[int, int, int], beats: list[m.Heartbeat], leased: tuple[int, ...]
) -> m.Heartbeats:
    return m.Heartbeats(*times, *(zip(*beats, strict=True) if beats else [()]), leased=leased)


def appends(rows: list[tuple[tuple[int, ...], list[bytes]]]) -> m.Appends:
    heads = [number for head, commands in rows for number in (*head, len(commands))]
    return m.Appends(heads, [command for _, commands in rows for command in commands])


NODE_MESSAGES = {
    m.RaftMessage: st.builds(m.RaftMessage, U64, U64, st.one_of(*BODIES.values())),
    m.Heartbeats: st.builds(heartbeats, st.tuples(U64, U64, U64), BEATS, NUMBERS),
    m.Appends: st.lists(st.tuples(st.tuples(*[U64] * 5), st.lists(DATA, max_size=3)), max_size=3).map(
        appends
    ),
    m.AppendsReply: st.builds(m.AppendsReply, st.lists(U64, min_size=8, max_size=8)),
    m.HeartbeatReplies: st.builds(m.HeartbeatReplies, U64, U64, U64, NUMBERS, PAIRS, U32, U32, st.booleans()),
    m.Commits: st.builds(m.Commits, U64, st.lists(st.tuples(U64, U64, U64), max_size=3).map(tuple)),
    m.ReadRound: st.builds(m.ReadRound, U64, rows(2), rows(2)),
    m.ReadRoundReply: st.builds(m.ReadRoundReply, U64, rows(1), rows(2), rows(3)),
    m.NodePayload: st.builds(m.NodePayload, DATA),
}
HELLO = Hello("blue", 2, 2**63 + 7, "127.0.0.1:8101", "0.1.0", 4711, "a", 99)


def zero(kind: type) -> object:
    """A value of this type whose fields are all empty."""
    empty = {int: 0, bool: False, bytes: b"", str: "", list[int]: [], list[bytes]: []}
    return kind(*(empty.get(note, ()) for note in get_type_hints(kind).values()))


def test_every_kind_of_message_is_covered_here():
    """A new kind of message in messages.py must be added here, and to the wire format."""
    assert set(BODIES) == set(get_args(m.MessageBody))
    assert set(NODE_MESSAGES) == set(get_args(m.PeerMessage))


@pytest.mark.slow
@given(st.lists(st.one_of(*NODE_MESSAGES.values()), max_size=5))
def test_joined_envelopes_contain_all_messages_in_order(said):
    assert decode(b"".join(encode(one) for one in said)) == said


@pytest.mark.parametrize("kind", BODIES, ids=lambda kind: kind.__name__)
def test_a_body_whose_fields_are_all_empty_keeps_its_kind(kind):
    message = m.RaftMessage(0, 0, zero(kind))
    assert decode(encode(message)) == [message]


@pytest.mark.parametrize(
    "kind", [kind for kind in NODE_MESSAGES if kind is not m.RaftMessage], ids=lambda kind: kind.__name__
)
def test_a_node_message_whose_fields_are_all_empty_keeps_its_kind(kind):
    message = zero(kind)
    assert decode(encode(message)) == [message]


@given(st.binary(max_size=60))
def test_any_bytes_decode_to_messages_or_raise_wire_error(data):
    for read in (decode, decode_greeting):
        with contextlib.suppress(WireError):
            read(data)


def test_an_unknown_kind_of_message_is_an_error():
    """It must not be skipped, because the receiver would miss a message in the middle."""
    future = pb.Envelope(messages=[pb.Message(group=1, term=1)]).SerializeToString()
    with pytest.raises(WireError, match="does not know"):
        decode(encode(m.RaftMessage(1, 1, m.ReplicaRetired())) + future)


def test_heartbeats_with_columns_of_different_lengths_are_an_error():
    """Otherwise groups would get the terms of other groups."""
    beats = pb.Heartbeats(groups=[1, 2], terms=[1, 1], commit_indexes=[5, 5], quorum_ages_ms=[3])
    with pytest.raises(WireError, match="columns"):
        decode(pb.Envelope(messages=[pb.Message(heartbeats=beats)]).SerializeToString())


@pytest.mark.parametrize(
    "message",
    [
        m.Appends([2, 1, 5, 1, 5], []),
        m.Appends([2, 1, 5, 1, 5, 2], [b"a"]),
        m.Appends([2, 1, 5, 1, 5, 1], [b"a", b"b"]),
        m.AppendsReply([2, 1, 5]),
        m.ReadRound(7, [2], []),
        m.ReadRound(7, [], [2, 1, 3]),
        m.ReadRoundReply(7, [], [2], []),
        m.ReadRoundReply(7, [], [], [2, 1]),
    ],
)
def test_rows_that_are_incomplete_or_do_not_fit_their_entries_are_an_error(message):
    """Otherwise groups would get the entries or the indexes of other groups."""
    with pytest.raises(WireError, match="row"):
        decode(encode(message))


def test_a_round_is_the_numbers_that_the_protocol_describes():
    """Also one that is too large to be read without protobuf."""
    for led in ([2, 5], [2, 5] * 100):
        encoded = encode(m.ReadRound(7, led, [3, 6]))
        (message,) = pb.Envelope.FromString(encoded).messages
        numbers = (7, len(led), *led, 3, 6)
        assert message.read_round == b"".join(number.to_bytes(8, "little") for number in numbers)
        assert decode(encoded) == [m.ReadRound(7, led, [3, 6])]


@pytest.mark.parametrize("field", ["read_round", "read_round_reply"])
@pytest.mark.parametrize("data", [b"", bytes(8), bytes(33), struct.pack("<4Q", 7, 4, 0, 2)])
def test_a_round_that_lacks_numbers_is_an_error(field, data):
    """The last one announces more of them than it has."""
    with pytest.raises(WireError, match="read round"):
        decode(pb.Envelope(messages=[{field: data}]).SerializeToString())


def test_a_hurry_is_an_empty_index_request():
    hurry = m.RaftMessage(2, 5, m.Hurry())
    request = pb.Envelope(messages=[{"group": 2, "term": 5, "index_request": {}}]).SerializeToString()

    assert encode(hurry) == request
    assert decode(request) == [hurry]


def test_a_hello_in_the_middle_is_an_error():
    """The sender's identity comes only once, at the start."""
    with pytest.raises(WireError, match="a hello after"):
        decode(encode(m.RaftMessage(1, 1, m.ReplicaRetired())) + encode_hello(HELLO))


def test_a_hello_is_decoded_unchanged():
    assert decode_greeting(encode_hello(HELLO)) == HELLO


def test_a_goodbye_is_decoded_unchanged_and_found_by_its_first_byte():
    """`goodbye_in` finds it between envelopes with messages."""
    said = Goodbye("why", closing=True, lasting=True, newest_epoch=7)
    assert decode_greeting(encode_goodbye(said)) == goodbye_in(encode_goodbye(said)) == said
    assert goodbye_in(encode(m.RaftMessage(1, 1, m.ReplicaRetired()))) is None


def test_a_hello_with_messages_is_an_error():
    """A hello is checked before the sender is accepted, so its envelope contains nothing else."""
    with pytest.raises(WireError, match="not a hello"):
        decode_greeting(encode_hello(HELLO) + encode(m.RaftMessage(1, 1, m.ReplicaRetired())))
