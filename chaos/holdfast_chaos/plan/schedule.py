"""The schedule of a run's faults, made from its seed: which fault begins when, and how long it lasts.

Faults of one kind never overlap. With several kinds, up to `side_by_side` faults run concurrently, so that
all combinations occur. The start of a run has no faults, to show that the workload works. The end has none
either, to show recovery and to make the final reads. Faults during which no node can answer are short: what
they reveal happens at their start and end, and a run needs operations.

`nemesis/` executes the schedule and chooses the nodes.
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


KINDS: Final[dict[str, Kind]] = {
    kind.name: kind
    for kind in (
        Kind("kill-one", 0.5, 3, True),
        Kind("kill-leader", 0.5, 3, True),
        Kind("kill-isolated", 1, 4, True),
        Kind("kill-majority", 0.5, 1.5, False),
        Kind("kill-all", 0.2, 1, False),
        Kind("pause-leader", 0.1, 5, True),
        Kind("pause-follower", 0.1, 5, True),
        Kind("pause-all-but-one", 0.1, 3, False),
        Kind("lead-again", 1, 2.5, True),
        Kind("crash-loop", 2, 6, True),
        Kind("isolate-leader", 1, 5, True),
        Kind("isolate-briefly", 2, 5, True),
        Kind("partition-halves", 1, 5, True),
        Kind("partition-ring", 1, 5, False),
        Kind("partition-bridge", 1, 5, False),
        Kind("partition-one-way", 1, 5, True),
        Kind("partition-flapping", 2, 6, False),
        Kind("partition-clients", 1, 5, False),
        Kind("late-orders", 1, 4, True),
        Kind("late-votes", 1, 4, False),
        Kind("delay", 1, 5, False),
        Kind("reset", 0.5, 3, False),
        Kind("half-open", 1, 5, True),
        Kind("slow-disk", 1, 5, True),
        Kind("slow-disks", 1, 4, False),
        Kind("hung-disk", 4, 11, True),
        Kind("lost-directory", 1, 5, True),
        Kind("fsync-error", 0.5, 3, True),
        Kind("disk-full", 1, 5, True),
        Kind("torn-tail", 0.5, 3, True),
        Kind("bit-flip-wal", 0.5, 3, True),
        Kind("bit-flip-snapshot", 0.5, 3, True),
        Kind("wiped-disk", 0.5, 3, True),
        Kind("power-loss", 0.5, 1.5, False),
        Kind("freeze", 1, 4, False),
        Kind("clock-jump", 1, 5, True),
        Kind("clock-drift", 2, 6, True),
        Kind("failpoint", 0.5, 3, True),
        Kind("compaction", 1, 4, False),
        Kind("transfer-leader", 1, 4, True),
        Kind("reshape", 1, 5, True),
        Kind("take-back", 1, 5, True),
        Kind("move-placement", 1, 5, True),
        Kind("kill-receiver", 1, 5, False),
        Kind("isolate-sender", 3, 6, False),
        Kind("drain", 2, 6, True),
        Kind("rolling-restart", 2, 6, True),
        Kind("client-crash", 0.1, 1, True),
        Kind("rotate-certificate", 1, 3, True),
        Kind("replace-ca", 1, 3, True),
        Kind("move-node", 1, 3, True),
        Kind("upgrade", 1, 2, False),
        Kind("downgrade", 1, 2, False),
        Kind("finalize", 1, 2, True),
    )
}
WRONG_CLOCKS: Final = frozenset({"clock-jump", "clock-drift"})
"""Each makes the wall clock of one node wrong. All other faults leave the clocks right."""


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


def in_order(rng: random.Random, nemeses: Sequence[Kind], times: Times) -> tuple[Planned, ...]:
    """Exactly these faults, one after another, spread over the run. They make a short run longer."""
    found: list[Planned] = []
    at = times.lead
    for kind in nemeses:
        end = at + rng.uniform(kind.shortest_s, kind.longest_s)
        found.append(Planned(kind.name, round(at, 3), round(end, 3), rng.getrandbits(32)))
        at = max(end, at + (times.length - times.lead - times.tail) / len(nemeses))
    return tuple(found)
