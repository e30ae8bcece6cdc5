"""The placement agent: the reports of a node, and its execution of orders."""

from __future__ import annotations

import logging

import pytest
from holdfast_node.cache.seal import Target
from holdfast_node.node.placement_agent import REPORT_EVERY, STALENESS_MS_MAX
from holdfast_node.placement import node_messages
from holdfast_node.placement.node_messages import (
    AbortOrder,
    ClusterMetadata,
    CopyReport,
    DropCopyOrder,
    ReplicaReport,
    Report,
    RetireOrder,
    SealOrder,
    SnapshotOrder,
    TransferOrder,
    UnsealOrder,
)

from tests.unit.holdfast_node.cores import HALVES, LEFT, PLAN, SOURCE, Core, Cores, copy_of, moved_to


def reports_to(node: Core) -> list[tuple[int, Report]]:
    """Collects the reports that reach a node from now on. All nodes report to it."""
    found: list[tuple[int, Report]] = []
    node.core.receive_report = lambda sender, report: found.append((sender, report))
    for other in node.cluster.on():
        other.core.addresses.placement = (node.number,)
    return found


def report_of(node: Core) -> Report:
    return node.core.agent.report()


def replica_of(node: Core, group: int = SOURCE) -> ReplicaReport:
    return next(r for r in report_of(node).replicas if r.group == group)


# ---- reports -------------------------------------------------------------------------------------------


def test_every_node_reports_to_the_placement_group_regularly() -> None:
    """A node of the placement group receives its own report without a message."""
    cluster = Cores()
    found = reports_to(cluster.nodes[1])

    cluster.world.run_for(3 * REPORT_EVERY)

    assert {sender for sender, _ in found} == {1, 2, 3}
    assert {report.incarnation for sender, report in found if sender == 2} == {102}
    assert sum(sender == 3 for sender, _ in found) >= 3


def test_a_sleeping_replica_keeps_its_report_until_its_load_changes_or_its_peers_fall_silent() -> None:
    """Neither of them is an entry in its log."""
    cluster = Cores()
    cluster.led()
    cluster.world.run_for(2)
    leader = cluster.leader(SOURCE)
    assert isinstance(leader, Core)
    before = replica_of(leader)
    cluster.world.run_for(REPORT_EVERY)
    assert replica_of(leader) is before

    leader.core.agent._stats.shard_load = lambda _: {"operations_per_s": 7}
    assert replica_of(leader).operations_per_s == 7

    cluster.isolate(leader)
    cluster.world.run_for(0.31)
    assert replica_of(leader).staleness_ms > 300


def test_a_change_during_the_preparation_of_a_report_is_in_that_report() -> None:
    cluster = Cores()
    leader = cluster.led()
    cluster.write(b"a")
    found = reports_to(leader)
    steps = leader.core.agent._prepare_and_report()
    next(steps)
    next(steps)
    assert leader.core.agent._prepared[SOURCE].leads

    leader.shard(SOURCE).group.stop("a test")
    list(steps)

    assert [replica.leads for _, report in found for replica in report.replicas] == [False]


def test_a_change_is_reported_soon_and_once() -> None:
    """Changes that come together share one report, long before the next regular one."""
    cluster = Cores()
    cluster.led()
    cluster.world.run_for(REPORT_EVERY)
    found = reports_to(cluster.nodes[1])

    cluster.seal()
    cluster.world.run_for(0.05)

    mine = [report for sender, report in found if sender == 1]
    assert 1 <= len(mine) <= 4
    assert {r.group for r in mine[-1].replicas} == {SOURCE, 10, 11}


def test_a_new_leader_is_reported_when_it_leads_and_when_a_majority_has_confirmed_it() -> None:
    """Admin commands need a confirmed leader, and should not wait for the next regular report."""
    cluster = Cores()
    leader = cluster.led(SOURCE)
    successor = next(node for node in cluster.on() if node.number != leader.number)
    found = reports_to(cluster.nodes[1])

    cluster.told(TransferOrder(SOURCE, successor.number), SOURCE)

    def proven() -> bool:
        said = [r for sender, report in found if sender == successor.number for r in report.replicas]
        return any(r.group == SOURCE and r.leads and r.has_quorum for r in said)

    assert cluster.world.run_until(proven, REPORT_EVERY / 2)


