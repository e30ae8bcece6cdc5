"""One node in the test's own loop, with a view of its connections and of what it counts for them."""

from __future__ import annotations

import asyncio
import itertools
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import grpc
import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast_node.config import Config
from holdfast_node.network.connection import Connection
from holdfast_node.network.server import Server

from bench.raw_http2 import RawClient, preface
from tests.one_node import led, one_node

WITHIN_S = 30


async def reached(is_reached: Callable[[], object]) -> None:
    """Waits for a state of the node. Raises TimeoutError."""
    async with asyncio.timeout(WITHIN_S):
        for passes in itertools.count():
            if is_reached():
                return
            await asyncio.sleep(0 if passes < 100 else 0.005)


class ObservedNode:
    def __init__(self, address: str, server: Any, channel: grpc.aio.Channel) -> None:
        self.address = address
        self.server = server
        self.port = server._main
        self.stub: Any = CacheStub(channel)
        self._clients: list[RawClient] = []

    async def connect(self, first: bytes = preface(), tls: ssl.SSLContext | None = None) -> RawClient:
        """A client that `forget_clients` closes."""
        self._clients.append(await RawClient.connect(self.address, first, tls))
        return self._clients[-1]

    def connection_of(self, client: RawClient) -> Connection | None:
        """The node's side of a connection."""
        peer = "ipv4:{}:{}".format(*client.name)
        return next((c for c in itertools.chain(*self.server._slots) if c.credentials.peer == peer), None)

    async def check(self, client: RawClient, times: int = 1) -> None:
        """Does what the node's timer does for a client that answers."""
        for _ in range(times):
            await client.settle()
            self.connection_of(client).check()
        await client.settle()

    def counters(self) -> dict[str, int]:
        """Those that are not zero."""
        context = self.server._context
        counters = {
            "calls": self.port.calls.open,
            "streaming": self.port.calls.streaming,
            "received": self.port.received.bytes,
            "evictable": len(self.port.received._since),
            "untaken": self.port.untaken.bytes,
            "unsent": context.unsent.bytes + context.unsent.stalled_bytes,
            "streams": context.traffic.streams,
            "in flight": context.traffic.in_flight_bytes + context.traffic.in_flight_operations,
            "connections": sum(self.connection_of(client) is not None for client in self._clients),
        }
        return {name: count for name, count in counters.items() if count}

    async def serve_another(self) -> None:
        """An ordinary caller writes and reads."""
        key, value = pb.Key(key_text="another"), b"v" * 4000
        await self.stub.Put(pb.PutRequest(key=key, put={"value": value}))
        assert (await self.stub.Get(pb.GetRequest(key=key))).item.value == value

    async def forget_clients(self) -> None:
        """Closes the raw clients. Then the node must hold nothing for them."""
        for client in self._clients:
            client.abort()
        try:
            await reached(lambda: not self.counters())
        except TimeoutError:
            raise AssertionError(f"the node still counts {self.counters()}") from None
        finally:
            self._clients.clear()


@asynccontextmanager
async def observed_node(config: Config) -> AsyncIterator[ObservedNode]:
    """Runs the node until its shard has a leader."""
    servers, opened = [], Server.open

    def observing(server: Server, *arguments: Any, **named: Any) -> None:
        servers.append(server)
        opened(server, *arguments, **named)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Server, "open", observing)
        async with one_node(config) as channel:
            patch.undo()
            await led(channel)
            node = ObservedNode(config.address, servers[0], channel)
            yield node
            await node.forget_clients()
