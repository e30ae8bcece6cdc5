"""Measures work on a whole fleet, beside PostgreSQL: `make bench SUITE=fleet ARGS="import export"`.

Holdfast keeps made-up devices on three nodes with the default configuration, so the planner is on. PostgreSQL
keeps them as jsonb, on a primary and two standbys, and until the step `index` with only a primary key. Each
step runs once on each system, and its time is printed once its result is checked.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import holdfast

from bench import machine, postgres_side
from bench.bench import exit_on_sigterm
from bench.driving import ROOT
from bench.whole_fleet import records
from bench.whole_fleet.steps import COLUMNS, FOUND_SITE, STEPS, Checked, Fleet
from tests.integration import process_cluster, secured_cluster

DEVICES_MIN = (FOUND_SITE + 1) * records.SITE_DEVICES


def options_of(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.whole_fleet",
        description=__doc__,
        epilog="steps:\n" + "\n".join(f"  {name:10}{step.what}" for name, step in STEPS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("steps", nargs="*", help="only these, and the steps that they need; default: all")
    parser.add_argument("--devices", type=int, default=10_000, help="default: %(default)s")
    parser.add_argument("--shards", type=int, default=3, help="at the start; default: %(default)s")
    parser.add_argument("--folder", type=Path, default=ROOT / ".cache", help="holds the data of both sides")
    options = parser.parse_intermixed_args(arguments)
    if unknown := set(options.steps) - set(STEPS):
        parser.error(f"unknown step: {', '.join(sorted(unknown))}; available are {', '.join(STEPS)}")
    if options.devices < DEVICES_MIN:
        parser.error(f"--devices must be at least {DEVICES_MIN}")
    asked = options.steps or STEPS
    needed = {"import", *asked, *(STEPS[name].needs for name in asked)}
    options.steps = [name for name in STEPS if name in needed]
    return options


@contextmanager
def running(folder: Path, options: argparse.Namespace) -> Iterator[Fleet]:
    """Writes the files to import, and runs both systems with empty namespaces and tables."""
    records.write(options.devices, folder / "in.jsonl", folder / "in.tsv")
    names = ["fleet", "warmed"] if "warm" in options.steps else ["fleet"]
    with ExitStack() as stack:
        (folder / "postgres").mkdir()
        postgres = stack.enter_context(postgres_side.running(folder / "postgres"))
        postgres.sql("CREATE DATABASE restored")
        postgres.sql(";".join(f"CREATE TABLE {name} ({COLUMNS})" for name in names))
        cluster = stack.enter_context(process_cluster.running(folder))
        secured_cluster.all_connected(cluster)
        for name in names:
            secured_cluster.command(
                cluster, f"namespace create {name} --hashed --noevict --shards {options.shards}"
            )
        client = stack.enter_context(
            holdfast.connect_blocking(cluster.endpoints, namespace="fleet", timeout_s=600)
        )
        client.devices.count()  # waits until every shard has a leader
        yield Fleet(cluster, client, postgres, folder, options.devices)


def seconds_of(step: Checked) -> float:
    """Takes a step, and then checks its result. Returns the time without the check."""
    began = time.monotonic()
    next(step)
    seconds = time.monotonic() - began
    next(step, None)
    return seconds


def main(arguments: Sequence[str]) -> None:
    options = options_of(arguments)
    if not postgres_side.IS_INSTALLED:
        sys.exit(postgres_side.ABSENT)
    options.folder.mkdir(parents=True, exist_ok=True)
    if machine.filesystem(options.folder) == "tmpfs":
        sys.exit("the data would be on tmpfs, where fsync has no effect: choose a --folder on a disk")
    print(f"{machine.commit()}; {options.devices} devices; {machine.machine(options.folder)}", flush=True)
    with (
        tempfile.TemporaryDirectory(prefix="bench-", dir=options.folder) as home,
        running(Path(home).resolve(), options) as fleet,
    ):
        for name in options.steps:
            ours, theirs = seconds_of(STEPS[name].ours(fleet)), seconds_of(STEPS[name].theirs(fleet))
            print(f"{name:10}Holdfast {ours:.3f} s, PostgreSQL {theirs:.3f} s", flush=True)


if __name__ == "__main__":
    exit_on_sigterm()
    main(sys.argv[1:])
