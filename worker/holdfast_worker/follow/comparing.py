"""Compares the documents with the table, one page at a time, and repairs what differs. The first fill is one.

Invariant: devices are deleted for missing rows only after those were counted, and never more than that.
"""

from __future__ import annotations

import json
from functools import partial
from typing import Final

from holdfast._shared.jobs.records import Job, now_ms
from holdfast._shared.jobs.tables import Comparison

from holdfast_worker.follow.pages import Pages
from holdfast_worker.follow.targets import SCAN_KEYS, Devices, Keys
from holdfast_worker.run import StoppedError

GONE_MIN: Final = 10
"""Deleting up to this many devices needs no confirmation, unless they are most of the fleet."""


async def advance(pages: Pages, comparison: Comparison, job: Job, limit: int) -> int:
    """Compares up to `limit` rows or documents, and returns how many. The caller saves the state."""
    if isinstance(target := pages.target, Keys):  # nobody knows how the application makes a value of a row
        comparison.repaired, pages.state.unconfirmed = await target.clear(comparison.confirmed)
        _end(pages, comparison)
        return 0
    if comparison.step == "rows":
        return await _store_rows(pages, comparison, min(limit, pages.size))
    count = await _find_gone(pages, target, comparison, min(limit, SCAN_KEYS))
    if comparison.after is None and comparison.step == "count":
        await _check_is_plausible(pages, comparison, job)
        comparison.step = "remove" if comparison.gone else "rows"
    elif comparison.after is None:
        comparison.step = "rows"
    return count


async def _find_gone(pages: Pages, devices: Devices, comparison: Comparison, limit: int) -> int:
    keys, count, after = await devices.with_rows(comparison.after, limit)
    gone = await pages.call(partial(pages.table.gone, keys)) if keys else []
    if comparison.step == "count":
        comparison.devices += len(keys)
        comparison.gone += len(gone)
    elif comparison.removed + len(gone) > comparison.gone:
        _begin_again(pages, comparison)
    elif gone:
        await pages.carry(partial(pages.table.of_keys, gone, set(gone)))
        comparison.removed += len(gone)
    comparison.after = after
    return count


def _begin_again(pages: Pages, comparison: Comparison) -> None:
    pages.state.comparison = Comparison(reason=comparison.reason, is_needed=True)


async def _check_is_plausible(pages: Pages, comparison: Comparison, job: Job) -> None:
    gone, devices = comparison.gone, comparison.devices
    is_plausible = gone <= max(comparison.confirmed, min(devices // 2, max(GONE_MIN, devices // 10)))
    pages.state.unconfirmed = 0 if is_plausible else gone
    if not is_plausible:
        _begin_again(pages, comparison)
        await pages.save()
        raise StoppedError(
            f"the rows of {gone} of {devices} devices are gone without a DELETE, as after a TRUNCATE or in"
            " the wrong database. The devices keep their settings. Bring the rows back and run `holdfast job"
            f" resume {job.path}`, or delete those settings with `holdfast follow compare {job.path}"
            f" --confirm {job.name}`"
        )


async def _store_rows(pages: Pages, comparison: Comparison, limit: int) -> int:
    read = partial(pages.table.following, comparison.after and json.loads(comparison.after), limit)
    page, stored = await pages.carry(read, is_routine=not comparison.is_needed)
    comparison.rows += len(page.keys)
    comparison.repaired += sum(key not in page.noted for key in stored.changed)
    if len(page.keys) < limit:
        _end(pages, comparison)
    else:
        comparison.after = json.dumps(page.keys[-1])  # it may be empty, or not UTF-8
    return len(page.keys)


def _end(pages: Pages, comparison: Comparison) -> None:
    comparison.after, comparison.ended_ms = None, now_ms()
    pages.state.comparison, pages.state.last_comparison = None, comparison
