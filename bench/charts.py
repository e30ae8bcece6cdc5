"""The chart of a benchmark: ratios to the peers, and latencies by percentile. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from matplotlib.axes import Axes
from matplotlib.figure import Figure

from bench import plots
from bench.percentiles import POINTS, percent_of
from bench.result import Measure, RowResult
from bench.spread import shown

MET, MISSED = "tab:blue", "tab:orange"
LATENCY_ROWS = {
    "mission-r1000": ("Holdfast", "etcd"),
    "put-256": ("Holdfast", "etcd"),
    "lget-256": ("Holdfast", "etcd"),
}
NAMES = {
    ("mission-r1000", "Holdfast"): "get, 1000 calls a second",
    ("mission-r1000", "etcd"): "etcd get, 1000 calls a second",
    ("put-256", "Holdfast"): "put, 256 callers",
    ("put-256", "etcd"): "etcd put",
    ("lget-256", "Holdfast"): "linearizable get, 256",
    ("lget-256", "etcd"): "etcd linearizable get",
}


class Bar(NamedTuple):
    """How many times better we are, with the noise or the range of the rounds, and the ratio to reach."""

    label: str
    ratio: float
    least: float
    greatest: float
    target: float | None
    note: str


def faster(measure: Measure) -> Bar | None:
    """How many times better we are: ours / theirs for rates, theirs / ours for times. More is better."""
    ratio = measure.ratio
    if ratio is None or ratio.mean <= 0:
        return None
    least, middle, greatest = ratio.least, ratio.mean, ratio.greatest
    target = measure.target.bound if measure.target and measure.target.of_ratio else None
    if not measure.unit.endswith("/s"):  # for a time or a cost, less is better
        least, middle, greatest = 1 / greatest, 1 / middle, 1 / least
        target = 1 / target if target else None
    peer = shown(measure.peer.median) if measure.peer else "?"
    note = f"{shown(measure.ours.median)} / {peer} {measure.unit}"
    return Bar(measure.what, middle, least, greatest, target, note)


def within(measure: Measure) -> Bar | None:
    """The ratio of a bound to our figure: above 1 the bound is kept."""
    target, ours = measure.target, measure.ours
    if target is None or target.at_least or min(ours) <= 0 or target.bound <= 0:
        return None
    bound = target.bound
    note = f"{shown(ours.median)} of {bound:g} {target.unit}"
    return Bar(measure.what, bound / ours.median, bound / ours.greatest, bound / ours.least, 1.0, note)


def ratio_bars(results: Sequence[RowResult]) -> list[Bar]:
    """The ratios with a target, of all rows."""
    found = []
    for result in results:
        for each in result.measures:
            if each.target is None:
                continue
            bar = faster(each) if each.target.of_ratio else within(each)
            if bar is not None:
                found.append(bar._replace(label=f"{result.row}: {short(bar.label)}"))
    return found


def short(what: str) -> str:
    """A short label for a measure."""
    return {
        "rate against our lget-256": "rate to lget",
        "leader's CPU against our lget-256": "leader's CPU",
        "p99 against its p50": "p99 to its p50",
        "bytes a key over key and value": "bytes over",
        "longest stall": "longest",
        "CPU of a node": "CPU",
    }.get(what, what)


def tail(percent: float) -> float:
    """The position of a percentile on an HDR axis: 1 / the share of slower requests."""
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
        is_met = bar.target is None or bar.ratio >= bar.target
        axes.barh(place, bar.ratio - 1, left=1, height=0.6, color=MET if is_met else MISSED)
        axes.hlines(place, bar.least, bar.greatest, color="black", linewidth=1)
        if bar.target is not None:
            axes.vlines(bar.target, place - 0.4, place + 0.4, color="black", linewidth=2.5)
        axes.text(1.01, place, bar.note, va="center", transform=axes.get_yaxis_transform())
    low, high = axes.get_xlim()
    axes.set_xlim(min(low, 0.5), max(high, 10))
    plots.label_plainly(axes.xaxis)
    axes.set_yticks(range(len(bars)), [bar.label for bar in bars])
    axes.invert_yaxis()
    axes.axvline(1, color="gray", linewidth=1)
    axes.set_title("How many times better than the peer or the bound")
    axes.set_xlabel("thin line: range of the rounds; thick mark: target; orange: not met")


def drawn(results: Sequence[RowResult], environment: str) -> Figure:
    """The chart, with a line about the environment below it."""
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
