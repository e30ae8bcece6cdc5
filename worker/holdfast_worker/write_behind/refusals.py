"""Lists, retries and discards the writes that a job has set aside in its queue. See procedures.py."""

from __future__ import annotations

import asyncio
from typing import Final

from holdfast._admin.jobs import POLL_S
from holdfast._shared.jobs.records import Job
from holdfast._shared.retry import NOT_YET
from holdfast.changes import Change

from holdfast_worker.procedures import ProcedureError, Tracker, UnfinishedError
from holdfast_worker.write_behind.copies.comparing import pages_of
from holdfast_worker.write_behind.order import OUTLIVED, RETRIED

RETRY_S: Final = 300.0
RELEASE_S: Final = 30.0


async def listed(tracker: Tracker, job: Job, limit: int) -> list[Change]:
    """Returns at most `limit` of the writes that are set aside. Needs no worker."""
    changes: list[Change] = []
    async for page in pages_of(tracker.client_for(job), job.consumer, refused=True):
        changes += page.changes
        if len(changes) >= limit:
            break
    return changes[:limit]


async def discard(tracker: Tracker, job: Job, keys: set[bytes] | None) -> int:
    """Discards the refused writes of `keys`, or all if that is None, and returns their number.

    The discarded keys are removed from `keys`. No worker is needed. The job is paused first, because a try
    that is under way could still store a write, or set it aside again.
    """
    async with tracker.at_rest(job, max(RELEASE_S, tracker.client.timeout_s)) as before:
        if before.holder:
            raise ProcedureError(f"job {job.path} is still running, so nothing was discarded: try again")
        count = await _discard(tracker, job, keys)
        after = await tracker.jobs.get(job.namespace, job.name)
        if after is None or after.revision != before.revision:
            raise UnfinishedError(
                f"job {job.path} was resumed or changed during the command, so a discarded write may have"
                " been stored: check its row"
            )
        return count


async def _discard(tracker: Tracker, job: Job, keys: set[bytes] | None) -> int:
    client, count = tracker.client_for(job), 0
    async for page in pages_of(client, job.consumer, refused=True):
        kept = {
            each.key: each.refusal
            for each in page.changes
            # A caller that waits for a write that is only postponed would believe that it was stored.
            if each.refusal.startswith(NOT_YET) or (keys is not None and each.key not in keys)
        }
        if len(kept) < len(page.changes):
            await client.changes.confirm(page, kept, discard=True)
            count += len(page.changes) - len(kept)
        if keys:
            keys.difference_update(each.key for each in page.changes if each.key not in kept)
    return count


async def retry(tracker: Tracker, job: Job) -> dict[str, int]:
    """Has the job retry its refused writes, and returns how many are then stored and refused."""
    if job.paused:
        raise ProcedureError(f"job {job.path} is paused: run `holdfast job resume {job.path}` first")
    keys, retried = set[bytes](), set[bytes]()
    client = tracker.client_for(job)
    async for page in pages_of(client, job.consumer, refused=True):
        kept = {each.key: each.refusal for each in page.changes}
        keys.update(kept)
        if again := [key for key, reason in kept.items() if not reason.startswith((NOT_YET, OUTLIVED))]:
            await client.changes.confirm(page, kept | dict.fromkeys(again, RETRIED))
            retried.update(again)
    await tracker.jobs.change(job)  # a job that starts looks for postponed writes
    clock = asyncio.get_running_loop().time
    deadline = clock() + RETRY_S
    while (entry := await tracker.settled(job)).phase == "running" and clock() < deadline:
        pages = pages_of(client, job.consumer, refused=True)
        left = [it async for page in pages for it in page.changes if it.key in keys]
        if not any(it.key in retried and it.refusal.startswith(NOT_YET) for it in left):
            return {"stored": len(keys) - len(left), "refused": len(left)}
        await asyncio.sleep(POLL_S)
    cause = await tracker.problem_of(entry)
    tracker.note(f"job {job.path} is {entry.phase}" + (f": {cause}" if cause else ""))
    raise ProcedureError(f"some writes are still waiting to be retried: see `holdfast job show {job.path}`")