def test_a_report_contains_the_state_of_each_replica() -> None:
    """Leaders also report the load of the shard."""
    cluster = Cores()
    cluster.write(b"a")
    leader = cluster.led()
    follower = next(node for node in cluster.on() if node is not leader)
    cluster.world.run_for(0.3)

    said, other = replica_of(leader), replica_of(follower)

    assert (said.leads, said.has_quorum, said.has_own_snapshot, said.keys) == (True, True, True, 1)
    assert (other.leads, other.keys, other.sealed) == (False, 0, 0)
    assert 0 <= other.staleness_ms < 1000


def test_a_report_contains_what_the_log_has_decided() -> None:
    """The Seal with its log position, and the highest aborted plan. Any replica can report them."""
    cluster = Cores()
    cluster.told(AbortOrder(PLAN - 1, SOURCE))
    cluster.until(lambda: replica_of(cluster.led()).max_aborted_plan == PLAN - 1)

    cluster.seal()

    said = {(r.sealed, r.seal_index, r.seal_term) for r in map(replica_of, cluster.on())}
    sealed = cluster.nodes[1].shard(SOURCE).state.sealed
    assert sealed is not None
    assert said == {(PLAN, sealed.index, sealed.term)}
    assert not replica_of(cluster.nodes[1], LEFT).has_own_snapshot


def test_the_reported_staleness_is_bounded() -> None:
    """So the report of a replica that never had a leader can be encoded."""
    cluster = Cores()
    node = cluster.nodes[1]
    node.shard(SOURCE).group.staleness_ms = lambda: 1 << 40  # type: ignore[method-assign]

    assert node_messages.decode(node_messages.encode(report_of(node))) == report_of(node)
    assert replica_of(node).staleness_ms == STALENESS_MS_MAX


def test_a_copy_counts_as_durable_only_while_it_hears_from_its_source() -> None:
    """An old commit index does not show how far behind the copy is now."""
    cluster = Cores(nodes=4)
    cluster.write(b"a")
    node = cluster.nodes[4]
    node.core.agent.execute(copy_of(moved_to(4, 1, 2)))
    assert report_of(node).copies[0] == CopyReport(LEFT)
    cluster.until(lambda: report_of(node).copies[0].durable)

    cluster.isolate(node)
    cluster.world.run_for(3.0)

    [copy] = report_of(node).copies
    assert (copy.durable, copy.started, bool(copy.problem)) == (False, True, True)


def test_a_copy_of_an_earlier_process_is_reported_as_not_started() -> None:
    """So the placement leader orders or drops it again."""
    cluster = Cores(nodes=4)
    cluster.write(b"a")
    node = cluster.nodes[4]
    node.core.agent.execute(copy_of(moved_to(4, 1, 2)))
    cluster.until(lambda: report_of(node).copies[0].durable)
    node.restart()

    assert report_of(node).copies == (CopyReport(LEFT, started=False),)
    node.core.agent.execute(DropCopyOrder(LEFT))
    assert report_of(node).copies == ()


def test_an_exception_in_a_report_does_not_end_reporting() -> None:
    """The next regular report still comes."""
    cluster = Cores()
    cluster.led()
    cluster.world.run_for(1.0)
    node = cluster.nodes[1]
    node.core.receive_report = lambda *_: (_ for _ in ()).throw(ValueError("a defect"))
    node.core.addresses.placement = (1,)
    with pytest.raises(ValueError, match="a defect"):
        cluster.world.run_for(2 * REPORT_EVERY)
    found = reports_to(node)

    cluster.world.run_for(4 * REPORT_EVERY)

    assert sum(sender == 1 for sender, _ in found) >= 3


# ---- orders --------------------------------------------------------------------------------------------


def test_only_the_leader_proposes() -> None:
    """Other nodes ignore the order, and so does a node without the group."""
    cluster = Cores()
    leader = cluster.led()
    follower = next(node for node in cluster.on() if node is not leader)
    for order in (SealOrder(PLAN, SOURCE, True, HALVES, ()), AbortOrder(PLAN, 99), TransferOrder(99, 1)):
        follower.core.agent.execute(order)
    cluster.world.run_for(1.0)

    assert follower.shard(SOURCE).state.sealed is None


def test_a_repeated_order_is_executed_once() -> None:
    """Both while the first proposal is pending and after it was applied."""
    cluster = Cores()
    leader = cluster.led()
    before = leader.shard(SOURCE).group.applied_index
    for _ in range(5):
        cluster.told(SealOrder(PLAN, SOURCE, True, HALVES, ()))
    cluster.until(lambda: leader.shard(SOURCE).state.sealed is not None)
    for order in (SealOrder(PLAN, SOURCE, True, HALVES, ()), SealOrder(PLAN + 1, SOURCE, True, HALVES, ())):
        cluster.told(order)
    cluster.world.run_for(0.5)

    sealed = leader.shard(SOURCE).state.sealed
    assert sealed is not None
    assert sealed.plan == PLAN
    assert leader.shard(SOURCE).group.applied_index == before + 1


