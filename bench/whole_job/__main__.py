"""Runs the whole job once: `make bench SUITE=job ARGS="FOLDER --devices 5000000"`.

Devices follow a table of PostgreSQL on three replicas, in groups with defaults. Beside most parts, services
read settings, devices sync, and an application changes, adds and deletes rows.

FOLDER keeps the data, the logs and the figures (results.jsonl). Repeat the command to continue with the first
part that has not succeeded; the fleet's options then come from the folder. A failure ends the run with the
exit status 1. Nothing has a deadline, so watch the figures that are printed once a minute.
"""

from __future__ import annotations

import argparse
import json
import sys
import traceback
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from bench import go_driver, machine, postgres_side
from bench.bench import exit_on_sigterm
from bench.whole_job import meters
from bench.whole_job.meters import Figures, Rates
from bench.whole_job.parts import PARTS, Part, start
from bench.whole_job.site import NAMESPACE, Site, State, opened

MEMBERS_MIN = 30
COMMIT = machine.commit()
START = Part("start the nodes and the worker", start, ())


def options_of(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.whole_job",
        description=__doc__,
        epilog="parts:\n" + "\n".join(f"  {name:11}{part.what}" for name, part in PARTS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("folder", type=Path, help="on a disk, and reachable for the user `nobody`")
    parser.add_argument("parts", nargs="*", help="run these, even if they have succeeded before")
    parser.add_argument("--devices", type=int, default=100_000, help="default: %(default)s")
    parser.add_argument("--groups", type=int, default=100, help="default: %(default)s")
    parser.add_argument("--sites", type=int, help="more than --groups leaves devices without a group")
    parser.add_argument("--shards", default="auto", help="at the start; default: %(default)s")
    parser.add_argument("--node-mib", type=int, default=7168, help="memory limit; default: %(default)s")
    parser.add_argument("--reads", type=float, default=200, help="a second; default: %(default)s")
    parser.add_argument("--syncs", type=float, default=50, help="a second; default: %(default)s")
    parser.add_argument("--changes", type=float, default=5, help="of rows a second; default: %(default)s")
    options = parser.parse_intermixed_args(arguments)
    options.sites = options.sites or options.groups
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"unknown part: {', '.join(sorted(unknown))}; available are {', '.join(PARTS)}")
    if not 1 <= options.groups <= options.sites <= options.devices // MEMBERS_MIN:
        parser.error(f"there must be a group, a site for each group, and {MEMBERS_MIN} devices for each site")
    return options


def record(site: Site, file: str, part: str, figures: Figures) -> None:
    print(f"{part:11}" + ", ".join(f"{name} {value}" for name, value in figures.items()), flush=True)
    with (site.folder / file).open("a") as out:
        print(json.dumps({"part": part, "devices": site.state.devices, **figures}), file=out)


def sizes(site: Site) -> Figures:
    """Returns the cluster's own account of one replica of the fleet."""
    shown, devices = site.command(f"namespace show {NAMESPACE} --timeout 1m"), site.state.devices
    return {
        "shards": shown["shards"],
        "logical_bytes_per_device": shown["bytes"] // devices,
        "key_memory_per_device": shown["memory_bytes"] // devices,
    }


def take(site: Site, name: str, part: Part, rates: Rates) -> None:
    """Runs a part under the meters, and records its figures. Exits if it fails."""
    figures: Figures = {}
    if name == "restore":
        site.stop()  # or the peaks would be those of the old nodes
    try:
        with ExitStack() as stack:
            if part.load:
                paused = {kind: 0 for kind in Rates._fields if kind not in part.load}
                load = meters.of_load(figures, site, rates._replace(**paused), is_filled=name != "fill")
                stack.enter_context(load)
            stack.enter_context(
                meters.of_processes(
                    figures, site, lambda so_far: record(site, "progress.jsonl", "...", so_far)
                )
            )
            part.run(site, figures)
        if name not in {"start", "table"}:
            figures |= sizes(site)
    except BaseException as error:  # noqa: BLE001 - any end: the figures of a long part must not be lost
        traceback.print_exc()
        figures["error"] = repr(error)
    record(site, "results.jsonl", name, {"seconds": figures.get("seconds"), **figures, "commit": COMMIT})
    if "error" in figures:
        sys.exit(f"the part {name} has failed. Repeat the command to try it again")


def main(arguments: Sequence[str]) -> None:
    options = options_of(arguments)
    folder = options.folder.resolve()
    folder.mkdir(parents=True, exist_ok=True)
    if not postgres_side.IS_INSTALLED:
        sys.exit(postgres_side.ABSENT)
    if machine.filesystem(folder) == "tmpfs":
        sys.exit("the data would be on tmpfs, where fsync has no effect: choose a folder on a disk")
    if (folder / "state.json").exists():
        state = State(**json.loads((folder / "state.json").read_text()))
    elif any(folder.iterdir()):
        sys.exit(f"{folder} has other files: choose an empty folder, or that of an earlier run")
    else:
        state = State(options.devices, options.groups, options.sites, options.node_mib, options.shards)
        state.save(folder)
    go_driver.built()
    rates = Rates(options.reads, options.syncs, options.changes)
    print(f"{state}; {rates}; {machine.machine(folder)}", flush=True)
    with opened(folder, state) as site:
        take(site, "start", START, rates)
        for name in options.parts or [name for name in PARTS if name not in state.done]:
            take(site, name, PARTS[name], rates)
            state.done.append(name)
            site.save()


if __name__ == "__main__":
    exit_on_sigterm()
    main(sys.argv[1:])
