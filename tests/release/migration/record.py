"""Records directories that were left unsettled: `python -m tests.release.migration.record NAME ...`.

It runs three nodes of a release, writes stored/NAME.tar.xz and stored/NAME.json, and never overwrites them.
The JSON file has what the nodes acknowledged to the recorder. unsettled.py describes the directories, and
test_directories.py checks in their WALs that they are as described.
"""

from __future__ import annotations

import json
import sys
import tarfile
import tempfile
from contextlib import closing, suppress
from pathlib import Path

import grpc
from holdfast.v1 import devices_pb2, devices_pb2_grpc
from holdfast.v1 import placement_pb2 as pb

from tests.integration.placement_calls import Placement
from tests.integration.process_cluster import NodeProcess, ProcessCluster, eventually, verified
from tests.release import released
from tests.release.migration import holding_node
from tests.release.migration.plain_calls import TIMEOUT_S, put, put_patiently
from tests.release.migration.unsettled import (
    CASES,
    CONDITIONAL,
    OVERWRITTEN,
    STORED,
    TAIL,
    UNDECIDED,
    Case,
    logs_of,
    seals_in,
)
from tests.release.store import without_owner
from tests.release.stored_cluster import StoredCluster, alone_on_the_ports, lead

NOEVICT = pb.Namespace.EVICTION_NOEVICT
# namespace -> its replicas, and the keys at which it is cut
NAMESPACES = {
    TAIL: (3, ()),
    "unsealed": (3, ()),
    "sealed": (3, ()),
    "merging": (3, (b"m",)),
    "moving": (2, ()),
}
LONE_PUT_S = 0.5


