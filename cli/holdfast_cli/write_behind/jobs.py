"""Creates a write-behind job or begins a new term of it, and follows it until it works."""

from __future__ import annotations

import sys
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import click
import msgspec
from holdfast._admin.jobs import Jobs
from holdfast._shared.jobs import entries
from holdfast._shared.jobs.entries import Entry
from holdfast._shared.jobs.records import Job
from holdfast.changes import Consumer
from holdfast.client import Client
from holdfast.errors import HoldfastError
from holdfast_worker.write_behind import mapping
from holdfast_worker.write_behind.settings import KIND, Settings, new_term, prefix_text

from holdfast_cli.commands import EXIT_REFUSED, CommandError, Options, note
from holdfast_cli.confirmation import is_interactive
from holdfast_cli.data.client import open_client
from holdfast_cli.jobs import tracking
from holdfast_cli.output import bytes_text, count_text, parse_bytes
from holdfast_cli.progress_display import ProgressDisplay

CONSUMER_NAME_MAX: Final = 64
LINE_EVERY_S: Final = 10.0
"""Between the reports of a copy, without a terminal."""


@dataclass(frozen=True)
class Request:
    """The options of `create`."""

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
    rounds: bool
    update_only: bool
    create_table: bool
    copy: bool
    replace: bool
    queue_size: int | None
    no_wait: bool


class Outcome(NamedTuple):
    """What a command prints, as JSON or as a line."""

    fields: dict[str, Any]
    text: str


async def create(options: Options, request: Request) -> Outcome:
    """Raises click.ClickException, HoldfastError."""
    wanted, prefix = _mapping_of(request), parse_bytes(request.prefix)
    destination = tracking.destination_name(options, request.destination, "database")
    job = Job(namespace=request.namespace, name=request.name, kind=KIND, destination=destination)
    entries.check(job)
    name = f"{KIND}.{job.name if len(KIND + job.name) < CONSUMER_NAME_MAX else job.id}"
    options.note_cluster()
    async with open_client(options, job.namespace) as client:
        jobs = Jobs(client)
        if existing := await jobs.get(job.namespace, job.name):
            if request.replace and existing.job.kind == KIND:
                return await _replace(client, existing.job, request, destination)
            advice = "choose another name" + ", or change it with --replace" * (existing.job.kind == KIND)
            raise CommandError(f"job {job.path} already exists: {advice}", EXIT_REFUSED)
        old = await _consumer(client, name)  # of a job that was lost: it may have writes
        copies = request.copy or bool(old and old.copies)
        consumer = await client.changes.create(
            name, prefix=prefix, stores=True, copies=copies, bytes_max=request.queue_size
        )
        settings = Settings(
            mapping=wanted, prefix=prefix_text(prefix), consumer_id=consumer.id,
            incarnation=consumer.incarnation, queue_bytes=request.queue_size,
            copy="careful" if request.copy else "none", creates_table=request.create_table,
        )  # fmt: skip
        try:
            entry = await jobs.create(msgspec.structs.replace(job, consumer=name, settings=_plain(settings)))
        except HoldfastError as problem:
            advice = f"Run the command again, or `holdfast consumer drop {name} -n {job.namespace}`"
            raise CommandError(f"{problem}. Its queue exists. {advice}", cause=problem) from None
        if not request.no_wait:
            entry = await tracking.settled(jobs, entry.job)
            if entry.phase in {"retrying", "stopped"} and not await jobs.state(job):
                await jobs.delete(job)
                if old is None:
                    await client.changes.drop(name, discard=True)
                raise CommandError(f"{await tracking.problem_of(jobs, entry)}. No job was created")
        return await _outcome(client, entry, waits=not request.no_wait)


async def _replace(client: Client, job: Job, request: Request, destination: str) -> Outcome:
    """The term stays, so the job stops if the table or the database is not the one that it has written."""
    jobs, settings = Jobs(client), _settings_of(job)
    if parse_bytes(request.prefix) != (prefix := settings.prefix_bytes):
        raise click.UsageError(f"job {job.path} has the prefix {bytes_text(prefix)!r}, which cannot change")
    if request.copy:
        note(f"nothing is copied; for that, run `holdfast write-behind resolve {job.path} --trust cache`")
    if request.queue_size and (old := await _consumer(client, job.consumer)):
        await client.changes.create(
            old.name, prefix=prefix, stores=True, copies=old.copies, bytes_max=request.queue_size
        )
    settings = msgspec.structs.replace(
        settings, mapping=_mapping_of(request), creates_table=request.create_table,
        queue_bytes=request.queue_size or settings.queue_bytes,
    )  # fmt: skip
    entry = await jobs.change(job, settings=_plain(settings), destination=destination)
    return await _outcome(client, entry if request.no_wait else await _restarted(jobs, job), waits=False)


async def _restarted(jobs: Jobs, job: Job) -> Entry:
    if (entry := await tracking.settled(jobs, job)).phase in {"retrying", "stopped"}:
        problem = await tracking.problem_of(jobs, entry)
        raise CommandError(f"the change is saved, but job {job.path} is {entry.phase}: {problem}")
    return entry


def _settings_of(job: Job) -> Settings:
    try:
        return msgspec.convert(job.settings, Settings)
    except msgspec.ValidationError as flaw:
        raise CommandError(f"job {job.path}: its settings are invalid: {flaw}. Delete it") from None


async def _consumer(client: Client, name: str) -> Consumer | None:
    return next((each for each in await client.changes.list() if each.name == name), None)


