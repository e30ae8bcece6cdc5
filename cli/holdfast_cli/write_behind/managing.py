"""Implements the `holdfast write-behind` subcommands, and shows the progress of a copy."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final

import click
from holdfast._shared.jobs import entries
from holdfast._shared.jobs.entries import Entry
from holdfast._shared.jobs.records import Job
from holdfast.changes import Change
from holdfast_worker.procedures import Tracker
from holdfast_worker.sql_names import table_of
from holdfast_worker.write_behind import mapping, refusals, setup
from holdfast_worker.write_behind.settings import KIND, Winner

from holdfast_cli.commands import CommandError, Options, note
from holdfast_cli.confirmation import is_interactive
from holdfast_cli.jobs import tracking
from holdfast_cli.output import bytes_text, count_text, parse_bytes
from holdfast_cli.progress_display import ProgressDisplay

LINE_EVERY_S: Final = 10.0
"""The interval between a copy's progress lines when stderr is not a terminal."""


@dataclass(frozen=True)
class CreateOptions:
    """The options of `holdfast write-behind create`."""

    name: str
    namespace: str
    destination: str
    table: str
    prefix: str
    key: str | None
    keep_prefix: bool
    value: str | None
    columns: tuple[str, ...]
    devices: bool
    update_only: bool
    create_table: bool
    copy: bool | None
    accepts: tuple[str, ...]
    take_over: bool
    replace: bool
    queue_size: int | None
    no_wait: bool


async def create(options: Options, arguments: CreateOptions) -> None:
    """Creates or replaces a write-behind job and prints it.

    Raises click.ClickException or HoldfastError on failure.
    """
    request = setup.Request(
        mapping=_mapping_of(arguments), prefix=parse_bytes(arguments.prefix), copy=arguments.copy,
        creates_table=arguments.create_table, queue_bytes=arguments.queue_size, waits=not arguments.no_wait,
        takes_over=arguments.take_over,
    )  # fmt: skip
    destination = tracking.destination_name(options, arguments.destination, "database", arguments.namespace)
    job = Job(namespace=arguments.namespace, name=arguments.name, kind=KIND, destination=destination)
    entries.check(job)
    options.announce_cluster()
    async with tracking.open_tracker(options, job.namespace) as tracker:
        if existing := await tracker.predecessor(job, replace=arguments.replace):
            entry = await setup.replace(tracker, existing, destination, request)
        else:
            entry = await setup.create(tracker, job, request)
        await _report(options, tracker, entry, waits=request.waits and not existing)


def _mapping_of(arguments: CreateOptions) -> mapping.Mapping:
    try:
        schema, table = table_of(arguments.table)
        key = None if arguments.key is None else mapping.key_of(arguments.key)
        whole = () if arguments.value is None else (mapping.column_of(arguments.value),)
        fields = mapping.fields_of(arguments.columns)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    for field in fields if arguments.devices else ():
        if field.path[0] not in mapping.DEVICE_FIELDS:
            known = ", ".join(mapping.DEVICE_FIELDS)
            example = f"{field.column}=reported.{field.path[0]}"
            raise click.UsageError(f"a device has only the fields {known}; try --column {example}")
    for risk in set(arguments.accepts) - mapping.RISKS.keys():
        raise click.UsageError(f"--accept {risk!r} is not one of {', '.join(mapping.RISKS)}")
    if arguments.update_only and arguments.create_table:
        raise click.UsageError("a new table has no rows to update: give --update-only or --create-table")
    return mapping.Mapping(
        table,
        schema,
        key,
        whole + fields,
        keeps_prefix=arguments.keep_prefix,
        devices=arguments.devices,
        only_updates=arguments.update_only,
        accepts=tuple(sorted(set(arguments.accepts))),
    )


@asynccontextmanager
async def _open_job(options: Options, name: str) -> AsyncIterator[tuple[Tracker, Job]]:
    async with tracking.open_tracker(options) as tracker:
        yield tracker, (await tracker.find(name, kind=KIND)).job


