"""The next steps of a plan, from the reports of its shards.

Each test covers one rule. tests/property/reshape_model.py combines them with logs, lags and losses.
"""

from __future__ import annotations

from typing import Any

import pytest
from holdfast_node.cache.seal import OtherSource, Target
from holdfast_node.placement.plan import Kind, Phase, Plan, Source
from holdfast_node.placement.plan_steps import (
    COPY_BEHIND_BYTES_MAX,
    MERGE_STALE_MS_MAX,
    REPORT_AGE_MS_MAX,
    Advance,
    AskAbort,
    AskCopy,
    AskSeal,
    AskSnapshot,
    AskUnseal,
    ReportedCopy,
    ReportedReplica,
    ReportedStatus,
    advance,
)

NODES = (1, 2, 3)
SPLIT = Plan(
    7, Kind.SPLIT, "default", (Source(2, b"", b"", NODES),),
    (Target(10, b"", b"m", NODES), Target(11, b"m", b"", NODES)),
)  # fmt: skip
MERGE = Plan(
    7, Kind.MERGE, "default", (Source(2, b"m", b"", NODES), Source(3, b"", b"m", NODES)),
    (Target(10, b"", b"", NODES),),
)  # fmt: skip
MOVE = Plan(7, Kind.MOVE, "default", (Source(2, b"", b"", NODES),), (Target(10, b"", b"", (4, 1, 2)),))
SEALED = {"sealed": 7, "seal_index": 30, "seal_term": 2}


def group(number: int, leader: int = 1, **each: Any) -> dict[tuple[int, int], ReportedReplica]:
    """Up-to-date replicas on all three nodes."""
    facts = ReportedReplica(staleness_ms=5, **each)
    return {(number, node): facts._replace(leads=node == leader) for node in NODES}


def both(**each: Any) -> dict[tuple[int, int], ReportedReplica]:
    return {**group(2, **each), **group(3, leader=2, **each)}


def at(plan: Plan, phase: Phase) -> Plan:
    return plan._replace(phase=phase)


def steps(plan: Plan, facts: ReportedStatus) -> list[Any]:
    return list(advance(plan, facts).steps)


CLOSE = ReportedCopy(durable=True, behind_bytes=100)


# ---- prepare -------------------------------------------------------------------------------------------


def test_a_split_needs_only_a_leader() -> None:
    """Its nodes already have all data."""
    assert steps(SPLIT, ReportedStatus(group(2))) == [Advance(Phase.SEAL)]

    waiting = advance(SPLIT, ReportedStatus(group(2, leader=0)))

    assert (waiting.steps, waiting.progress) == ((), "shard 2 has no leader")


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"staleness_ms": MERGE_STALE_MS_MAX + 1}, "the replica of shard 3 on node 3 lags"),
        ({"staleness_ms": -1}, "the replica of shard 3 on node 3 lags"),
        ({"report_age_ms": REPORT_AGE_MS_MAX + 1}, "node 3 sends no reports"),
    ],
)
def test_a_merge_waits_for_every_replica_of_both_sources(change: dict[str, int], why: str) -> None:
    """A lagging replica would delay the clients of both shards."""
    known = both()
    assert steps(MERGE, ReportedStatus(known)) == [Advance(Phase.SEAL)]
    known[3, 3] = known[3, 3]._replace(**change)

    assert advance(MERGE, ReportedStatus(known)).progress == why
    del known[3, 3]
    assert advance(MERGE, ReportedStatus(known)).progress == "node 3 sends no reports"


def test_a_source_is_not_sealed_for_nodes_without_it() -> None:
    """Most nodes of the target could not start their replicas, so it would never have a majority."""
    late = MOVE._replace(targets=(Target(10, b"", b"", (3,)),))
    known = group(2)
    del known[2, 3]
    assert advance(late, ReportedStatus(known)).progress == "shard 2 has no replica on node 3 yet"
    assert steps(late, ReportedStatus(known)) == []

    assert steps(late, ReportedStatus(group(2))) == [Advance(Phase.SEAL)]
    assert steps(SPLIT, ReportedStatus(known)) == [Advance(Phase.SEAL)]


