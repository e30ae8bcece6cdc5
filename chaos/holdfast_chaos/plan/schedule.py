"""The kinds of faults that a run can schedule, and how long each lasts.

`holdfast_cli/tools/fault_schedule.py` makes the schedule, and `nemesis/` executes it. The start of a run has
no faults, to show that the workload works. The end has none either, to show recovery and to make the final
reads. Faults during which no node can answer are short: what they reveal happens at their start and end, and
a run needs operations.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Final

from holdfast_cli.tools.fault_schedule import KILLS, PAUSES, RESHAPE, Kind, Planned, Times

KINDS: Final[dict[str, Kind]] = {
    kind.name: kind
    for kind in (
        *KILLS,
        Kind("kill-isolated", 1, 4, True),
        Kind("kill-majority", 0.5, 1.5, False),
        Kind("kill-all", 0.2, 1, False),
        *PAUSES,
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
        RESHAPE,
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
"""The only faults that affect a wall clock. Each changes the clock of one node."""


def in_order(rng: random.Random, nemeses: Sequence[Kind], times: Times) -> tuple[Planned, ...]:
    """Schedules exactly these faults one after another, spread evenly over the run.

    If they do not fit, the run gets longer.
    """
    schedule: list[Planned] = []
    at = times.lead
    for kind in nemeses:
        end = at + rng.uniform(kind.shortest_s, kind.longest_s)
        schedule.append(Planned(kind.name, round(at, 3), round(end, 3), rng.getrandbits(32)))
        at = max(end, at + (times.length - times.lead - times.tail) / len(nemeses))
    return tuple(schedule)
