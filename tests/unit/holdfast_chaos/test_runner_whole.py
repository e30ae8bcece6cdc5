"""A whole run with fakes: the parts fit together, and the record passes all checkers."""

from __future__ import annotations

import asyncio
import itertools
import math
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Self

import pytest
from holdfast import BusyError, Reason
from holdfast.testing import FakeClient
from holdfast_chaos import runner
from holdfast_chaos.checkers import availability
from holdfast_chaos.cluster.admin import Replica
from holdfast_chaos.cluster.links import Links
from holdfast_chaos.nemesis.fault_context import FaultContext
from holdfast_chaos.reporting.wording import time_spent
from holdfast_chaos.verdict import Verdict
from holdfast_chaos.workloads import client_pool

pytestmark = pytest.mark.extended


class Node:
    """A process that always runs."""

    def __init__(self, number: int, folder: Path) -> None:
        self.number = self.id = number
        self.is_running, self.is_paused = True, False
        log = folder / f"log-{number}"
        log.write_text("node.ready\n")
        self.spec = SimpleNamespace(
            log=log, disk=folder / "disk", data=folder / "data", stored=folder / "data"
        )


class Admin:
    """Replicas that always agree."""

    def __init__(self) -> None:
        self.known: dict[str, str] = {}

    async def all_replicas(self, timeout_s: float = 0.0, *, digests: bool = False) -> tuple[Replica, ...]:
        return tuple(Replica(node, 2, node == 1, 1, 7, 7, 0, "d") for node in (1, 2, 3))

    async def shards(self) -> list[Any]:
        return [SimpleNamespace(group=2, start=b"", end=b"", replicas=())]

    async def open_plans(self) -> list[str]:
        return []

    async def orphaned_replicas(self) -> list[str]:
        return []

    async def label(self, number: int, node: int, name: str, value: str, within_s: float) -> None:
        self.known[name] = value

    async def labels(self, number: int, node: int, within_s: float) -> dict[str, str]:
        return dict(self.known)

    async def pause_planner(self) -> None:
        """Does nothing."""


class Cluster:
    """Replaces the real cluster."""

    def __init__(self, home: Path, **_: Any) -> None:
        home.mkdir()
        self.home = home
        self.frozen: list[int] = []
        self.nodes = {n: Node(n, home) for n in (1, 2, 3)}
        self.numbers = tuple(self.nodes)
        self.links = Links()
        self.admin = Admin()
        self.endpoints = "nowhere"

    def number_of(self, node: int) -> int:
        return node

    async def start(self, *, init: bool = False) -> None:
        """Does nothing."""

    async def all_ready(self, within_s: float = 0.0) -> None:
        """Does nothing."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        """Does nothing."""


@pytest.fixture
def fakes(monkeypatch) -> None:
    client = FakeClient()

    async def connect(*_: object, **__: object) -> FakeClient:
        return client

    async def close() -> None:
        """All clients share the fake."""

    async def calm(fault: FaultContext) -> None:
        fault.prove("it fired")
        await fault.wait_until_end()

    async def nothing(_: Path) -> bytes:
        return b""

    async def well(*words: str) -> tuple[int, bytes]:
        assert words[:2] == ("cluster", "check")
        return 0, b"[]"

    client.aclose = close  # type: ignore[method-assign]
    monkeypatch.setattr(runner, "Cluster", Cluster)
    monkeypatch.setattr(runner.holdfast, "connect", connect)
    monkeypatch.setattr(client_pool.ClientPool.__init__, "__kwdefaults__", {"connect": connect})
    monkeypatch.setattr(runner, "NEMESES", {"kill-one": calm})
    monkeypatch.setattr(runner, "QUIET_S", 0.2)
    monkeypatch.setattr(runner, "WATCHERS", 2)
    monkeypatch.setattr("holdfast_chaos.cluster.wal_dump.dumped", nothing)
    monkeypatch.setattr("holdfast_chaos.workloads.replica_monitor.run_cli", well)


@pytest.mark.parametrize("workload", ["register", "watch"])
def test_a_run_goes_from_an_empty_folder_to_a_verdict(tmp_path: Path, fakes: None, workload: str) -> None:
    """Faults run while clients send requests, and the folder has all results."""
    options = runner.RunOptions(
        workload, ("kill-one",), seconds=2.5, rate=200.0, rate_min=20.0, interval=0.5, seed=3
    )
    said: list[str] = []
    outcome = runner.check_run(asyncio.run(runner.run(options, tmp_path / "run", said.append)))

    assert outcome.verdict is Verdict.VALID, outcome.results
    assert {result.checker for result in outcome.results} >= {"availability", "completion", "replicas"}
    assert outcome.record.header.nemeses == ("kill-one",)
    assert (tmp_path / "run" / "node-2.log").read_text() == "node.ready\n"
    assert said[0].startswith("3 nodes are ready")
    assert time_spent(outcome.record).startswith("The load ran for ")


@pytest.mark.parametrize(("refusals", "verdict"), [(300, Verdict.SLOW), (math.inf, Verdict.INVALID)])
def test_the_load_goes_on_until_it_is_clear_whether_writes_recover(
    tmp_path: Path, fakes: None, monkeypatch, refusals: float, verdict: Verdict
) -> None:
    """The refusals outlast the planned load."""
    counted = itertools.count()
    increment = FakeClient.increment

    async def refusing(*arguments: Any, **options: Any) -> Any:
        if next(counted) < refusals:
            raise BusyError(Reason.BUSY, "it has not recovered")
        return await increment(*arguments, **options)

    async def lasting(fault: FaultContext) -> None:
        fault.prove("it fired")
        await fault.wait_until_end()
        monkeypatch.setattr(FakeClient, "increment", refusing)

    monkeypatch.setattr(runner, "NEMESES", {"kill-one": lasting})
    if refusals == math.inf:
        monkeypatch.setattr(runner, "STUCK_S", 2.0)
        monkeypatch.setattr(availability, "STUCK_S", 2.0)
    options = runner.RunOptions(
        "counter", ("kill-one",), seconds=2.5, rate=200.0, rate_min=1.0, recovery_ms=100, in_order=True
    )
    outcome = runner.check_run(asyncio.run(runner.run(options, tmp_path / "run")))

    assert outcome.verdict is verdict, outcome.results


def test_an_existing_folder_is_not_changed(tmp_path: Path, fakes: None) -> None:
    """Two runs must not mix."""
    with pytest.raises(FileExistsError):
        asyncio.run(runner.run(runner.RunOptions(), tmp_path))
