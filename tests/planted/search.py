"""Searches the simulator's seeds for every planted bug, and records where each was found.

    python -m tests.planted.search                 all bugs; fails if one is not found
    python -m tests.planted.search --recorded      replays each bug at its recorded seed: about a minute
    python -m tests.planted.search --recorded --write     the same, and replaces the seeds that find nothing
    python -m tests.planted.search --searches 5 --write   several searches per bug, and records the results

Each run is a separate process (`tests.planted`), because a bug must be planted before the product is
imported.
"""

from __future__ import annotations

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Lock
from typing import Any, NamedTuple

import click

from tests.planted.bugs import BUGS
from tests.planted.eviction_bugs import EVICTION_BUGS
from tests.planted.idempotency_bugs import IDEMPOTENCY_BUGS
from tests.planted.lease_bugs import LEASE_BUGS
from tests.planted.queue_bugs import QUEUE_BUGS, READER_BUGS
from tests.planted.reshape_bugs import RESHAPE_BUGS
from tests.planted.round_bugs import ROUND_BUGS
from tests.planted.time_bugs import TIME_BUGS

ROOT = Path(__file__).parents[2]
RECORDED = Path(__file__).with_name("recorded.json")
SEARCHED_IN = {
    "snapshot-name-unsynced": "restarts",
    "durable-by-index": "tails",
    "notice-of-last-index": "time",
    "sleeping-leader-unanswered": "sparse",
    "sealed-for-nobody": "reshape",
    **{bug.name: "reshape" for bug in RESHAPE_BUGS},
    **{bug.name: "eviction" for bug in EVICTION_BUGS},
    **{bug.name: "queues" for bug in QUEUE_BUGS},
    **{bug.name: "readers" for bug in READER_BUGS},
    **{bug.name: "time" for bug in TIME_BUGS},
    "early-after-guess": "restarts",
    **{bug.name: "idempotency" for bug in IDEMPOTENCY_BUGS},
    **{bug.name: "leases" for bug in LEASE_BUGS},
    **{bug.name: "rounds" for bug in ROUND_BUGS},
}
"""Bugs that need more than 5 000 seeds of all profiles, or a profile that seeds never choose."""
APART = 100_000
"""The distance between the first seeds of two searches."""


class Found(NamedTuple):
    """The first seed that found a bug, and how many seeds each search needed (0: not found)."""

    seed: int
    profile: str
    replicas: int
    invariant: str
    needed: list[int]

    @property
    def schedule(self) -> str:
        """Its name, which several bugs may share."""
        return f"{self.profile}-{self.replicas}-{self.seed}"


def search(name: str, seeds: int, searches: int, like: Found | None = None) -> Found | None:
    """Runs several searches, each with its own seeds. None: no search found the bug.

    like: only in its profile and with its number of replicas, which needs fewer seeds.
    """
    only = ["--profile", SEARCHED_IN[name]] if name in SEARCHED_IN else []
    if like is not None:
        only = ["--profile", like.profile, "--replicas", f"{like.replicas}"]
    first: dict[str, Any] | None = None
    needed = []
    for start in range(0, searches * APART, APART):
        ran = _planted(name, "find", "--seeds", f"{start}:{start + seeds}", *only)
        found = json.loads(ran.stdout) if ran.returncode == 0 else None
        if found is None and ran.returncode != 1:
            raise click.ClickException(f"{name}: {ran.stderr[-2000:]}")
        if found is not None:
            _needs_the_bug(name, found)
        needed.append(found["ran"] if found else 0)
        first = first or found
    if first is None:
        return None
    return Found(first["seed"], first["profile"], first["replicas"], first["invariant"], needed)


def again(name: str, found: Found) -> str:
    """Replays a bug at its recorded seed. Returns '' if the same invariant fails, otherwise what happened."""
    ran = _planted(name, "replay", "--trace", "no", *_where(found))
    if ran.returncode == 1 and f"VIOLATION of {found.invariant}" in ran.stdout:
        return ""
    return f"exit code {ran.returncode}: {(ran.stdout + ran.stderr)[-500:]}"


def _needs_the_bug(name: str, found: dict[str, Any]) -> None:
    """Checks that the seed passes without the bug. Otherwise it proves nothing."""
    where = [
        "--seed",
        f"{found['seed']}",
        "--profile",
        found["profile"],
        "--replicas",
        f"{found['replicas']}",
    ]
    command = [sys.executable, "-m", "tests.sim", "replay", "--trace", "no", *where]
    ran = subprocess.run(command, check=False, capture_output=True, text=True, cwd=ROOT)
    if ran.returncode:
        raise click.ClickException(f"{name}: {where} fails without the bug: {ran.stdout[-500:]}")


def _where(found: Found) -> list[str]:
    return ["--seed", f"{found.seed}", "--profile", found.profile, "--replicas", f"{found.replicas}"]


def _planted(name: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "tests.planted", name, "tests.sim", *arguments]
    return subprocess.run(command, check=False, capture_output=True, text=True, cwd=ROOT)


def recorded() -> dict[str, Found]:
    """The recorded results."""
    return {name: Found(**found) for name, found in json.loads(RECORDED.read_text()).items()}


def write_down(known: dict[str, Found]) -> None:
    """Writes the results to recorded.json."""
    ordered = {name: known[name]._asdict() for name in BUGS if name in known}
    RECORDED.write_text(json.dumps(ordered, indent=1) + "\n")


@click.command()
@click.option("--bug", "names", multiple=True, type=click.Choice(list(BUGS)), help="[default: all]")
@click.option("--seeds", default=5000, show_default=True, help="Maximum number of seeds in each search.")
@click.option("--searches", default=1, show_default=True, help="Number of searches for each bug.")
@click.option("--jobs", default=2, show_default=True, help="Number of processes.")
@click.option("--recorded", "only_recorded", is_flag=True, help="Replay the recorded seeds.")
@click.option("--write", is_flag=True, help="Write the results to recorded.json.")
def main(
    names: tuple[str, ...], seeds: int, searches: int, jobs: int, only_recorded: bool, write: bool
) -> None:
    """Searches for every planted bug; the exit code is 1 if one is not found."""
    wanted = names or tuple(BUGS)
    known = recorded() if RECORDED.exists() else {}
    missed: list[str] = []
    writing = Lock()

    def one(name: str) -> str:
        if only_recorded:
            problem = again(name, known[name]) if name in known else "it is not recorded"
            if not (problem and write):
                missed.extend([name] if problem else [])
                return problem or f"found at seed {known[name].seed}: {known[name].invariant}"
        found = search(name, seeds, searches, known.get(name) if only_recorded else None)
        if found is None or not all(found.needed):
            missed.append(name)
        if found is None:
            return f"NOT FOUND in {searches} searches of {seeds} seeds"
        with writing:
            known[name] = found
            if write:
                write_down(known)
        return f"{found.invariant}, after {found.needed} seeds"

    with ThreadPoolExecutor(jobs) as pool:
        for name, result in zip(wanted, pool.map(one, wanted), strict=True):
            click.echo(f"{name:28} {result}")
    if missed:
        raise click.ClickException(f"not found: {', '.join(sorted(missed))}")


if __name__ == "__main__":
    main()
