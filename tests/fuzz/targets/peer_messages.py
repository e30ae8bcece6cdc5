"""Envelopes between nodes: WireError, or messages that survive encoding and decoding."""

from __future__ import annotations

import struct
from contextlib import nullcontext
from functools import partial

from holdfast_raft.transport.codec import decode, encode
from holdfast_raft.transport.handshake_codec import WireError, goodbye_in
from holdfast_raft.v1 import peer_pb2 as pb

from tests.fuzz.protobufs import filled

ROWS = {
    "appends": {"heads": [1, 2, 3, 2, 3, 1], "commands": [b"a"]},
    "appends_reply": {"rows": [1, 2, 4, 0]},
    "read_round": struct.pack("<6Q", 1, 2, 1, 2, 3, 2),
    "read_round_reply": struct.pack("<9Q", 1, 1, 2, 1, 2, 3, 3, 2, 4),
}
SEEDS = [
    pb.Envelope(messages=[filled(pb.Message(group=1, term=2), kind.name)]).SerializeToString()
    for kind in pb.Message.DESCRIPTOR.oneofs_by_name["kind"].fields
    if kind.name not in ROWS
] + [pb.Envelope(messages=[{name: rows}]).SerializeToString() for name, rows in ROWS.items()]


def check(data: bytes) -> bool:
    try:
        messages = [] if goodbye_in(data) else decode(data)
    except WireError:
        return False
    for message in messages:
        assert decode(encode(message)) == [message]
    return True


running = partial(nullcontext, check)
