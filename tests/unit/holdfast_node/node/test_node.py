"""The core of a node: its start, metadata, and whole plans."""

from __future__ import annotations

from typing import Any

import pytest
from holdfast.errors import HoldfastError, Reason
from holdfast.keys import KeyRange
from holdfast.types import Level
from holdfast_node.cache.policy import Eviction, Policy
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.node.node import NodeCore
from holdfast_node.placement.cluster import Namespace
from holdfast_node.placement.commands import (
    CancelPlan,
    CreateNamespace,
    DeleteNamespace,
    JoinNode,
    SetNamespace,
)
from holdfast_node.placement.content import Answer
from holdfast_node.placement.node_messages import ClusterMetadata, TransferOrder
from holdfast_node.placement.plan import Kind, Part, Phase

from tests.unit.holdfast_node.cores import SOURCE, Core, Cores
from tests.unit.holdfast_node.node.plans import _all_know, plan, planned_by_hand, start

HERE = (1, 2, 3)
MIB = 1024 * 1024


def done(cluster: Cores, number: int) -> None:
    """Waits until the plan has ended and every node holds exactly the replicas in the map."""
    cluster.until(lambda: not plan(cluster, number).is_open, 20.0)
    assert plan(cluster, number).phase is Phase.DONE
    cluster.until(lambda: _all_know(cluster) and all(_holds_its_own(node) for node in cluster.on()), 20.0)
    cluster.world.run_for(0.1)  # and the removal is on disk


def _holds_its_own(node: Core) -> bool:
    mine = {s.group for s in node.core.routing.map.shards if any(r.node == node.number for r in s.replicas)}
    return set(node.core.local_replicas.shards) == mine


# ---- start ---------------------------------------------------------------------------------------------


def test_a_cluster_starts_as_configured() -> None:
    """The placement group creates the configured map and sends it to every node."""
    cluster = Cores(placement=True, splits=("m",))

    cluster.until(lambda: _all_know(cluster))

    core = cluster.nodes[2].core
    assert [s.group for s in core.routing.map.shards] == [2, 3]
    assert core.addresses.placement == HERE
    assert core.epoch == 1
    assert repr(core).startswith("<NodeCore 2: <LocalReplicas of node 2: [2, 3]")


@pytest.mark.slow
def test_a_restart_uses_the_saved_metadata() -> None:
    """Also if the cluster has changed since the configuration was written and no other node runs."""
    cluster = planned_by_hand()
    done(cluster, start(cluster, Kind.SPLIT, (SOURCE,), Part(b"", b"m", HERE), Part(b"m", b"", HERE)))
    for node in cluster.on():
        node.kill()

    cluster.nodes[1].start()

    core = cluster.nodes[1].core
    assert [s.range for s in core.routing.map.shards] == [KeyRange(b"", b"m"), KeyRange(b"m", b"")]
    assert sorted(core.local_replicas.shards) == [s.group for s in core.routing.map.shards]


def test_local_replicas_override_older_metadata() -> None:
    """The WAL contains a split that the saved metadata lacks. No request is sent to the removed source."""
    cluster = planned_by_hand()
    node = cluster.nodes[1]
    old = node.metadata
    done(cluster, start(cluster, Kind.SPLIT, (SOURCE,), Part(b"", b"m", HERE), Part(b"m", b"", HERE)))
    node.kill()
    node.metadata = old

    node.start()

    located = node.core.routing.locate("default", b"z")
    assert not isinstance(located, HoldfastError)
    assert located.entry.range == KeyRange(b"m", b"")


def test_policies_after_a_restart_come_from_new_metadata() -> None:
    """An outdated saved policy could evict keys that the current one keeps."""
    cluster = planned_by_hand(budget_bytes=2 * MIB)
    cluster.led()
    node = cluster.nodes[1]
    assert node.core.policy_of("default") == Policy(2 * MIB, Eviction.EXPIRING, epoch=node.core.epoch)
    for other in cluster.on():
        other.kill()

    node.start()
    assert node.core.policy_of("default") is None
    assert node.core.epoch == 0, "so the leader sends the metadata even if nothing has changed"
    for number in (2, 3):
        cluster.nodes[number].start()

    cluster.until(
        lambda: node.core.policy_of("default") == Policy(2 * MIB, Eviction.EXPIRING, epoch=node.core.epoch)
    )
    assert node.core.policy_of("none") is None


