"""What other gRPC clients and proxies send, and the moments of a stop that real ones meet only by chance."""

from __future__ import annotations

import asyncio
import gzip
import socket
from contextlib import asynccontextmanager

import ngh2
import pytest
from holdfast_node.config import split_address
from holdfast_node.network import server

from tests.one_node import config_of, one_node
from tests.waiting import waiting_until

pytestmark = pytest.mark.slow

EMPTY = bytes(5)
PING, PONG = b"\0\0\x08\x06\0\0\0\0\0", b"\0\0\x08\x06\1\0\0\0\0"  # the headers of their frames
HEADERS = {
    ":method": "POST",
    ":scheme": "http",
    ":path": "/grpc.health.v1.Health/Check",
    ":authority": "localhost",
    "content-type": "application/grpc",
    "te": "trailers",
}
OK, NOT_GRPC = ("200", "0"), ("415", "13")
GZIP = {"grpc-encoding": "gzip"}
PACKED = gzip.compress(b"")
# What differs from a plain request: headers and DATA frames. Then the HTTP status and the gRPC status.
REQUESTS = {
    "+proto": ({"content-type": "application/grpc+proto"}, [EMPTY], OK),
    "a parameter": ({"content-type": "application/grpc;charset=utf-8"}, [EMPTY], OK),
    "gRPC-Web": ({"content-type": "application/grpc-web+proto"}, [EMPTY], NOT_GRPC),
    "JSON": ({"content-type": "application/grpc+json"}, [EMPTY], NOT_GRPC),
    "no te": ({"te": None}, [EMPTY], OK),
    "a length": ({"content-length": "5"}, [EMPTY], OK),
    "host": ({":authority": None, "host": "localhost"}, [EMPTY], OK),
    "a socket's path": ({":authority": "var%2Flib%2Fadmin.sock"}, [EMPTY], OK),
    "an empty last frame": ({}, [EMPTY, b""], OK),
    "a split prefix": ({}, [EMPTY[:2], EMPTY[2:]], OK),
    "the longest timeout": ({"grpc-timeout": "99999999H"}, [EMPTY], OK),
    "nanoseconds": ({"grpc-timeout": "60000000000n"}, [EMPTY], OK),
    "gzip, not used": (GZIP, [EMPTY], OK),
    "gzip of nothing": (GZIP, [b"\1" + len(PACKED).to_bytes(4) + PACKED], OK),
    "nothing, flagged as gzip": (GZIP, [b"\1\0\0\0\0"], OK),
}


class Client:
    """Connects, and sends nothing before its first call. Like nginx, it allows no table of headers."""

    def __init__(self, address: str) -> None:
        self.socket = socket.create_connection(split_address("address", address))
        self.socket.setblocking(False)
        self.h2 = ngh2.Connection(ngh2.Role.CLIENT)
        self.h2.initiate_connection({1: 0})
        self.events = []

    async def exchange(self) -> bool:
        """Returns whether the node may send more."""
        loop = asyncio.get_running_loop()
        await loop.sock_sendall(self.socket, self.h2.data_to_send())
        if data := await loop.sock_recv(self.socket, 65536):
            self.h2.receive_data(data)
            self.events += self.h2.events()
        return bool(data)

    async def call(self, changes: dict, frames: list[bytes]) -> tuple[str, str]:
        headers = sorted({**HEADERS, **changes}.items())  # those with a colon come first
        stream = self.h2.send_request([(name.encode(), value.encode()) for name, value in headers if value])
        for number, frame in enumerate(frames, 1):
            self.h2.send_data(stream, frame, end_stream=number == len(frames))
            self.socket.send(self.h2.data_to_send())
        self.events.clear()
        async with waiting_until("the stream is closed"):
            while not self.has_seen(ngh2.StreamClosed):
                assert await self.exchange(), "the node has closed the connection"
        fields = dict(field for event in self.events for field in getattr(event, "headers", ()))
        return fields.get(b":status", b"").decode(), fields.get(b"grpc-status", b"").decode()

    def has_seen(self, kind: type) -> bool:
        return any(isinstance(event, kind) for event in self.events)


@asynccontextmanager
async def connected(folder):
    """Gives a client, and a function that begins the stop of the node and waits until its port is closed."""
    config, ready, stopping = config_of(folder), asyncio.Event(), asyncio.Event()

    async def serve() -> None:
        async with one_node(config):
            ready.set()
            await stopping.wait()

    async def stop() -> None:
        stopping.set()
        async with waiting_until("the port is closed"):
            while True:
                with socket.socket() as probe:
                    if probe.connect_ex(split_address("address", config.address)):
                        return
                await asyncio.sleep(0.001)

    node = asyncio.create_task(serve())
    await ready.wait()
    try:
        client = Client(config.address)
        with client.socket:
            yield client, stop
    finally:
        stopping.set()
        await node


def test_requests_of_other_clients_are_understood(tmp_path):
    """Only other protocols are refused: their clients could not read the response to a write."""

    async def run():
        async with connected(tmp_path) as (client, _):
            return {
                name: await client.call(changes, frames) for name, (changes, frames, _) in REQUESTS.items()
            }

    assert asyncio.run(run()) == {name: outcome for name, (*_, outcome) in REQUESTS.items()}


def test_a_connection_from_before_a_stop_gets_its_first_call(tmp_path, monkeypatch):
    """A proxy that has connected counts its request as sent, and does not try another node."""
    monkeypatch.setattr(server, "DRAIN_S", 30)

    async def run():
        async with connected(tmp_path) as (client, stop):
            await stop()
            assert await client.call({}, [EMPTY]) == OK
            assert client.has_seen(ngh2.GoAwayReceived)

    asyncio.run(run())


def test_a_stop_resets_no_connection(tmp_path, monkeypatch):
    """A client still sends frames while it reads its last responses. A reset would discard those."""
    monkeypatch.setattr(server, "GRACE_S", 30)

    async def run():
        async with connected(tmp_path) as (client, stop):
            assert await client.call({}, [EMPTY]) == OK
            await stop()
            while data := await asyncio.get_running_loop().sock_recv(client.socket, 65536):
                if PING in data:
                    client.socket.send(PONG + data.partition(PING)[2][:8])
            for _ in range(20):
                client.socket.send(PING + bytes(8))
                await asyncio.sleep(0)

    asyncio.run(run())