def test_a_copy_prefers_followers_as_sources() -> None:
    """They are less busy.

    Nodes without a report come last, but they are listed: the copy uses only these nodes.
    """
    known = group(2, leader=1)
    assert steps(MOVE, ReportedStatus(known)) == [AskCopy(4, MOVE.targets[0], 2, (2, 3, 1))]
    del known[2, 2]

    assert steps(MOVE, ReportedStatus(known)) == [AskCopy(4, MOVE.targets[0], 2, (3, 1, 2))]
    assert steps(MOVE, ReportedStatus({(10, 4): ReportedReplica()})) == []


@pytest.mark.parametrize(
    ("copy", "why"),
    [
        (CLOSE._replace(durable=False), "the copy on node 4 is not on its disk yet"),
        (CLOSE._replace(behind_bytes=COPY_BEHIND_BYTES_MAX + 1), "MiB behind"),
        (CLOSE._replace(report_age_ms=REPORT_AGE_MS_MAX + 1), "sent its last report"),
        (CLOSE._replace(problem="slow disk"), "makes no progress: slow disk"),
    ],
)
def test_a_move_waits_for_copies_that_are_close(copy: ReportedCopy, why: str) -> None:
    """On disk, at most a MiB behind, by a report of the last second, and without a problem."""
    found = advance(MOVE, ReportedStatus(group(2), {(10, 4): copy}))

    assert found.steps == ()
    assert why in found.progress
    assert steps(MOVE, ReportedStatus(group(2), {(10, 4): CLOSE})) == [Advance(Phase.SEAL)]


def test_a_copy_of_an_earlier_process_is_ordered_again() -> None:
    """It starts over. A running copy is not ordered again."""
    unstarted = ReportedStatus(group(2), {(10, 4): CLOSE._replace(started=False)})

    assert [type(step) for step in steps(MOVE, unstarted)] == [AskCopy]


def test_a_plan_ends_if_a_source_has_aborted_it() -> None:
    """An earlier leader aborted it, so the log never accepts its Seal."""
    for phase in (Phase.PREPARE, Phase.SEAL):
        assert steps(at(SPLIT, phase), ReportedStatus(group(2, max_aborted_plan=7))) == [
            Advance(Phase.CANCELLING)
        ]
    assert steps(at(SPLIT, Phase.PREPARE), ReportedStatus(group(2, max_aborted_plan=6))) == [
        Advance(Phase.SEAL)
    ]
    first_aborted = {**group(2, max_aborted_plan=7), **group(3)}
    assert steps(at(MERGE, Phase.SEAL), ReportedStatus(first_aborted)) == [Advance(Phase.CANCELLING)]


# ---- seal ----------------------------------------------------------------------------------------------


def test_the_leader_in_the_latest_report_gets_the_order() -> None:
    """A former leader may not know yet that it was replaced."""
    known = group(2, leader=1)
    known[2, 1] = known[2, 1]._replace(report_age_ms=900)
    known[2, 3] = known[2, 3]._replace(leads=True, report_age_ms=10)

    assert steps(at(SPLIT, Phase.SEAL), ReportedStatus(known)) == [AskSeal(3, 2, True, ())]


def test_the_sources_of_a_merge_are_sealed_in_the_order_of_their_ids() -> None:
    """The Seal of the last one decides, and contains the log position of the first Seal."""
    sealing = at(MERGE, Phase.SEAL)
    assert steps(sealing, ReportedStatus(both())) == [AskSeal(1, 2, False, ())]
    known = {**group(2, **SEALED), **group(3, leader=2)}

    assert steps(sealing, ReportedStatus(known)) == [AskSeal(2, 3, True, (OtherSource(2, 30, 2),))]
    assert steps(sealing, ReportedStatus(both(**SEALED))) == [Advance(Phase.RETIRE)]


def test_the_second_source_is_sealed_even_if_a_replica_lags() -> None:
    """Clients of the first source already wait, so a delay would only make it worse."""
    known = {**group(2, **SEALED), **group(3, leader=2)}
    known[3, 3] = known[3, 3]._replace(staleness_ms=10_000)

    assert [type(step) for step in steps(at(MERGE, Phase.SEAL), ReportedStatus(known))] == [AskSeal]


def test_a_copy_that_falls_behind_delays_the_seal_again() -> None:
    """The conditions of PREPARE are checked again before each Seal."""
    sealing = at(MOVE, Phase.SEAL)
    assert [type(s) for s in steps(sealing, ReportedStatus(group(2), {(10, 4): CLOSE}))] == [AskSeal]

    assert steps(sealing, ReportedStatus(group(2), {(10, 4): CLOSE._replace(durable=False)})) == []
    assert [type(s) for s in steps(sealing, ReportedStatus(group(2)))] == [AskCopy]


