"""Implements the `holdfast job` subcommands."""

from __future__ import annotations

import asyncio
import contextlib
import json
from operator import itemgetter
from typing import Any, Final

import click
import msgspec
from holdfast._admin.clients import client_of
from holdfast._admin.jobs import Jobs
from holdfast._shared import rollouts
from holdfast._shared.jobs.entries import Entry
from holdfast._shared.jobs.kinds import KINDS
from holdfast._shared.jobs.matching import explain
from holdfast._shared.jobs.records import Job, now_ms
from holdfast._shared.text import seconds_text
from holdfast.changes import Backlog
from holdfast.errors import HoldfastError, Reason
from holdfast_worker.write_behind import settings as write_behind

from holdfast_cli import confirmation
from holdfast_cli.commands import EXIT_UNKNOWN, CommandError, Options, note
from holdfast_cli.consumers.command import UNKNOWN_BACKLOG
from holdfast_cli.jobs import tracking
from holdfast_cli.output import (
    Columns,
    Fields,
    age_text,
    count_text,
    one_line,
    print_json,
    print_line,
    print_notes,
    print_rows,
    warn,
)

DRAIN_S: Final = 3.0
"""How long `delete` lets a running job deliver its backlog before asking for confirmation."""
RELEASE_S: Final = 20.0


async def list_jobs(options: Options, namespace: str | None) -> None:
    async with tracking.open_tracker(options) as tracker:
        jobs = tracker.jobs
        if await jobs.namespaces(to_read=True) == ():
            raise CommandError(
                "jobs are shown only to users with the admin permission on the job's namespace, and you do"
                " not have it on any namespace"
            )
        entries, workers = await jobs.entries(namespace), await jobs.workers()
        backlogs = await jobs.backlogs()

    def fields(entry: Entry) -> Fields:
        return _fields(
            entry, explain(entry, workers), backlogs.get((entry.job.namespace, entry.job.consumer))
        )

    columns: Columns[Entry] = {
        **{
            name.upper(): (name, one_line)
            for name in ("namespace", "name", "kind", "destination", "phase", "worker")
        },
        "QUEUED": ("queue", itemgetter("keys")),
        "PROGRESS": lambda entry: one_line(_progress_text(entry)),
    }
    document = {"jobs": list(map(fields, entries)), "workers": msgspec.to_builtins(workers)}
    print_rows(options, entries, columns, fields, document=document, empty="there are no jobs")
    problems = [f"{entry.job.path}: {why}" for entry in entries if (why := explain(entry, workers))]
    running = [
        one_line(f"worker {each.name} has the destinations: {', '.join(each.destinations) or 'none'}")
        for each in workers
    ]
    print_notes(options, *(problems + running or ["no worker is running"]))
    if any(row["queue"] and row["queue"]["keys"] is None for row in document["jobs"]):
        warn(options, UNKNOWN_BACKLOG)


async def show(options: Options, name: str) -> None:
    async with tracking.open_tracker(options) as tracker:
        entry = await tracker.find(name)
        job, problem = entry.job, await tracker.problem_of(entry)
        backlog = (await tracker.jobs.backlogs()).get((job.namespace, job.consumer))
    if options.is_json:
        print_json(_fields(entry, problem, backlog))
        return
    is_timed = entry.status is not None and entry.status.phase == entry.phase
    since = f" for {age_text((now_ms() - entry.status.since_ms) / 1000)}" if entry.status and is_timed else ""
    lines = {
        "job": job.path, "kind": job.kind, "destination": job.destination, "phase": entry.phase + since,
        "problem": problem, "worker": entry.holder, "progress": _progress_text(entry),
        "queued": backlog and _backlog_text(backlog), "unsafe": ". ".join(entry.risks),
        "differs": _differences_text(entry),
    }  # fmt: skip
    for label, text in (*lines.items(), *setting_lines(_chosen_settings(job))):
        if text:
            click.echo(f"{label:<12} {one_line(str(text))}")


