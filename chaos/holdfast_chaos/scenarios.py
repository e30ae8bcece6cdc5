"""Scenarios: named lists of runs, each with its own workload, faults and cluster.

`all` contains every nemesis but those of `nemesis/maintenance`; `make chaos` runs it. Its parts differ in the
node they need: disk faults need a disk that the harness controls, and a power loss needs one that forgets
unsynced data. All other faults hit the node program as users run it.

`time` judges times to live and locks under every nemesis that leaves the clocks right: `make chaos
SCENARIO=time`.

Each part gets a share of the requested time. If the time is short, faults that do not fit into the plan are
left out, and the command line names them. Faults come less often where nodes are down for seconds or restart.
Nemeses that need a spare node are left out if the cluster has none. Nemeses that need proxies are left out
with `--hosts`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from holdfast_chaos.nemesis.registry import fitting
from holdfast_chaos.plan.schedule import WRONG_CLOCKS
from holdfast_chaos.runner import RunOptions

PROCESSES: Final = (
    "kill-one",
    "kill-leader",
    "kill-majority",
    "kill-all",
    "pause-leader",
    "pause-follower",
    "pause-all-but-one",
    "crash-loop",
    "client-crash",
)
NETWORK: Final = (
    "isolate-leader",
    "isolate-briefly",
    "kill-isolated",
    "partition-halves",
    "partition-ring",
    "partition-bridge",
    "partition-one-way",
    "partition-flapping",
    "partition-clients",
    "late-votes",
    "delay",
    "reset",
    "half-open",
)
DISKS: Final = (
    "slow-disk",
    "slow-disks",
    "hung-disk",
    "lost-directory",
    "fsync-error",
    "disk-full",
    "failpoint",
    "clock-jump",
    "clock-drift",
)
POWER: Final = ("power-loss", "kill-all", "failpoint", "freeze")
PLACEMENT: Final = (
    "transfer-leader",
    "compaction",
    "reshape",
    "take-back",
    "late-orders",
    "move-placement",
    "kill-receiver",
    "isolate-sender",
    "drain",
    "rolling-restart",
)
DAMAGE: Final = ("torn-tail", "bit-flip-wal", "bit-flip-snapshot", "wiped-disk")
REPLACEMENT_S: Final = 24.0
"""The interval between faults that damage a disk.

A damaged node has to be replaced, which copies all data, and the data grows during a run.
"""
HANDOVERS: Final = ("lead-again", "transfer-leader", "reshape")


class Part(NamedTuple):
    """One run of a scenario.

    Attributes:
        share: The run's share of the scenario's time.
        interval: The average number of seconds between the starts of two faults. It is reduced if time is
            short.
        interval_min: The lower limit of that interval, for faults that take long to heal.
        side_by_side: The number of faults that may be active at once.
        hands: A multiplier for the operations in flight, for operations that take longer or wait during
            outages.
        pace: A multiplier for the requested rate, so that expensive operations do not saturate the machine.
        nodes_min: The minimum number of nodes, which overrides a lower requested number.
    """

    workload: str
    nemeses: tuple[str, ...]
    share: float
    interval: float = 6.0
    interval_min: float = 1.0
    side_by_side: int = 1
    hands: int = 1
    pace: float = 1.0
    nodes_min: int = 1


SCENARIOS: Final[Mapping[str, tuple[Part, ...]]] = {
    "all": (
        Part("register", PROCESSES, 0.2, 8.0),
        Part("append", NETWORK, 0.2),
        Part("device", DISKS, 0.15),
        Part("set", POWER, 0.1, 10.0, hands=2),
        Part("session", PLACEMENT, 0.1),
        Part("watch", ("kill-leader", "isolate-leader", "reset"), 0.05),
        Part("bank", DAMAGE, 0.15, REPLACEMENT_S, 5.0, hands=2, pace=0.6),
        Part("ttl", ("lead-again",), 0.05, pace=0.25),
    ),
    "time": (
        Part("ttl", HANDOVERS, 0.15),
        Part("ttl", PROCESSES, 0.1, 8.0),
        Part("ttl", NETWORK, 0.15),
        Part("ttl", tuple(name for name in DISKS if name not in WRONG_CLOCKS), 0.15),
        Part("ttl", POWER, 0.1, 10.0),
        Part("ttl", PLACEMENT, 0.1, nodes_min=4),
        Part("ttl", DAMAGE, 0.1, REPLACEMENT_S, 5.0),
        Part("ttl", ("lead-again", *PROCESSES, *NETWORK, *PLACEMENT), 0.15, side_by_side=2),
    ),
    "quick": (
        Part("register", ("kill-leader", "isolate-leader", "pause-leader"), 0.5),
        Part("append", ("power-loss",), 0.5),
    ),
    "mixed": (Part("register", (*PROCESSES, *NETWORK, *PLACEMENT), 1.0, side_by_side=2),),
}

PART_S_MIN: Final = 12.0
"""The minimum length of a run. A shorter one has no time for a fault between its fault-free start and end."""


def scenario_runs(scenario: str, base: RunOptions) -> Iterator[tuple[str, RunOptions]]:
    """Yields the folder name and the options for each run of a scenario.

    `base` holds the options that all runs share, and its `seconds` are divided among them. Raises KeyError if
    there is no such scenario.
    """
    for number, part in enumerate(SCENARIOS[scenario], 1):
        seconds = round(max(PART_S_MIN, base.seconds * part.share), 1)
        nodes = max(base.nodes, part.nodes_min)
        nemeses = fitting(part.nemeses, nodes, on_hosts=bool(base.hosts))
        options = base._replace(
            workload=part.workload,
            nemeses=nemeses,
            nodes=nodes,
            seconds=seconds,
            side_by_side=part.side_by_side,
            hands=base.hands * part.hands,
            rate=base.rate * part.pace,
            # As many faults as fit, so that each nemesis gets its turn. A fault usually lasts two seconds.
            interval=min(part.interval, max(part.interval_min, (seconds - 7.0) / len(nemeses) - 2.0)),
            seed=base.seed + number,
        )
        yield f"{number}-{part.workload}", options
