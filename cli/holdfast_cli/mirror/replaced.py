"""Saves a namespace's keys to a file before a mirror's initial copy replaces them.

The namespace refuses writes by then, so the list is complete. The file is durable before a key changes.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, TextIO

from holdfast.errors import HoldfastError, Reason
from holdfast.types import EventKind, Item, Level, Page
from holdfast_raft.platform import operating_system
from holdfast_worker.mirror.side import Side

from holdfast_cli.commands import CommandError, note
from holdfast_cli.files.json_rows import READ_AT
from holdfast_cli.output import bytes_field, count_text, json_line
from holdfast_cli.progress_display import ProgressDisplay

PAGES_AT_A_TIME: Final = 16
CATCH_UP_S: Final = 30.0
RETRY_S: Final = 0.05
NOTHING: Final[dict[str, Any]] = {"overwritten": 0, "deleted": 0, "unmirrored": 0, "file": None}


async def save(here: Side, source: Side, consumer: str | None, keys: int, folder: Path) -> dict[str, Any]:
    """Saves the keys that a mirror's copy will replace, and returns their counts and file name.

    This implements `setup.Save`. It raises CommandError or HoldfastError on failure.
    """
    name = here.namespace
    with ProgressDisplay(f"comparing {name}", is_quiet=True) as display:
        counts = await _save(
            here, source, consumer, folder, lambda done: display.show(done, keys, f"{done} keys")
        )
    if counts["file"]:
        note(
            f"{name}: the copy overwrites {count_text(counts['overwritten'], 'key')} and deletes"
            f" {counts['deleted']}. Of these, {counts['unmirrored']} may never have reached the other side."
            f" The old values are in {counts['file']}"
        )
    else:
        note(f"{name}: the copy overwrites and deletes nothing")
    return counts


async def _save(
    here: Side, source: Side, consumer: str | None, folder: Path, show: Callable[[int], None]
) -> dict[str, Any]:
    """Writes the keys that differ from the source to a new file, and returns their counts.

    `show` is called with the number of keys compared so far.
    """
    queued = None if consumer is None else await _queued(here, consumer)
    try:
        path, file = _new_file(folder, here.namespace)
        with file:
            comparison = _Comparison(source, queued, file)
            await comparison.run(here, show)
            file.flush()
            operating_system.sync(file.fileno())
        if not comparison.counts:
            path.unlink()
            return dict(NOTHING)
        _sync(folder)
    except OSError as error:
        if error.errno is None:  # some errors of the SDK are also of this type
            raise
        raise CommandError(
            f"cannot save the old values in {folder}: {error.strerror}. No key was changed, but namespace"
            f" {here.namespace} refuses writes. Run the command again with another --save"
        ) from None
    return {**NOTHING, **comparison.counts, "file": str(path)}


async def _queued(here: Side, consumer: str) -> dict[bytes, bool]:
    """Maps each key whose last change the mirror has not confirmed to whether it was deleted."""
    is_deleted: dict[bytes, bool] = {}
    start = b""
    while True:
        page = await here.client.changes.take(consumer, start=start)
        is_deleted.update((change.key, change.kind is EventKind.DELETED) for change in page.changes)
        if not (start := page.next):
            return is_deleted


async def _fenced_page(here: Side, cursor: bytes) -> Page:
    """Reads a page of keys with all of this cluster's writes, even if the namespace has a successor.

    Such a namespace serves only the level ANY. Its refusal names the index that a replica must have reached.
    """
    deadline = time.monotonic() + here.at_least(CATCH_UP_S)
    while True:
        try:
            return await here.client.scan_page(limit=1000, from_=cursor)
        except HoldfastError as refusal:
            if refusal.reason is not Reason.READ_ONLY:
                raise
            needed_index = refusal.applied_index
        page = await here.client.scan_page(limit=1000, from_=cursor, level=Level.ANY)
        if page.served.age_ms is None and page.served.applied_index >= needed_index:
            return page
        if time.monotonic() > deadline:
            raise CommandError(
                f"cannot save the old values, because node {page.served.node} is behind. No key was changed,"
                f" but namespace {here.namespace} refuses writes. Run the command again"
            )
        await asyncio.sleep(RETRY_S)


class _Comparison:
    def __init__(self, source: Side, queued: dict[bytes, bool] | None, file: TextIO) -> None:
        self._source, self._queued, self._file = source, queued, file
        self.counts: Counter[str] = Counter()

    async def run(self, here: Side, show: Callable[[int], None]) -> None:
        waiting: list[asyncio.Task[None]] = []
        cursor, done = b"", 0
        try:
            while True:
                page = await _fenced_page(here, cursor)
                waiting.append(asyncio.create_task(self._compare(list(page.items))))
                if len(waiting) >= PAGES_AT_A_TIME:
                    await waiting.pop(0)
                show(done := done + len(page.items))
                if not (cursor := page.next):
                    break
            await asyncio.gather(*waiting)
        finally:
            for task in waiting:
                task.cancel()
            await asyncio.gather(*waiting, return_exceptions=True)
        deleted = [key for key, is_deleted in (self._queued or {}).items() if is_deleted]
        for first in range(0, len(deleted), 1000):
            keys = deleted[first : first + 1000]
            for key, theirs in zip(keys, await self._source.client.get_many(keys), strict=True):
                if theirs:
                    self._write(key, None, {"ttl_ms": 0}, "overwritten")

    async def _compare(self, items: list[Item]) -> None:
        read_at_ms = time.time_ns() // 1_000_000
        readings = await self._source.client.get_many([item.key for item in items])
        for item, theirs in zip(items, readings, strict=True):
            if theirs.value != item.value:
                lifetime = {"ttl_ms": item.ttl_ms, READ_AT: read_at_ms}
                self._write(item.key, item.value, lifetime, "overwritten" if theirs else "deleted")

    def _write(self, key: bytes, value: bytes | None, lifetime: dict[str, int], fate: str) -> None:
        is_unmirrored = self._queued is None or key in self._queued
        self.counts.update({fate: 1, "unmirrored": int(is_unmirrored)})
        fields = {**bytes_field("key", key), **bytes_field("value", value), **lifetime}
        self._file.write(json_line({**fields, "fate": fate, "unmirrored": is_unmirrored}) + "\n")


def _new_file(folder: Path, namespace: str) -> tuple[Path, TextIO]:
    """Creates a file with an unused name for the replaced values.

    It never overwrites the file of an earlier run, which may hold the only copy of some values.
    """
    folder.mkdir(parents=True, exist_ok=True)
    stem = f"{namespace}-replaced-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}"
    taken = len(list(folder.glob(f"{stem}*")))
    path = folder / f"{stem}{f'-{taken}' if taken else ''}.jsonl"
    return path, os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="utf-8")


def _sync(folder: Path) -> None:
    if os.name == "posix":
        held = os.open(folder, os.O_RDONLY)
        try:
            operating_system.sync(held)
        finally:
            os.close(held)
