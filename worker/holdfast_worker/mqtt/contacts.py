"""Tells a sign of life from a last will, which a broker publishes like any other report of the device.

While a rollout waits to hear from a device, a report that may be a will is stored, but does not count as a
contact (a sign of life).

Invariant: when such a report is proved to be the device's own, the contact gets the time of the report. The
proof may itself be a will.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from contextlib import suppress

from holdfast._shared.documents import crash_signals, marks, patches
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.patches import Json
from holdfast.errors import HoldfastError

from holdfast_worker.mqtt import records
from holdfast_worker.mqtt.fetches import LOG_S, Fetches, keep
from holdfast_worker.mqtt.records import Records


def may_be_will(document: Document, report: Json) -> bool:
    """Returns whether a report may be a last will that would mislead a rollout.

    This is the case if a rollout is waiting to hear from the device, and the report contains none of the
    fields that a rollout or an undo is waiting for.
    """
    awaited_paths, is_listening = [], False
    for mark in document.record.marks[:]:
        if mark.trial.away:
            is_listening = True
            awaited_paths += marks.sent_paths(mark)
        elif mark.withdrawn:
            awaited_paths += marks.paths_of(mark, marks.Holder.UNCONFIRMED)
        elif mark.HasField("fetched_ms") and (not mark.answered or _awaits_contact(document, mark)):
            is_listening = True
            awaited_paths += marks.paths_of(mark)
    return is_listening and not any(
        marks.overlap(at, path) for at in patches.fields(report) for path in awaited_paths
    )


def _awaits_contact(document: Document, mark: marks.Mark) -> bool:
    """Returns whether a `heard_again` rollout is still waiting to hear from the device again.

    The contact must come long enough after the device's report. A last will may arrive at any time during
    that wait.
    """
    if not mark.listen_ms:
        return False
    stamps, created_ms = document.section("reported").stamps(), document.record.created_ms
    reported_ms = [stamps[path].time_ms for path in marks.paths_of(mark) if path in stamps]
    return document.heard_ms < max([created_ms + mark.fetched_ms, *reported_ms]) + mark.listen_ms


class Contacts:
    """Records devices' signs of life, and remembers the reports that may be last wills."""

    def __init__(self, store: Records, fetches: Fetches, tasks: asyncio.TaskGroup) -> None:
        self._records, self._fetches, self._tasks = store, fetches, tasks
        self._doubted: OrderedDict[str, tuple[str, int]] = OrderedDict()  # by thing: device and time

    def hear(self, thing: str, document: Document, report: str = "", *, is_present: bool = True) -> bool:
        """Records a contact from the device in its document, and returns whether that requires a write.

        `is_present` is False if the contact lies in the past.
        """
        is_due = document.record_contact()
        if document.record.marks:
            is_due |= marks.record_contact(document, is_sync=False, reported=report)
            if is_present and self._fetches.is_connected(thing) is not False:
                is_due |= crash_signals.record_return(document.record, document.now_ms)
        return is_due

    def doubt(self, thing: str, document: Document) -> None:
        """Remembers a device report that may be an MQTT last will, until it proves not to be one.

        Such a report was stored without counting as a contact from the device.
        """
        report = document.device, document.now_ms
        keep(self._doubted, thing, report)
        if self._fetches.is_connected(thing) is not None:
            self._tasks.create_task(self._check_log(thing, report))

    async def _check_log(self, thing: str, report: tuple[str, int]) -> None:
        await asyncio.sleep(LOG_S)
        if self._doubted.get(thing) is not report:
            return
        if self._fetches.is_lost(thing):
            del self._doubted[thing]
        elif self._fetches.is_connected(thing):
            await self.confirm(thing)

    async def confirm(self, thing: str) -> None:
        """Counts a report that was suspected of being a last will as a real contact from the device.

        Call it when the device has proved to be still alive.
        """
        if report := self._doubted.pop(thing, None):
            await self.record(thing, *report)

    async def record(self, thing: str, device: str, at_ms: int = 0) -> None:
        """Stores in a device's document that it made contact at `at_ms`, or now if that is 0.

        A contact that cannot be stored is dropped.
        """
        with suppress(HoldfastError):
            while records.is_sealed(document := await self._records.read(device, at_ms=at_ms)):
                age_ms = document.now_ms - document.record.created_ms
                if age_ms < max((document.record.heard_ms, *(it.fetched_ms for it in document.record.marks))):
                    return  # a later fetch or contact is already stored
                is_due = self.hear(thing, document, is_present=not at_ms)
                if not is_due or await self._records.write(document, document.encoded()):
                    return
