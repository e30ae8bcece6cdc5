"""Creates a write-behind job, changes it, or begins a new term of it. See procedures.py."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

import msgspec
from holdfast._shared.jobs.entries import Entry
from holdfast._shared.jobs.records import Job
from holdfast._shared.text import bytes_text, count_text
from holdfast.changes import Consumer
from holdfast.client import Client
from holdfast.errors import HoldfastError

from holdfast_worker.procedures import FAILING, ProcedureError, RequestError, Tracker
from holdfast_worker.write_behind.mapping import Mapping
from holdfast_worker.write_behind.settings import (
    CHOICE_FORMAT,
    FORMAT,
    KIND,
    Past,
    Settings,
    State,
    Winner,
    new_term,
    prefix_text,
)

CONSUMER_NAME_MAX: Final = 64


@dataclass(frozen=True, kw_only=True)
class Request:
    """The options for creating or replacing a write-behind job.

    Attributes:
        copy: Whether to store the existing keys too. With None, the job is refused if there are any.
        queue_bytes: The queue's size, or None for the previous or default size.
        waits: Whether to wait until a worker has tried the job.
        takes_over: Whether to take the table from a job of another cluster.
    """

    mapping: Mapping
    prefix: bytes
    copy: bool | None
    creates_table: bool
    queue_bytes: int | None
    waits: bool
    takes_over: bool = False


async def create(tracker: Tracker, job: Job, request: Request) -> Entry:
    """Creates the job's consumer, and then the job.

    A job that fails before it has written anything is deleted again.
    """
    client, jobs = tracker.client_for(job), tracker.jobs
    await _check(tracker, job, request, needs_choice=await _needs_choice(client, request))
    name = f"{KIND}.{job.name if len(KIND + job.name) < CONSUMER_NAME_MAX else job.id}"
    old = await _consumer(client, name)  # left by a lost job; it may still hold writes
    copies = old.copies if old else bool(request.copy)
    copy_number = old.copy_number + 1 if old and request.copy else 0  # its first copy may be over
    consumer = await client.changes.create(
        name, prefix=request.prefix, stores=True, copies=copies, copy_number=copy_number,
        bytes_max=request.queue_bytes,
    )  # fmt: skip
    settings = Settings(
        mapping=request.mapping, prefix=prefix_text(request.prefix), consumer_id=consumer.id,
        incarnation=consumer.incarnation, queue_bytes=request.queue_bytes,
        copy="careful" if request.copy else "none", creates_table=request.creates_table, is_new=True,
        takes_over=request.takes_over, past=Past(consumer_id=old.id) if old else None,
    )  # fmt: skip
    try:
        existing = [each async for each in client.scan(prefix=request.prefix, limit=1, keys_only=True)]
        may_skip = not await _needs_choice(client, request)  # again, because only now are new keys queued
        settings = msgspec.structs.replace(settings, begins_empty=not existing, may_skip=may_skip)
        entry = await jobs.create(job, consumer=name, settings=_plain(settings), format=_format(settings))
    except HoldfastError as error:
        advice = f"Run the command again, or `holdfast consumer drop {name} -n {job.namespace}`"
        raise ProcedureError(f"{error}. Its queue exists. {advice}", error) from None
    if request.waits:
        entry = await tracker.settled(entry.job)
        if entry.phase in FAILING and not await jobs.state(job):
            await jobs.delete(job)
            if old is None:
                await client.changes.drop(name, discard=True)
            raise ProcedureError(f"{await tracker.problem_of(entry)}. No job was created")
    return entry


async def _needs_choice(client: Client, request: Request) -> bool:
    """Returns whether the request is silent on keys that exist. A fleet's schema or tombstone gets no row."""
    if request.copy is not None:
        return False
    async for each in client.scan(prefix=request.prefix, keys_only=True):
        if not (request.mapping.devices and each.key.startswith(b"\xff")):
            return True
    return False


async def _check(tracker: Tracker, job: Job, request: Request, *, needs_choice: bool) -> None:
    if request.waits:
        await tracker.check_can_run(msgspec.structs.replace(job, format=FORMAT))
    if request.waits and needs_choice:
        advice = ", or say with --copy or --no-copy whether to store the keys that exist"
        await tracker.check_can_run(msgspec.structs.replace(job, format=CHOICE_FORMAT), advice)


def _format(settings: Settings) -> int:
    return CHOICE_FORMAT if settings.needs_choice else FORMAT


async def replace(tracker: Tracker, job: Job, destination: str, request: Request) -> Entry:
    """Changes the mapping and the destination of a job.

    The term stays, so the job stops if the table or the database is not the one that it has written.
    """
    client, settings = tracker.client_for(job), settings_of(job)
    if request.prefix != (prefix := settings.prefix_bytes):
        raise RequestError(f"job {job.path} has the prefix {bytes_text(prefix)!r}, which cannot change")
    settings = msgspec.structs.replace(settings, may_skip=settings.may_skip or request.copy is False)
    moved = msgspec.structs.replace(job, destination=destination)
    await _check(tracker, moved, request, needs_choice=settings.needs_choice)
    if request.copy:
        tracker.note(
            f"nothing is copied; for that, run `holdfast write-behind resolve {job.path} --trust cache`"
        )
    if request.queue_bytes and (old := await _consumer(client, job.consumer)):
        await client.changes.create(
            old.name, prefix=prefix, stores=True, copies=old.copies, bytes_max=request.queue_bytes
        )
    settings = msgspec.structs.replace(
        settings, mapping=request.mapping, creates_table=request.creates_table,
        queue_bytes=request.queue_bytes or settings.queue_bytes, takes_over=request.takes_over,
    )  # fmt: skip
    entry = await tracker.jobs.change(
        job, settings=_plain(settings), destination=destination, format=_format(settings)
    )
    return await tracker.restarted(job) if request.waits else entry


