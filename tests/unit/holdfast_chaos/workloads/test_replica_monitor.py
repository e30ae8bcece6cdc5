"""Notes about replicas: leaders, digests, log entries, and the health of the cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from holdfast_chaos.cluster.admin import Replica, at_same_index
from holdfast_chaos.cluster.wal_dump import Entry
from holdfast_chaos.workloads import replica_monitor
from holdfast_chaos.workloads.replica_monitor import ENTRIES_MAX, ReplicaMonitor, _differing

from tests.unit.holdfast_chaos.runs import Desk

pytestmark = pytest.mark.extended


def replica(node: int, index: int, *, leads: bool = False, term: int = 1, group: int = 2) -> Replica:
    return Replica(node, group, leads, term, index, index, 0, f"digest {index}")


class Eyes:
    """Returns the given answers one after the other, and the last one for ever."""

    def __init__(self, *answers: tuple[Replica, ...]) -> None:
        self._answers = list(answers)

    async def all_replicas(self, timeout_s: float = 0.0, *, digests: bool = False) -> tuple[Replica, ...]:
        return self._answers.pop(0) if len(self._answers) > 1 else self._answers[0]


def observer(desk: Desk, *answers: tuple[Replica, ...]) -> ReplicaMonitor:
    cluster: Any = SimpleNamespace(admin=Eyes(*answers))
    return ReplicaMonitor(cluster, desk.recorder)


def test_a_leader_is_noted_once_per_term(tmp_path: Path) -> None:
    """And again in a later term, or if another node claims the same one."""
    desk = Desk(tmp_path)
    monitor = observer(desk, ())
    monitor._record_leaders((replica(1, 5, leads=True), replica(2, 5)))
    monitor._record_leaders((replica(1, 6, leads=True),))
    monitor._record_leaders((replica(1, 7, leads=True, term=2), replica(3, 7, leads=True, term=2)))

    told = [(event.node, event.value["term"]) for event in desk.events()]
    assert told == [(1, 1), (1, 2), (3, 2)]


def test_final_digests_wait_until_replicas_agree(tmp_path: Path) -> None:
    """They are noted when all replicas have the same index."""
    desk = Desk(tmp_path)
    asyncio.run(observer(desk, (replica(1, 5), replica(2, 4)), (replica(1, 5), replica(2, 5))).settle())

    told = desk.events()
    assert [(event.node, event.applied_index) for event in told] == [(1, 5), (2, 5)]
    assert all(event.value["final"] for event in told)


def test_replicas_are_compared_by_group():
    """Each group has its own index. Without any replica the result is False."""
    assert at_same_index([replica(1, 5), replica(2, 5), replica(1, 9, group=3)])
    assert not at_same_index([replica(1, 5), replica(2, 6)])
    assert not at_same_index([])


def test_problems_are_noted_after_some_time(tmp_path: Path, monkeypatch) -> None:
    """Complaints of `holdfast cluster check`, plans that have not ended, and replicas without a group."""
    monkeypatch.setattr(replica_monitor, "WELL_WITHIN_S", 0.05)
    monkeypatch.setattr(replica_monitor, "AGAIN_S", 0.01)

    def noted(
        name: str, *answers: tuple[int, str], plans: Sequence[str] = (), left: Sequence[str] = ()
    ) -> list[str]:
        told = list(answers)

        async def run_cli(*words: str) -> tuple[int, bytes]:
            assert words[2:4] == ("--endpoints", "here:1")
            status, text = told.pop(0) if len(told) > 1 else told[0]
            return status, text.encode()

        async def answer(what: Sequence[str]) -> list[str]:
            return list(what)

        monkeypatch.setattr(replica_monitor, "run_cli", run_cli)
        (tmp_path / name).mkdir()
        desk = Desk(tmp_path / name)
        admin = SimpleNamespace(open_plans=lambda: answer(plans), orphaned_replicas=lambda: answer(left))
        cluster: Any = SimpleNamespace(endpoints="here:1", admin=admin)
        asyncio.run(ReplicaMonitor(cluster, desk.recorder).record_health())
        return [event.value["text"] for event in desk.events()]

    ill = (1, '[{"complaints": ["no leader"]}, {"complaints": []}]\nskew was not checked')
    well = (0, '[{"complaints": []}]')
    assert noted("a", ill, well) == []
    assert noted("b", ill, plans=["plan 3"], left=["group 7"]) == ["no leader", "plan 3", "group 7"]
    assert noted("c", (1, "Error: no node answers\n")) == ["Error: no node answers"]


def test_differing_entries_are_found_in_whole_logs():
    """Entries that only one log still has are ignored. Old entries count too."""
    old, other, new = Entry(1, 1, 7), Entry(1, 1, 8), Entry(2 + ENTRIES_MAX, 1, 9)

    assert _differing([[old, new], [old, new], [new]]) == []
    assert _differing([[old, new], [other, new], [new]]) == [1]
    assert _differing([[old], [replace(old, term=2)]]) == [1]
