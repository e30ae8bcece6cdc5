"""Tells devices of changes to their documents, whoever has made them.

A watch of the namespace brings each change. Nothing is stored about what was sent, because a delta has all
that a device lacks: after any gap, each device that has one gets it again.

Invariants:
- The watch is open before deltas are sent again, so no change falls between the two.
- A document that was read is not sent after a newer one from the watch, or from a later read.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections import OrderedDict
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from holdfast import Client, Event, EventKind, Watch
from holdfast._shared import retry
from holdfast._shared.documents import patches
from holdfast._shared.documents.document import Document, receipt_id
from holdfast._shared.documents.patches import Json
from holdfast._shared.revised import ending_with
from holdfast.errors import HoldfastError, Reason
from holdfast.v1 import devices_pb2 as pb

from holdfast_worker.mqtt import shadows
from holdfast_worker.mqtt.connection import Connection
from holdfast_worker.mqtt.fetches import Fetches
from holdfast_worker.mqtt.revocations import Revocations
from holdfast_worker.mqtt.topics import Settings

REQUESTS_KEPT: Final = 20_000
READS_AT_ONCE: Final = 16
PAGE_S: Final = 60.0
PAUSE_S: Final = 5.0
POLL_S: Final = 0.02

log = logging.getLogger(__name__)


class _Request(NamedTuple):
    """One of a device. version: of the document before it. told: as from `Notices.expect`."""

    token: str | None
    version: int
    told: asyncio.Future[None]


class Notices:
    """See the module docstring. It watches from its creation until `close`.

    Attributes:
        is_resending: some devices may not have their deltas yet.
    """

    def __init__(
        self,
        client: Client,
        settings: Settings,
        connection: Connection,
        fetches: Fetches,
        revocations: Revocations,
    ) -> None:
        self._client, self._settings, self._connection, self._fetches = client, settings, connection, fetches
        self._revocations = revocations
        self._watch = self._open()
        self._has_gap = asyncio.Event()
        self._requests: OrderedDict[tuple[str, int], _Request] = OrderedDict()
        self._being_read: dict[str, object] = {}  # the latest read of each device, until an event follows it
        self.is_resending = True

    def _open(self) -> Watch:
        return self._client.watch(with_previous=True)

    async def close(self) -> None:
        await self._watch.aclose()

    async def until_watching(self) -> None:
        """Returns when each shard has accepted the watch."""
        while not (self._watch.parts and all(part.point for part in self._watch.parts)):  # noqa: ASYNC110 - a watch has no event for that
            await asyncio.sleep(POLL_S)

    # ---- changes ----

    def expect(self, device: str, request_id: str, token: str | None, version: int) -> asyncio.Future[None]:
        """The change by this request of a device gets its token, and its `accepted` comes from elsewhere.

        version: of the document before it. The result is done when the change has been published.
        """
        return self._remember((device, receipt_id(request_id)), token, version)

    def expect_deletion(self, device: str, version: int) -> None:
        """As `expect`."""
        self._remember((device, -version), None, version)

    def _remember(self, key: tuple[str, int], token: str | None, version: int) -> asyncio.Future[None]:
        self._requests[key] = request = _Request(token, version, asyncio.get_running_loop().create_future())
        self._requests.move_to_end(key)
        if len(self._requests) > REQUESTS_KEPT:
            self._requests.popitem(last=False)
        return request.told

    async def follow(self) -> None:
        """Runs until it is cancelled. Raises HoldfastError."""
        while True:
            try:
                async for event in self._watch:
                    assert isinstance(event, Event), "it has asked for no snapshot"
                    try:
                        last = await self._tell(event)
                    except HoldfastError as problem:
                        if problem.reason is not Reason.WRONG_TYPE:  # which is another kind of key
                            self._has_gap.set()
                    else:
                        if last and self._connection.is_backlogged:
                            await last
            except HoldfastError as problem:
                if problem.reason is not Reason.COMPACTED:
                    raise
                log.warning("mqtt.behind namespace=%s", self._client.namespace)
            self._watch = self._open()
            self._has_gap.set()

    async def _tell(self, event: Event) -> asyncio.Future[bool] | None:
        """Returns the last message that it has published."""
        try:
            device, before = event.key.decode(), None
        except UnicodeDecodeError:
            return None
        if event.previous is not None:
            # The event does not have that revision. Any that is earlier than its own will do.
            before = Document(device, event.previous, event.revision - 1, 0)
        if event.kind is EventKind.PUT:
            after = Document(device, value := event.value or b"", event.revision, 0)
            if value == ending_with(value, event.revision):
                return self._tell_update(before, after)
            return await self.resend(device)  # it is a copy, whose version only a node can tell
        if event.kind is EventKind.TOUCHED:
            return None
        self._being_read.pop(device, None)
        version = before.record.version if before else 0
        if self._requests.pop((device, -version), None):
            return None
        return self._publish(device, "delete/accepted", {"version": version} if version else {})

    def _tell_update(self, before: Document | None, after: Document) -> asyncio.Future[bool] | None:
        device, record = after.device, after.record
        if (
            before is not None
            and after.revision(*shadows.SECTIONS) != after.key_revision
            and before.record.desired.json == record.desired.json
            and before.record.reported.json == record.reported.json
        ):
            return None  # only its labels, or the time of the last contact
        self._being_read.pop(device, None)
        receipt = record.receipts[-1] if record.receipts else None
        is_fresh = receipt is not None and receipt.answer == after.key_revision + 1
        request = self._requests.get((device, receipt.id)) if receipt and is_fresh else None
        token, current = request.token if request else None, after.message(with_fields=True)
        if request is None and self._fetches.must_wait(current):
            return None
        # The delta first: some firmware drops it if another message has had its version.
        self.publish_delta(current, token)
        body = {"previous": shadows.snapshot(before.message(with_fields=True))} if before else {}
        body["current"] = shadows.snapshot(current)
        last = self._publish(device, "update/documents", body, token)
        if request is not None:
            if current.version > request.version and not request.told.done():
                request.told.set_result(None)
            return last
        state = patches.difference(body["previous"]["state"] if before else {}, body["current"]["state"])
        return self._publish(device, "update/accepted", shadows.accepted(state, current.version))

    def publish_delta(self, document: pb.DeviceDocument, token: str | None = None) -> bool:
        """Returns whether there is one."""
        if self._is_revoked(document.device) or (body := shadows.delta(document)) is None:
            return False
        self._fetches.note_delta(document, self._publish(document.device, "update/delta", body, token))
        return True

    def _publish(
        self, device: str, action: str, body: Json, token: str | None = None
    ) -> asyncio.Future[bool]:
        if self._is_revoked(device):
            (dropped := asyncio.get_running_loop().create_future()).set_result(False)
            return dropped
        return self._connection.publish(self._settings.topic(device, action), shadows.encoded(body, token))

    def _is_revoked(self, device: str) -> bool:
        return self._revocations.has(self._settings.thing_of(device))

    # ---- gaps ----

    async def resend(
        self, device: str, token: str | None = None, *, was_asked: bool = False
    ) -> asyncio.Future[bool] | None:
        """Sends the device's delta and document again, if it has a delta. Raises HoldfastError.

        was_asked: by a request of the device. Returns the last message that it has published.
        """
        self._being_read[device] = this_read = object()
        try:
            found = await self._client.devices._call(pb.DevicesGetRequest(device=device), None)
        finally:
            if is_latest := self._being_read.get(device) is this_read:
                del self._being_read[device]
        if not found.HasField("document") or not is_latest:
            return None
        document = found.document
        if (self._fetches.must_wait(document) and not was_asked) or not self.publish_delta(document, token):
            return None
        return self._publish(device, "update/documents", {"current": shadows.snapshot(document)}, token)

    async def _resend_some(self, devices: list[str]) -> None:
        for last in filter(None, await asyncio.gather(*map(self.resend, devices))):
            await last

    async def fill_gaps(self, again_after_s: Sequence[float]) -> None:
        """Resends all deltas now, after each of these pauses, and whenever the watch has fallen behind."""
        for pause_s in itertools.chain(again_after_s, itertools.repeat(None)):
            self.is_resending = True
            await self._resend_all()
            self.is_resending = False
            with suppress(TimeoutError):
                await asyncio.wait_for(self._has_gap.wait(), pause_s)

    async def _resend_all(self) -> None:
        while True:
            self._has_gap.clear()
            await self.until_watching()
            names = []
            try:
                async for device in self._client.devices.list(differs=True, timeout_s=PAGE_S):
                    names.append(device.name)
                    if len(names) == READS_AT_ONCE:
                        await self._resend_some(names)
                        names.clear()
                await self._resend_some(names)
            except HoldfastError as problem:
                if not retry.may_pass(problem.reason):
                    raise
                log.warning("mqtt.resend_waits namespace=%s problem=%r", self._client.namespace, str(problem))
                await asyncio.sleep(PAUSE_S)
            else:
                return
