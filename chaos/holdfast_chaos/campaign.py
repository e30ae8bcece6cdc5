"""A campaign: many runs with mixed faults, one after the other, each with the next seed.

The seed decides everything about a run: number of nodes, workload, which faults, and how many at a time.
Faults that may destroy a node's disk come one at a time, because two of them could hit a majority.

Each finished run appends one line to the results file. A campaign continues after the last seed in that file,
so it can be run in parts and on different commits; each line names its commit.
"""

from __future__ import annotations

import json
import random
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from holdfast_chaos.nemesis.registry import FILLS_HISTORY, fitting
from holdfast_chaos.plan.workload_generators import GENERATORS
from holdfast_chaos.runner import Outcome, RunOptions
from holdfast_chaos.scenarios import DAMAGE, DISKS, NETWORK, PLACEMENT, POWER, PROCESSES
from holdfast_chaos.verdict import Verdict

RUN_S: Final = 240.0
"""The length of one run, not counting a minute or two for startup, healing and checking."""
SIZES: Final = (3, 5)
"""The numbers of nodes that a run can have."""
FAULTS: Final = 5
"""The number of different kinds of faults in one run."""
POOLS: Final = (
    ((*PROCESSES, *NETWORK, *PLACEMENT), 2),
    ((*DISKS, *PROCESSES, *NETWORK, "lead-again"), 2),
    ((*POWER, *NETWORK, *PLACEMENT), 1),
    ((*DAMAGE, *PROCESSES, "isolate-leader", "reshape"), 1),
)
"""The sets of faults that one run may combine, each with how many may be active at once."""


def options_of(seed: int, base: RunOptions) -> RunOptions:
    """Derives the options of a run from its seed and from `base`, which all runs share."""
    rng = random.Random(seed)
    nodes = rng.choice(SIZES)
    pool, side_by_side = rng.choice(POOLS)
    workload = rng.choice(sorted(GENERATORS))
    unfit = FILLS_HISTORY if workload == "watch" else ()
    names = fitting(sorted(set(pool).difference(unfit)), nodes)
    return base._replace(
        workload=workload,
        nemeses=tuple(sorted(rng.sample(names, FAULTS))),
        nodes=nodes,
        seconds=RUN_S,
        interval=4.0,
        side_by_side=side_by_side,
        seed=seed,
    )


def line_of(outcome: Outcome, commit: str) -> dict[str, Any]:
    """Builds the line that describes a run in the results file."""
    header = outcome.record.header
    stats = {result.checker: result.figures for result in outcome.results}
    availability = stats["availability"]
    by_fault = availability["by_fault"]
    recoveries = [fault["recovery_ms"] for fault in by_fault if fault["recovery_ms"] is not None]
    return {
        "seed": header.seed,
        "commit": commit,
        "workload": header.workload,
        "nodes": header.nodes,
        "verdict": outcome.verdict.value,
        "broken": sorted({f"{j.checker}: {finding.rule}" for j in outcome.results for finding in j.findings}),
        "operations": availability["operations"],
        "succeeded": availability["ok"],
        "answered_per_s": availability["answered_per_s"],
        "outage_s": availability["outage_s"],
        "seconds": header.settings["seconds"],
        "faults_s": round(_faults_s(by_fault), 1),
        "faults": dict(Counter(fault["name"] for fault in by_fault)),
        "recovery_ms_worst": round(max(recoveries, default=0.0), 1),
    }


def _faults_s(by_fault: Sequence[Mapping[str, Any]]) -> float:
    """Returns the seconds from the start of the first fault to the end of the last one.

    This can be longer than planned, because a node that lost its disk needs time to join again.
    """
    begin = min((fault["began_ms"] for fault in by_fault), default=0.0)
    return (max((fault["began_ms"] + fault["lasted_ms"] for fault in by_fault), default=0.0) - begin) / 1000


def lines(results: Path) -> list[dict[str, Any]]:
    """Parses the lines of a results file, or returns an empty list if the file is missing."""
    if not results.exists():
        return []
    return [json.loads(line) for line in results.read_text(encoding="utf-8").splitlines()]


def next_seed(known: Iterable[Mapping[str, Any]], first: int) -> int:
    """Returns the seed after the highest one used so far, or `first` in a new campaign."""
    return max((line["seed"] + 1 for line in known), default=first)


def summary(known: Iterable[Mapping[str, Any]]) -> str:
    """Summarises a campaign in a few lines of text."""
    every = list(known)
    hours = sum(line["faults_s"] for line in every) / 3600
    verdicts = Counter(line["verdict"] for line in every)
    faults: Counter[str] = Counter()
    for line in every:
        faults.update(line["faults"])
    worst = max((line["recovery_ms_worst"] for line in every), default=0.0)
    nodes = Counter(line["nodes"] for line in every)
    operations = sum(line["operations"] for line in every)
    text = [
        f"{len(every)} runs, {hours:.1f} h of faults; {_counted(verdicts)}",
        f"nodes: {_counted(nodes)} runs; {_counted(Counter(line['workload'] for line in every))}",
        f"{operations} operations, {sum(line['succeeded'] for line in every)} succeeded",
        f"{sum(faults.values())} faults: {_counted(faults)}",
        f"longest time from healing to a successful write: {worst:.0f} ms",
    ]
    text += [
        f"seed {line['seed']} at {line['commit']}: {line['verdict']}: {', '.join(line['broken'])}"
        for line in every
        if line["verdict"] != "valid"
    ]
    return "\n".join(text)


def table(known: Iterable[Mapping[str, Any]]) -> str:
    """Formats the totals of each workload as a Markdown table."""
    rows = [f"| workload | runs (5 nodes) | {' | '.join(Verdict)} | operations | faults | kinds of faults |"]
    rows.append("| --- " * (5 + len(Verdict)) + "|")
    by_workload: dict[str, list[Mapping[str, Any]]] = {}
    for line in known:
        by_workload.setdefault(line["workload"], []).append(line)
    for workload, own in sorted(by_workload.items()):
        verdicts = Counter(line["verdict"] for line in own)
        faults = Counter(name for line in own for name, count in line["faults"].items() for _ in range(count))
        operations = f"{sum(line['operations'] for line in own):,}".replace(",", " ")
        runs = f"{len(own)} ({sum(line['nodes'] == 5 for line in own)})"
        counts = (verdicts[name] for name in Verdict)
        cells = (workload, runs, *counts, operations, faults.total(), len(faults))
        rows.append(f"| {' | '.join(map(str, cells))} |")
    return "\n".join(rows)


def _counted(counts: Mapping[Any, int]) -> str:
    return ", ".join(f"{name} {count}" for name, count in sorted(counts.items(), key=str))
