"""Executing a schedule: notes, order, and faults that fail."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
from holdfast_chaos.checkers.availability import faults_of
from holdfast_chaos.cluster.admin import LostPlanError
from holdfast_chaos.cluster.control_client import NoControlError
from holdfast_chaos.cluster.node_process import NodeEndedError
from holdfast_chaos.nemesis.fault_context import FaultContext, Nemesis, ServedDamageError
from holdfast_chaos.nemesis.fault_runner import PROOFS_MAX, FaultRunner
from holdfast_cli.tools.fault_schedule import Planned

from tests.unit.holdfast_chaos.runs import Desk

pytestmark = pytest.mark.extended

PLAN = (Planned("kill-one", 0.0, 0.03, 1), Planned("pause-leader", 0.05, 0.08, 2))


async def calm(context: FaultContext) -> None:
    context.prove("it fired")
    await context.wait_until_end()


def carried(
    folder: Path, nemeses: dict[str, Nemesis], plan: Sequence[Planned] = PLAN, rest_s: float = 0.0
) -> tuple[Desk, FaultRunner]:
    desk = Desk(folder)
    cluster: Any = None

    async def act() -> FaultRunner:
        fault_runner = FaultRunner(cluster, desk.recorder, [], nemeses, rest_s)
        await fault_runner.run(plan)
        return fault_runner

    return desk, asyncio.run(act())


def test_every_fault_is_noted_from_start_to_healing(tmp_path: Path) -> None:
    """With its proof, and whether a majority stayed up."""
    desk, _ = carried(tmp_path, {"kill-one": calm, "pause-leader": calm})
    events = desk.events()
    faults = faults_of(events, 0)

    assert [(fault.name, fault.proofs, fault.is_minority) for fault in faults] == [
        ("kill-one", 1, True),
        ("pause-leader", 1, True),
    ]
    assert faults[0].healed_ns <= faults[1].begin_ns


def test_late_healing_delays_the_next_faults(tmp_path: Path) -> None:
    """Never more faults at a time than scheduled, and never two of one kind."""

    async def late(context: FaultContext) -> None:
        context.prove("it fired")
        await asyncio.sleep(0.1)

    async def later(context: FaultContext) -> None:
        await late(context)
        await late(context)

    plan = (
        Planned("kill-one", 0.0, 0.02, 1),
        Planned("delay", 0.01, 0.05, 2),
        Planned("kill-one", 0.03, 0.06, 3),
        Planned("delay", 0.07, 0.08, 4),
    )
    desk, _ = carried(tmp_path, {"kill-one": later, "delay": late}, plan)
    first, second, third, fourth = faults_of(desk.events(), 0)

    assert second.begin_ns < first.healed_ns <= third.begin_ns
    assert fourth.begin_ns >= max(second.healed_ns, third.healed_ns)


def test_a_fault_is_followed_by_a_rest(tmp_path: Path) -> None:
    """Also if it was healed late, so that the recovery can be observed."""
    desk, _ = carried(tmp_path, {"kill-one": calm, "pause-leader": calm}, rest_s=0.2)
    first, second = faults_of(desk.events(), 0)

    assert second.begin_ns - first.healed_ns >= 200_000_000


def test_overlapping_faults_are_no_minority_faults(tmp_path: Path) -> None:
    """Together they may affect a majority, so nothing is promised during the second one."""
    plan = (Planned("kill-one", 0.0, 0.1, 1), Planned("pause-leader", 0.02, 0.05, 2))
    desk, _ = carried(tmp_path, {"kill-one": calm, "pause-leader": calm}, plan)

    assert [fault.is_minority for fault in faults_of(desk.events(), 0)] == [True, False]


def test_a_failed_fault_ends_the_schedule(tmp_path: Path) -> None:
    """The kind of its error is noted. Later faults would prove nothing."""
    kinds = []
    for at, error in enumerate(
        (
            NodeEndedError("gone"),
            ServedDamageError("it served"),
            LostPlanError("no plan 3"),
            ValueError("typo"),
            TimeoutError("no leader"),
        )
    ):

        async def fail(_: FaultContext, error: Exception = error) -> None:
            raise error

        (tmp_path / str(at)).mkdir()
        desk, fault_runner = carried(tmp_path / str(at), {"kill-one": fail, "pause-leader": calm})
        notes = [event.value for event in desk.events() if event.f == "fault"]
        kinds += [value["kind"] for value in notes if value["phase"] == "error"]
        assert [value["phase"] for value in notes] == ["begin", "error", "healed"]
        assert fault_runner.errors

    assert kinds == ["stuck", "served", "lost", "nemesis", "timeout"]


def test_a_fault_whose_node_is_down_has_no_proof(tmp_path: Path) -> None:
    """This is no failure, and the schedule continues."""

    async def too_late(_: FaultContext) -> None:
        raise NoControlError

    desk, fault_runner = carried(tmp_path, {"kill-one": too_late, "pause-leader": calm})

    assert [fault.proofs for fault in faults_of(desk.events(), 0)] == [0, 1]
    assert not fault_runner.errors


def test_the_number_of_noted_proofs_is_limited(tmp_path: Path) -> None:
    """A fault that repeats would fill the record."""

    async def loop(context: FaultContext) -> None:
        for _ in range(100):
            context.prove("again")

    desk, _ = carried(tmp_path, {"kill-one": loop}, PLAN[:1])

    assert faults_of(desk.events(), 0)[0].proofs == PROOFS_MAX
