"""Measures how Holdfast behaves as one quantity grows: `make bench SUITE=scale`.

    python -m bench.scale --curves shards,callers      some curves; default: all
    python -m bench.scale --points 1,64 --curves shards    some points
    python -m bench.scale --out .cache/scale    the folder for record.jsonl and a chart per curve

Each point is appended to OUT/record.jsonl when it is measured. Points that the file has for this commit are
skipped, so an interrupted run can continue (--again measures them again). Clusters are started as in `make
bench`.
"""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from matplotlib.figure import Figure

from bench import (
    churn_curve,
    load_curves,
    machine,
    overload_curve,
    plots,
    prefix_curve,
    scale_record,
    standing_curves,
)
from bench.bench import Bench, exit_on_sigterm
from bench.driving import ROOT
from bench.load_curves import Points
from bench.scale_record import Record
from bench.spread import amount


class Plot(NamedTuple):
    """One chart of a curve, in which `names` maps each line's label to the metric that it shows."""

    title: str
    unit: str
    names: Mapping[str, str]


class Curve(NamedTuple):
    """The quantity that grows, its values, and the charts."""

    across: str
    points: tuple[float, ...]
    run: Callable[[Bench, Sequence[float]], Points]
    plots: tuple[Plot, ...]
    grows: bool = False
    """Whether all points use one growing cluster, and so must be measured in one run."""


RATES = Plot("Rate", "operations/s", {"puts": "put_rate", "linearizable gets": "get_rate"})
LATENCIES = Plot(
    "Latency",
    "ms",
    {"put p50": "put_p50_ms", "put p99": "put_p99_ms", "get p50": "get_p50_ms", "get p99": "get_p99_ms"},
)

CURVES: dict[str, Curve] = {
    "shards": Curve("shards", (1, 2, 4, 8, 16, 32, 64), load_curves.shards, (RATES, LATENCIES)),
    "keys": Curve(
        "keys in one shard",
        (1_000, 10_000, 100_000, 1_000_000, 2_000_000),
        load_curves.keys,
        (RATES, LATENCIES, Plot("Memory of the largest replica", "MB", {"RSS": "rss_mb"})),
        grows=True,
    ),
    "values": Curve(
        "bytes of a value",
        (16, 256, 4_096, 65_536, 262_144),
        load_curves.values,
        (RATES, LATENCIES, Plot("Bandwidth", "MB/s", {"puts": "put_mb_s", "gets": "get_mb_s"})),
    ),
    "callers": Curve(
        "concurrent callers",
        (1, 4, 16, 64, 256, 1_000, 2_500, 5_000),
        load_curves.callers,
        (RATES, LATENCIES),
    ),
    "watchers": Curve(
        "watchers of one node",
        (1, 10, 100, 1_000, 5_000, 20_000),
        standing_curves.watchers,
        (
            Plot(
                "Delivery, from a put's call to the watcher",
                "ms",
                {
                    "own key p50": "own_delivery_p50_ms",
                    "own key p99": "own_delivery_p99_ms",
                    "key of all p50": "all_delivery_p50_ms",
                    "key of all p99": "all_delivery_p99_ms",
                },
            ),
            Plot(
                "While 64 callers put as fast as they can",
                "a second",
                {"puts": "flood_put_rate", "events delivered": "flood_events_a_second"},
            ),
            Plot("Memory of a watcher on its node", "bytes", {"own key": "own_bytes_a_watcher"}),
        ),
    ),
    "prefixes": Curve(
        "calls of WatchPrefix on a node of 1 GiB",
        (100, 1_000, 5_000, 20_000),
        prefix_curve.prefixes,
        (
            Plot(
                "CPU of the node while idle",
                "% of a core",
                {"one prefix": "one_idle_cpu_percent", "a prefix each": "own_idle_cpu_percent"},
            ),
            Plot(
                "Memory of a call",
                "bytes",
                {"one prefix": "one_bytes_a_call", "a prefix each": "own_bytes_a_call"},
            ),
        ),
    ),
    "connections": Curve(
        "idle connections to one node",
        (1, 100, 1_000, 2_500, 5_000, 10_000),
        standing_curves.connections,
        (
            Plot("Gets of 64 callers beside them", "ms", {"p50": "get_p50_ms", "p99": "get_p99_ms"}),
            Plot("Memory of the node", "MB", {"RSS": "rss_mb"}),
            Plot("CPU of the node while idle", "% of a core", {"CPU": "idle_cpu_percent"}),
        ),
    ),
    "hot": Curve(
        "% of reads that go to one key",
        (1, 10, 25, 50),
        load_curves.hot,
        (Plot("Latency", "ms", {"p50": "mixed_p50_ms", "p99": "mixed_p99_ms"}),),
    ),
    "overload": Curve(
        "times the peak asked for",
        (1, 2, 3),
        overload_curve.overload,
        (
            Plot("Goodput", "operations/s", {"asked for": "asked_rate", "answered well": "goodput"}),
            Plot("How soon a refusal comes", "ms", {"p50": "refused_p50_ms", "p99": "refused_p99_ms"}),
            Plot("Others, p90", "ms", {"before": "probe_before_ms", "during": "probe_during_ms"}),
        ),
    ),
    "churn": Curve(
        "minutes of churn",
        (1, 2, 3, 5, 8, 12, 16, 20, 25, 30),
        churn_curve.churned,
        (Plot("Memory of the largest replica", "MB", {"RSS": "rss_mb"}),),
        grows=True,
    ),
}


