"""Lists, retries and discards the writes that a job has set aside in its queue."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

from holdfast._admin.jobs import Jobs
from holdfast._shared.jobs.entries import Entry
from holdfast._shared.retry import NOT_YET
from holdfast.changes import Change, ChangePage
from holdfast.client import Client

from holdfast_cli.commands import CommandError, Options
from holdfast_cli.data.client import open_client
from holdfast_cli.jobs import tracking
from holdfast_cli.write_behind import jobs

RETRY_S: Final = 300.0


async def listed(options: Options, name: str, limit: int) -> list[Change]:
    """At most `limit`. Needs no worker."""
    job = await jobs.find(options, name)
    found: list[Change] = []
    async with open_client(options, job.namespace) as client:
        async for page in _pages(client, job.consumer):
            found += page.changes
            if len(found) >= limit:
                break
    return found[:limit]


async def discard(options: Options, name: str, keys: set[bytes] | None) -> int:
    """Returns how many, and takes them out of `keys`. None: all. Needs no worker."""
    job, count = await jobs.find(options, name), 0
    async with open_client(options, job.namespace) as client:
        async for page in _pages(client, job.consumer):
            kept = {
                each.key: each.refusal
                for each in page.changes
                # Whoever waits for a write that is only put off would take it for stored.
                if each.refusal.startswith(NOT_YET) or (keys is not None and each.key not in keys)
            }
            if len(kept) < len(page.changes):
                await client.changes.confirm(page, kept)
                count += len(page.changes) - len(kept)
            if keys:
                keys.difference_update(each.key for each in page.changes if each.key not in kept)
    return count


async def retry(options: Options, name: str) -> dict[str, int]:
    """Starts the job again, which begins with the refused writes. Returns how many are stored and refused."""
    job = await jobs.find(options, name)
    if job.paused:
        raise CommandError(f"job {job.path} is paused; `holdfast job resume {job.path}` also tries them")
    async with open_client(options, job.namespace) as client:
        store = Jobs(client)
        await store.change(job)
        entry: Entry | None = await tracking.started(store, job)
        if entry and entry.phase == "running":
            entry = await store.wait(job, lambda now: now.phase != "running" or bool(_counts(now)), RETRY_S)
    if entry is None or entry.phase != "running" or not _counts(entry):
        raise CommandError(f"they were not all tried yet: see `holdfast job show {job.path}`")
    return _counts(entry)


def _counts(entry: Entry) -> dict[str, int]:
    return dict(entry.status.progress.details.get("retried", {})) if entry.status else {}


async def _pages(client: Client, consumer: str) -> AsyncIterator[ChangePage]:
    page = await client.changes.take(consumer, refused=True)
    yield page
    while page.next:
        page = await client.changes.take(consumer, start=page.next, refused=True)
        yield page
