"""Who runs in a turn, and what counts of it. The sides are records; test_load_generators.py has real ones."""

from __future__ import annotations

import itertools
import os
import signal
import subprocess
from array import array
from contextlib import contextmanager
from functools import partial

import pytest

from bench import turns
from bench.driving import Run
from bench.turns import ATTEMPTS, LEAD_IN_S, Entry, Schedule

pytestmark = pytest.mark.extended

ROW = {"a": Entry("a", None), "b": Entry("b", None)}


class Stage:
    """What the sides share. Their processes are names."""

    def __init__(self) -> None:
        self.running: set[str] = set()
        self.measured: list[tuple[str, float, set[str]]] = []
        self.filled: list[str] = []

    def kill(self, name: str, number: signal.Signals) -> None:
        (self.running.add if number == signal.SIGCONT else self.running.discard)(name)

    @contextmanager
    def started(self, name: str, terms=None):
        self.running.add(name)
        yield Part(self, name, terms or itertools.repeat(1))
        self.running.remove(name)  # fails for a frozen process, which would not end


class Part:
    """A side or its generator."""

    settle_s = 0.0

    def __init__(self, stage: Stage, name: str, terms) -> None:
        self._stage, self._name, self._terms = stage, name, terms

    def processes(self):
        return [self._name]

    def terms(self):
        return {"group": next(self._terms)}

    def driven(self, _load, _warmup, *, fill):
        self._stage.filled += [self._name] * fill
        return self._stage.started(f"load of {self._name}")

    def measure(self, seconds):
        self._stage.measured.append((self._name[-1], seconds, set(self._stage.running)))
        return Run(10, 0, seconds, array("d"), {}, [])


@pytest.fixture
def stage(monkeypatch):
    made = Stage()
    monkeypatch.setattr(os, "kill", made.kill)
    return made


def compared(stage, rounds=1, rows=("row",), **terms):
    starts = {name: partial(stage.started, name, terms.get(name)) for name in ROW}
    return turns.compared(Schedule(rounds, 2, 1.0, 0.0), starts, dict.fromkeys(rows, ROW))


def test_only_one_side_and_its_generator_run_in_a_turn(stage):
    """And all are thawed before they are ended."""
    compared(stage)

    assert [running for _, _, running in stage.measured] == [{name, f"load of {name}"} for name in "aabbbbaa"]
    assert stage.running == set()


def test_the_lead_in_after_a_thaw_is_not_counted(stage):
    """The turns of a round are added up."""
    (run,) = compared(stage)["row"]["a"]

    assert [seconds for name, seconds, _ in stage.measured if name == "a"] == [LEAD_IN_S, 1.0] * 2
    assert (run.operations, run.seconds) == (20, 2.0)


def test_each_round_fills_its_clusters_once_and_begins_with_the_other_side(stage):
    """However many rows it has."""
    compared(stage, rounds=2, rows=("gets", "puts"))

    assert stage.filled == ["a", "b", "b", "a"]


def test_a_row_is_measured_again_after_an_election(stage):
    """On both sides, so that their turns stay next to each other."""
    runs = compared(stage, b=iter([1, 2, 2, 2]))["row"]

    assert len(stage.measured) == 2 * 8
    assert [(run.operations, run.elections) for run in runs["b"]] == [(20, 0)]


def test_elections_in_every_attempt_are_reported(stage):
    """The load may cause them, which must not be hidden."""
    runs = compared(stage, b=itertools.count())["row"]

    assert len(stage.measured) == ATTEMPTS * 8
    assert [run.elections for run in runs["b"]] == [1]


def test_a_missing_side_has_no_runs():
    """Its row is then not shown."""
    found = turns.compared(Schedule(1, 1, 1.0, 0.0), {}, {"row": ROW})

    assert found == {"row": {"a": [], "b": []}}


def test_a_frozen_process_continues_after_an_error():
    """Or it would stay for ever."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        with pytest.raises(RuntimeError), turns.frozen([process.pid]):
            raise RuntimeError(os.waitid(os.P_PID, process.pid, os.WSTOPPED))

        assert os.waitid(os.P_PID, process.pid, os.WCONTINUED | os.WNOHANG)