def _mapping_of(request: Request) -> mapping.Mapping:
    try:
        schema, table = mapping.table_of(request.table)
        key = None if request.key is None else mapping.column_of(request.key)
        whole = () if request.value is None else (mapping.column_of(request.value),)
        fields = mapping.fields_of(request.columns)
    except ValueError as problem:
        raise click.UsageError(str(problem)) from None
    for field in fields if request.devices else ():
        if field.path[0] not in mapping.DEVICE_FIELDS:
            known = ", ".join(mapping.DEVICE_FIELDS)
            example = f"{field.column}=reported.{field.path[0]}"
            raise click.UsageError(f"a device has only the fields {known}; try --column {example}")
    if request.update_only and request.create_table:
        raise click.UsageError("a new table has no rows to update: give --update-only or --create-table")
    return mapping.Mapping(
        table, schema, key, whole + fields, keeps_prefix=request.keep_prefix, devices=request.devices,
        rounds=request.rounds, only_updates=request.update_only,
    )  # fmt: skip


async def resolve(options: Options, name: str, trust: str, confirm: str | None, *, waits: bool) -> Outcome:
    """Raises click.ClickException, HoldfastError."""
    job = await find(options, name)
    settings = _settings_of(job)
    prefix = settings.prefix_bytes
    async with open_client(options, job.namespace) as client:
        jobs, changes = Jobs(client), client.changes
        old = await _consumer(client, job.consumer)
        if trust == "database":
            _confirm_deletion(job, settings, old, confirm)
            await changes.drop(job.consumer, discard=True)
        consumer = await changes.create(
            job.consumer,
            prefix=prefix,
            stores=True,
            copies=bool(old and old.copies and trust != "database"),
            bytes_max=old.bytes_max if old else settings.queue_bytes,
        )
        if trust == "database":
            note(f"deleted {count_text(await client.delete_range(prefix=prefix), 'key')}")
        elif trust == "both" and old is None:
            note("warning: the job had no queue, so keys that were written meanwhile are not stored")
        elif trust == "both" and (await jobs.state(job)).get("is_copying"):
            note("warning: the job's copy had not ended, and its remaining keys are not stored")
        settings = msgspec.structs.replace(
            settings, consumer_id=consumer.id, incarnation=consumer.incarnation, term=new_term(),
            copy="overwrite" if trust == "cache" else "none", copy_number=consumer.copy_number + 1,
        )  # fmt: skip
        entry = await jobs.change(job, settings=_plain(settings), paused=False)
        return await _outcome(client, await _restarted(jobs, job) if waits else entry, waits=waits)


def _confirm_deletion(job: Job, settings: Settings, consumer: Consumer | None, confirm: str | None) -> None:
    if settings.mapping.devices:
        raise click.UsageError("documents cannot be loaded from their rows: use --trust cache or both")
    queued = count_text(consumer.backlog.keys + consumer.backlog.refused if consumer else 0, "write")
    what = f"all keys at {bytes_text(settings.prefix_bytes)!r} of {job.namespace}, and {queued}"
    what += " that the database does not have"
    if confirm is None and is_interactive():
        confirm = click.prompt(f"This deletes {what}. Type {job.name} to confirm", err=True)
    if confirm not in (job.name, job.path):
        raise click.UsageError(f"this deletes {what}: confirm it with --confirm {job.name}")


async def find(options: Options, name: str) -> Job:
    """Raises CommandError."""
    async with open_client(options, options.namespace) as client:
        return (await tracking.find(Jobs(client), name, kind=KIND)).job


def _plain(settings: Settings) -> dict[str, Any]:
    return msgspec.json.decode(msgspec.json.encode(settings), type=dict)


async def _outcome(client: Client, entry: Entry, *, waits: bool) -> Outcome:
    jobs, settings = Jobs(client), msgspec.convert(entry.job.settings, Settings)
    if waits and settings.copy != "none" and entry.phase != "waiting":
        entry = await _copied(jobs, entry.job)
        if (await client.changes.take(entry.job.consumer, refused=True, limit=1)).changes:
            note(f"warning: some rows were refused: see `holdfast write-behind refused {entry.job.path}`")
    keys = f"the keys at {bytes_text(settings.prefix_bytes)}" if settings.prefix else "all keys"
    stores = "stores" if entry.phase == "running" else "will store"
    text = f"job {entry.job.path} {stores} {keys} in table {settings.mapping.label}"
    if problem := await tracking.problem_of(jobs, entry):
        note(f"warning: job {entry.job.path} is {entry.phase}, so writes are only queued: {problem}")
    return Outcome(tracking.fields_of(entry, problem), text)


async def _copied(jobs: Jobs, job: Job) -> Entry:
    """Shows the progress of the copy until it ends. Raises CommandError if the job ends before."""
    with ProgressDisplay("copying") as display:
        while entry := await jobs.wait(job, _has_ended, 0.3 if sys.stderr.isatty() else LINE_EVERY_S):
            if _has_ended(entry):
                break
            done, total = (entry.progress.done or 0, entry.progress.total or 0) if entry.progress else (0, 0)
            if problem := await tracking.problem_of(jobs, entry):
                display.show(done, total, f"it waits: {problem}")
            elif total:
                display.show(done, total, f"{done} of about {total} keys")
    if entry is None or entry.phase != "running":
        why = f"is {entry.phase}: {await tracking.problem_of(jobs, entry)}" if entry else "was deleted"
        raise CommandError(f"the copy has not ended, as job {job.path} {why}".removesuffix(": "))
    note(f"the copy has ended after {count_text((await jobs.state(job)).get('copied', 0), 'key')}")
    return entry


def _has_ended(entry: Entry) -> bool:
    if entry.phase == "running" and entry.status:
        return not entry.status.progress.doing.startswith("copying")
    return entry.phase in {"stopped", "paused"}
