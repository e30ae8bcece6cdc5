"""Compares loads in short turns, so that a change of the machine's speed hits all of them alike.

A round starts a fresh cluster for each side. For each row, every entry gets its generators, which stay
connected, and the entries take turns in the order A B, B A, A B, ... The turns of an entry are added up to
one run, so a round gives one ratio. Rounds are independent of each other, and their ratios give the noise
(spread.py). Turns of one round would give too little: two processes of one program differ by a percent or
two.

Invariants:

- Only the entry whose turn it is runs. All other servers and generators are frozen (SIGSTOP).
- No call is under way in a frozen generator, so no deadline passes.
- A thaw is followed by a lead-in that is not measured. Overdue timers fire in it, and leaders confirm their
  majority again. Work that a timer starts every second or less often is therefore mostly not counted.
- A whole cluster freezes at once, which Holdfast and etcd take for a late timer and not for a dead leader. If
  a leader changes all the same, the generators may call a follower: the row is measured again.
"""

from __future__ import annotations

import os
import signal
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import replace
from typing import Any, NamedTuple, Protocol

from bench.driving import Run, added
from bench.quiet import wait

LEAD_IN_S = 0.2
ATTEMPTS = 3
"""The most attempts at a row in a round.

After that, the elections are reported with the result, because the load itself may cause them.
"""


class Driver(Protocol):
    """Load generators that have warmed up and can be measured."""

    def processes(self) -> list[int]: ...

    def measure(self, seconds: float) -> Run: ...


class Side(Protocol):
    """A running cluster, which reports its servers' process ids and the term of each Raft group.

    Attributes:
        settle_s: How long the cluster needs after a thaw before it can be called.
    """

    settle_s: float

    def processes(self) -> list[int]: ...

    def terms(self) -> dict[str, float]: ...

    def driven(self, load: Any, warmup: float, *, fill: bool) -> AbstractContextManager[Driver]: ...


class Entry(NamedTuple):
    """A load, and the name of the side that it runs on."""

    side: str
    load: Any


Row = Mapping[str, Entry]
"""The entries that take turns, by name."""
Start = Callable[[], AbstractContextManager[Side]]
Runs = dict[str, list[Run]]
"""For each entry, its run of each round."""


class Schedule(NamedTuple):
    """The timing of a comparison.

    Attributes:
        turns: The number of turns of each entry in a round.
        seconds: The duration of a turn.
        warmup: The seconds of load before an entry's first turn.
    """

    rounds: int
    turns: int
    seconds: float
    warmup: float


def compared(
    schedule: Schedule,
    starts: Mapping[str, Start],
    rows: Mapping[str, Row],
    after_round: Callable[[dict[str, Runs]], None] = lambda _: None,
) -> dict[str, Runs]:
    """Measures all rounds, and returns the runs of each row.

    Sides that are not in `starts` get no runs. A side's first entry puts its keys.
    """
    runs_by_row: dict[str, Runs] = {row: {name: [] for name in entries} for row, entries in rows.items()}
    for number in range(schedule.rounds):
        print(f"    round {number + 1} of {schedule.rounds}", flush=True)
        with ExitStack() as stack:
            sides = {}
            for name in in_order([*starts], number):
                sides[name] = side = stack.enter_context(starts[name]())
                stack.enter_context(frozen(side.processes()))
            empty = set(sides)
            for row, entries in rows.items():
                present = {name: entry for name, entry in entries.items() if entry.side in sides}
                for name, run in one_round(schedule, sides, present, number, empty).items():
                    runs_by_row[row][name].append(reported(f"{row}, {name}", run))
        after_round(runs_by_row)
    return runs_by_row


def one_round(
    schedule: Schedule, sides: Mapping[str, Side], row: Row, number: int, empty: set[str]
) -> dict[str, Run]:
    """Measures one run of each entry on the frozen sides, and tries again after an election.

    Sides in `empty` are filled with keys first, and removed from that set.
    """
    names = in_order([*row], number)
    for attempt in range(1, ATTEMPTS + 1):
        runs = _attempt(schedule, sides, {name: row[name] for name in names}, empty)
        disturbed = [name for name, run in runs.items() if run.elections]
        if not disturbed or attempt == ATTEMPTS:
            break
        print(f"    a leader changed under {', '.join(disturbed)}: measuring again", flush=True)
    return {name: runs[name] for name in row}


def _attempt(schedule: Schedule, sides: Mapping[str, Side], row: Row, empty: set[str]) -> dict[str, Run]:
    terms, drivers, changes = {}, {}, {}
    runs: defaultdict[str, list[Run]] = defaultdict(list)
    with ExitStack() as stack:
        for name, (side_name, load) in row.items():
            side = sides[side_name]
            with thawed(side.processes()):
                wait(side.settle_s)
                terms[name] = side.terms()
                drivers[name] = stack.enter_context(
                    side.driven(load, schedule.warmup, fill=side_name in empty)
                )
                stack.enter_context(frozen(drivers[name].processes()))
            empty.discard(side_name)
        for turn in range(schedule.turns):
            for name in in_order([*row], turn):
                side, driver = sides[row[name].side], drivers[name]
                # Generators run only while their servers do, or they would give up their connections.
                with thawed(side.processes()), thawed(driver.processes()):
                    wait(side.settle_s)
                    driver.measure(min(LEAD_IN_S, schedule.seconds))
                    runs[name].append(driver.measure(schedule.seconds))
                    if turn == schedule.turns - 1:
                        changes[name] = elections(terms[name], side.terms())
    return {name: replace(added(runs[name]), elections=changes[name]) for name in row}


def in_order(names: Sequence[str], number: int) -> Sequence[str]:
    """Reverses the names every other time, so that a steady drift of the machine's speed cancels out."""
    return names[::-1] if number % 2 else names


def elections(before: Mapping[str, float], after: Mapping[str, float]) -> int:
    """Returns the number of terms that began between two calls of `Side.terms`."""
    return int(sum(after[group] - before.get(group, 0.0) for group in after))


def frozen(pids: Iterable[int]) -> AbstractContextManager[None]:
    """Stops processes. They continue at the end, because a stopped process does not handle SIGTERM."""
    return _between([*pids], signal.SIGSTOP, signal.SIGCONT)


def thawed(pids: Iterable[int]) -> AbstractContextManager[None]:
    """Lets frozen processes run."""
    return _between([*pids], signal.SIGCONT, signal.SIGSTOP)


@contextmanager
def _between(pids: Sequence[int], first: signal.Signals, last: signal.Signals) -> Iterator[None]:
    def send(number: signal.Signals) -> None:
        for pid in pids:
            with suppress(ProcessLookupError):  # a generator that has failed, or a child of PostgreSQL
                os.kill(pid, number)

    try:
        send(first)
        yield
    finally:
        send(last)


def reported(who: str, run: Run) -> Run:
    """Prints the result of one round."""
    errors = f", {run.errors} ERRORS ({run.last_error})" if run.errors else ""
    changes = f", {run.elections} ELECTIONS" if run.elections else ""
    shown = "".join(
        f", {name} {ms:.2f} ms" for name, ms in run.points.items() if name in ("p50", "p99", "max")
    )
    print(f"    {who}: {run.rate:,.0f}/s{shown}{errors}{changes}", flush=True)
    return run