def _chosen_settings(job: Job) -> dict[str, Any]:
    """Returns a job's settings without write-behind's bookkeeping, which only the JSON shows."""
    if job.kind == write_behind.KIND:
        with contextlib.suppress(msgspec.ValidationError):
            return msgspec.convert(job.settings, write_behind.Settings).options
    return job.settings


def _differences_text(entry: Entry) -> str:
    """Describes the write-behind keys whose database rows differ from their values."""
    differences = entry.progress.details.get("differences") if entry.progress else None
    keys = differences.items() if isinstance(differences, dict) else ()
    return ", ".join(f"{key} from its row in column {column}" for key, column in keys)


def setting_lines(settings: dict[str, Any]) -> list[tuple[str, str]]:
    """Returns a (label, text) pair for each setting. Only the first pair has a label."""
    return [
        ("" if index else "settings", f"{name} = {json.dumps(value, ensure_ascii=False)}")
        for index, (name, value) in enumerate(settings.items())
    ]


async def pause(options: Options, name: str, wait_s: float) -> None:
    async with tracking.open_tracker(options) as tracker:
        job = _unfinished(await tracker.find(name)).job
        options.announce_cluster()
        entry = await tracker.pause(job, wait_s)
    if entry.holder:
        raise CommandError(
            f"job {job.path} is not paused yet: worker {one_line(entry.holder)} is still running it after"
            f" {seconds_text(wait_s)}. The pause stays in force; run the command again to wait longer",
            EXIT_UNKNOWN,
        )
    tracking.print_job(options, entry, "", "is paused: no worker runs it")


async def resume(options: Options, name: str) -> None:
    async with tracking.open_tracker(options) as tracker:
        entry = _unfinished(await tracker.find(name))
        options.announce_cluster()
        if entry.job.paused or entry.phase == "stopped":
            await tracker.jobs.change(entry.job, paused=False)
        entry = await tracker.settled(entry.job)
        problem = await tracker.problem_of(entry)
    if entry.phase == "stopped":
        raise CommandError(f"job {entry.job.path} has stopped again: {problem}")
    tracking.print_job(options, entry, problem, f"is {entry.phase}" + (f": {problem}" if problem else ""))


async def delete(options: Options, name: str, confirm: str | None) -> None:
    """Deletes a job and its consumer.

    The consumer is dropped first, because a queue without a job would fill up and block writes.
    """
    async with tracking.open_tracker(options) as tracker:
        entry = await tracker.find(name)
        job = entry.job
        if confirm not in {None, job.name, job.path}:
            raise click.UsageError(f"{confirm!r} is not {job.name!r}: nothing was deleted")
        if (kind := KINDS.get(job.kind)) and kind.deleted_by and confirm is None and entry.phase != "done":
            command = kind.deleted_by.format(namespace=job.namespace, path=job.path)
            raise click.UsageError(
                f"job {job.path} has {kind.keeps}: `{command}` deletes both."
                f" To delete only the job, add --confirm {job.name}"
            )
        if confirm is None and job.kind == rollouts.KIND and entry.phase != "done":
            raise click.UsageError(_unended_rollout_text(entry, await tracker.jobs.state(job)))
        options.announce_cluster()
        discarded = await _drop_consumer(tracker.jobs, entry, is_confirmed=confirm is not None)
        release_s = max(RELEASE_S, options.timeout_s)
        if entry.holder and not entry.flaw and (holder := (await tracker.pause(job, release_s)).holder):
            note(f"warning: worker {one_line(holder)} is still ending its last step")
        await tracker.jobs.delete(job)
    count = "the changes" if discarded is None else f"about {count_text(discarded, 'change')}"
    lost = "" if discarded == 0 else f", with {count} that it had not delivered"
    document = {"namespace": job.namespace, "name": job.name, "deleted": True, "discarded": discarded}
    print_line(options, document, f"job {job.path} is deleted{lost}")


