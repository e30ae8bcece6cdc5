"""What a page of a table does in the cluster: it replaces the own values of devices, or invalidates keys."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from holdfast._admin.devices import call_many_devices
from holdfast._shared.cached_values import stored_key
from holdfast._shared.device_names import DEVICE_BYTES_MAX
from holdfast._shared.documents import patches, rows
from holdfast._shared.documents.stored import record_in
from holdfast._shared.row_errors import RowError
from holdfast._shared.text import one_line, text_of
from holdfast._shared.threads import in_new_thread
from holdfast.client import Client
from holdfast.errors import HoldfastError, InvalidError
from holdfast.v1.devices_pb2 import DevicesUpdateRequest

from holdfast_worker.follow.mapping import Mapping
from holdfast_worker.follow.table import Page
from holdfast_worker.run import StoppedError

REASON_CHARS_MAX: Final = 300
SAMPLE_KEYS: Final = 100


@dataclass
class Stored:
    """The outcome of writing a page.

    Attributes:
        changed: The keys whose documents were different.
        refusals: Why the cluster does not take these rows.
        superseded: The versions of the documents that are above the page's.
        size: About how many bytes the page's rows have.
    """

    changed: list[str] = field(default_factory=list)
    refusals: dict[str, str] = field(default_factory=dict)
    superseded: dict[str, int] = field(default_factory=dict)
    size: int = 0

    def refuse(self, key: str, reason: str) -> None:
        self.refusals[key] = one_line(reason)[:REASON_CHARS_MAX]


class Devices:
    """The documents of a namespace. A device's name is the prefix and its row's key."""

    def __init__(self, client: Client, prefix: str, job_id: str) -> None:
        self._client, self._prefix, self._job_id = client, prefix, job_id

    async def store(
        self, page: Page, mapping: Mapping, rewinds: dict[str, int], *, is_routine: bool
    ) -> Stored:
        """Writes the page, or raises HoldfastError. With `is_routine`, equal documents are not written."""
        stored = Stored()
        requests = await in_new_thread(partial(self._requests, page, mapping, stored))
        for key, request in requests.items():
            request.row.if_different = is_routine
            if key in rewinds:
                request.row.rewinds = rewinds[key]
        outcomes = await call_many_devices(self._client, [*requests.values()]) if requests else []
        for key, outcome in zip(requests, outcomes, strict=True):
            if isinstance(outcome, HoldfastError):
                if not rows.is_refusal(outcome):
                    raise outcome
                if key in page.rows:
                    stored.refuse(key, outcome.message)
            elif outcome.superseded:
                stored.superseded[key] = outcome.row_version
            elif outcome.created or outcome.repeated or outcome.changes.desired or outcome.changes.labels:
                stored.changed.append(key)
        return stored

    def _requests(self, page: Page, mapping: Mapping, stored: Stored) -> dict[str, DevicesUpdateRequest]:
        requests, nothing = {}, ("{}", "{}" if mapping.has_labels else "")
        for key in (*page.rows, *page.deleted):
            is_live, device = key in page.rows, self._prefix + key
            stored.size += sum(len(cell) for cell in page.rows.get(key, ()) if isinstance(cell, str | bytes))
            try:
                if len(name := _encoded(device)) > DEVICE_BYTES_MAX or not text_of(name):
                    raise RowError(f"a device's name must be 1 to {DEVICE_BYTES_MAX} bytes of UTF-8")  # noqa: TRY301
                desired, labels = mapping.read(page.rows[key]) if is_live else nothing
                patches.within_size(desired, "desired")
                patches.within_size(labels, "labels")
            except (RowError, InvalidError) as flaw:
                if is_live:
                    stored.refuse(key, flaw.message if isinstance(flaw, InvalidError) else str(flaw))
                continue
            request = requests[key] = DevicesUpdateRequest(device=device, labels=labels, first_attempt=True)
            row = request.row
            row.version, row.desired, row.live, row.job_id = page.version, desired, is_live, self._job_id
        return requests

    async def with_rows(self, after: str | None, limit: int) -> tuple[list[str], int, str | None]:
        """Scans documents. Returns the keys of those with a row, the number of all, and where to go on."""
        page = await self._client.scan_page(
            prefix=self._prefix, limit=limit, from_=bytes.fromhex(after or "")
        )
        keys = [
            name.removeprefix(self._prefix)
            for item in page.items
            if (record := record_in(item.value or b"")) and record.HasField("row_version")
            if not rows.is_deleted(record) and (name := text_of(item.key))
        ]
        return keys, len(page.items), page.next.hex() or None


class Keys:
    """The values that get-or-load caches under a prefix. Deleting a key also defeats a load in progress."""

    def __init__(self, client: Client, prefix: str) -> None:
        self._client, self._prefix = client, prefix

    async def store(self, page: Page, *_: object, **__: object) -> Stored:
        names = [stored_key(_encoded(self._prefix + key)) for key in page.keys]
        for outcome in await asyncio.gather(*map(self._client.delete, names), return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome
        return Stored()

    async def check(self) -> None:
        """Raises StoppedError if the prefix has devices, which invalidating would delete."""
        page = await self._client.scan_page(prefix=self._prefix, limit=SAMPLE_KEYS)
        if any(record_in(item.value or b"") for item in page.items):
            raise StoppedError(f"the keys at {self._prefix!r} are devices, not cached values: add --devices")

    async def clear(self) -> int:
        await self.check()
        return await self._client.delete_range(prefix=self._prefix)


def _encoded(name: str) -> bytes:
    """SQLite can store text that is not UTF-8."""
    return name.encode(errors="surrogateescape")
