"""What the commands of each kind of job share. A command that creates one does this:

async with open_client(options, namespace) as client:
    job = Job(..., destination=common.destination_name(options, destination, "database"))
    store.check(job)
    ...  # create its consumer
    await Jobs(client).create(job)
    entry = await common.started(Jobs(client), job)
"""

from __future__ import annotations

from typing import Any, Final

import click
import msgspec
from holdfast_worker.records import Job
from holdfast_worker.store import Entry, Jobs

from holdfast_cli.commands import CommandError, Options, note

START_S: Final = 15.0


def destination_name(_options: Options, given: str, _type: str) -> str:
    """The name for `Job.destination`, given the value of --to and the type of destination that is needed."""
    return given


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
    """Waits until the job works, and says on stderr why if it does not. `phase` of the result tells which."""
    entry = await jobs.wait(job, lambda entry: entry.phase not in {"waiting", "starting"}, START_S)
    if entry is None:
        raise CommandError(f"job {job.path} was deleted meanwhile")
    if entry.phase not in {"running", "done"}:
        note(f"job {job.path} is {entry.phase}: {await problem_of(jobs, entry)}")
    return entry


async def problem_of(_jobs: Jobs, entry: Entry) -> str:
    """Why the job does not work, also if no worker can take it. Empty: nothing is wrong."""
    return entry.status.problem if entry.status else ""


def fields_of(entry: Entry, problem: str) -> dict[str, Any]:
    """The job as JSON output."""
    progress = msgspec.to_builtins(entry.status.progress) if entry.status else None
    return msgspec.to_builtins(entry.job) | {  # type: ignore[no-any-return]
        "phase": entry.phase,
        "worker": entry.holder or None,
        "problem": problem or None,
        "progress": progress,
        "since_ms": entry.status.since_ms if entry.status else None,
        "updated_ms": entry.status.updated_ms if entry.status else None,
    }