def _unended_rollout_text(entry: Entry, saved: Fields) -> str:
    name, namespace, settings = entry.job.name, entry.job.namespace, entry.job.settings
    if settings.get("goal") == rollouts.Goal.RUN and rollouts.has_passed(settings, saved):
        return (
            f"rollout {name} stands, but has not rewritten all members. Without its job, they get the change"
            f" only with their next sync or write, and it cannot be undone. First run"
            f" `holdfast rollout status {name} --wait -n {namespace}`, or add --confirm {name}"
        )
    return (
        f"rollout {name} has not ended. Without its job, devices still get what it has written, and nothing"
        f" can stop or undo that. First run `holdfast rollout abort {name} -n {namespace}` or `undo`,"
        f" or add --confirm {name}"
    )


async def _drop_consumer(jobs: Jobs, entry: Entry, *, is_confirmed: bool) -> int | None:
    """Drops the job's consumer, and returns how many changes were discarded, or None if unknown.

    The node decides whether any changes are still pending.
    """
    job, clock = entry.job, asyncio.get_running_loop().time
    others = [each.job for each in await jobs.entries(job.namespace) if each.job.name != job.name]
    if not job.consumer or any(other.consumer == job.consumer for other in others):
        return 0
    changes = client_of(jobs.client, job.namespace).changes
    drain_deadline = clock()
    if entry.phase == "running":
        drain_deadline += DRAIN_S
    while (backlog := (await jobs.backlogs()).get((job.namespace, job.consumer))) is not None:
        try:
            await changes.drop(job.consumer)
            break
        except HoldfastError as error:
            if error.reason is not Reason.CONDITION_FAILED:
                raise
        if clock() >= drain_deadline:
            if not is_confirmed:
                _confirm_discard(job, backlog)
            await changes.drop(job.consumer, discard=True)
            return None if backlog.unconfirmed is None else max(1, backlog.unconfirmed)
        await asyncio.sleep(0.3)
    return 0


def _confirm_discard(job: Job, backlog: Backlog) -> None:
    """Asks the user to confirm discarding the backlog, and raises click.UsageError otherwise."""
    count = f" ({_backlog_text(backlog)})" if backlog.unconfirmed else ""
    loss = f"job {job.path} has changes that have not reached its destination{count}"
    if not confirmation.is_interactive():
        raise click.UsageError(f"{loss}: let it deliver them, or discard them with --confirm {job.name}")
    if click.prompt(f"{loss}. Type its name to discard them", err=True) not in {job.name, job.path}:
        raise click.UsageError(f"that is not {job.name!r}: nothing was deleted")


def _unfinished(entry: Entry) -> Entry:
    if entry.flaw:
        raise CommandError(f"job {entry.job.path!r} cannot be read, so it can only be deleted: {entry.flaw}")
    if entry.phase == "done":
        raise CommandError(f"job {entry.job.path} is done, and does not run again")
    return entry


def _fields(entry: Entry, problem: str, backlog: Backlog | None) -> dict[str, Any]:
    return tracking.fields_of(entry, problem) | {"queue": backlog._asdict() if backlog else None}


def _progress_text(entry: Entry) -> str:
    if entry.job.kind == rollouts.KIND and entry.phase == "done":  # an aborted rollout is done too
        return f"see `holdfast rollout status -n {entry.job.namespace}`"
    if (progress := entry.progress) is None:
        return ""
    parts = [progress.doing if entry.phase == "running" else ""]
    if progress.done is not None:
        parts.append(f"{progress.done}" + (f" of {progress.total}" if progress.total else ""))
    if progress.lag_s is not None:
        parts.append(f"lag {progress.lag_s:.1f} s")
    if progress.set_aside:
        parts.append(f"{progress.set_aside} set aside")
    return ", ".join(filter(None, parts))


def _backlog_text(backlog: Backlog) -> str:
    if backlog.keys is None or backlog.oldest_ms is None:
        return "not known"
    oldest = f", the oldest for up to {age_text(backlog.oldest_ms / 1000)}" if backlog.keys else ""
    refused = f", {backlog.refused} set aside" if backlog.refused else ""
    return f"{count_text(backlog.keys, 'change')}{oldest}{refused}; the queue is {backlog.fullness:.0%} full"
