"""Waits until a mirror's source has stored its queued writes in its databases.

This is needed because the queues do not move to the mirror in a handover.
"""

from __future__ import annotations

import asyncio
import time
from typing import Final

from holdfast._admin.jobs import POLL_S, Jobs
from holdfast._shared.jobs.entries import Entry
from holdfast._shared.retry import NOT_YET
from holdfast._shared.text import bytes_text
from holdfast.changes import ChangePage, Consumer
from holdfast.errors import DeadlineError, RefusedError

from holdfast_worker.mirror.side import Side

STORE_S: Final = 30.0
"""How long to wait for each consumer."""


async def unstored(source: Side, *, is_fenced: bool = False) -> str:
    """Waits until the databases behind a mirror's source have stored its queued writes.

    Returns why one of them still lacks writes, or an empty string. Until the source is fenced, a consumer
    only has to keep up.
    """
    for consumer in await source.client.changes.list():
        if consumer.stores and (why := await _unstored(source, consumer, is_fenced=is_fenced)):
            return f"at the source of {source.namespace}, {why}"
    return ""


async def positions(source: Side) -> tuple[tuple[str, int], ...]:
    """Returns the term and position of each write-behind job, for `Settings.positions`.

    Call it once the source is fenced and all its writes are stored.
    """
    jobs, reached = Jobs(source.client), []
    queues = {(each.incarnation, each.id) for each in await source.client.changes.list()}
    for job in (each.job for each in await jobs.entries(source.namespace) if each.job.consumer):
        settings, state = job.settings, await jobs.state(job)
        has_queue = (settings.get("incarnation"), settings.get("consumer_id")) in queues
        is_begun = "position" in state and state.get("term") == settings.get("term")
        if has_queue and is_begun and not state.get("is_copying"):
            reached.append((state["term"], state["position"]))
    return tuple(reached)


async def _unstored(source: Side, consumer: Consumer, *, is_fenced: bool) -> str:
    deadline, first = time.monotonic() + source.at_least(STORE_S), None
    while True:
        queued = await _first_page(source, consumer, refused=False)
        refused = (await _first_page(source, consumer, refused=True)).changes
        first = first or queued
        entries = await Jobs(source.client).entries(source.namespace)
        entry = next((each for each in entries if each.job.consumer == consumer.name), None)
        who = f"job {entry.job.path} ({entry.phase})" if entry else f"consumer {consumer.name}"
        if refused and not refused[0].refusal.startswith(NOT_YET):
            advice = f"Write it again, or see `holdfast write-behind refused JOB -n {source.namespace}` there"
            return f"{who} has refused the write of {bytes_text(refused[0].key[:80])}. {advice}"
        is_empty = not (queued.changes or refused)
        is_late = time.monotonic() >= deadline
        # The next job learns from the table's position that this one is fenced, so that must be written too.
        complete_ms = _complete_ms(entry)
        is_recorded = complete_ms is not None and complete_ms > first.complete_ms
        if is_empty and (is_recorded or complete_ms is None or is_late):
            return ""
        if not is_fenced and (
            is_empty or is_recorded or (complete_ms is None and await _keeps_up(source, first))
        ):
            return ""
        if is_late or (entry and entry.phase in ("paused", "stopped")):
            return f"{who} has writes in its queue that the database lacks. Let it store them, or delete it"
        await asyncio.sleep(POLL_S)


async def _keeps_up(source: Side, first: ChangePage) -> bool:
    """Returns whether a consumer has stored the changes of the queue page `first` by now.

    This is the check for a consumer that reports no time.
    """
    try:
        for change in first.changes:
            await source.client.changes.wait(change.key, change.revision, timeout_s=1)
    except DeadlineError, RefusedError:
        return False
    return bool(first.changes)


def _complete_ms(entry: Entry | None) -> int | None:
    """Returns the time up to which a running job has stored all writes, or None if none reports it."""
    progress = entry.progress if entry and entry.phase == "running" else None
    return progress.details.get("complete_ms") if progress else None


async def _first_page(source: Side, consumer: Consumer, *, refused: bool) -> ChangePage:
    """Peeks at the queue, and returns the first page that has a change, or else the last page."""
    start = b""
    while True:
        page = await source.client.changes.take(consumer, start=start, limit=1, refused=refused, peek=True)
        if page.changes or not (start := page.next):
            return page