# ---- metadata ------------------------------------------------------------------------------------------


def test_settings_of_a_namespace_reach_its_shards() -> None:
    """Budget and eviction through their logs, strict_ttl on every node."""
    cluster = planned_by_hand()
    leader = cluster.led()
    assert isinstance(cluster.ask(SetNamespace("default", 3 * MIB, Eviction.NOEVICT, True)), Answer)

    cluster.until(lambda: leader.shard(SOURCE).state.policy[:2] == (3 * MIB, Eviction.NOEVICT))

    cluster.until(lambda: all(node.shard(SOURCE).reads.strict_ttl for node in cluster.on()))


def unconfirmed(cluster: Cores) -> list[int]:
    """One round of a call that has changed the namespace."""
    controller = cluster.conducting().core.controller
    assert controller is not None
    return controller.ask_for_policy("default", controller.replica.state.epoch)


def test_a_confirmed_noevict_holds_against_a_leader_that_knows_only_the_switch_before() -> None:
    """The shard has seen neither switch, so its settings alone give it no reason for an entry."""
    cluster = planned_by_hand(eviction="noevict")
    leader = cluster.led()
    assert not cluster.write(b"kept").error
    lagging = next(node for node in cluster.on() if node not in (leader, cluster.conducting()))
    lagging.core.agent._receiver = deaf = Deaf(lagging.core)
    leader.core.agent._receiver = Deaf(leader.core)
    cluster.ask(SetNamespace("default", eviction=Eviction.CLOCK))
    cluster.until(lambda: bool(deaf.missed))
    cluster.ask(SetNamespace("default", eviction=Eviction.NOEVICT))
    assert not cluster.world.run_until(lambda: not unconfirmed(cluster), 1.0)

    leader.core.agent._receiver = leader.core
    cluster.until(lambda: unconfirmed(cluster) == [])
    lagging.core.update_metadata(deaf.missed[0])
    cluster.told(TransferOrder(SOURCE, lagging.number))
    cluster.until(lambda: cluster.led() is lagging)
    assert not cluster.write(b"later").error

    assert lagging.core.namespaces["default"].eviction is Eviction.CLOCK
    assert lagging.shard(SOURCE).state.policy.eviction is Eviction.NOEVICT


class Deaf:
    """A core whose metadata is lost on the way."""

    def __init__(self, core: NodeCore) -> None:
        self._core = core
        self.missed: list[ClusterMetadata] = []
        self.update_metadata = self.missed.append

    def __getattr__(self, name: str) -> Any:
        return getattr(self._core, name)


@pytest.mark.slow
def test_sleeping_shards_confirm_a_policy_again_and_again() -> None:
    cluster = planned_by_hand(splits=("m",))
    for budget_bytes in (3 * MIB, 3 * MIB, 4 * MIB):
        cluster.world.run_for(3.0)
        cluster.ask(SetNamespace("default", budget_bytes))
        cluster.until(lambda: _all_know(cluster))
        cluster.until(lambda: unconfirmed(cluster) == [], 0.1)  # sooner than a regular report
        assert {cluster.led(g).shard(g).state.policy.budget_bytes for g in (2, 3)} == {budget_bytes}


def test_a_new_namespace_is_created_and_deleted_on_its_nodes() -> None:
    """It gets its settings although the order may arrive before the metadata.

    Deleting it removes the replicas.
    """
    cluster = planned_by_hand()
    jobs = Namespace("jobs", 5 * MIB, Eviction.NOEVICT, strict_ttl=True)
    parts = (Part(b"", b"m", HERE), Part(b"m", b"", HERE))
    assert isinstance(cluster.ask(CreateNamespace(jobs, parts)), Answer)
    cluster.until(lambda: cluster.have(3, *HERE) and cluster.have(4, *HERE))
    assert not cluster.write(b"job", 3).error
    cluster.until(lambda: cluster.led(3).shard(3).state.policy[:2] == (5 * MIB, Eviction.NOEVICT))
    cluster.until(lambda: all(node.shard(3).reads.strict_ttl for node in cluster.on()))

    assert isinstance(cluster.ask(DeleteNamespace("jobs")), Answer)

    cluster.until(lambda: all(sorted(node.core.local_replicas.shards) == [SOURCE] for node in cluster.on()))
    refused = cluster.nodes[1].core.routing.locate("jobs", b"job")
    assert isinstance(refused, HoldfastError)
    assert refused.reason is Reason.UNKNOWN_NAMESPACE