async def refused(options: Options, name: str, limit: int) -> list[Change]:
    async with _open_job(options, name) as (tracker, job):
        return await refusals.listed(tracker, job, limit)


async def retry(options: Options, name: str) -> dict[str, int]:
    async with _open_job(options, name) as (tracker, job):
        return await refusals.retry(tracker, job)


async def discard(options: Options, name: str, keys: set[bytes] | None) -> int:
    async with _open_job(options, name) as (tracker, job):
        return await refusals.discard(tracker, job, keys)


async def resolve(
    options: Options, name: str, *, trust: str, unclear: Winner | None, take_over: bool, confirm: str | None,
    no_wait: bool,
) -> None:  # fmt: skip
    async with _open_job(options, name) as (tracker, job):
        entry = await setup.resolve(
            tracker,
            job,
            trust,
            lambda loss: _confirm(job, loss, confirm),
            unclear=unclear,
            takes_over=take_over,
        )
        if not no_wait:
            entry = await tracker.settled(job)
        if not no_wait and entry.phase == "retrying":
            entry = await tracker.restarted(job)
        await _report(options, tracker, entry, waits=not no_wait)


def _confirm(job: Job, loss: str, given: str | None) -> None:
    if given is None and is_interactive():
        given = click.prompt(f"This deletes {loss}. Type {job.name} to confirm", err=True)
    if given not in (job.name, job.path):
        raise click.UsageError(f"this deletes {loss}: confirm it with --confirm {job.name}")


async def _report(options: Options, tracker: Tracker, entry: Entry, *, waits: bool) -> None:
    job, settings = entry.job, setup.settings_of(entry.job)
    state = await setup.state_of(tracker, job)
    has_copy = settings.copy != "none" or state.compares or state.is_clear
    if waits and entry.phase != "waiting" and (has_copy or entry.phase == "stopped"):
        entry = await _wait_for_copy(tracker, job)
        if (await tracker.client_for(job).changes.take(job.consumer, refused=True, limit=1)).changes:
            note(f"warning: some rows were refused: see `holdfast write-behind refused {job.path}`")
    keys = f"the keys at {bytes_text(settings.prefix_bytes)}" if settings.prefix else "all keys"
    stores = "stores" if entry.phase == "running" else "will store"
    if problem := await tracker.problem_of(entry):
        note(f"warning: job {job.path} is {entry.phase}, so writes are only queued: {problem}")
    tracking.print_job(options, entry, problem, f"{stores} {keys} in table {settings.mapping.label}")


async def _wait_for_copy(tracker: Tracker, job: Job) -> Entry:
    """Shows the progress of the copy until it ends. Raises CommandError if the job ends before."""
    with ProgressDisplay("copying") as display:
        while entry := await tracker.jobs.wait(job, _has_ended, 0.3 if sys.stderr.isatty() else LINE_EVERY_S):
            if _has_ended(entry):
                break
            done, total = (entry.progress.done or 0, entry.progress.total or 0) if entry.progress else (0, 0)
            if problem := await tracker.problem_of(entry):
                display.show(done, total, f"it waits: {problem}")
            elif total:
                display.show(done, total, f"{done} of about {total} keys")
    state = await setup.state_of(tracker, job)
    if entry is None or entry.phase != "running":
        for key, reason in state.unclear.items():
            note(f"{key}: {reason}")
        why = f"is {entry.phase}: {await tracker.problem_of(entry)}" if entry else "was deleted"
        raise CommandError(f"job {job.path} {why}".removesuffix(": "))
    if state.is_clear:
        newer, older = count_text(state.newer, "newer key"), count_text(state.older, "older key")
        note(f"compared with the table: {newer} copied to it, {older} deleted from the cache")
    else:
        note(f"the copy has ended after {count_text(state.copied, 'key')}")
    return entry


def _has_ended(entry: Entry) -> bool:
    if entry.phase == "running" and entry.status:
        return not entry.status.progress.doing.startswith(("comparing", "copying"))
    return entry.phase in {"stopped", "paused"}
