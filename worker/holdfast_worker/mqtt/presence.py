"""Records in the documents whether devices are connected, and why their last request was rejected.

Invariants:
- Only changes are written, and writes are rate-limited per device and overall. Connection events are exempt
  from the per-device limit, but a node stores them only while a rollout judges the device.
- The notes about connections count only while this run renews BRIDGE_KEY. If it cannot write a device's
  departure in time, it begins a new run, which makes them all unknown.
"""

from __future__ import annotations

import asyncio
import heapq
import logging
import secrets
from contextlib import suppress
from dataclasses import dataclass
from itertools import count, islice
from time import monotonic
from typing import Final

from holdfast import Level
from holdfast._admin.clients import call_devices
from holdfast._shared.documents.connections import REJECTION_CHARS_MAX, RUN
from holdfast._shared.documents.notes import EVENTS_MAX
from holdfast._shared.documents.store import BRIDGE_KEY
from holdfast._shared.logged_keys import logged_device
from holdfast.errors import HoldfastError, Reason
from holdfast.v1 import devices_pb2 as pb

from holdfast_worker.mqtt.topics import Settings
from holdfast_worker.run import Run

DEVICES_MAX, SHADOWS_MAX = 200_000, 100
"""The most devices tracked per bridge, and named shadows per thing. Any further ones stay unknown."""
BATCH, BATCH_S = 50, 0.1
BURST, EVERY_S = 8, 30.0
"""The rate limit for one device: a burst of writes, and then one per interval. Disconnections are exempt."""
RENEW_S, KEY_MS = 3.0, 10_000
LATE_S: Final = 10.0
"""How long a disconnection may wait to be written."""
CALL_S, LAST_CALL_S, PAUSE_S = 3.0, 0.5, 2.0
LOGS_MAX: Final = 10
"""The maximum number of log lines, in each RENEW_S, about rejected devices that have no document."""

log = logging.getLogger(__name__)
_Events = tuple[tuple[float, pb.DeviceConnectionEvent], ...]


@dataclass(slots=True)
class _Device:
    """What the bridge knows about one device. Times are monotonic.

    Attributes:
        may_show_connected: Whether its document may show it as connected in this run.
        rested_at: The time from which it has its whole BURST again.
        shadows: The named shadows that it has used.
        events: The events that have not been sent yet, each with its time.
    """

    is_connected: bool | None = None
    since: float = 0.0
    rejection: str = ""
    rejected_at: float = 0.0
    is_rejected: bool = False
    has_document: bool = False
    may_show_connected: bool = False
    is_queued: bool = False
    rested_at: float = 0.0
    shadows: tuple[str, ...] = ()
    events: _Events = ()


def _shortened(events: _Events) -> _Events:
    """Shortens a long list of connection events by dropping some from the middle.

    The first events are kept, because they show what was unusual.

    The later events are extended back over the gap, so that a node does not mistake the gap for a calm soak
    time.
    """
    while len(events) > EVENTS_MAX:
        gap_at, later = events[2][0] - events[2][1].unnoticed_ms / 1000, []
        for at, event in events[4:]:
            unnoticed_ms = max(event.unnoticed_ms, int(1000 * (at - gap_at)))
            later.append(
                (at, pb.DeviceConnectionEvent(kind=event.kind, brief=event.brief, unnoticed_ms=unnoticed_ms))
            )
        events = (*events[:2], *later)
    return events


