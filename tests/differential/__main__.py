"""Runs seeds through write-behind and as plain SQL. Exit code 1: a seed has failed."""
# ruff: noqa: T201 - a command

from __future__ import annotations

import argparse
import gc
import json
import os
import shutil
import sys
import tempfile
from collections import Counter
from pathlib import Path

import uvloop

from examples.settings_service.postgres import IS_INSTALLED
from tests.differential.columns import POSTGRESQL, SQLITE
from tests.differential.player import play
from tests.differential.programs import Program
from tests.differential.stage import staged

MEMORY = Path("/dev/shm")
SEEDS_OF_A_STAGE = 500
"""Then node and server are replaced, so that logs and catalogs stay small."""


def seed_range(text):
    if not (seeds := range(*map(int, text.split(":")))):
        raise ValueError(text)
    return seeds


def read_options():
    parser = argparse.ArgumentParser(prog="python -m tests.differential", description=__doc__)
    parser.add_argument("--seeds", type=seed_range, default="200", help="COUNT or FIRST:END; default: 200")
    parser.add_argument("--database", choices=(SQLITE, POSTGRESQL), help="default: both")
    parser.add_argument("--lanes", type=int, default=6, help="seeds at a time, 1 to 50; default: 6")
    parser.add_argument(
        "--results", type=Path, help="gets a line for each seed; those that it has are not run again"
    )
    parser.add_argument("--show", action="store_true", help="only print the schemas and programs")
    options = parser.parse_args()
    if not 1 <= options.lanes <= 50:
        parser.error(f"--lanes must be 1 to 50, not {options.lanes}")
    if not (IS_INSTALLED or options.show or options.database == SQLITE):
        parser.error("PostgreSQL is not installed: apt-get install postgresql, or use --database sqlite")
    return options


async def run(dialect, options):
    """Returns the results of all seeds, also those of an earlier run."""

    def report(result):
        results[result.seed] = vars(result)
        with path.open("a") as file:
            print(json.dumps(vars(result)), file=file)
        for fault in result.faults:
            print(f"{dialect} {result.seed}: {fault}", flush=True)
        if len(results) % 100 == 0:
            print(f"{dialect}: {len(results)} of {len(options.seeds)} seeds", flush=True)

    path = options.results or Path(os.devnull)
    earlier = map(json.loads, path.read_text().splitlines() if path.exists() else ())
    results = {it["seed"]: it for it in earlier if it["dialect"] == dialect and it["seed"] in options.seeds}
    while seeds := [seed for seed in options.seeds if seed not in results][:SEEDS_OF_A_STAGE]:
        with tempfile.TemporaryDirectory(prefix="differential-") as folder:
            async with staged(dialect, Path(folder), min(options.lanes, len(seeds))) as stage:
                await play(stage, dialect, seeds, report)
    return list(results.values())


def summarize(dialect, results):
    counts, jobs, writes = (
        sum((Counter(each[part]) for each in results), Counter())
        for part in ("counts", "refused_jobs", "refused_writes")
    )
    failed = sorted(each["seed"] for each in results if each["faults"])
    print(f"{dialect}: {len(results)} seeds, {len(failed)} failed", *failed)
    print("  " + ", ".join(f"{count} {what}" for what, count in counts.most_common()))
    for what, causes in (("jobs", jobs), ("awaited writes", writes)):
        for cause, count in (
            (f"of {counts[what]} {what} were refused", causes.total()),
            *causes.most_common(),
        ):
            print(f"  {count:6} {count / max(counts[what], 1):6.1%} {'  ' * (cause in causes)}{cause}")
    refused, valid = counts["valid writes refused"], counts["valid writes"]
    print(f"  {refused:6} {refused / max(valid, 1):6.1%} of {valid} valid writes were refused")
    return bool(failed)


def main():
    options, has_failed = read_options(), False
    gc.freeze()
    gc.set_threshold(10_000)
    if MEMORY.is_dir() and shutil.disk_usage(MEMORY).free > 4 << 30:  # there a sync costs nothing
        tempfile.tempdir = str(MEMORY)
    for dialect in [options.database] if options.database else (SQLITE, POSTGRESQL):
        if options.show:
            print(*(Program(dialect, seed) for seed in options.seeds), sep="\n\n")
        else:
            has_failed |= summarize(dialect, uvloop.run(run(dialect, options)))
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
