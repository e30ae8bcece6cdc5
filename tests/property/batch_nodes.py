"""Two nodes in one event loop with simulated time: real handlers, gateways, links, executors and shards.

Each node leads one of two shards. Only the Raft groups are scripted, and the links run over queues.
A scripted group names node 1 as its leader, so node 2 sends its own writes there first, as after an election.
"""

from __future__ import annotations

import asyncio
import random
from types import SimpleNamespace
from typing import Any
from unittest import mock

from holdfast._shared.network.direct import EOF
from holdfast.keys import KeyRange
from holdfast.shardmap import Replica, Shard, ShardMap
from holdfast.v1 import access_pb2
from holdfast_node.access.authorizer import Authorizer
from holdfast_node.access.table import ENABLED, READ, ROLE, USER, WRITE, AccessTable
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.monitoring.metrics import Traffic
from holdfast_node.node.shard_routing import Routing
from holdfast_node.requests.call import Call
from holdfast_node.requests.caller import Credentials
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.rpc.cache import many
from holdfast_node.rpc.cache.service import CacheService
from holdfast_node.rpc.handlers import Handlers
from holdfast_raft.errors import Busy, LeadershipLost, NotLeader

from tests.unit.holdfast_node.scripted import WALL_MS, Replica1

ENTRIES = (
    Shard("default", KeyRange(b"", b"m"), 7, 1, (Replica(1, "node:1"),), 1),
    Shard("default", KeyRange(b"m", b""), 8, 1, (Replica(2, "node:2"),), 2),
)
RIGHTS = {
    "all": {READ: [b""], WRITE: [b""]},
    "reader": {READ: [b""], WRITE: []},
    "writer": {READ: [], WRITE: [b""]},
    "tenant": {READ: [b"a/1", b"z/1"], WRITE: [b"a/1", b"z/1"]},
}
"""The prefixes that each user may read and write."""
STEP_S = 0.01
"""The longest time between two turns of a group, and for a message on a link."""
CONFIG = SimpleNamespace(
    tls=None, audit=SimpleNamespace(always=False), open_health=True, open_reflection=True
)


def access_table() -> AccessTable:
    rows = {ENABLED: b"1"}
    for name, prefixes in RIGHTS.items():
        rights = [
            access_pb2.Right(permission=permission, namespace="default", prefix=prefix)
            for permission, each in prefixes.items()
            for prefix in each
        ]
        rows[ROLE + name] = access_pb2.Role(name=name, rights=rights).SerializeToString()
        rows[USER + name] = access_pb2.User(name=name, roles=[name]).SerializeToString()
    return AccessTable(rows=rows)


class End:
    """One end of a stream between the nodes."""

    other: End

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._received: asyncio.Queue[Any] = asyncio.Queue()
        self._is_broken = False

    async def read(self) -> Any:
        data = await self._received.get()
        await asyncio.sleep(self._nodes.rng.uniform(0, STEP_S) if self._received.empty() else 0)
        return data

    async def write(self, data: bytes) -> None:
        if self._nodes.strikes(0.1):
            self.cancel()
        if not self._is_broken:
            self.other._received.put_nowait(data)

    def cancel(self) -> bool:
        for end in (self, self.other):
            end._is_broken = True
            end._received.put_nowait(EOF)
        return True


class Node:
    """One node. It is also the channels of its gateway."""

    may_go_direct = False

    def __init__(self, nodes: Nodes, entry: Shard) -> None:
        self._nodes = nodes
        self.replica = Replica1(entry=entry)
        self.replica.shard.want_level(LEVEL_MAX)
        time, start = asyncio.get_running_loop().time, self.replica.clock.now
        self.context = NodeContext(
            cluster_id="test",
            node=entry.leader,
            routing=Routing[Any](ShardMap(1, ENTRIES), [self.replica.shard]),
            traffic=Traffic(),
            now=lambda: start + time(),
            wall_ms=lambda: WALL_MS + int(1000 * time()),
            address_of=lambda node: f"node:{node}",
            feature_level=LEVEL_MAX,
            authorizer=Authorizer(access_table()),
            is_node_proof=lambda _: True,
        )
        self.gateway = Gateway(self.context, self)
        with mock.patch.object(many, "PASS_S", 1e6):  # it is real time, which would change the schedule
            self.service = CacheService(self.context, self.gateway, self)
        self.handlers = Handlers(self.context, CONFIG, self.service.methods())

    def open_stream(self, address: str) -> End:
        peer = self._nodes.each[int(address.removeprefix("node:")) - 1]
        call = Call(peer.context.caller(Credentials(node_secret="secret")), peer.context.now())
        near, far = End(self._nodes), End(self._nodes)
        near.other, far.other, call.stream = far, near, far
        self._nodes.tasks.append(asyncio.create_task(peer.service.stream(None, call)))
        return near

    async def run_group(self) -> None:
        """Ends what the shard has proposed, and confirms its reads."""
        nodes, replica, group = self._nodes, self.replica, self.replica.group
        while True:
            replica.turn(self.context.now() - replica.clock.now)
            while group.proposed:
                if not nodes.strikes(0.5):
                    group.committed(1)
                    continue
                data, context, _, done = group.proposed.pop(0)
                lost = LeadershipLost("the leadership ended")
                failure = nodes.rng.choice([lost, lost, lost, NotLeader(None), Busy("the log is full", 5)])
                if failure is lost and nodes.rng.random() < 0.7:
                    group.follow(data, context)  # the next leader commits it
                done(failure)
            group.confirm()
            await asyncio.sleep(nodes.rng.uniform(0, STEP_S))


class Nodes:
    """Both nodes. has_faults: links break, and entries are refused or end without a known outcome."""

    def __init__(self, rng: random.Random, *, has_faults: bool) -> None:
        self.rng = rng
        self.has_faults = has_faults
        self.each = [Node(self, entry) for entry in ENTRIES]
        self.tasks = [asyncio.create_task(node.run_group()) for node in self.each]

    def strikes(self, chance: float) -> bool:
        return self.has_faults and self.rng.random() < chance

    async def close(self) -> None:
        """Raises the exception of a task that has failed."""
        for node in self.each:
            await node.gateway.close()
        for task in self.tasks:
            task.cancel()
        for outcome in await asyncio.gather(*self.tasks, return_exceptions=True):
            if isinstance(outcome, Exception):
                raise outcome
