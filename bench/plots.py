"""What all charts share: logarithmic axes, lines, and the conversion to SVG."""

from __future__ import annotations

import io
from collections.abc import Mapping, Sequence

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.axis import Axis
from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator, NullLocator

from bench.spread import amount


def label_plainly(axis: Axis) -> None:
    """Labels a logarithmic axis with 1, 2, 5, 10, ..., or only with powers of ten if it is long."""
    low, high = axis.get_view_interval()
    axis.set_major_locator(LogLocator(subs=(1, 2, 5) if high / low < 1000 else (1,)))
    axis.set_major_formatter(lambda figure, _: amount(figure))
    axis.set_minor_locator(NullLocator())


def lines(axes: Axes, series: Mapping[str, Sequence[tuple[float, float]]], **labels: str) -> None:
    """Draws a line for each series on two logarithmic axes, with the title and axis labels in `labels`."""
    axes.set(xscale="log", yscale="log", **labels)
    for name, points in series.items():
        axes.plot(*zip(*points, strict=True), marker="o", markersize=4, label=name)
    low, high = axes.get_ylim()
    axes.set_ylim(low / 1.5, high * 1.5)  # so that a flat line has a tick above or below it
    label_plainly(axes.xaxis)
    label_plainly(axes.yaxis)
    axes.grid(alpha=0.4)
    axes.legend(loc="upper left", bbox_to_anchor=(1, 1), frameon=False)


def as_svg(figure: Figure) -> str:
    """Renders a figure as SVG. Text stays text, and the same figure gives the same bytes."""
    out = io.StringIO()
    with mpl.rc_context({"svg.fonttype": "none", "svg.hashsalt": "holdfast"}):
        figure.savefig(out, format="svg", metadata={"Date": None})
    return out.getvalue()