def test_one_report_of_a_seal_is_proof() -> None:
    """An applied Seal is on a majority, whichever replica reports it and however old the report is."""
    known = group(2)
    known[2, 3] = known[2, 3]._replace(**SEALED, report_age_ms=1_000_000)

    assert steps(at(SPLIT, Phase.SEAL), ReportedStatus(known)) == [Advance(Phase.RETIRE)]


def test_the_seal_of_another_plan_proves_nothing() -> None:
    """Missing reports prove nothing either."""
    assert steps(at(SPLIT, Phase.SEAL), ReportedStatus(group(2, sealed=6)))[0] == AskSeal(1, 2, True, ())
    assert steps(at(SPLIT, Phase.SEAL), ReportedStatus()) == []


# ---- cancelling ----------------------------------------------------------------------------------------


def test_a_merge_is_cancelled_first_in_the_source_that_decides() -> None:
    """Its Abort proves that the other source can be released."""
    cancelling = at(MERGE, Phase.CANCELLING)
    first_sealed = {**group(2, **SEALED), **group(3, leader=2)}
    assert steps(cancelling, ReportedStatus(first_sealed)) == [AskAbort(2, 3)]
    aborted = {**group(2, **SEALED), **group(3, leader=2, max_aborted_plan=7)}
    assert steps(cancelling, ReportedStatus(aborted)) == [AskUnseal(1, 2)]

    assert steps(cancelling, ReportedStatus(both(max_aborted_plan=7))) == [Advance(Phase.CANCELLED)]


def test_a_decided_plan_is_not_cancelled() -> None:
    """The Seal came first in the log, so the plan continues."""
    assert steps(at(SPLIT, Phase.CANCELLING), ReportedStatus(group(2, **SEALED))) == [Advance(Phase.RETIRE)]


def test_a_cancellation_waits_for_a_leader() -> None:
    """The plan ends only when the log contains the decision."""
    waiting = advance(at(SPLIT, Phase.CANCELLING), ReportedStatus(group(2, leader=0)))

    assert (waiting.steps, waiting.progress) == ((), "shard 2 has no leader")


def test_a_lagging_replica_may_still_report_a_lifted_seal() -> None:
    """The highest aborted plan in another report shows that it was lifted."""
    known = {**group(2, max_aborted_plan=7), **group(3, leader=2, max_aborted_plan=7)}
    known[2, 3] = ReportedReplica(**SEALED)

    assert steps(at(MERGE, Phase.CANCELLING), ReportedStatus(known)) == [Advance(Phase.CANCELLED)]


# ---- retire --------------------------------------------------------------------------------------------


def test_a_plan_is_done_when_every_target_replica_has_a_snapshot() -> None:
    """Others are ordered to take one. The plan waits for nodes without a report."""
    retiring = at(SPLIT, Phase.RETIRE)
    known = {**group(10, has_own_snapshot=True), **group(11, has_own_snapshot=True)}
    assert steps(retiring, ReportedStatus(known)) == [Advance(Phase.DONE)]
    known[10, 2] = known[10, 2]._replace(has_own_snapshot=False)
    del known[11, 3]

    found = advance(retiring, ReportedStatus(known))

    assert found.steps == (AskSnapshot(2, 10),)
    assert "shard 10 on node 2, shard 11 on node 3" in found.progress


def test_a_target_that_a_later_plan_ended_is_not_waited_for() -> None:
    """A later move has replaced it."""
    known = group(11, has_own_snapshot=True)

    assert steps(at(SPLIT, Phase.RETIRE), ReportedStatus(known, {}, frozenset({10}))) == [Advance(Phase.DONE)]


def test_a_lost_copy_is_ordered_again_after_the_seal() -> None:
    """The sealed source is still there."""
    known = {
        **group(2, **SEALED),
        (10, 1): ReportedReplica(has_own_snapshot=True),
        (10, 2): ReportedReplica(has_own_snapshot=True),
    }

    asked = steps(at(MOVE, Phase.RETIRE), ReportedStatus(known))

    assert asked == [AskCopy(4, MOVE.targets[0], 2, (2, 3, 1))]
