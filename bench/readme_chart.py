"""Publishes the unary rows: `python -m bench.readme_chart [RESULTS.json ...]`.

It writes the results into the table of docs/measurements.md, and draws the README's chart from that table.
Together the files must have every unary row. Of a row that several have, the last one counts.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from matplotlib.figure import Figure

from bench import plots
from bench.spread import shown
from bench.unary_rows import PAIRED

DOCS = Path(__file__).parents[1] / "docs"
TABLE = re.compile(r"(?m)^\| row \| load \| Holdfast \| (etcd [\d.]+) \|.*\n(?:\|.*\n)+")
FASTER, SLOWER = "#2f6fdb", "#e08a1e"
RATIO_MAX = 8.0
"""A bar ends here, so that it does not squeeze the others."""


class Bar(NamedTuple):
    """times: how many times faster Holdfast is; None: a side kept no rate."""

    load: str
    ours: str
    theirs: str
    times: float | None


def table(rows: Sequence[Mapping[str, Any]]) -> str:
    """rows: of result files. Raises ValueError unless all were measured, without a skip, beside one etcd."""
    found = {row["row"]: row for row in rows if row["row"] in PAIRED and row["peer_name"]}
    if missing := [row for row in PAIRED if row not in found]:
        raise ValueError(f"the results lack {', '.join(missing)}: measure them, and name that file too")
    if len(peers := {row["peer_name"] for row in found.values()}) > 1:
        raise ValueError(f"the results are of {' and '.join(sorted(peers))}: measure all beside one")
    lines = [["row", "load", "Holdfast", *peers, "ratio", "target", "CPU of a call, us"], ["---"] * 7]
    for name in PAIRED:
        figures = [found[name], *found[name]["also"]]
        cpu = next(each for each in figures if each["what"] == "servers' CPU")
        costs = f"{shown(cpu['ours'])} / {shown(cpu['peer'])}"
        judged = [each for each in figures if each["target"] and each is not cpu]
        lines += [[f"`{name}`", *_cells(PAIRED[name].what, each), costs] for each in judged]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def _cells(load: str, figure: Mapping[str, Any]) -> list[str]:
    is_rate, pairs = figure["what"] == "rate", figure["pairs"]
    return [
        load if is_rate else f"{load}, {figure['what']}",
        *(shown(figure[side]) + ("/s" if is_rate else " ms") for side in ("ours", "peer")),
        "{median:.2f} ({least:.2f} to {greatest:.2f})".format(**pairs) if pairs else "none",
        figure["target"].removesuffix("x")
        + {True: "", False: ", **missed**", None: ", not shown"}[figure["met"]],
    ]


def bars(page: str) -> tuple[str, list[Bar]]:
    """The peer with its version, and a bar for each line of the table."""
    (found,) = TABLE.finditer(page)
    made = []
    for line in found.group().splitlines()[2:]:
        load, ours, theirs, ratio = line.split(" | ")[1:5]
        median = 0.0 if ratio == "none" else float(ratio.split()[0])
        times = None if not median else median if ours.endswith("/s") else 1 / median
        made.append(Bar(load, ours, theirs, times))
    return found.group(1), made


def drawn(page: str) -> Figure:
    """It has a white background of its own, so it is readable on a dark page too."""
    peer, rows = bars(page)
    figure = Figure(figsize=(9.5, 1.3 + 0.25 * len(rows)), layout="constrained", facecolor="white")
    axes, figures = figure.subplots(ncols=2, sharey=True, width_ratios=(2.5, 1))
    axes.set_xscale("log")
    for place, bar in enumerate(rows):
        if bar.times is not None:
            width = min(max(bar.times, 1 / RATIO_MAX), RATIO_MAX) - 1
            made = axes.barh(place, width, left=1, height=0.7, color=SLOWER if width < 0 else FASTER)
            axes.bar_label(made, [f"{bar.times:.2f}"], padding=3, size=9)
    for place, pair in enumerate([("Holdfast", peer), *(bar[1:3] for bar in rows)], -1):
        for right, text in zip((0.4, 1), pair, strict=True):
            figures.text(
                right, place, text, ha="right", va="center", size=9, weight=700 if place < 0 else 400
            )
    figures.set_axis_off()
    low, high = axes.get_xlim()
    axes.set(xlim=(min(low, 0.7) / 1.3, max(high, 1.5) * 1.3), ylim=(len(rows) - 0.4, -1.4), xticks=[])
    axes.minorticks_off()
    axes.set_yticks(range(len(rows)), [bar.load for bar in rows], size=9)
    axes.tick_params(length=0)
    axes.axvline(1, color="gray", linewidth=1)
    axes.spines[:].set_visible(False)
    figure.suptitle(f"Holdfast's speed as a multiple of that of {peer}")
    figure.supxlabel("Three nodes and the load on one machine. Orange: Holdfast is slower.", size=9)
    return figure


def main(files: Sequence[str], docs: Path = DOCS) -> None:
    page = (docs / "measurements.md").read_text()
    if files:
        try:
            made = table([row for file in files for row in json.loads(Path(file).read_text())["rows"]])
        except (OSError, ValueError) as problem:
            sys.exit(str(problem))
        (docs / "measurements.md").write_text(page := TABLE.sub(made, page))
    (docs / "images/beside-etcd.svg").write_text(plots.as_svg(drawn(page)))


if __name__ == "__main__":
    main(sys.argv[1:])
