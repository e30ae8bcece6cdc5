"""A gateway without ports, for its tests and those of its links."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any

from holdfast._shared.link.group_clocks import GroupClocks
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast_node import limits
from holdfast_node.monitoring.metrics import Traffic
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node.shard_routing import Routing
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call, StatusError
from holdfast_node.requests.caller import Credentials
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.request import RequestBatch, Success
from holdfast_node.rpc.cache import unary
from holdfast_node.rpc.handlers import Handlers

from tests.unit.holdfast_node.scripted import ENTRY, WALL_MS, Replica1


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


LARGE = 200 * limits.KIB
KEY = pb.Key(key=b"k")
GET = pb.GetRequest(key=KEY)
PUT = pb.PutRequest(key=KEY, put=pb.Put(value=b"v"))
DONE = pb.Result(revision=5)
LOST = error(Reason.STOPPED, "connection lost", outcome=Outcome.UNKNOWN)


def shard(group: int, *nodes: int, leader: int = 0) -> Shard:
    replicas = tuple(Replica(node, f"node:{node}") for node in nodes)
    return Shard("default", KeyRange(b"", b""), group, 1, replicas, leader)


def not_leader(leader: int = 0) -> HoldfastError:
    return error(Reason.NOT_LEADER, "m", leader=f"node:{leader}" if leader else "")


class Peers:
    """The other nodes: each answers its outcomes in turn, the last one for ever. None: no answer."""

    def __init__(
        self, outcomes: dict[int, list[pb.Result | HoldfastError | None]], after_s: float = 0.001
    ) -> None:
        self.outcomes = {f"node:{node}": script for node, script in outcomes.items()}
        self.after_s = after_s
        self.clocks = GroupClocks(WALL_MS)
        self.asked: list[str] = []
        self.sent: list[tuple[bytes, bytes]] = []
        self.frames: list[tuple[RequestBatch, int]] = []  # with the number of operations
        self.ended_at = 0.0

    def serve(self, entry: Shard, replica: Replica1 | None = None) -> Node:
        node = Node(entry, replica)
        node.gateway.links = self
        return node

    def send(self, batch: RequestBatch) -> None:
        operations = [request.encoded() for request in batch.start(0.0)]
        self.asked.append(batch.address)
        self.frames.append((batch, len(operations)))
        self.sent += [(batch.session, data) for data in operations]
        script = self.outcomes[batch.address]
        if (outcome := script.pop(0) if len(script) > 1 else script[0]) is not None:
            asyncio.get_running_loop().call_later(self.after_s, self._answer, batch, operations, outcome)

    def _answer(
        self, batch: RequestBatch, operations: list[bytes], outcome: pb.Result | HoldfastError
    ) -> None:
        if outcome is LOST:
            batch.sender.on_lost(batch, "reset")
            return
        if isinstance(outcome, HoldfastError):
            outcome = pb.Result(error=messages.error_message(outcome), revision=outcome.revision)
        answers = pb.Answers(node=int(batch.address.removeprefix("node:")))
        for data in operations:
            answers.results.add(sequence=pb.Operation.FromString(data).sequence).MergeFrom(outcome)
        batch.sender.on_answers(batch, answers, is_large=answers.ByteSize() > limits.UNARY_FREE_BYTES)


def holder() -> Node:
    """A node that has memory for one large result."""
    replica = Replica1()
    replica.put(b"large", b"x" * LARGE)
    replica.put(b"small", b"y")
    node = Node(ENTRY, replica)
    node.context.unsent.bytes_max = 1
    return node


RESPONSES = {"Get": pb.GetResponse, "Put": pb.PutResponse}


class Finished(Call):
    def finish(self, outcome: Any) -> None:
        self.future.set_result(outcome)
        self.end()


async def together(
    handlers: Handlers, method: str, requests: list[bytes], timeout_s: float = 30
) -> list[Any]:
    """Starts the calls in one turn. Returns their responses or statuses."""
    context, futures = handlers._context, []
    for data in requests:
        call = Finished(context.caller(Credentials()), context.now(), timeout_s)
        call.future = asyncio.get_running_loop().create_future()
        futures.append(call.future)
        handlers.start(handlers.find(f"/holdfast.v1.Cache/{method}".encode()), data, call)
    found = await asyncio.gather(*futures)
    return [each if isinstance(each, StatusError) else RESPONSES[method].FromString(each) for each in found]
