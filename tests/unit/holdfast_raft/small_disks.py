"""A simulated cluster whose disks fill up."""

from __future__ import annotations

from holdfast_raft.consensus.log import LogLimits
from holdfast_raft.consensus.proposals import Applied
from holdfast_raft.errors import Busy
from holdfast_raft.wal.wal import WalOptions

from tests.sim.cluster import Cluster, SimNode
from tests.sim.tape import Tape

SEGMENT = 16 << 10
ADD, REPLACE, DELETE = b"+" * 1000, b"=" * 1000, b"-"


class Pile(Tape):
    """A state that can also shrink."""

    def apply(self, index: int, term: int, data: bytes, context: object | None) -> object:
        if data != ADD:
            self.items.pop()
        return None if data == DELETE else super().apply(index, term, data, context)


class SmallDisks(Cluster):
    """Only the lack of space causes snapshots."""

    def __init__(self, segments: int, *, seed: int = 1, nodes: int = 1, groups: tuple[int, ...] = (2,)):
        self._space = segments * SEGMENT
        limits = LogLimits(snapshot_after_bytes=1 << 30)
        super().__init__(seed, nodes, groups, limits, WalOptions(SEGMENT, segments_max=1000))
        self.first = self.nodes[1]

    def make_node(self, number: int) -> SimNode:
        node = super().make_node(number)
        node.disk.space = self._space
        return node

    def make_machine(self, node: SimNode, group: int) -> Pile:
        node.driver.disk_capacity.image_bytes = lambda group: 100 + (len(ADD) + 8) * len(node.tape(group))
        return Pile(self.agreed[group])

    def do(self, data: bytes, group: int = 2) -> object:
        """Writes as a shard does, and waits while the node is busy."""
        for _ in range(300):
            refusal = None if data == DELETE else self.elect(group).group(group).refusal_of_growth()
            if not isinstance(outcome := refusal or self.write(data, group), Busy):
                break
            self.world.run_for(0.1)
        return outcome

    def does(self, data: bytes, count: int, group: int = 2) -> bool:
        return all(isinstance(self.do(data, group), Applied) for _ in range(count))

    def take_free_space(self) -> None:
        """As another program does."""
        self.world.run_for(2)
        for node in self.nodes.values():
            node.disk.space = node.disk.used()
        self.world.run_for(2)
