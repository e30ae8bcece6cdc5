"""Compares this checkout with an earlier commit: `make bench BEFORE=COMMIT`.

The nodes and the SDK of the earlier side come from that commit or version. The generators and their loops are
those of this checkout on both sides. The sides take turns as turns.py describes.
"""

from __future__ import annotations

import os
import statistics
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

from holdfast_chaos.cluster import releases

from bench import go_driver, growth_rows, spread, turns, unary_rows
from bench.bench import Bench
from bench.cuts import cuts
from bench.driving import Run
from bench.go_driver import Asked
from bench.load import Load
from bench.rate_rows import PAIRINGS, notes
from bench.turns import Entry, Runs

SIDES = ("now", "before")


def _loads(shards: int, sdk: Mapping[str, Load]) -> dict[str, Load | Asked]:
    """Reads come first, so that the snapshots that writes cause do not disturb them.

    Unary gets come before all others, because they check for the values that goload has put.
    """
    loads = {
        row: each.calls.asked("Holdfast")
        for row, each in unary_rows.PAIRED.items()
        if each.shards == shards and not (each.leases or each.calls.search)
    } | dict(sdk)
    return dict(sorted(loads.items(), key=lambda each: "put" in each[0]))


_SDK = {1: {row: pairing.load for row, pairing in PAIRINGS.items()}, growth_rows.SHARDS: growth_rows.SHARDED}
LOADS = {
    shards: _loads(shards, _SDK.get(shards, {}))
    for shards in sorted({*_SDK, *(each.shards for each in unary_rows.PAIRED.values())})
}
"""By the number of shards, the load of each row."""
ROWS = tuple(row for loads in LOADS.values() for row in loads)


def environment_of(release: str, folder: Path) -> dict[str, str]:
    """Selects the packages of a commit, except its command line: the generators use the loops of ours."""
    paths = releases.extract(release, folder)["PYTHONPATH"].split(os.pathsep)
    return {"PYTHONPATH": os.pathsep.join(path for path in paths if Path(path).name != "cli")}


def measured(bench: Bench, release: str, rows: Sequence[str]) -> dict[str, Runs]:
    """The runs of both SIDES for each row. Raises PeerAbsentError if a row needs Go and it is missing."""
    if any(isinstance(loads.get(row), Asked) for loads in LOADS.values() for row in rows):
        go_driver.built()
    environment = environment_of(release, bench.folder / "before")
    found: dict[str, Runs] = {}
    for shards, loads in LOADS.items():
        chosen = {
            row: {side: Entry(side, load) for side in SIDES} for row, load in loads.items() if row in rows
        }
        if chosen:
            print(f"--- {', '.join(chosen)}", flush=True)
            now = partial(bench.ours, splits=cuts(shards, Load("put", "")))
            starts = {"now": now, "before": partial(now, environment=environment)}
            found |= turns.compared(bench.schedule, starts, chosen)
    return found


def cpu_us(run: Run, *, of_nodes: bool = True, of_client: bool = True) -> float:
    """The CPU time per operation, summed over processes."""
    return sum(
        us for name, us in run.cpu_us.items() if (of_client if name.startswith("generator") else of_nodes)
    )


def our_cpu_us(run: Run) -> float:
    """That of nodes and SDK. goload is the same on both sides, so it would only dilute a difference."""
    return cpu_us(run, of_client="sdk" in run.said[0])


FIGURES: dict[str, Callable[[Run], float]] = {
    "CPU per operation": our_cpu_us,
    "of the nodes": partial(cpu_us, of_client=False),
    "of the client": partial(cpu_us, of_nodes=False),
    "rate": lambda run: run.rate,
}
LEGEND = "±: the 95 % confidence interval of the rounds. ~: the difference is within the noise."


def table(found: Mapping[str, Runs]) -> list[str]:
    """A line with the ratios now / before for each row, one for all rows together, and what went wrong."""
    lines = [["row", *FIGURES, "us now / before"]]
    # A run without one success has no CPU time per operation.
    void = [
        row
        for row, runs in found.items()
        if not all(run.operations for each in runs.values() for run in each)
    ]
    valid = {row: runs for row, runs in found.items() if row not in void}
    for row, runs in valid.items():
        medians = (spread.shown(spread.of([*map(our_cpu_us, runs[side])]).median) for side in SIDES)
        lines.append([row, *(cell(of, [runs]) for of in FIGURES.values()), " / ".join(medians)])
    if len(valid) > 1:
        lines.append(["all rows", *(cell(of, [*valid.values()]) for of in FIGURES.values()), ""])
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return [
        *("  ".join(map(str.ljust, line, widths)).rstrip() for line in lines),
        LEGEND,
        *(f"{row}: NOT SHOWN, because no request succeeded in a round" for row in void),
        *(
            note
            for row, runs in found.items()
            for side in SIDES
            for note in notes(runs[side], f"{row}, {side}")
        ),
    ]


def cell(of: Callable[[Run], float], rows: Sequence[Runs]) -> str:
    """The ratio of a figure. Rows share clusters, so several of them still give only one ratio a round."""
    now, before = (
        [statistics.geometric_mean(map(of, runs)) for runs in zip(*(row[side] for row in rows), strict=True)]
        for side in SIDES
    )
    ratio = spread.of_ratios(now, before)
    return ratio.with_noise() + (" ~" if ratio.may_be(1) else "")
