"""Holdfast: three nodes as processes with fsync on, and the default configuration except for what is
described here.

Some rows change the configuration (a budget for their keys, or splits of the key space). They do so in their
own code and mention it in their notes. Policies that split and merge shards are paused, because a row
measures a given number of shards, and a peer's group does not divide during its run either. With all nodes on
the same cores, more shards would not add capacity.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from pathlib import Path

from bench import exposition, go_driver
from bench.driving import Driver, Run, driven_by_ours
from bench.go_driver import Asked
from bench.load import Load
from bench.quiet import wait
from tests.integration import command_line, secured_cluster
from tests.integration.process_cluster import FIRST_GROUP, NodeProcess, ProcessCluster, eventually

REST_WITHIN_S = 120
CALM_S = 5.0
PAUSED = ("split-by-size", "split-by-load", "merge")


class Holdfast:
    """A running Holdfast cluster."""

    name = "Holdfast"
    settle_s = 0.0

    def __init__(self, cluster: ProcessCluster, generators: int) -> None:
        self.cluster = cluster
        self.generators = generators

    @property
    def endpoints(self) -> str:
        return self.cluster.endpoints

    @property
    def nodes(self) -> list[NodeProcess]:
        return list(self.cluster.nodes.values())

    def pids(self) -> dict[str, int]:
        """The process ids by name. The node that leads the first shard is called `leader`."""
        leader = self.cluster.leader().number
        return {f"node {node.number}" if node.number != leader else "leader": node.pid for node in self.nodes}

    def processes(self) -> list[int]:
        return [node.pid for node in self.nodes]

    def driven(self, load: Load | Asked, warmup: float, *, fill: bool) -> AbstractContextManager[Driver]:
        """Starts generators: goload for unary calls, otherwise ours with the SDK of the cluster's commit."""
        if isinstance(load, Asked):
            addresses = [node.address for node in (self.nodes if load.to_all else [self.cluster.leader()])]
            return go_driver.driven(load, addresses, self.pids(), warmup=warmup, fill=fill)
        load = replace(load, endpoints=self.endpoints, warmup=warmup, fill=fill)
        return driven_by_ours(load, self.generators, self.pids(), self.cluster.environment)

    def run(self, load: Load, meanwhile: Callable[[], None] = lambda: None) -> Run:
        """Runs one measurement. meanwhile: called after its start."""
        with self.driven(load, load.warmup, fill=load.fill) as driver:
            return driver.measure(meanwhile=meanwhile)

    def metrics(self) -> list[exposition.Samples]:
        """The current metrics of each node."""
        return [exposition.parsed(node.ask("/metrics")[1]) for node in self.nodes]

    def terms(self) -> dict[str, float]:
        """The highest known term of each shard. It grows with every change of the leader."""
        highest: dict[str, float] = {}
        for replica in (replica for node in self.nodes for replica in node.replicas()):
            group = str(replica.shard.group)
            highest[group] = max(highest.get(group, 0.0), replica.term)
        return highest

    def snapshots(self) -> dict[int, int]:
        """The index of each node's latest snapshot of the first shard."""
        return {
            node.number: replica.snapshot_index
            for node in self.nodes
            for replica in node.replicas()
            if replica.shard.group == FIRST_GROUP
        }

    def writes_snapshot(self) -> list[bool]:
        """For each node: whether it is writing a snapshot of the first shard."""
        folders = (node.config.parent / "data" / "snapshots" / str(FIRST_GROUP) for node in self.nodes)
        return [any(folder.glob("*.tmp")) for folder in folders]

    def come_to_rest(self, calm_s: float = CALM_S) -> None:
        """Waits until all replicas agree and no snapshot is being written, and then checks again."""

        def is_calm() -> bool:
            return self.cluster.digests_agree() and not any(self.writes_snapshot())

        eventually(is_calm, "replicas at rest", REST_WITHIN_S)
        wait(calm_s)
        eventually(is_calm, "replicas at rest", REST_WITHIN_S)


@contextmanager
def running(
    home: Path,
    generators: int = 1,
    *,
    nodes: int = 3,
    splits: tuple[str, ...] = (),
    budget_bytes: int = 0,
    leases: bool = False,
    module: str = "holdfast_node",
    environment: dict[str, str] | None = None,
) -> Iterator[Holdfast]:
    """Runs a fresh cluster, and stops it at the end. environment: for its nodes and its generators."""
    cluster = ProcessCluster(home, nodes=nodes, splits=splits, module=module, environment=environment)
    if budget_bytes:
        for node in cluster.nodes.values():  # the namespace is the last table in the file
            with node.config.open("a") as config:
                config.write(f"budget_bytes = {budget_bytes}\n")
    try:
        cluster.start(init=True)
        paused = command_line.Holdfast(cluster.endpoints)("plan", "pause", *PAUSED)
        assert paused.status == 0, paused.err
        if leases:
            chosen = command_line.Holdfast(cluster.endpoints)("namespace", "set", "default", "--leases")
            assert chosen.status == 0, chosen.err
        yield Holdfast(cluster, generators)
    finally:
        cluster.close()


@contextmanager
def secured(home: Path) -> Iterator[tuple[Holdfast, dict[str, str]]]:
    """Runs a fresh cluster with TLS and rights. Also yields goload's flags for a user who is no admin."""
    with secured_cluster.secured(home) as cluster:
        cluster.run(f"plan pause {' '.join(PAUSED)}")
        token = cluster.user("bench", "read write -n default --prefix device/")
        tls = cluster.certificates.client("bench")
        yield Holdfast(cluster, 1), {"ca": tls.ca, "cert": tls.cert, "key": tls.key, "token": token}
