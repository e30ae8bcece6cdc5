"""Judges a cluster that runs on the stored directories, by what the release had acknowledged."""

from __future__ import annotations

from contextlib import closing

import holdfast
from holdfast._shared.floor import LEVEL_MIN
from holdfast.v1 import placement_pb2 as pb

from tests.integration.placement_calls import Placement
from tests.integration.process_cluster import NodeProcess, ProcessCluster, eventually
from tests.integration.secured_cluster import command
from tests.release.migration.unsettled import TAIL, UNDECIDED, levels_of, record_of
from tests.release.stored_cluster import WITHIN_S

Keys = dict[str, list]
"""Key -> value and revision."""


class Judge:
    """Knows what must be in the cluster, including the writes that a test has added.

    While a node is down, it leaves out the namespace with two replicas, which may have no majority.
    """

    def __init__(self, name: str, cluster: ProcessCluster) -> None:
        self.record = record_of(name)
        self.expected: dict[str, Keys] = self.record["acknowledged"]
        self.has_undecided: bool | None = None
        """Whether the write that only node 1 had took effect. It must not change once it was read."""
        self._cluster = cluster

    def connect(self, namespace: str) -> holdfast.BlockingClient:
        endpoints = ",".join(node.address for node in self._running())
        return holdfast.connect_blocking(endpoints, namespace=namespace, timeout_s=WITHIN_S)

    def keys(self, namespace: str) -> Keys:
        with self.connect(namespace) as client:
            return {item.key.decode(): [item.value.decode(), item.revision] for item in client.scan()}

    def assert_migrated(self, when: str) -> None:
        """The cluster is at the floor, has all its data, gets on with its plans, and takes writes."""
        self.assert_data()
        self.await_plans()
        self.await_floor()
        self.write(when)
        self.assert_data()

    def assert_data(self) -> None:
        """Exactly the acknowledged writes are there, with their revisions."""
        found = {namespace: self.keys(namespace) for namespace in self._namespaces()}
        has_undecided = found[TAIL].pop(UNDECIDED, None) is not None
        assert found == {namespace: self.expected[namespace] for namespace in found}
        assert self.has_undecided in (None, has_undecided)
        self.has_undecided = has_undecided

    def write(self, when: str) -> None:
        """Writes to every shard."""
        for namespace in self._namespaces():
            with self.connect(namespace) as client:
                for key in (f"a/{when}", f"z/{when}"):
                    self.expected[namespace][key] = [when, client.put(key, when).revision]

    def await_plans(self) -> None:
        """A plan ends only when all its nodes are up. A merge that was held up may be cancelled."""
        ends = {pb.Plan.PHASE_DONE} if self._is_complete() else {pb.Plan.PHASE_DONE, pb.Plan.PHASE_RETIRE}
        with closing(Placement(self._cluster)) as placement:
            for namespace in self.record["plans"].keys() & self._namespaces():
                plan = self.record["plans"][namespace]
                phases = ends | {pb.Plan.PHASE_CANCELLED} if namespace == "merging" else ends
                eventually(
                    lambda plan=plan, phases=phases: placement.plan(plan).phase in phases,
                    f"the plan in {namespace} is carried out",
                )

    def await_floor(self) -> None:
        """The cluster, its shards and the directories of the running nodes are at the floor, not above."""
        with closing(Placement(self._cluster)) as placement:

            def is_reached() -> bool:
                upgrade = placement.patiently("GetUpgrade", pb.GetUpgradeRequest()).upgrade
                judged = {s.group for s in placement.shards() if s.namespace in self._namespaces()}
                return upgrade.active_level == LEVEL_MIN and judged.isdisjoint(upgrade.groups_behind)

            eventually(is_reached, "the cluster and its shards are at the floor")
        for node in self._running():
            eventually(
                lambda node=node: levels_of(self._cluster.home, node.number) == (LEVEL_MIN, LEVEL_MIN),
                f"node {node.number} has stored the floor as its level",
            )

    def assert_replicas_agree(self) -> None:
        """All nodes must be up."""
        eventually(self._cluster.digests_agree, "equal digests at equal index")
        command(self._cluster, "cluster check --wait 30s")

    def _running(self) -> list[NodeProcess]:
        return [node for node in self._cluster.nodes.values() if node.is_running()]

    def _is_complete(self) -> bool:
        return len(self._running()) == len(self._cluster.nodes)

    def _namespaces(self) -> list[str]:
        return [name for name in self.expected if name != "moving" or self._is_complete()]