class Recorder:
    """Brings a cluster into the state that unsettled.py describes, and notes what it acknowledges."""

    def __init__(self, case: Case, cluster: ProcessCluster, placement: Placement) -> None:
        self._case = case
        self._cluster = cluster
        self._placement = placement
        self._today = cluster.environment
        self._groups: dict[str, list[int]] = {}
        self._acknowledged: dict[str, dict[str, tuple[str, int]]] = {}
        self._missing_on_3: dict[str, list[str]] = {}
        self._plans: dict[str, int] = {}

    def run(self) -> dict[str, object]:
        """Returns the record. All nodes have been killed by then."""
        self._start(self._case.release, init=True)
        self._create_namespaces()
        for name in ("default", *NAMESPACES):
            self._write(name, "first")
        if self._case.finalized_by:
            self._interrupt_finalization()
        self._open_plans()
        verified(self._cluster)
        self._leave_tails()
        return {
            "about": "Made by tests/release/migration/record.py. It never changes.",
            "groups": self._groups,
            "plans": self._plans,
            "acknowledged": self._acknowledged,
            "missing on node 3": self._missing_on_3,
        }

    def _start(self, release: str, *, init: bool = False) -> None:
        self._cluster.module = holding_node.__name__
        self._cluster.environment = self._today | released.environment(release)
        self._cluster.start(init=init)

    def _create_namespaces(self) -> None:
        self._placement.pause()
        for node in self._cluster.nodes:
            self._placement.hear_of(node)
        for name, (replicas, cuts) in NAMESPACES.items():
            namespace = pb.Namespace(name=name, eviction=NOEVICT, replicas=replicas)
            request = pb.CreateNamespaceRequest(namespace=namespace, cuts=cuts)
            self._placement.patiently("CreateNamespace", request)
        eventually(self._placement.everywhere_the_same, "every node has its replicas")
        for shard in self._placement.shards():
            self._groups.setdefault(shard.namespace, []).append(shard.group)

    def _write(self, namespace: str, when: str) -> list[str]:
        """Writes a key on either side of "m", where shards are cut. Returns the keys."""
        keys = [f"a/{when}", f"z/{when}"]
        for key in keys:
            value = f"{key} of {namespace}"
            revision = put_patiently(self._cluster.nodes[1], namespace, key, value)
            self._acknowledged.setdefault(namespace, {})[key] = value, revision
        return keys

    def _interrupt_finalization(self) -> None:
        self._cluster.close()
        for number in self._cluster.nodes:
            (self._cluster.home / f"node-{number}" / holding_node.RAISES_NO_SHARD).touch()
        if not self._case.is_active:
            (self._cluster.home / "node-3" / holding_node.STORES_NO_LEVEL).touch()
        self._start(self._case.finalized_by)

        def may_finalize() -> bool:
            return not self._placement.patiently("GetUpgrade", pb.GetUpgradeRequest()).upgrade.waits_for

        eventually(may_finalize, "all nodes report")
        with suppress(grpc.RpcError):
            self._placement.ask("FinalizeUpgrade", pb.FinalizeUpgradeRequest())

    def _open_plans(self) -> None:
        (moving,) = (shard for shard in self._placement.shards() if shard.namespace == "moving")
        holders = [replica.node for replica in moving.replicas]
        (newcomer,) = self._cluster.nodes.keys() - holders
        move = pb.MoveShardRequest(group=moving.group, from_node=holders[0], to_node=newcomer)
        self._open_plan("moving", "MoveShard", move)
        lower, upper = self._groups["merging"]
        self._open_plan("merging", "MergeShards", pb.MergeShardsRequest(group=lower, other=upper))
        self._await_seal("merging", 1, 2, 3)
        self._open_split("unsealed")
        for name in ("unsealed", "moving"):
            self._write(name, "planned")

    def _open_split(self, namespace: str) -> None:
        (group,) = self._groups[namespace]
        self._open_plan(namespace, "SplitShard", pb.SplitShardRequest(group=group, key=b"m"))

    def _open_plan(self, namespace: str, verb: str, request: object) -> None:
        plan = self._plans[namespace] = self._placement.patiently(verb, request).plan.id
        eventually(lambda: self._placement.plan(plan).phase == pb.Plan.PHASE_SEAL, f"{verb} is prepared")

    def _await_seal(self, namespace: str, *nodes: int) -> None:
        def has_seal(node: int) -> bool:
            logs = logs_of(self._cluster.home, node)
            return any(seals_in(logs[group]) for group in self._groups[namespace])

        eventually(lambda: all(map(has_seal, nodes)), f"{namespace} is sealed")

    def _leave_tails(self) -> None:
        first, second, third = self._cluster.nodes.values()
        self._write_alone(third, OVERWRITTEN)
        for node in (first, second):
            node.start()
        for node in (first, second):
            eventually(node.is_ready, f"node {node.number} is ready")
        for name in (TAIL, "default", "sealed", "unsealed"):
            self._missing_on_3[name] = self._write(name, "late")
        self._open_split("sealed")
        self._await_seal("sealed", 1, 2)
        self._write_by_an_old_rule()
        self._write_alone(first, UNDECIDED)

    def _write_by_an_old_rule(self) -> None:
        """The second put succeeds only if the delete of an uncached device has taken no revision."""
        node = self._cluster.nodes[1]
        _, before = self._acknowledged[TAIL]["z/late"]
        if self._case.has_tombstones:
            request = devices_pb2.DevicesDeleteRequest(namespace=TAIL, device="never cached", uncached=True)
            with node.channel() as channel:
                devices_pb2_grpc.DevicesStub(channel).Delete(request, timeout=TIMEOUT_S)
        put(node, TAIL, CONDITIONAL, "before the condition")
        revision = put(node, TAIL, CONDITIONAL, "the condition held", if_revision=before + 1)
        self._acknowledged[TAIL][CONDITIONAL] = "the condition held", revision
        self._missing_on_3[TAIL].append(CONDITIONAL)

    def _write_alone(self, node: NodeProcess, key: str) -> None:
        """Kills the others, has the node append a put before it notices that, and kills it too."""
        (group,) = self._groups[TAIL]
        lead(self._placement, node, group)
        revision = put_patiently(node, TAIL, f"led by {node.number}", "")
        self._acknowledged[TAIL][f"led by {node.number}"] = "", revision
        if node.number != 3:
            self._missing_on_3[TAIL].append(f"led by {node.number}")
        for other in self._cluster.nodes.values():
            if other is not node:
                other.kill()
        with suppress(grpc.RpcError):
            put(node, TAIL, key, key, timeout_s=LONE_PUT_S)
            raise AssertionError("one node of three has acknowledged a write")
        node.kill()
        entries = logs_of(self._cluster.home, node.number)[group].values()
        assert any(key.encode() in entry.data for entry in entries), "it noticed too early: record again"


def record(name: str) -> None:
    with (
        tempfile.TemporaryDirectory() as folder,
        alone_on_the_ports(),
        closing(StoredCluster(Path(folder))) as cluster,
        closing(Placement(cluster)) as placement,
    ):
        noted = Recorder(CASES[name], cluster, placement).run()
        with tarfile.open(STORED / f"{name}.tar.xz", "x:xz", preset=9) as archive:
            for node in cluster.nodes:
                archive.add(cluster.home / f"node-{node}/data", f"node-{node}/data", filter=without_owner)
    with (STORED / f"{name}.json").open("x", encoding="utf-8") as file:
        file.write(json.dumps(noted, indent=1) + "\n")


if __name__ == "__main__":
    for each in sys.argv[1:]:
        record(each)
