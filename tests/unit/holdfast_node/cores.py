"""Whole nodes below their services in virtual time, with real drivers, WALs and groups.

By default there is no placement group, and the test sends the orders.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from holdfast._shared.floor import LEVEL_MIN
from holdfast.errors import HoldfastError
from holdfast.types import Level
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.seal import Target
from holdfast_node.cache.state import State
from holdfast_node.config import from_mapping
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.node import initial_cluster
from holdfast_node.node.node import NodeCore
from holdfast_node.placement import node_messages
from holdfast_node.placement.commands import Command
from holdfast_node.placement.node_messages import CopyOrder, SealOrder
from holdfast_node.shard.shard import Shard
from holdfast_raft.simulation import SimClock

from tests.shard_reads import read_at
from tests.sim.cluster import Cluster
from tests.sim.core_node import BareCoreNode
from tests.unit.holdfast_node.scripted import encode, get, put

SOURCE, LEFT, RIGHT = 2, 10, 11
PLAN = 7
HALVES = (Target(LEFT, b"", b"m", (1, 2, 3)), Target(RIGHT, b"m", b"", (1, 2, 3)))


class Core(BareCoreNode):
    cluster: Cores

    def restart(self) -> None:
        """Kills the process and starts a new one."""
        self.kill()
        self.start()

    def make_shard(self, core: NodeCore, entry: Any, state: State | None) -> Shard:
        space = core.namespaces.get(entry.namespace)
        return Shard(
            entry,
            node=self.number,
            policy=core.policy_of(entry.namespace),
            clock=SimClock(self.cluster.world, self.number),
            encode_event=encode,
            strict_ttl=space is not None and space.strict_ttl,
            state=state,
            sealing=core.local_replicas.sealing,
            replicas_of=core.addresses.replicas_of,
        )

    def keys(self, group: int) -> list[bytes]:
        """The keys in its replica."""
        return [item.key for item in self.shard(group).state.scan().items]

    def read(self, group: int, key: bytes, level: Level = Level.ANY) -> Any:
        """Reads a key and waits for the answer."""
        told: list[Any] = []
        read_at(self.shard(group), level, 0, False, [get(key)], None, self.monotonic() + 5, told.append)
        self.cluster.until(lambda: bool(told))
        return told[0]


class Cores(Cluster):
    """Several nodes. The first three have a replica of each initial shard."""

    nodes: dict[int, Core]  # type: ignore[assignment]

    def __init__(
        self,
        *,
        nodes: int = 3,
        splits: tuple[str, ...] = (),
        placement: bool = False,
        level: int = LEVEL_MAX,
        **space: Any,
    ) -> None:
        """splits: cuts between the initial shards. space: settings of the namespace."""
        first = from_mapping(
            {
                "cluster_id": "test",
                "node": 1,
                "data_dir": "none",
                "http_address": "127.0.0.1:1",
                "nodes": [{"id": n, "address": f"127.0.0.1:{7400 + n}"} for n in (1, 2, 3)],
                "namespaces": [{"name": "default", "splits": list(splits), **space}],
            }
        )
        self.beginning = initial_cluster.of_config(first, level, incarnation=1)
        if not placement:
            metadata = self.beginning.metadata._replace(placement=(), level=level)
            self.beginning = initial_cluster.InitialCluster(metadata, None)
        super().__init__(nodes=nodes, groups=())
        self.groups = {}

    def make_node(self, number: int) -> Core:
        return Core(self, number)

    def until(self, reached: Callable[[], bool], within: float = 10.0) -> None:
        assert self.world.run_until(reached, within), f"not within {within} s: {self.nodes}"

    def on(self, *numbers: int) -> list[Core]:
        return [self.nodes[number] for number in numbers or self.nodes]

    # ---- shards --------------------------------------------------------------------------------------

    def led(self, group: int = SOURCE) -> Core:
        """Waits for a leader of the shard that can write."""

        def leader() -> Core | None:
            return next((n for n in self.on() if n.driver and self._leads(n, group)), None)

        self.until(lambda: leader() is not None)
        found = leader()
        assert found is not None
        return found

    def _leads(self, node: Core, group: int) -> bool:
        shard = node.core.local_replicas.shards.get(group)
        if shard is None or shard.state.level < LEVEL_MIN:
            return False
        return shard.is_leader and shard._leader_tasks.may_stamp

    def write(self, key: bytes, group: int = SOURCE, value: bytes = b"v") -> Any:  # type: ignore[override]
        """Writes a key at the leader and waits for the result."""
        node = self.led(group)
        shard = node.shard(group)
        data = put(key, value, stamp_ms=shard.stamp_ms()).SerializeToString()
        told: list[Any] = []
        shard.write(b"", 0, [data], [decode_operation(data)], node.monotonic() + 5, lambda *o: told.append(o))
        self.until(lambda: bool(told))
        outcome = told[0][0]
        return outcome if isinstance(outcome, HoldfastError) else outcome[0]

    def told(self, order: node_messages.Order, group: int = SOURCE) -> None:
        """Sends an order to the leader of a shard."""
        self.led(group).core.agent.execute(order)

    def seal(self, targets: Iterable[Target] = HALVES, group: int = SOURCE, plan: int = PLAN) -> None:
        """Orders a Seal that decides, and waits until every replica of the source has applied it."""
        self.told(SealOrder(plan, group, True, tuple(targets), ()), group)
        holders = [n for n in self.on() if n.driver and group in n.core.local_replicas.shards]
        self.until(lambda: all(n.shard(group).state.sealed is not None for n in holders))

    def have(self, group: int, *numbers: int) -> bool:
        """Whether the nodes have replicas of the group."""
        return all(group in node.core.local_replicas.shards for node in self.on(*numbers))

    # ---- placement -----------------------------------------------------------------------------------

    def conducting(self) -> Core:
        """Waits for a leader of the placement group with a map."""

        def leader() -> Core | None:
            nodes = (n for n in self.on() if n.driver and n.core.controller is not None)
            return next((n for n in nodes if n.core.controller is not None and n.core.controller.leads), None)

        self.until(lambda: leader() is not None)
        found = leader()
        assert found is not None
        return found

    def ask(self, command: Command) -> Any:
        """Proposes a command to the placement group and waits for the answer."""
        told: list[Any] = []
        replica = self.conducting().core.placement
        assert replica is not None
        replica.propose(command, told.append)
        self.until(lambda: bool(told))
        return told[0]


def moved_to(*nodes: int) -> Target:
    """A target with the whole range of the source, on other nodes."""
    return Target(LEFT, b"", b"", nodes)


def copy_of(target: Target, source: int = SOURCE, from_nodes: tuple[int, ...] = (1, 2, 3)) -> CopyOrder:
    return CopyOrder(PLAN, "default", target, source, from_nodes, 1 << 30)
