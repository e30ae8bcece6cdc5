"""Writes the results of a complete benchmark: bench.json (everything), bench.md (a page) and bench.svg (a
chart).

The files depend only on the results: the same results give the same bytes.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from bench import charts, plots
from bench.driving import ROOT
from bench.result import Measure, RowResult
from bench.spread import Spread

PLACE = ROOT / ".cache" / "bench"
METHOD = (
    "Three nodes and the load share the cores. fsync is on. The configuration is the default unless a row"
    " states otherwise; no shard is split during a row. Values have 256 bytes."
    " The sides take short turns, and each is frozen outside its own; each round uses fresh clusters."
    " Figures are medians of the rounds (minimum..maximum). Ratios are ours / theirs: the geometric mean of"
    " the rounds, with its 95 % confidence interval."
    " Open loads measure latency from the time at"
    " which a request was due. One Go program makes the standard load, and calls each peer through"
    " its Go client. PostgreSQL has two standbys, one of which must sync each commit."
    " Redis is one process without disk or replicas. Similar rows share their clusters. Our"
    " generators collect cyclic garbage every 100 000 objects, nodes every 10 000."
)


def written(metadata: Mapping[str, Any], results: Sequence[RowResult], place: Path = PLACE) -> list[str]:
    """Writes the three files; returns their names."""
    document = {**metadata, "rows": [result.as_json() for result in results]}
    pages = {
        "bench.json": json.dumps(document, indent=1, allow_nan=False) + "\n",
        "bench.md": page(metadata, results),
        "bench.svg": plots.as_svg(charts.drawn(results, environment_of(metadata))),
    }
    place.mkdir(parents=True, exist_ok=True)
    for name, text in pages.items():
        (place / name).write_text(text)
    return list(pages)


class Latest:
    """Keeps the results so far in latest.json, in the format of bench.json."""

    def __init__(self, metadata: Mapping[str, Any], place: Path = PLACE) -> None:
        self._facts, self._place = metadata, place
        self._rows: dict[str, dict[str, Any]] = {}

    def keep(self, results: Sequence[RowResult]) -> None:
        self._rows |= {result.row: result.as_json() for result in results}
        self._place.mkdir(parents=True, exist_ok=True)
        document = {**self._facts, "rows": [*self._rows.values()]}
        (self._place / "latest.json").write_text(json.dumps(document, indent=1, allow_nan=False) + "\n")


def environment_of(metadata: Mapping[str, Any]) -> str:
    """Describes the machine, the versions and the schedule in one line."""
    machine, versions, schedule = metadata["machine"], metadata["versions"], metadata["how"]
    peers = ", ".join(
        f"{name} {versions[name]}" for name in ("etcd", "postgres", "redis") if versions.get(name)
    )
    return (
        f"{metadata['commit']}; {machine['cores']} cores ({machine['processor']}), {machine['filesystem']},"
        f" Linux {machine['kernel']}; Python {versions['python']}, grpcio {versions['grpcio']}; {peers};"
        f" {schedule['rounds']} rounds of {schedule['turns']} turns of {schedule['seconds']:g} s"
    )


def page(metadata: Mapping[str, Any], results: Sequence[RowResult]) -> str:
    """Renders the results as a Markdown page."""
    schedule = metadata["how"]
    parts = [
        "# Bench: beside its peers",
        (
            f"Written by `make bench` at {environment_of(metadata)}. System load before the run:"
            f" {metadata['machine']['load_before']}, after it: {schedule['load_after']}."
        ),
        METHOD + f" The rows of the Python SDK use {schedule['generators']} process(es).",
        "![ratios and latencies](bench.svg)",
        table(results),
        "## CPU time",
        "Microseconds per operation, user + system; medians. This depends less on the machine than rates do.",
        cpu_table(results),
        "## Notes",
        "\n".join(f"- {result.row}: {note}" for result in results for note in result.notes),
    ]
    return "\n\n".join(parts) + "\n"


def table(results: Sequence[RowResult]) -> str:
    rows = ["| row | what | ours | peer | ratio | |", "| --- | --- | --- | --- | --- | --- |"]
    for result in results:
        if not result.measures:
            rows.append(f"| {result.row} | | | | | **{result.verdict}** |")
        rows += [table_row(result, each) for each in result.measures]
    return "\n".join(rows)


def table_row(result: RowResult, each: Measure) -> str:
    warning = "**not shown**" if result.skipped else ""
    return (
        f"| {result.row} | {each.what} | {each.ours} {each.unit} | {beside(each.peer, each.peer_name)}"
        f" | {each.ratio or ''} | {warning} |"
    )


def beside(peer: Spread | None, name: str) -> str:
    return f"{name}: {peer}" if peer is not None else ""


def cpu_table(results: Sequence[RowResult]) -> str:
    rows = ["| row | us per operation |", "| --- | --- |"]
    for result in results:
        if result.cpu:
            shown = ", ".join(f"{name} {us:.3g}" for name, us in result.cpu.items())
            rows.append(f"| {result.row} | {shown} |")
    return "\n".join(rows)
