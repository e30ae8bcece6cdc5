"""Draws the chart of a benchmark: ratios to the peers, and latencies by percentile."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from matplotlib.axes import Axes
from matplotlib.figure import Figure

from bench import plots
from bench.percentiles import POINTS, percent_of
from bench.result import Measure, RowResult
from bench.spread import shown

BETTER, WORSE = "tab:blue", "tab:orange"
LATENCY_ROWS = {
    "standard-r1000": ("Holdfast", "etcd"),
    "put-256": ("Holdfast", "etcd"),
    "lget-256": ("Holdfast", "etcd"),
}
NAMES = {
    ("standard-r1000", "Holdfast"): "get, 1000 calls a second",
    ("standard-r1000", "etcd"): "etcd get, 1000 calls a second",
    ("put-256", "Holdfast"): "put, 256 callers",
    ("put-256", "etcd"): "etcd put",
    ("lget-256", "Holdfast"): "linearizable get, 256",
    ("lget-256", "etcd"): "etcd linearizable get",
}


class Bar(NamedTuple):
    """A bar that shows how many times better Holdfast is, with its confidence interval."""

    label: str
    ratio: float
    least: float
    greatest: float
    note: str


def faster(measure: Measure) -> Bar | None:
    """Returns the bar of a measure, or None if it has no ratio. A longer bar is always better."""
    ratio = measure.ratio
    if ratio is None or ratio.mean <= 0:
        return None
    least, middle, greatest = ratio.least, ratio.mean, ratio.greatest
    if not measure.unit.endswith("/s"):  # for a time or a cost, less is better
        least, middle, greatest = 1 / greatest, 1 / middle, 1 / least
    peer = shown(measure.peer.median) if measure.peer else "?"
    note = f"{shown(measure.ours.median)} / {peer} {measure.unit}"
    return Bar(measure.what, middle, least, greatest, note)


def ratio_bars(results: Sequence[RowResult]) -> list[Bar]:
    """Returns a bar for the main figure of each row that has a peer."""
    return [
        bar._replace(label=f"{result.row}: {bar.label}")
        for result in results
        if result.measures and (bar := faster(result.measures[0]))
    ]


def tail(percent: float) -> float:
    """Returns a percentile's position on an HDR axis, which is 1 / the share of slower requests."""
    return 1 / max(1e-4, 1 - percent / 100)


def curves(latency: Mapping[str, Mapping[str, float]]) -> dict[str, list[tuple[float, float]]]:
    return {
        name: [(tail(percent_of(p)), ms) for p, ms in points.items() if p != "max" and ms > 0]
        for name, points in latency.items()
        if points
    }


def draw_bars(axes: Axes, bars: Sequence[Bar]) -> None:
    axes.set_xscale("log")
    for place, bar in enumerate(bars):
        axes.barh(place, bar.ratio - 1, left=1, height=0.6, color=BETTER if bar.ratio >= 1 else WORSE)
        axes.hlines(place, bar.least, bar.greatest, color="black", linewidth=1)
        axes.text(1.01, place, bar.note, va="center", transform=axes.get_yaxis_transform())
    low, high = axes.get_xlim()
    axes.set_xlim(min(low, 0.5), max(high, 10))
    plots.label_plainly(axes.xaxis)
    axes.set_yticks(range(len(bars)), [bar.label for bar in bars])
    axes.invert_yaxis()
    axes.axvline(1, color="gray", linewidth=1)
    axes.set_title("How many times better than the peer")
    axes.set_xlabel("line: 95 % confidence interval; orange: worse than the peer")


def drawn(results: Sequence[RowResult], environment: str) -> Figure:
    """Draws the chart, with a line about the environment below it."""
    bars = ratio_bars(results)
    latency = {
        NAMES[result.row, side]: result.latency[side]
        for result in results
        for side in LATENCY_ROWS.get(result.row, ())
        if side in result.latency
    }
    heights = (1 + 0.3 * len(bars), 3.5)
    figure = Figure(figsize=(11, sum(heights) + 1), layout="constrained")
    above, below = figure.subplots(2, height_ratios=heights)
    draw_bars(above, bars)
    if series := curves(latency):
        plots.lines(below, series, title="Latency", xlabel="percentile", ylabel="ms")
        below.set_xticks([*map(tail, POINTS)], [f"{percent:g} %" for percent in POINTS])
    else:
        below.remove()
    figure.supxlabel(environment, fontsize="small")
    return figure