def test_an_aborted_plan_is_not_sealed() -> None:
    """Neither is proposed again. The Seal of a later plan is."""
    cluster = Cores()
    cluster.told(AbortOrder(PLAN, SOURCE))
    cluster.until(lambda: cluster.led().shard(SOURCE).state.max_aborted_plan == PLAN)
    index = cluster.led().shard(SOURCE).group.applied_index
    cluster.told(AbortOrder(PLAN, SOURCE))
    cluster.told(SealOrder(PLAN, SOURCE, True, HALVES, ()))
    cluster.told(UnsealOrder(PLAN, SOURCE))
    cluster.world.run_for(0.3)
    assert cluster.led().shard(SOURCE).group.applied_index == index

    cluster.seal(plan=PLAN + 1)


def test_a_plan_that_a_recovery_has_dropped_is_not_sealed() -> None:
    """Its order may have been held up. The new map would not know the targets, and remove them."""
    cluster = Cores()
    cluster.led().core.agent.plan_min = PLAN + 1
    cluster.told(SealOrder(PLAN, SOURCE, True, HALVES, ()))
    cluster.world.run_for(0.3)
    assert cluster.led().shard(SOURCE).state.sealed is None

    cluster.seal(plan=PLAN + 1)


def test_a_proposal_without_an_outcome_is_retried() -> None:
    """A leader that was isolated proposes again when the order is repeated."""
    cluster = Cores()
    leader = cluster.led()
    cluster.isolate(leader)
    leader.core.agent.execute(SealOrder(PLAN, SOURCE, True, HALVES, ()))
    cluster.world.run_for(5.0)
    cluster.rejoin(leader)

    cluster.seal()

    assert cluster.have(LEFT, 1, 2, 3)


def test_an_order_transfers_a_leadership() -> None:
    cluster = Cores()
    leader = cluster.led()
    to = next(node.number for node in cluster.on() if node is not leader)
    cluster.world.run_for(1.0)

    leader.core.agent.execute(TransferOrder(SOURCE, to))

    cluster.until(lambda: cluster.nodes[to].shard(SOURCE).is_leader)


def test_a_needed_replica_is_not_removed_and_the_reason_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    """The report still contains it, so the order is repeated."""
    caplog.set_level(logging.INFO)
    cluster = Cores()
    cluster.seal()
    agent = cluster.nodes[1].core.agent

    agent.execute(RetireOrder(SOURCE))
    agent.execute(RetireOrder(99))

    assert cluster.have(SOURCE, 1)
    assert "group 2 is not removed yet: group 10 has no snapshot" in caplog.text
    for group in (10, 11, 99):
        agent.execute(SnapshotOrder(group))
    cluster.until(lambda: all(replica_of(cluster.nodes[1], group).has_own_snapshot for group in (10, 11)))
    agent.execute(RetireOrder(SOURCE))
    assert not cluster.have(SOURCE, 1)


def test_messages_reach_their_receivers(caplog: pytest.LogCaptureFixture) -> None:
    """Orders are executed, metadata is applied, reports are passed on. An unreadable message is logged."""
    cluster = Cores()
    cluster.led()
    node = cluster.nodes[2]
    taken: list[ClusterMetadata] = []
    node.core.update_metadata = taken.append
    reports: list[tuple[int, Report]] = []
    sender = cluster.nodes[1].driver
    assert sender is not None
    news = cluster.beginning.metadata
    words = (SealOrder(PLAN, SOURCE, True, (Target(9, b"", b"", (1,)),), ()), news, Report(1, 2, ()))
    for word in words:
        sender.send_data(2, node_messages.encode(word))
    cluster.world.run_for(0.2)
    assert [t.placement for t in taken] == [news.placement]
    assert reports == []

    node.core.receive_report = lambda who, report: reports.append((who, report))
    sender.send_data(2, node_messages.encode(Report(1, 2, ())))
    sender.send_data(2, b"\xff\xff")
    cluster.world.run_for(0.2)

    assert reports == [(1, Report(1, 2, ()))]
    assert "node 1: cannot read a message between nodes" in caplog.text