def drawn(name: str, curve: Curve, record: Record) -> Figure:
    """Draws the charts of a curve, leaving out those without data."""
    charts = [(plot, scale_record.series(record.points(name), plot.names)) for plot in curve.plots]
    charts = [(plot, series) for plot, series in charts if series]
    figure = Figure(figsize=(9, 3.2 * max(1, len(charts))), layout="constrained")
    for position, (plot, series) in enumerate(charts, 1):
        axes = figure.add_subplot(len(charts), 1, position)
        plots.lines(axes, series, title=plot.title, xlabel=curve.across, ylabel=plot.unit)
    return figure


def options_of(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.scale",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--curves", default="", help=f"comma-separated, of: {', '.join(CURVES)}")
    parser.add_argument("--points", default="", help="only these points of the curves")
    parser.add_argument("--seconds", type=float, default=Bench.seconds)
    parser.add_argument("--warmup", type=float, default=Bench.warmup)
    parser.add_argument("--generators", type=int, default=1)
    parser.add_argument("--again", action="store_true", help="also measure points that are in the record")
    parser.add_argument("--out", type=Path, default=ROOT / ".cache" / "scale")
    parser.add_argument("--folder", type=Path, default=ROOT / ".cache")
    options = parser.parse_args(arguments)
    unknown = {name for name in options.curves.split(",") if name} - set(CURVES)
    if unknown:
        parser.error(f"unknown curve: {', '.join(sorted(unknown))}; available are {', '.join(CURVES)}")
    return options


def together(curve: Curve, points: Sequence[float]) -> list[list[float]]:
    """Groups points by cluster: one each, or all together if they grow one cluster."""
    return [list(points)] if curve.grows and points else [[point] for point in points]


def measure(
    options: argparse.Namespace, bench: Bench, record: Record, name: str, points: Sequence[float]
) -> None:
    """Measures points of a curve, and records each immediately."""
    began = time.monotonic()
    for x, figures in CURVES[name].run(bench, points):
        metadata = {"machine": machine.machine(options.folder), "versions": machine.versions()}
        record.add(name, x, figures, {**metadata, "seconds": options.seconds})
        shown = ", ".join(f"{key} {amount(round(value, 2))}" for key, value in figures.items())
        print(f"{amount(x)}: {shown} ({time.monotonic() - began:.0f} s)", flush=True)


def main() -> None:
    options = options_of(sys.argv[1:])
    exit_on_sigterm()
    options.folder.mkdir(parents=True, exist_ok=True)
    record = Record(options.out / "record.jsonl", machine.commit())
    folder = Path(tempfile.mkdtemp(prefix="scale-", dir=options.folder))
    bench = Bench(folder, seconds=options.seconds, warmup=options.warmup, generators=options.generators)
    only = {float(point) for point in options.points.split(",") if point}
    try:
        for name in [name for name in options.curves.split(",") if name] or CURVES:
            curve = CURVES[name]
            wanted = [point for point in curve.points if not only or point in only]
            left = wanted if options.again else record.left(name, wanted)
            print(f"--- {name}: {curve.across} {', '.join(amount(x) for x in left) or '(all done)'}")
            for points in together(curve, left):
                try:
                    measure(options, bench, record, name, points)
                except Exception:  # noqa: BLE001 - any error: the other points are still useful
                    traceback.print_exc()
                    print(f"FAILED: {name} {', '.join(map(amount, points))}", flush=True)
            (options.out / f"{name}.svg").write_text(plots.as_svg(drawn(name, curve, record)))
    finally:
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main()
