"""Publishes the standard load: `python -m bench.readme_chart RESULTS.json ...`.

From the result files of `make bench`, it writes the table in docs/measurements.md and draws the README's
chart. Together the files must have every row of `ROWS=standard`, with Redis. The chart shows these, and the
table also the other rows of standard_rows.py that the files have. Later files override earlier ones.
"""

from __future__ import annotations

import json
import math
import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from matplotlib.axes import Axes
from matplotlib.figure import Figure

from bench import plots
from bench.spread import shown
from bench.standard_rows import ROWS, STANDARD, Variant, beside_redis

DOCS = Path(__file__).parents[1] / "docs"
TABLE = re.compile(r"(?m)^\| row \| load \| Holdfast \| etcd [\d.]+ \|.*\n(?:\|.*\n)+")
COLOURS = ("#2f6fdb", "#7d8590", "#c5cad1")
"""The colours of Holdfast, etcd and Redis."""
COLUMNS = 3
TAIL_LATENCY = ("standard-r1000", "p99")
"""The one figure that is published besides the main figure of each row."""
CAPTION = (
    "Each system through its Go client, on one machine with the load. Redis is one process without a disk.\n"
    "Holdfast (48 shards) and etcd have three nodes that sync to disk, and their gets are linearizable."
)


class Line(NamedTuple):
    """A published figure, and the CPU time of its row: measures as a result file has them."""

    row: str
    figure: Mapping[str, Any]
    of_redis: Mapping[str, Any] | None
    cpu: Mapping[str, Any]

    @property
    def is_rate(self) -> bool:
        return self.figure["what"] == "rate"

    @property
    def load(self) -> str:
        calls = ROWS[self.row].calls
        if self.is_rate:
            return str(calls)
        return f"{calls}: {'put' if calls.put_share == 1 else 'get'} {self.figure['what']}"

    def with_unit(self, value: float) -> str:
        return shown(value) + ("/s" if self.is_rate else " ms")


class Results(NamedTuple):
    """The lines to publish, and the names of the three systems with the peers' versions."""

    systems: list[str]
    lines: list[Line]


def read(documents: Sequence[Mapping[str, Any]]) -> Results:
    """Merges parsed result files. Raises ValueError if rows are missing or the peers' versions differ."""
    systems = ["Holdfast"]
    for peer in ("etcd", "Redis"):
        versions = sorted({document["versions"][peer.lower()] or "missing" for document in documents})
        if len(versions) > 1:
            raise ValueError(f"the results are of {peer} {' and '.join(versions)}: measure all beside one")
        systems.append(f"{peer} {versions[0]}")
    rows_by_name = {row["row"]: row for document in documents for row in document["rows"] if row["peer_name"]}
    lines = [line for name in ROWS if name in rows_by_name for line in _lines_of(rows_by_name[name])]
    complete = {line.row for line in lines if line.of_redis}
    if missing := [row for row in STANDARD if row not in complete]:
        raise ValueError(
            f"the results lack {', '.join(missing)} beside both peers: measure them, and name that file too"
        )
    return Results(systems, lines)


def _lines_of(row: Mapping[str, Any]) -> list[Line]:
    figures = {each["what"]: each for each in (row, *row["also"])}
    return [
        Line(row["row"], figure, figures.get(beside_redis(what)), figures["servers' CPU"])
        for what, figure in figures.items()
        if figure is row or (row["row"], what) == TAIL_LATENCY
    ]


def table(results: Results) -> str:
    head = ["row", "load", *results.systems, "ratio to etcd", "server CPU per call, µs"]
    lines = [head, ["---"] * len(head), *map(_cells, results.lines)]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def _cells(line: Line) -> list[str]:
    row, figure = ROWS[line.row], line.figure
    load = line.load if row.variant == Variant() else f"{line.load}; {row.variant}"
    theirs = line.with_unit(figure["peer"])
    ratio = "{median:.2f} ({least:.2f} to {greatest:.2f})".format(**figure["pairs"])
    if row.plain:
        ratio += f" to {theirs} without them"
    return [
        f"`{line.row}`",
        load,
        line.with_unit(figure["ours"]),
        "" if row.plain else theirs,
        line.with_unit(line.of_redis["peer"]) if line.of_redis else "",
        ratio,
        f"{shown(line.cpu['ours'])} / {shown(line.cpu['peer'])}",
    ]


def drawn(results: Results) -> Figure:
    """Draws a panel for each standard result, on white so that it is readable on a dark page too."""
    lines = sorted((line for line in results.lines if line.row in STANDARD), key=lambda line: line.is_rate)
    rows = math.ceil(len(lines) / COLUMNS)
    figure = Figure(figsize=(10, 1.2 + 1.35 * rows), layout="constrained", facecolor="white")
    figure.get_layout_engine().set(h_pad=0.1, w_pad=0.08)
    for number, line in enumerate(lines, 1):
        _draw_panel(figure.add_subplot(rows, COLUMNS, number), line, results.systems)
    figure.suptitle("Latency (shorter is better) and throughput (longer is better)")
    figure.supxlabel(CAPTION, size=9)
    return figure


def _draw_panel(axes: Axes, line: Line, systems: Sequence[str]) -> None:
    assert line.of_redis
    values = [line.figure["ours"], line.figure["peer"], line.of_redis["peer"]]
    bars = axes.barh(systems, values, height=0.7, color=COLOURS)
    axes.bar_label(bars, [line.with_unit(value) for value in values], padding=3, size=9)
    axes.set_title(line.load, size=9, weight=700, loc="right")
    axes.set(xlim=(0, 1.4 * max(values)), xticks=[])
    axes.invert_yaxis()
    axes.tick_params(length=0, labelsize=9)
    axes.spines[["top", "right", "bottom"]].set_visible(False)


def main(files: Sequence[str], docs: Path = DOCS) -> None:
    if not files:
        sys.exit("name a result file of `make bench ROWS=standard`, such as .cache/bench/latest.json")
    try:
        results = read([json.loads(Path(file).read_text()) for file in files])
    except (OSError, ValueError) as error:
        sys.exit(str(error))
    page, tables = TABLE.subn(table(results), (docs / "measurements.md").read_text())
    if tables != 1:
        sys.exit(f"measurements.md must have one table that starts with `| row | load |`, but has {tables}")
    (docs / "measurements.md").write_text(page)
    (docs / "images/beside-etcd.svg").write_text(plots.as_svg(drawn(results)))


if __name__ == "__main__":
    main(sys.argv[1:])
