"""Runs a service on Django, FastAPI and Flask while its cache fails: first on Holdfast, then on Redis.

Exits with 1 if, on Holdfast, a read fails, waits more than 0.5 s for the cache, or gets an old row later than
1 s after the cluster is back. Django runs with each setting of FOLLOW_TRANSACTIONS; with "false", old rows
are only counted. Needs PostgreSQL and redis-server. docs/internals/benchmarks.md explains the columns.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import math
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from bench.outages import judge, services
from bench.outages.caches import CACHES, Cache
from bench.outages.faults import FAULTS, back
from bench.processes import StealMeter
from bench.quiet import wait
from examples.settings_service import postgres

HEADINGS = (
    "fault", "back after", "reads", "failed", "cache wait", "slowest", "old before", "old rows",
    "lost with worker", "writes", "failed", "unconfirmed", "slowest", "hit ratio", "hits after", "stall",
)  # fmt: skip


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    choices = {"services": services.SERVERS, "caches": CACHES, "faults": FAULTS, "follow": services.FOLLOW}
    for name, known in choices.items():
        parser.add_argument(f"--{name}", nargs="+", choices=known, default=list(known), help="default: all")
    for name, default, text in (
        ("workers", 3, "of each service"),
        ("rate", 40, "requests a second to each service; one in twenty writes"),
        ("outage", 7, "seconds that a fault lasts; a client gives up a call after 5"),
        ("calm", 6, "seconds before the first fault and after each"),
    ):
        parser.add_argument(f"--{name}", type=int, default=default, help=f"{text} (default: %(default)s)")
    parser.add_argument("--out", type=Path, default=Path(".cache/outages"), help="for logs and all requests")
    parser.add_argument("--together", action="store_true", help="all services at once; needs four cores")
    options = parser.parse_args()
    if min(options.rate, options.outage) < 1 or min(options.workers, options.calm) < 2:
        parser.error("--rate and --outage must be at least 1, --workers and --calm at least 2")
    if not postgres.IS_INSTALLED or ("redis" in options.caches and not shutil.which("redis-server")):
        parser.error("a server is not installed: apt-get install postgresql redis-server")
    options.services = sorted(set(options.services))
    options.faults = [name for name in FAULTS if name in options.faults]
    return options


async def under_load(
    cache: Cache, running: list[services.Service], options: argparse.Namespace
) -> list[judge.Phase]:
    def apply_faults() -> list[judge.Phase]:
        phases = []
        for name in ("none", *options.faults):
            print(f"{cache.name}: {name}", file=sys.stderr, flush=True)
            began = time.monotonic()
            returned = FAULTS[name](cache, running, options.outage) if name in FAULTS else began
            wait(options.calm)
            phases.append(judge.Phase(name, began, returned, time.monotonic()))
        return [*phases[:-1], phases[-1]._replace(ended=math.inf)]  # with the requests that are under way

    faults = asyncio.ensure_future(asyncio.to_thread(apply_faults))
    await asyncio.gather(*(service.load(options.rate, faults) for service in running))
    return await faults


def measure(
    cache_name: str, names: list[str], follow: str, database_url: str, options: argparse.Namespace
) -> Iterator[tuple[str, list[judge.Figures]]]:
    """Runs these services at once on one cache. Yields the figures of each."""
    services.fill(database_url)
    label = cache_name if follow == "default" else f"{cache_name}-{follow}"
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cache = stack.enter_context(CACHES[cache_name](home))
        back(cache, cache.nodes)
        running = []
        for name in names:
            log = options.out.resolve() / f"{name}-{label}.log"
            running.append(
                stack.enter_context(
                    services.running(name, options.workers, log, database_url, cache.url, follow)
                )
            )
        for service in running:
            service.wait_ready()
        phases = asyncio.run(under_load(cache, running, options))
    for service in running:
        phase_results = [judge.figures(service.requests, phase, service.killed) for phase in phases]
        record = {
            "figures": [each._asdict() for each in phase_results],
            "phases": [each._asdict() for each in phases],
            "killed": service.killed,
            "requests": [each._asdict() for each in service.requests],
        }
        (options.out / f"{service.name}-{label}.json").write_text(json.dumps(record))
        yield service.name, phase_results


def table(rows: list[judge.Figures]) -> str:
    cells = [HEADINGS, *([f"{x:.2f}" if isinstance(x, float) else str(x) for x in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    return "\n".join("  ".join(map(str.rjust, row, widths, strict=False)) for row in cells)


def runs(options: argparse.Namespace) -> Iterator[tuple[str, list[str], str]]:
    """Yields the cache, the services and the setting of FOLLOW_TRANSACTIONS for each run."""
    groups = [options.services] if options.together else [[name] for name in options.services]
    for cache, names in itertools.product(options.caches, groups):
        for follow in options.follow if cache == "holdfast" and "django" in names else ["default"]:
            yield cache, names if follow == "default" else ["django"], follow


def main() -> int:
    options, steal, has_failed = parse(), StealMeter(), False
    options.out.mkdir(parents=True, exist_ok=True)
    with postgres.Postgres() as database:
        for cache, names, follow in runs(options):
            for name, rows in measure(cache, names, follow, database.url, options):
                library = "Holdfast" if cache == "holdfast" else services.PEERS[name]
                if cache == "holdfast" and name == "django":
                    library += f", FOLLOW_TRANSACTIONS {follow}"
                print(f"\n{name} with {library}; times in seconds\n{table(rows)}")
                if follow == "false":  # this setting promises no more than Redis does
                    rows[:] = [row._replace(old_rows=0) for row in rows]
                broken = [f"{row.fault}: {text}" for row in rows for text in judge.broken_promises(row)]
                print("\n".join(f"MISSED {line}" for line in broken) or "All promises are kept.", flush=True)
                has_failed |= cache == "holdfast" and bool(broken)
    print(f"\n{steal}; logs and requests are in {options.out}")
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
