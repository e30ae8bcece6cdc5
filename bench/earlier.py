"""Compares this checkout with an earlier commit: `make bench BEFORE=COMMIT`.

The nodes and the SDK of the earlier side come from that commit. The generator and its loops are those of this
checkout on both sides. Each round starts a fresh cluster for each side and measures every row on both, one
right after the other, while the other cluster is idle. The side that goes first changes with each round.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from holdfast_chaos.cluster import releases

from bench import spread
from bench.bench import Bench
from bench.driving import Run
from bench.load import Load
from bench.rate_rows import PAIRINGS, report_round, session_load

ROWS = ("lget-1", "lget-256", "sget-256", "put-1", "put-256", "batch-put-100")
"""Reads come first, so that the snapshots that writes cause do not disturb them."""


class Pair(NamedTuple):
    """Two consecutive measurements of a row."""

    now: Run
    before: Run


def load_of(bench: Bench, row: str) -> Load:
    return session_load(bench) if row == "sget-256" else PAIRINGS[row].load(bench)


def measured(bench: Bench, commit: str, rows: Sequence[str]) -> dict[str, list[Pair]]:
    """The pairs of each row, one for each round."""
    environment = releases.extract(commit, bench.folder / "before")
    pairs: dict[str, list[Pair]] = {row: [] for row in ROWS if row in rows}
    for number in range(bench.rounds):
        print(f"--- pair {number + 1} of {bench.rounds}", flush=True)
        with bench.ours() as now, bench.ours(environment=environment) as before:
            sides = [("now", now), ("before", before)]
            if number % 2:
                sides.reverse()
            for place, row in enumerate(pairs):
                load = replace(load_of(bench, row), fill=place == 0)
                runs = {name: report_round(bench, f"{row}, {name}", side.run(load)) for name, side in sides}
                pairs[row].append(Pair(**runs))
    return pairs


def cpu_us(run: Run, *, of_nodes: bool = True, of_sdk: bool = True) -> float:
    """The CPU time per operation, summed over processes."""
    return sum(
        us for name, us in run.cpu_us.items() if (of_sdk if name.startswith("generator") else of_nodes)
    )


FIGURES = {
    "CPU per operation": cpu_us,
    "of the nodes": lambda run: cpu_us(run, of_sdk=False),
    "of the SDK": lambda run: cpu_us(run, of_nodes=False),
    "rate": lambda run: run.rate,
}


def table(pairs: Mapping[str, Sequence[Pair]]) -> list[str]:
    """A line for each row with the ratios now / before, as median (minimum..maximum) of its pairs."""
    lines = [["row", *FIGURES, "us now / before", "failed"]]
    for row, found in pairs.items():
        now, before = zip(*found, strict=True)
        ratios = [spread.of_ratios([*map(of, now)], [*map(of, before)]) for of in FIGURES.values()]
        medians = [spread.shown(spread.of([*map(cpu_us, side)]).median) for side in (now, before)]
        lines.append(
            [
                row,
                *(f"{each.median:.3f} ({each.least:.2f}..{each.greatest:.2f})" for each in ratios),
                " / ".join(medians),
                str(sum(run.errors for run in (*now, *before))),
            ]
        )
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return ["  ".join(map(str.ljust, line, widths)).rstrip() for line in lines]
