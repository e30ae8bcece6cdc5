"""Measures work on a whole fleet, beside PostgreSQL: `make bench SUITE=fleet ARGS="import export"`.

Holdfast keeps made-up devices on three nodes with the default configuration, so the planner is on. PostgreSQL
keeps them as jsonb, on a primary and two standbys, and until the step `index` with only a primary key. Each
step runs once on each system, and its result is checked. The figures are printed and appended to --out after
each step. A step that fails is recorded too, and ends the run with the exit status 1.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path

import holdfast

from bench import machine, postgres_side
from bench.bench import exit_on_sigterm
from bench.driving import ROOT
from bench.whole_fleet import meters, records
from bench.whole_fleet.meters import Figures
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
    parser.add_argument("--groups", type=int, default=3, help="standing rollouts; default: %(default)s")
    parser.add_argument("--alone", action="store_true", help="without PostgreSQL, and so without `warm`")
    parser.add_argument("--reads", type=float, default=0, help="a second, by another client in each step")
    parser.add_argument("--seconds", type=float, default=20, help="of `standing`; default: %(default)s")
    parser.add_argument("--folder", type=Path, default=ROOT / ".cache", help="holds the data of both sides")
    parser.add_argument(
        "--out", type=Path, default=ROOT / ".cache/bench/fleet.jsonl", help="gets the figures"
    )
    options = parser.parse_intermixed_args(arguments)
    available = [name for name in STEPS if not (options.alone and name == "warm")]
    if unknown := set(options.steps) - set(available):
        parser.error(f"unknown step: {', '.join(sorted(unknown))}; available are {', '.join(available)}")
    if options.devices < DEVICES_MIN or options.reads < 0:
        parser.error(f"--devices must be at least {DEVICES_MIN}, and --reads at least 0")
    if options.devices < (options.groups + 1) * records.SITE_DEVICES:
        parser.error(f"--groups needs {records.SITE_DEVICES} devices for each, and for the canary")
    asked = options.steps or available
    needed = {"import", *asked, *(STEPS[name].needs for name in asked)}
    options.steps = [name for name in STEPS if name in needed]
    return options


@contextmanager
def running(folder: Path, options: argparse.Namespace) -> Iterator[Fleet]:
    """Writes the files to import, and runs both systems with empty namespaces and tables."""
    records.write(options.devices, folder / "in.jsonl", None if options.alone else folder / "in.tsv")
    names = ["fleet", "warmed"] if "warm" in options.steps else ["fleet"]
    with ExitStack() as stack:
        postgres = None
        if not options.alone:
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
        yield Fleet(
            cluster, client, postgres, folder, options.devices, options.seconds, range(1, options.groups + 1)
        )


def take(step: Checked, measuring: Iterable[AbstractContextManager[object]], figures: Figures) -> None:
    """Takes a step under the meters, and then checks its result. A failure becomes the figure `error`."""
    try:
        with ExitStack() as stack:
            for meter in measuring:
                stack.enter_context(meter)
            next(step)
        next(step, None)
    except Exception as error:  # noqa: BLE001 - any error: the figures of a long step must not be lost
        figures["error"] = repr(error)


def of_holdfast(fleet: Fleet, name: str, servers: Sequence[int], reads: float) -> Figures:
    figures: Figures = {}
    with holdfast.connect_blocking(fleet.cluster.endpoints, namespace="fleet") as reader:
        measuring = [meters.of_processes(figures, fleet), meters.of_leaders(figures, fleet.cluster)]
        if reads:
            measuring.append(meters.of_reads(figures, reader, fleet.devices, reads))
        take(STEPS[name].ours(fleet), [*measuring, meters.timed(figures, servers)], figures)
    return figures


def measured(fleet: Fleet, options: argparse.Namespace, record: Callable[[str, str, Figures], None]) -> None:
    """Takes the steps, and passes on the figures of each system as soon as it has them."""
    nodes, workers = [node.pid for node in fleet.cluster.nodes.values()], []
    with ExitStack() as stack:
        for name in options.steps:
            step = STEPS[name]
            if step.needs_worker and not workers:
                workers.append(stack.enter_context(fleet.worker()))
            record(name, "Holdfast", of_holdfast(fleet, name, [*nodes, *workers], options.reads))
            if fleet.postgres and step.theirs:
                figures: Figures = {}
                take(step.theirs(fleet), [meters.timed(figures, fleet.postgres.pids.values())], figures)
                record(name, postgres_side.NAME, figures)


def main(arguments: Sequence[str]) -> None:
    options = options_of(arguments)
    if not options.alone and not postgres_side.IS_INSTALLED:
        sys.exit(f"{postgres_side.ABSENT}. Or run without it: --alone")
    for folder in (options.folder, options.out.parent):
        folder.mkdir(parents=True, exist_ok=True)
    if machine.filesystem(options.folder) == "tmpfs":
        sys.exit("the data would be on tmpfs, where fsync has no effect: choose a --folder on a disk")
    run = {"commit": machine.commit(), "devices": options.devices, "shards": options.shards}
    print(f"{run}; {machine.machine(options.folder)}; the figures go to {options.out}", flush=True)

    def record(step: str, system: str, figures: Figures) -> None:
        print(f"{step:10}{system:12}" + ", ".join(f"{k} {v}" for k, v in figures.items()), flush=True)
        with options.out.open("a") as out:
            print(json.dumps({**run, "step": step, "system": system, **figures}), file=out)
        if "error" in figures:
            sys.exit(f"the step {step} has failed in {system}")

    with (
        tempfile.TemporaryDirectory(prefix="bench-", dir=options.folder) as home,
        running(Path(home).resolve(), options) as fleet,
    ):
        measured(fleet, options, record)


if __name__ == "__main__":
    exit_on_sigterm()
    main(sys.argv[1:])
