"""Converts read rounds and their replies to bytes and back. peer.proto has the layout.

A single get waits for four conversions, so they need no protobuf objects. Protobuf makes the few bytes that
turn the numbers into an envelope, once for each size.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Final

from holdfast_raft.transport.handshake_codec import WireError
from holdfast_raft.transport.messages import ReadRound, ReadRoundReply
from holdfast_raft.v1 import peer_pb2 as pb

NUMBER_BYTES: Final = 8
HEAD_BYTES: Final = 5
"""The size of the header before the numbers in an envelope with one small round."""
_SMALL_NUMBERS_MAX: Final = 15  # with more, the lengths in the head take two bytes
_new = tuple.__new__  # makes a named tuple in half the time of its constructor


def _head(field: str, count: int) -> bytes:
    size_bytes = count * NUMBER_BYTES
    envelope = pb.Envelope()
    setattr(envelope.messages.add(), field, bytes(size_bytes))
    return envelope.SerializeToString()[:-size_bytes]


@lru_cache(512)
def _packer(field: str, count: int) -> Callable[..., bytes]:
    head = _head(field, count)
    return partial(struct.Struct(f"<{len(head)}s{count}Q").pack, head)


def encode_round(message: ReadRound | ReadRoundReply) -> bytes:
    """Encodes a round or its reply as an envelope of its own."""
    if isinstance(message, ReadRound):
        nonce, led, followed = message
        return _packer("read_round", 2 + len(led) + len(followed))(nonce, len(led), *led, *followed)
    nonce, confirmed, others, indexes = message
    numbers = [nonce, len(confirmed), len(others), *confirmed, *others, *indexes]
    return _packer("read_round_reply", len(numbers))(*numbers)


def read_round(data: bytes) -> ReadRound:
    """Decodes a ReadRound. Raises WireError if it is malformed."""
    try:
        nonce, count, *rows = struct.unpack(f"<{len(data) // NUMBER_BYTES}Q", data)
    except struct.error, ValueError:
        raise WireError(f"a read round of {len(data)} bytes") from None
    if count > len(rows) or count % 2 or len(rows) % 2:
        raise WireError("a read round with an incomplete row")
    return _new(ReadRound, (nonce, rows[:count], rows[count:]))


def read_reply(data: bytes) -> ReadRoundReply:
    """Decodes a ReadRoundReply. Raises WireError if it is malformed."""
    try:
        nonce, confirmed, others, *rows = struct.unpack(f"<{len(data) // NUMBER_BYTES}Q", data)
    except struct.error, ValueError:
        raise WireError(f"a reply to a read round of {len(data)} bytes") from None
    end = confirmed + others
    if end > len(rows) or others % 2 or (len(rows) - end) % 3:
        raise WireError("a reply to a read round with an incomplete row")
    return _new(ReadRoundReply, (nonce, rows[:confirmed], rows[confirmed:end], rows[end:]))


READERS: Final[dict[str, Callable[[bytes], ReadRound | ReadRoundReply]]] = {
    "read_round": read_round,
    "read_round_reply": read_reply,
}
"""The decoders of rounds and replies, by protobuf field name."""

SMALL_READERS: Final = {
    (_head(field, count), HEAD_BYTES + count * NUMBER_BYTES): reader
    for field, reader in READERS.items()
    for count in range(1, _SMALL_NUMBERS_MAX + 1)
}
"""The decoders of envelopes that hold only one small round, by header and size."""