def test_metadata_is_applied_once_and_never_an_older_one() -> None:
    """The transport, the disk and listeners are notified only when the map has changed."""
    cluster = Cores()
    core = cluster.nodes[1].core
    calls: list[str] = []
    process = cluster.nodes[1]
    process.save_metadata = lambda _: calls.append("disk")  # type: ignore[method-assign]
    process.peers_changed = lambda: calls.append("peers")  # type: ignore[method-assign]
    core.metadata_listeners.add(lambda: calls.append("waiter"))
    news = cluster.beginning.metadata._replace(placement=HERE)

    for _ in range(2):
        core.update_metadata(news)

    assert calls == ["peers", "disk", "waiter"]
    assert core.addresses.placement == HERE


# ---- whole plans ---------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_split_and_a_merge_keep_all_keys() -> None:
    """The sources are removed everywhere, and the keys are still there after all nodes restart."""
    cluster = planned_by_hand()
    for key in (b"a", b"z"):
        cluster.write(key)
    done(cluster, start(cluster, Kind.SPLIT, (SOURCE,), Part(b"", b"m", HERE), Part(b"m", b"", HERE)))
    left, right = sorted(cluster.nodes[1].core.local_replicas.shards)
    assert not cluster.write(b"b", left).error

    done(cluster, start(cluster, Kind.MERGE, (left, right), Part(b"", b"", HERE)))
    for node in cluster.on():
        node.restart()

    (whole,) = cluster.nodes[1].core.local_replicas.shards
    cluster.led(whole)
    cluster.until(lambda: all(node.keys(whole) == [b"a", b"b", b"z"] for node in cluster.on()))


def test_a_shard_moves_to_a_node_that_joined() -> None:
    """The old node removes its replica. The new one serves, also after a restart."""
    cluster = planned_by_hand(nodes=4)
    joined = cluster.ask(JoinNode("127.0.0.1:7404", 104, program_level=LEVEL_MAX))
    assert joined.node is not None
    assert joined.node.id == 4
    cluster.nodes[4].core.update_metadata(cluster.conducting().core.controller.metadata())  # type: ignore[union-attr]
    cluster.write(b"a")

    done(cluster, start(cluster, Kind.MOVE, (SOURCE,), Part(b"", b"", (4, 1, 2))))

    (group,) = cluster.nodes[4].core.local_replicas.shards
    assert not cluster.write(b"b", group).error
    assert cluster.nodes[3].core.local_replicas.shards == {}
    cluster.nodes[4].restart()
    cluster.until(lambda: cluster.nodes[4].keys(group) == [b"a", b"b"])
    cluster.until(cluster.nodes[4].shard(group).group.has_quorum)
    assert cluster.nodes[4].read(group, b"a", Level.LINEARIZABLE).results[0].value == b"v"


def test_a_cancelled_plan_changes_nothing() -> None:
    """A copy that cannot start blocks the plan. The source's log then contains the Abort."""
    cluster = planned_by_hand(nodes=4)
    cluster.ask(JoinNode("127.0.0.1:7404", 104, program_level=LEVEL_MAX))
    number = start(cluster, Kind.MOVE, (SOURCE,), Part(b"", b"", (4, 1, 2)))
    cluster.nodes[4].kill()
    cluster.world.run_for(1.0)
    assert plan(cluster, number).phase is Phase.PREPARE

    assert isinstance(cluster.ask(CancelPlan(number, "a test", 0)), Answer)

    cluster.until(lambda: plan(cluster, number).phase is Phase.CANCELLED)
    assert cluster.led().shard(SOURCE).state.max_aborted_plan == number
    assert not cluster.write(b"a").error


def test_the_next_placement_leader_continues_a_plan() -> None:
    """The leader that started the plan fails immediately. The next one collects the reports again."""
    cluster = planned_by_hand()
    cluster.write(b"a")
    number = start(cluster, Kind.SPLIT, (SOURCE,), Part(b"", b"m", HERE), Part(b"m", b"", HERE))
    first = cluster.conducting()
    first.kill()
    cluster.world.run_for(3.0)
    assert plan(cluster, number).phase is Phase.RETIRE, "the targets on one node have no snapshot yet"

    first.start()

    done(cluster, number)