async def resolve(
    tracker: Tracker, job: Job, trust: str, confirm: Callable[[str], None], *, unclear: Winner | None = None,
    takes_over: bool = False,
) -> Entry:  # fmt: skip
    """Restarts a job in a new term, once an operator has chosen between the cache and the database.

    `trust` is "cache", "database", "both", or "newer" to decide for each key. `confirm` receives a
    description of what will be deleted, and raises an exception to cancel.
    """
    client, settings = tracker.client_for(job), settings_of(job)
    prefix, old = settings.prefix_bytes, await _consumer(client, job.consumer)
    state = msgspec.convert(await tracker.jobs.state(job), State)
    if trust == "database":
        if settings.mapping.devices:
            raise RequestError("documents cannot be loaded from their rows: use --trust cache or both")
        count = old.backlog.unconfirmed if old else 0
        queued = "an unknown number of writes" if count is None else count_text(count, "write")
        keys = f"all keys at {bytes_text(prefix)!r} of {job.namespace}"
        confirm(f"{keys}, and {queued} that the database does not have")
    if settings.restored and (old is None or trust == "database"):
        await _forget_images(tracker, job, settings)
    if trust == "database":
        await client.changes.drop(job.consumer, discard=True)
    consumer = await client.changes.create(
        job.consumer,
        prefix=prefix,
        stores=True,
        copies=bool(old and old.copies and trust != "database"),
        bytes_max=old.bytes_max if old else settings.queue_bytes,
    )
    if trust == "database":
        deleted = await client.delete_range(prefix=prefix or None, all_keys=not prefix)
        tracker.note(f"deleted {count_text(deleted, 'key')}")
    elif trust == "both" and old is None:
        tracker.note("warning: the job had no queue, so keys written without one are not stored")
    elif trust == "both" and state.is_copying:
        tracker.note("warning: the job's copy had not ended, and its remaining keys are not stored")
    past = _past(settings, state, old) if trust == "newer" else None
    copy = settings.copy if past and (state.is_copying or state.term != settings.term) else "none"
    settings = msgspec.structs.replace(
        settings, consumer_id=consumer.id, incarnation=consumer.incarnation, term=new_term(),
        copy="overwrite" if trust == "cache" else copy,
        is_new=False, begins_empty=trust == "database", takes_over=takes_over, past=past, unclear=unclear,
        restored=(), may_be_clone=trust == "newer" and _may_be_clone(settings, state, old, consumer),
    )  # fmt: skip
    return await tracker.jobs.change(job, settings=_plain(settings), paused=False, format=FORMAT)


async def _forget_images(tracker: Tracker, job: Job, settings: Settings) -> None:
    """Marks the backup's revisions as unknown, before the restored queue is replaced.

    Only the queue that the restore created can tell later writes from the backup's keys, and a repeated
    `resolve` could not tell a new queue from that one.
    """
    await tracker.jobs.change(
        job, settings=_plain(msgspec.structs.replace(settings, restored=((b"", None),)))
    )


def _may_be_clone(settings: Settings, state: State, old: Consumer | None, new: Consumer) -> bool:
    """Returns whether the job was restored from a backup, so that its original may still run.

    A recovery does not count: it keeps the queue, and its operator has confirmed that the other nodes are
    off.
    """
    is_restored = new.incarnation != settings.incarnation and not _is_recovered(settings, old)
    return is_restored or (settings.may_be_clone and state.term != settings.term)


def _is_recovered(settings: Settings, queue: Consumer | None) -> bool:
    if queue is None or settings.restored:
        return False
    return queue.id == settings.consumer_id and queue.incarnation != settings.incarnation


def _past(settings: Settings, state: State, queue: Consumer | None) -> Past:
    if queue is None or (queue.id != settings.consumer_id and not settings.restored):
        return Past()  # the job's queue is gone, so later writes cannot be told from the others
    if _is_recovered(settings, queue) and (state.compares or state.term != settings.term):
        return Past(consumer_id=settings.consumer_id)
    if state.compares or (state.term != settings.term and (settings.past or settings.is_new)):
        return settings.past if settings.past and not settings.restored else Past()
    if state.term != settings.term:  # the queue may have had a gap before this term
        return Past(consumer_id=settings.consumer_id)
    return Past(settings.incarnation, settings.consumer_id, state.position, settings.restored)


def settings_of(job: Job) -> Settings:
    """Decodes the job's settings, or raises ProcedureError if they are invalid."""
    try:
        return msgspec.convert(job.settings, Settings)
    except msgspec.ValidationError as flaw:
        raise ProcedureError(f"job {job.path}: its settings are invalid: {flaw}. Delete it") from None


async def state_of(tracker: Tracker, job: Job) -> State:
    """Returns the saved state of the job's current term."""
    state = msgspec.convert(await tracker.jobs.state(job), State)
    return state if state.term == settings_of(job).term else State()


async def _consumer(client: Client, name: str) -> Consumer | None:
    return next((each for each in await client.changes.list() if each.name == name), None)


def _plain(settings: Settings) -> dict[str, Any]:
    return msgspec.json.decode(msgspec.json.encode(settings), type=dict)
