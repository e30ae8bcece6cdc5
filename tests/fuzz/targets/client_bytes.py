"""Bytes at the gRPC port, in several parts: no error in the log, and nothing is left of the client."""

from __future__ import annotations

import asyncio
from functools import partial

from holdfast._shared.network.direct import OPENING, framed
from holdfast.v1 import cache_pb2 as pb

from bench import raw_http2 as h2
from bench.raw_http2 import call_block, frame, headers, message
from tests.fuzz.protobufs import pack, unpack
from tests.fuzz.served import in_loop, observed
from tests.observed_node import ObservedNode

PARTS_MAX = 20
PASSES = 20
"""Of the loop, for the answers. The input may end within a frame, so no ping can ask for them."""
_CHECK, _WATCH = (call_block(f"/grpc.health.v1.Health/{name}") for name in ("Check", "Watch"))
_HELLO = pb.StreamRequest(hello={"session": bytes(16)}).SerializeToString()
_PADDED, _PRIORITY = 8, 32
SEEDS = [
    pack(h2.preface(), headers(1, _CHECK), h2.data(1, message(b"")), frame(h2.GOAWAY, payload=bytes(8))),
    pack(h2.preface(window=1), headers(1, _WATCH), h2.data(1, message(b"")), h2.grant(1, 9), h2.reset(3)[:5]),
    pack(
        h2.preface(),
        frame(h2.SETTINGS, h2.ACK) + frame(h2.PING, payload=bytes(8)),
        headers(1, _CHECK) + h2.reset(1),
        frame(h2.HEADERS, _PRIORITY, 3, bytes(5) + _CHECK[:9]),
        frame(h2.CONTINUATION, h2.END_HEADERS, 3, _CHECK[9:]),
        frame(h2.DATA, _PADDED, 3, b"\2" + message(b"") + bytes(2)),
        frame(h2.HEADERS, h2.END_HEADERS | h2.END_STREAM, 3, h2.block({"trailer": "1"})),
    ),
    pack(
        h2.preface(),
        headers(1, call_block("/holdfast.v1.Cache/Stream")),
        h2.data(1, message(_HELLO) + message(bytes(2000))[:1500], ends=False),
        frame(h2.HEADERS, h2.END_HEADERS | h2.END_STREAM, 3, b"\x82\x86\x84\x41\x01a"),  # GET /, indexed
    ),
    pack(framed(OPENING), framed(_HELLO), framed(pb.StreamRequest(ping=True).SerializeToString())),
]


async def check(node: ObservedNode, data: bytes) -> bool:
    client = await node.connect(b"")
    client.answers = False
    for part in unpack(data)[:PARTS_MAX]:
        client.send(part)
        await asyncio.sleep(0)
    for _ in range(PASSES):
        await asyncio.sleep(0)
    connection = node.connection_of(client)
    is_accepted = bool(connection and connection.direct) or any(r.blocks for r in client.responses.values())
    for _ in range(len(data) % 6 if connection else 0):
        connection.check()
    await node.forget_clients()
    return is_accepted and not any(goaway.code for goaway in client.goaways)


running = partial(in_loop, observed, check)