class Presence:
    """Collects the connections and rejections of devices, and writes them to their documents."""

    def __init__(self, run: Run) -> None:
        self._run, self._settings = run, run.settings(Settings)
        self._has_shadows = "named" in self._settings.allow
        self._devices: dict[str, _Device] = {}
        self._queue: list[tuple[float, str]] = []  # a heap, by the earliest time of the write
        self._departures: dict[str, float] = {}  # devices that left but may show as connected, oldest first
        self._eventful: dict[str, None] = {}  # devices with unsent events, oldest first
        self._id, self._numbers = secrets.randbits(64), count(1)
        self._has_log, self._has_key, self._logs = asyncio.Event(), False, 0

    # ---- the hot path ----

    def record_connection(self, thing: str, event: pb.DeviceConnectionEvent) -> None:
        """Records an event from the broker's log for a thing and its named shadows."""
        self._has_log.set()
        if (device := self._find(thing)) is not None:
            now = monotonic()
            for name in (thing, *device.shadows):
                self._set_state(name, event.kind == event.KIND_CAME, now)
                self.record_event(name, event, now)

    def record_event(self, name: str, event: pb.DeviceConnectionEvent, at: float) -> None:
        if (device := self._find(name)) is not None:
            device.events = _shortened((*device.events, (at, event)))
            self._eventful[name] = None

    def record_request(self, device: str, rejection: str) -> None:
        """Records the outcome of a request. `rejection` is empty if the request was accepted."""
        self.follow(device)
        if rejection:
            if (known := self._find(device)) is not None:
                known.rejection, known.rejected_at = rejection[:REJECTION_CHARS_MAX], monotonic()
                known.is_rejected = True
                self._enqueue(device, known)
        elif (known := self._devices.get(device)) and (known.is_rejected or not known.has_document):
            known.is_rejected = False
            self._enqueue(device, known)

    def record_deletion(self, device: str) -> None:
        if known := self._devices.get(device):
            known.has_document = False

    def _find(self, name: str) -> _Device | None:
        if name not in self._devices and len(self._devices) < DEVICES_MAX:
            self._devices[name] = _Device()
        return self._devices.get(name)

    def follow(self, name: str) -> None:
        """Makes a named shadow take its connection state from the thing that owns it."""
        if not self._has_shadows or (thing_name := self._settings.thing_of(name)) == name:
            return
        thing = self._find(thing_name)
        if thing is not None and name not in thing.shadows and len(thing.shadows) < SHADOWS_MAX:
            thing.shadows += (name,)
            if thing.is_connected is not None:
                self._set_state(name, thing.is_connected, thing.since)

    def _set_state(self, name: str, is_connected: bool, since: float) -> None:
        if (device := self._find(name)) is None or (device.is_connected is False and not is_connected):
            return
        device.is_connected, device.since = is_connected, since
        if device.may_show_connected and not is_connected:
            self._departures.setdefault(name, monotonic())
        else:
            self._departures.pop(name, None)
            self._enqueue(name, device)

    def _enqueue(self, name: str, device: _Device) -> None:
        if not device.is_queued:
            device.is_queued = True
            heapq.heappush(self._queue, (max(monotonic(), device.rested_at - (BURST - 1) * EVERY_S), name))

    # ---- writing ----

    async def keep(self) -> None:
        """Writes changed connection states to the documents and renews BRIDGE_KEY, until it is cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._keep_key())
                while True:
                    is_well = all(await asyncio.gather(*map(self._write, self._due())))
                    await asyncio.sleep(BATCH_S if is_well else PAUSE_S)
        finally:
            if self._has_key:
                await self._drop_key()

    def _due(self) -> list[str]:
        names, now = dict.fromkeys(islice(self._departures, BATCH)), monotonic()
        while len(names) < BATCH and self._queue and self._queue[0][0] <= now:
            device = self._devices[name := heapq.heappop(self._queue)[1]]
            device.is_queued = False
            names[name] = None
        for name in islice(self._eventful, BATCH - len(names)):
            names[name] = None
        for name in names:
            self._eventful.pop(name, None)
        return [*names]

    def _note_of(self, device: _Device, *, has_turn: bool) -> pb.DeviceConnectionNote:
        now, note = monotonic(), pb.DeviceConnectionNote(run=self._id, number=next(self._numbers))
        for at, event in device.events:
            note.events.append(event)
            note.events[-1].ago_ms = int(1000 * (now - at))
        if not has_turn:
            return note
        if device.is_connected is not None and (self._has_key or device.may_show_connected):
            note.connected, note.since_ago_ms = device.is_connected, int(1000 * (now - device.since))
            device.may_show_connected |= device.is_connected
        if device.rejection:
            note.rejection = device.rejection.encode(errors="replace").decode()
            note.rejection_ago_ms = int(1000 * (now - device.rejected_at))
            note.accepted_since = not device.is_rejected
        return note

    async def _write(self, name: str) -> bool:
        """Writes a device's state and events.

        Returns False if the call failed and the device was queued again.
        """
        if (device := self._devices.get(name)) is None:
            return True
        has_turn = not device.is_queued or name in self._departures
        note, version = self._note_of(device, has_turn=has_turn), 0
        has_state = note.HasField("connected") or bool(note.rejection)
        if not has_state and not note.events:
            return True
        events, device.events = device.events, ()
        try:
            request = pb.DevicesUpdateRequest(device=name, connection=note)
            version = (await call_devices(self._run.client, request, CALL_S)).version
        except HoldfastError as error:
            if error.reason is not Reason.WRONG_TYPE and error.field != "device":
                if error.reason not in (Reason.READ_ONLY, Reason.INVALID):  # a mirror, or too low a level
                    device.events = _shortened(events + device.events)
                    self._eventful[name] = None
                self._enqueue(name, device)
                return False
        if not has_state:
            return True
        device.has_document, device.rested_at = version > 0, max(monotonic(), device.rested_at) + EVERY_S
        if not note.connected or not version:
            device.may_show_connected = False
            self._departures.pop(name, None)
        if not version and device.is_rejected and self._logs < LOGS_MAX:
            self._logs += 1
            code = device.rejection.partition(" ")[0]  # the rest may quote the request
            advice = f"`holdfast job show {self._run.job.path}` explains the last rejection"
            log.warning("mqtt.rejected device=%s code=%s: %s", logged_device(name), code, advice)
        return True

    # ---- the key that makes the notes valid ----

    async def _keep_key(self) -> None:
        await self._drop_key()  # an earlier run's key is stale: that run has missed what happened since
        while True:
            if self._has_log.is_set():
                await self._renew()
                await asyncio.sleep(RENEW_S)
            else:
                with suppress(TimeoutError):
                    async with asyncio.timeout(RENEW_S):
                        await self._has_log.wait()
            self._logs = 0
            if len(self._devices) > 0.9 * DEVICES_MAX:
                self._devices = {
                    name: each
                    for name, each in self._devices.items()
                    if each.is_connected or each.is_queued or each.may_show_connected or each.events
                }

    async def _renew(self) -> None:
        """Creates or renews BRIDGE_KEY. If a namespace has two bridges, the first one keeps the key."""
        if monotonic() - next(iter(self._departures.values()), monotonic()) > LATE_S:
            self._id, self._has_key = secrets.randbits(64), False
            self._departures.clear()
            for device in self._devices.values():
                device.may_show_connected = False
        client, job = self._run.client, self._run.job.id.encode()
        with suppress(HoldfastError):  # as in a mirror, whose devices stay unknown
            entry = await client.get(BRIDGE_KEY, level=Level.LINEARIZABLE, timeout_s=CALL_S)
            if not self._run.is_held() or (entry.value and entry.value[RUN.size :] != job):
                return
            if entry.value == (value := RUN.pack(self._id) + job):
                await client.touch(BRIDGE_KEY, ttl_ms=KEY_MS, timeout_s=CALL_S)
            else:
                await client.compare_and_set(
                    BRIDGE_KEY, entry.revision, value, ttl_ms=KEY_MS, timeout_s=CALL_S
                )
            if not self._has_key:
                self._has_key = True
                for name, device in self._devices.items():
                    self._enqueue(name, device)

    async def _drop_key(self) -> None:
        """Deletes BRIDGE_KEY if it belongs to this job. If that fails, the key expires."""
        client = self._run.client
        with suppress(HoldfastError):
            entry = await client.get(BRIDGE_KEY, level=Level.LINEARIZABLE, timeout_s=LAST_CALL_S)
            if self._run.is_held() and (entry.value or b"")[RUN.size :] == self._run.job.id.encode():
                await client.delete(BRIDGE_KEY, if_revision=entry.revision, timeout_s=LAST_CALL_S)
