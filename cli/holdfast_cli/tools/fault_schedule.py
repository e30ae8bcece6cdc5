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
    """A kind of fault, with the range of its duration.

    `is_minority` is True if a majority of the nodes stays up.
    """

    name: str
    shortest_s: float
    longest_s: float
    is_minority: bool


KILLS: Final = (Kind("kill-one", 0.5, 3, True), Kind("kill-leader", 0.5, 3, True))
PAUSES: Final = (Kind("pause-leader", 0.1, 5, True), Kind("pause-follower", 0.1, 5, True))
RESHAPE: Final = Kind("reshape", 1, 5, True)


class Planned(NamedTuple):
    """One scheduled fault, in seconds from the start of the run.

    `seed` drives the fault's own random choices.
    """

    name: str
    begin_s: float
    end_s: float
    seed: int


class Times(NamedTuple):
    """The timing of a schedule, in seconds.

    Attributes:
        length: The duration of the run.
        interval: The average time between the starts of two faults.
        lead: The time without faults at the start.
        tail: The time without faults at the end.
    """

    length: float
    interval: float = 5.0
    lead: float = 2.0
    tail: float = 5.0


def plan(
    rng: random.Random, nemeses: Sequence[Kind], times: Times, *, side_by_side: int = 1
) -> tuple[Planned, ...]:
    """Returns a random schedule of faults, in order of their start.

    Each kind in `nemeses` occurs at least once if time allows, and at most `side_by_side` faults run
    concurrently.
    """
    last_s = times.length - times.tail
    faults: list[Planned] = []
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
        faults.append(Planned(kind.name, round(begin, 3), round(end, 3), rng.getrandbits(32)))
        busy[kind.name] = end
        # Half an interval to one and a half. The next fault may begin before this one ends.
        at = begin + times.interval * (0.5 + rng.random())
        if side_by_side == 1:
            at = max(at, end)
    return tuple(sorted(faults, key=lambda fault: fault.begin_s))
