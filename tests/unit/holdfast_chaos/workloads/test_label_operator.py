"""The operator who sets labels: its notes can be checked."""

from __future__ import annotations

import asyncio
import random
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from holdfast_chaos.checkers import labels
from holdfast_chaos.history.record import Event
from holdfast_chaos.verdict import Verdict
from holdfast_chaos.workloads import label_operator
from holdfast_chaos.workloads.label_operator import LabelOperator

from tests.unit.holdfast_chaos.runs import Desk

pytestmark = pytest.mark.extended


class Admin:
    """Stores labels. told: what happens to each change: done, unknown (done without an answer) or lost."""

    def __init__(self, *told: str) -> None:
        self.known: dict[str, str] = {}
        self._told = list(told)
        self.all_told = asyncio.Event()

    async def label(self, number: int, node: int, name: str, value: str, within_s: float) -> None:
        if not self._told:
            self.all_told.set()
            await asyncio.Event().wait()  # no more answers
        told = self._told.pop(0)
        if told != "lost":
            self.known[name] = value
        if told == "unknown":
            raise TimeoutError

    async def labels(self, number: int, node: int, within_s: float) -> dict[str, str]:
        return dict(self.known)


def noted(folder: Path, admin: Admin, monkeypatch: Any) -> tuple[Event, ...]:
    """The notes of an operator who is stopped during a change, and then reads once more."""
    monkeypatch.setattr(label_operator, "EVERY_S", 0.0)
    desk = Desk(folder)
    nodes = {n: SimpleNamespace(number=n, is_running=n == 1) for n in (1, 2)}
    cluster: Any = SimpleNamespace(nodes=nodes, admin=admin, number_of=lambda node: node)
    operator = LabelOperator(cluster, desk.recorder, 1, random.Random(1))

    async def run() -> None:
        working = asyncio.ensure_future(operator.run())
        await admin.all_told.wait()
        working.cancel()
        await asyncio.gather(working, return_exceptions=True)
        await operator.read_finally()

    asyncio.run(run())
    return tuple(desk.events())


def test_each_change_and_each_read_is_noted(tmp_path, monkeypatch):
    """A change without an answer is unknown, also the one that the end of the run interrupts."""
    events = noted(tmp_path, Admin("done", "unknown"), monkeypatch)

    assert [event.value.get("told", "read") for event in events] == [
        "ok", "read", "info", "read", "info", "read",
    ]  # fmt: skip
    assert labels.check(events).verdict is Verdict.VALID


def test_a_lost_change_is_found(tmp_path, monkeypatch):
    """The checker understands the notes."""
    told = labels.check(noted(tmp_path, Admin("done", "lost"), monkeypatch))

    assert told.verdict is Verdict.INVALID
