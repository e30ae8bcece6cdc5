"""One call in valid HTTP/2, with any headers and DATA frames: it ends, and its connection goes on.

The parts of an input are the method, the headers as lines, and the frames.
"""

from __future__ import annotations

import gzip
import zlib
from functools import partial

from holdfast.v1 import cache_pb2 as pb

from bench import raw_http2 as h2
from bench.raw_http2 import message
from tests.fuzz.protobufs import pack, unpack
from tests.fuzz.served import in_loop, observed
from tests.observed_node import ObservedNode

HEADERS_MAX = 50
_PATHS = ["/holdfast.v1.Cache/Get", "/holdfast.v1.Cache/Stream", "/grpc.health.v1.Health/Check", "/unknown"]
_GET = pb.GetRequest(key={"key": b"k" * 1020}).SerializeToString()
_HELLO = pb.StreamRequest(hello={"session": bytes(16)}).SerializeToString()
_ZIPPED = message(gzip.compress(_HELLO, mtime=0), 1)
SEEDS = [
    pack(b"\0", b"grpc-timeout=5S\nauthorization=Bearer a", message(_GET)[:3], message(_GET)[3:]),
    pack(b"\0", b"grpc-encoding=deflate\ngrpc-previous-rpc-attempts=1", message(zlib.compress(_GET), 1)),
    pack(
        b"\1", b"grpc-encoding=gzip\ngrpc-timeout=5000m", _ZIPPED + message(_HELLO)[:7], message(_HELLO)[7:]
    ),
    pack(b"\2", b"content-type=application/grpc+proto\n:method=POST\nholdfast-forwarded=1", message(b"")),
]


async def check(node: ObservedNode, data: bytes) -> bool:
    method, lines, *frames = [*unpack(data), b""]
    pairs = (line.partition(b"=") for line in lines.split(b"\n")[:HEADERS_MAX] if line)
    fields = {name.decode("latin-1"): value for name, _, value in pairs if name != b":path"}
    client = await node.connect()
    try:
        number = client.start(h2.call_block(_PATHS[sum(method) % len(_PATHS)], fields))
        client.send(*(h2.data(number, each, ends=False) for each in frames[:-1]), h2.data(number, b""))
        response = await client.response(number)
        await client.settle()
        assert (client.goaways, client.is_closed) == ([], False)
    finally:
        await node.forget_clients()
    return response.reset is None and response.fields[":status"] == "200" and response.status == 0


running = partial(in_loop, observed, check)
