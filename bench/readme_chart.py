"""Publishes the comparisons with the peers: `python -m bench.readme_chart RESULTS.json ...`.

From the result files of `make bench`, it writes two tables in docs/measurements.md and draws the README's
chart. Together the files must have every row of `ROWS=devices,standard`, with Redis. The chart shows these,
and the tables also the other rows of standard_rows.py that the files have. Later files override earlier ones.
"""

from __future__ import annotations

import io
import json
import math
import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from bench import device_rows
from bench.spread import shown
from bench.standard_rows import ROWS, STANDARD, Variant, beside_redis

DOCS = Path(__file__).parents[1] / "docs"
DEVICES_TABLE = re.compile(r"(?m)^\| row \| load \| Holdfast \| PostgreSQL [\d.]+ \|.*\n(?:\|.*\n)+")
KEYS_TABLE = re.compile(r"(?m)^\| row \| load \| Holdfast \| etcd [\d.]+ \|.*\n(?:\|.*\n)+")
COLOURS = ("#2f6fdb", "#7d8590", "#c5cad1")
"""The colours of Holdfast, its replicated peer, and Redis."""
COLUMNS = 3
PEERS = {"PostgreSQL": "postgres", "etcd": "etcd", "Redis": "redis"}
"""The key of each peer among the versions of a result file."""
TAIL_LATENCY = ("standard-r1000", "p99")
"""The one figure that is published besides the main figure of each row."""
CAPTION = (
    "Each system through its Go client, on one machine with the load. Holdfast, PostgreSQL and etcd have"
    " three servers that sync to disk.\nRedis is one process without a disk, and its client pipelines, as"
    " Holdfast's does."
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
        if row := device_rows.ROWS.get(self.row):
            return str(row) if self.is_rate else f"{row}: p50"
        calls = ROWS[self.row].calls
        if self.is_rate:
            return str(calls)
        return f"{calls}: {'put' if calls.put_share == 1 else 'get'} {self.figure['what']}"

    def with_unit(self, value: float) -> str:
        return shown(value) + ("/s" if self.is_rate else " ms")


class Results(NamedTuple):
    """The lines of one table, and the names of its systems with the peers' versions."""

    systems: list[str]
    lines: list[Line]


def read(documents: Sequence[Mapping[str, Any]]) -> tuple[Results, Results]:
    """Merges parsed result files into the results of devices and of keys.

    Raises ValueError if rows are missing or the peers' versions differ.
    """
    postgres, etcd, redis = (_peer(documents, name, key) for name, key in PEERS.items())
    rows = {row["row"]: row for document in documents for row in document["rows"] if row["peer_name"]}
    devices, keys = (
        [line for name in names if name in rows for line in _lines_of(rows[name])]
        for names in (device_rows.ROWS, ROWS)
    )
    complete = {line.row for line in keys if line.of_redis} | {line.row for line in devices}
    if missing := [row for row in (*device_rows.ROWS, *STANDARD) if row not in complete]:
        raise ValueError(
            f"the results lack {', '.join(missing)} beside all peers: measure them, and name that file too"
        )
    return Results(["Holdfast", postgres], devices), Results(["Holdfast", etcd, redis], keys)


def _peer(documents: Sequence[Mapping[str, Any]], name: str, key: str) -> str:
    versions = sorted({document["versions"][key] or "missing" for document in documents})
    if len(versions) > 1:
        raise ValueError(f"the results are of {name} {' and '.join(versions)}: measure all beside one")
    return f"{name} {versions[0]}"


def _lines_of(row: Mapping[str, Any]) -> list[Line]:
    figures = {each["what"]: each for each in (row, *row["also"])}
    return [
        Line(row["row"], figure, figures.get(beside_redis(what)), figures["servers' CPU"])
        for what, figure in figures.items()
        if figure is row or (row["row"], what) == TAIL_LATENCY
    ]


def table(results: Results) -> str:
    peer = results.systems[1].split()[0]
    head = ["row", "load", *results.systems, f"ratio to {peer}", "server CPU per call, µs"]
    lines = [head, ["---"] * len(head), *map(_cells, results.lines)]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def _cells(line: Line) -> list[str]:
    figure, load = line.figure, line.load
    peers = [line.with_unit(figure["peer"])]
    ratio = "{median:.2f} ({least:.2f} to {greatest:.2f})".format(**figure["pairs"])
    if row := ROWS.get(line.row):
        peers.append(line.with_unit(line.of_redis["peer"]) if line.of_redis else "")
        if row.variant != Variant():
            load += f"; {row.variant}"
        if row.plain:
            ratio, peers = f"{ratio} to {peers[0]} without them", ["", ""]
    cpu = f"{shown(line.cpu['ours'])} / {shown(line.cpu['peer'])}"
    return [f"`{line.row}`", load, line.with_unit(figure["ours"]), *peers, ratio, cpu]


def drawn(devices: Results, keys: Results) -> Figure:
    """Draws a panel for each main result, on white so that it is readable on a dark page too."""
    standard = keys._replace(lines=[line for line in keys.lines if line.row in STANDARD])
    figure = Figure(figsize=(11, 8.5), layout="constrained", facecolor="white")
    figure.get_layout_engine().set(h_pad=0.1, w_pad=0.08)
    halves = figure.subfigures(2, height_ratios=(5, 6))
    for half, results, title in zip(halves, (devices, standard), ("Devices", "Plain keys"), strict=True):
        half.suptitle(f"{title}: latency (shorter is better) and throughput (longer is better)")
        rows = math.ceil(len(results.lines) / COLUMNS)
        for number, line in enumerate(sorted(results.lines, key=lambda line: line.is_rate), 1):
            _draw_panel(half.add_subplot(rows, COLUMNS, number), line, results.systems)
    figure.supxlabel(CAPTION, size=9)
    return figure


def as_svg(figure: Figure) -> str:
    """Renders a figure as SVG. Text stays text, and the same figure gives the same bytes."""
    out = io.StringIO()
    with mpl.rc_context({"svg.fonttype": "none", "svg.hashsalt": "holdfast"}):
        figure.savefig(out, format="svg", metadata={"Date": None})
    return out.getvalue()


def _draw_panel(axes: Axes, line: Line, systems: Sequence[str]) -> None:
    values = [line.figure["ours"], *(each["peer"] for each in (line.figure, line.of_redis) if each)]
    bars = axes.barh(systems, values, height=0.7, color=COLOURS)
    axes.bar_label(bars, [line.with_unit(value) for value in values], padding=3, size=9)
    axes.set_title(line.load, size=9, weight=700, loc="right")
    axes.set(xlim=(0, 1.4 * max(values)), xticks=[])
    axes.invert_yaxis()
    axes.tick_params(length=0, labelsize=9)
    axes.spines[["top", "right", "bottom"]].set_visible(False)


def main(files: Sequence[str], docs: Path = DOCS) -> None:
    if not files:
        sys.exit("name a result file of `make bench ROWS=devices,standard`, such as .cache/bench/latest.json")
    try:
        devices, keys = read([json.loads(Path(file).read_text()) for file in files])
    except (OSError, ValueError) as error:
        sys.exit(str(error))
    page = (docs / "measurements.md").read_text()
    for pattern, results in ((DEVICES_TABLE, devices), (KEYS_TABLE, keys)):
        page, tables = pattern.subn(table(results), page)
        if tables != 1:
            sys.exit(f"measurements.md must have one table beside {results.systems[1]}, but has {tables}")
    (docs / "measurements.md").write_text(page)
    (docs / "images/beside-etcd.svg").write_text(as_svg(drawn(devices, keys)))


if __name__ == "__main__":
    main(sys.argv[1:])
