"""Finds a job, waits for its start, and says why it does not work. A command that creates one does this:

async with open_client(options, namespace) as client:
    job = Job(..., destination=tracking.destination_name(options, destination, "database"))
    check(job)
    ...  # create its consumer
    await Jobs(client).create(job)
    entry = await tracking.started(Jobs(client), job)
"""

from __future__ import annotations

import asyncio
from typing import Any, Final

import click
import msgspec
from holdfast._admin.clients import cluster_of
from holdfast._admin.jobs import Jobs
from holdfast._shared.jobs.entries import Entry
from holdfast._shared.jobs.kinds import GIVEN_AS
from holdfast._shared.jobs.matching import explain
from holdfast._shared.jobs.records import Job, now_ms
from holdfast._shared.network.endpoints import parse_endpoints

from holdfast_cli.commands import CommandError, Options, note
from holdfast_cli.tools.dev import worker as dev_worker

START_S: Final = 30.0
NOTICE_S: Final = 2.5
"""The time that a worker needs to load and announce a new destination."""


def destination_name(options: Options, given: str, kind: str) -> str:
    """The name for `Job.destination`, given the value of --to. kind: the type of destination.

    The worker of `holdfast dev` can be given an address. Raises click.ClickException.
    """
    if ":" not in given:
        return given
    key, form = GIVEN_AS[kind]
    if (folder := dev_worker.folder_of(parse_endpoints(options.endpoints))) is None:
        raise click.UsageError(
            "give the name of a destination, not its address: addresses and secrets stay with the workers."
            f" Name it there with `holdfast worker --{kind} NAME={form}`, or in the file of --config"
        )
    return dev_worker.add_destination(folder, key, given)


async def find(jobs: Jobs, name: str, *, kind: str = "") -> Entry:
    """The job NAMESPACE/NAME, or the only one called NAME. Raises CommandError."""
    namespace, _, short = name.rpartition("/")
    known = [entry for entry in await jobs.entries(namespace or None) if kind in {"", entry.job.kind}]
    found = [entry for entry in known if entry.job.name == short]
    if len(found) > 1:
        raise click.UsageError(f"say which job you mean: {', '.join(entry.job.path for entry in found)}")
    if not found:
        names = ", ".join(entry.job.path for entry in known[:8]) or "none"
        raise CommandError(f"there is no {kind + ' ' if kind else ''}job {name!r}; there are: {names}")
    return found[0]


async def started(jobs: Jobs, job: Job) -> Entry:
    """Waits for the job to start, and returns its entry. If it does not run, prints the cause to stderr."""
    entry = await settled(jobs, job)
    if entry.phase not in {"running", "done"}:
        problem = await problem_of(jobs, entry)
        note(f"job {job.path} is {entry.phase}" + (f": {problem}" if problem else ""))
    return entry


async def settled(jobs: Jobs, job: Job) -> Entry:
    """Waits up to START_S until a worker has tried the job, or it is clear that none can."""
    clock = asyncio.get_running_loop().time
    deadline = clock() + START_S
    while True:
        entry = await jobs.wait(job, lambda entry: entry.phase not in {"waiting", "starting"}, NOTICE_S)
        if entry is None:
            raise CommandError(f"job {job.path} was deleted meanwhile")
        if entry.phase not in {"waiting", "starting"} or clock() >= deadline or await problem_of(jobs, entry):
            return entry


async def problem_of(jobs: Jobs, entry: Entry) -> str:
    """As `explain`. The worker of `holdfast dev` gets time to start."""
    workers = await jobs.workers() if entry.phase == "waiting" else []
    is_early = entry.phase == "waiting" and not workers and now_ms() < entry.job.created_ms + 1000 * START_S
    if is_early and dev_worker.folder_of(cluster_of(jobs.client).addresses):
        return ""
    return explain(entry, workers)


def fields_of(entry: Entry, problem: str) -> dict[str, Any]:
    """The job as JSON output."""
    # msgspec declares no type for the result, which is a dict.
    return msgspec.to_builtins(entry.job) | {  # type: ignore[no-any-return]
        "phase": entry.phase,
        "worker": entry.holder or None,
        "problem": problem or None,
        "progress": msgspec.to_builtins(entry.progress),
        "since_ms": entry.status.since_ms if entry.status else None,
        "updated_ms": entry.status.updated_ms if entry.status else None,
    }
