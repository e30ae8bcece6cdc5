"""A simulated node without its services: the product's `NodeCore` on a simulated driver."""

from __future__ import annotations

from typing import Any

from holdfast_node.node.node import NodeCore
from holdfast_node.placement.node_messages import ClusterMetadata
from holdfast_node.shard.shard import Shard
from holdfast_raft.node.driver import Driver
from holdfast_raft.simulation import SimClock

from tests.sim.cluster import SimNode


class BareCoreNode(SimNode):
    """It is also its core's owner, its data directory and its load, which is none.

    A subclass provides `make_shard`, and the cluster has the `beginning` of its configuration.
    """

    core_class = NodeCore
    core: NodeCore
    metadata: ClusterMetadata | None = None
    """What it has saved last. This outlives its processes."""

    def start(self) -> None:
        """As server.py: replicas are created at the first start and opened at later ones."""
        driver = self._boot()
        self.core = core = self.make_core(driver)
        if self.creates:
            core.create_initial_replicas()
            self._make_durable()
            self.creates = False
        else:
            core.open()
        self.cluster.network.join(self.transport)
        core.start()
        driver.wake_soon()

    def make_core(self, driver: Driver) -> NodeCore:
        self.stored_level = 0
        return self.core_class(
            self,
            self.number,
            100 + self.number,  # its incarnation
            driver,
            SimClock(self.cluster.world, self.number),
            self.cluster.beginning,
            saved_metadata=self.metadata,
            stats=self,
            levels=self,
        )

    def save_metadata(self, metadata: ClusterMetadata) -> None:
        self.metadata = metadata

    def peers_changed(self) -> None: ...

    def store_level(self, level: int) -> None:
        self.stored_level = max(self.stored_level, level)

    def busy_percent(self) -> int:
        return 0

    def spare_cpu_percent(self) -> int | None:
        return None

    def shard_load(self, shard: Shard) -> dict[str, Any]:
        return {}

    def shard(self, group: int) -> Shard:
        return self.core.local_replicas.shards[group]
