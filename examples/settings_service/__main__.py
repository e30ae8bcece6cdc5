"""Starts a database, a cluster and the service; loads it without and with the cache; draws both."""

from __future__ import annotations

import argparse
import asyncio
import json
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import sqlalchemy as sql
from matplotlib.figure import Figure

from examples.settings_service import load, postgres
from examples.settings_service.service import DEVICES, SETTINGS, TABLES

SETTINGS_EACH = 20


@contextmanager
def started(*arguments: object) -> Iterator[str]:
    """Runs a Python module for the duration of the block, and yields its first line of output."""
    with subprocess.Popen(
        [sys.executable, "-m", *map(str, arguments)], stdout=subprocess.PIPE, text=True
    ) as child:
        try:
            yield next(child.stdout or iter(()), "") or sys.exit(f"{arguments[0]} did not start")
        finally:
            child.terminate()


def fill(url: str, devices: int) -> None:
    engine = sql.create_engine(url)
    TABLES.create_all(engine)
    with engine.begin() as connection:
        connection.execute(DEVICES.insert(), [{"id": n, "name": f"sensor {n}"} for n in range(devices)])
        rows = [
            {"device": n, "name": f"setting_{s}", "value": "0"}
            for n in range(devices)
            for s in range(SETTINGS_EACH)
        ]
        connection.execute(SETTINGS.insert(), rows)
        connection.execute(sql.text("ANALYZE"))
    engine.dispose()


def p99(latencies: list[float]) -> float:
    return sorted(latencies)[int(0.99 * len(latencies))]


def draw(runs: dict[str, list[load.Second]], title: str, file: Path) -> None:
    figure = Figure(figsize=(9, 3.4), layout="constrained")
    queries, latency = figure.subplots(1, 2)
    for name, seconds in runs.items():
        queries.plot([second.queries for second in seconds], label=name)
        latency.plot([p99(second.latencies_ms) for second in seconds])
    queries.set(xlabel="seconds", ylabel="database queries/s", ylim=0)
    latency.set(xlabel="seconds", ylabel="p99, ms", ylim=0)
    queries.legend()
    figure.suptitle(title)
    file.parent.mkdir(parents=True, exist_ok=True)
    figure.savefig(file)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name, default in {"devices": 500, "rate": 300, "seconds": 60, "base-port": 7460}.items():
        parser.add_argument(f"--{name}", type=int, default=default, help="default: %(default)s")
    parser.add_argument("--plot", type=Path, default=Path(".cache/example.png"))
    options, runs = parser.parse_args(), {}
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        database, url = "SQLite (PostgreSQL is not installed)", f"sqlite:///{folder}/example.db"
        if postgres.IS_INSTALLED:
            database, url = "PostgreSQL", stack.enter_context(postgres.Postgres()).url
        fill(url, options.devices)
        print(title := f"{options.rate} requests/s for {options.devices} devices over {database}")
        endpoints = ""
        for name in ("without a cache", "with Holdfast, empty at first"):
            if runs:
                dev = started(
                    "holdfast_cli",
                    "dev",
                    "--data",
                    f"{folder}/nodes",
                    "--base-port",
                    options.base_port,
                    "-o",
                    "json",
                )
                endpoints = json.loads(stack.enter_context(dev))["nodes"][0]["address"]
            with started("examples.settings_service.service", port := postgres.free_port(), url, endpoints):
                runs[name] = asyncio.run(load.measure(port, options.devices, options.rate, options.seconds))
            half = runs[name][options.seconds // 2 :]
            times = [ms for second in half for ms in second.latencies_ms]
            queries, p50 = statistics.mean(second.queries for second in half), statistics.median(times)
            print(f"{name}, second half: {queries:.1f} queries/s, p50 {p50:.1f} ms, p99 {p99(times):.1f} ms")
    draw(runs, title, options.plot)
    print(f"plot: {options.plot}")


if __name__ == "__main__":
    main()
