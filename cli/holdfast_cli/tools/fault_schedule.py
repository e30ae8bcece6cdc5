"""Plans faults from a seed: which fault begins when, and how long it lasts.

`holdfast dev --chaos` and the chaos harness share it. Faults of one kind never overlap. With several kinds,
up to `side_by_side` faults run concurrently, so that all combinations occur. The code that runs the schedule
chooses the nodes.

Source: Jepsen's nemesis packages (interval, final heal); etcd's robustness tests (one failpoint at a time,
with a second around it).
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Final, NamedTuple


class Kind(NamedTuple):
    """A kind of fault, which lasts shortest_s to longest_s. is_minority: a majority stays up."""

    name: str
    shortest_s: float
    longest_s: float
    is_minority: bool


KILLS: Final = (Kind("kill-one", 0.5, 3, True), Kind("kill-leader", 0.5, 3, True))
PAUSES: Final = (Kind("pause-leader", 0.1, 5, True), Kind("pause-follower", 0.1, 5, True))
RESHAPE: Final = Kind("reshape", 1, 5, True)


class Planned(NamedTuple):
    """One scheduled fault, in seconds from the start of the run. seed: for the nemesis' random choices."""

    name: str
    begin_s: float
    end_s: float
    seed: int


class Times(NamedTuple):
    """The times of a schedule, in seconds.

    Attributes:
        length: of the run.
        interval: average time between the starts of two faults.
        lead: time without faults at the start.
        tail: time without faults at the end.
    """

    length: float
    interval: float = 5.0
    lead: float = 2.0
    tail: float = 5.0


def plan(
    rng: random.Random, nemeses: Sequence[Kind], times: Times, *, side_by_side: int = 1
) -> tuple[Planned, ...]:
    """The faults in order. Each nemesis begins at least once if the time allows it.

    Args:
        rng: seeded.
        nemeses: the kinds of faults; none: an empty schedule.
        times: of the run.
        side_by_side: maximum number of concurrent faults.
    """
    last_s = times.length - times.tail
    found: list[Planned] = []
    busy: dict[str, float] = {}  # name -> end of its last fault
    turn: list[Kind] = []
    at = times.lead
    while nemeses:
        going_on = sorted(until for until in busy.values() if until > at)
        if len(going_on) >= side_by_side:
            at = going_on[-side_by_side]
        if not turn:
            turn = list(nemeses)
            rng.shuffle(turn)
        kind = turn.pop()
        begin = max(at, busy.get(kind.name, 0.0))
        length = rng.uniform(kind.shortest_s, kind.longest_s)
        if begin + kind.shortest_s > last_s:
            break
        end = min(begin + length, last_s)
        found.append(Planned(kind.name, round(begin, 3), round(end, 3), rng.getrandbits(32)))
        busy[kind.name] = end
        # Half an interval to one and a half. The next fault may begin before this one ends.
        at = begin + times.interval * (0.5 + rng.random())
        if side_by_side == 1:
            at = max(at, end)
    return tuple(sorted(found, key=lambda fault: fault.begin_s))
