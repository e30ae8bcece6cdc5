"""A gateway without ports, for its tests and those of its links."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any

from holdfast.errors import HoldfastError
from holdfast.shardmap import Shard, ShardMap
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.monitoring.metrics import Traffic
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node.shard_routing import Routing
from holdfast_node.requests.call import Call
from holdfast_node.requests.caller import Credentials
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.request import Success
from holdfast_node.rpc.cache import unary

from tests.unit.holdfast_node.scripted import WALL_MS, Replica1


class Node:
    """Node 1 of a cluster with one shard. replica: its own, if it has one."""

    def __init__(self, entry: Shard, replica: Replica1 | None = None) -> None:
        self._replica = replica
        time, start = asyncio.get_running_loop().time, replica.clock.now if replica else 0.0
        self.context = NodeContext(
            cluster_id="test",
            node=1,
            routing=Routing[Any](ShardMap(1, (entry,)), [replica.shard] if replica else ()),
            traffic=Traffic(),
            now=lambda: start + time(),
            wall_ms=lambda: WALL_MS,
            address_of=lambda node: f"node:{node}",
        )
        self.channels = Forwarder()
        self.gateway = Gateway(self.context, self.channels)

    @property
    def in_flight(self) -> tuple[int, int]:
        """Operations and bytes."""
        return self.context.traffic.in_flight_operations, self.context.traffic.in_flight_bytes

    def call(self, timeout_s: float = 30.0) -> Call:
        return Call(self.context.caller(Credentials()), self.context.now(), timeout_s)

    async def ask(self, request: Any, call: Call | None = None) -> Success:
        if isinstance(request, pb.GetRequest):
            asked, _, key = unary.get_of(request.SerializeToString())
            return await self.gateway.ask(asked, call or self.call(), key)
        return await self.gateway.ask(unary.decode_request(request), call or self.call())

    async def commit(self) -> None:
        """Commits the writes that have been asked for. Needs simulated time."""
        await asyncio.sleep(0.001)
        self._replica.turn()
        self._replica.group.committed()


async def outcome_of(call: Awaitable[Any]) -> Any:
    """The result of a call, or the reason and the outcome of its error."""
    try:
        return await call
    except HoldfastError as error:
        return error.reason, error.outcome
