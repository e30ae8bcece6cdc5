"""Tells rollouts which devices have got their change, because a device's deadline starts then.

A broker also takes a message for a device that is off, if that has a persistent session, and MQTT does not
tell who is connected. Mosquitto's log does. Without it, the time of the device's last request must serve.
"""

from __future__ import annotations

import asyncio
import re
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final
from urllib.parse import unquote

from holdfast import Client
from holdfast._shared import retry
from holdfast._shared.jobs.records import now_ms
from holdfast.errors import HoldfastError
from holdfast.v1.devices_pb2 import DeviceDocument

from holdfast_worker.mqtt.presence import Presence
from holdfast_worker.mqtt.topics import Settings

LOG_TOPIC: Final = "$SYS/broker/log/N"
"""Has Mosquitto's notices, given `log_dest topic`."""
CLIENTS_KEPT: Final = 200_000
PRESENT_MS: Final = 3600_000
"""A device that the log has not named counts as connected if it was heard within this time."""
READS_AT_ONCE: Final = 16
PAUSE_S: Final = 1.0

_CAME: Final = re.compile(r"New client connected from \S+ as (.+) \(p\d, c\d, k\d+(?:, u'.*')?\)\.")
_LEFT: Final = re.compile(
    r"Client (.+?)(?: \[\S+:\d+\])? (?:(?:been )?disconnected|closed its connection|has exceeded timeout).*"
    r"|Bad socket read/write on client (.+): .*"
)
_TIME: Final = re.compile(r"\A[\d:T-]+: ")


class Fetches:
    """See the module docstring."""

    def __init__(self, client: Client, settings: Settings, presence: Presence) -> None:
        self._devices, self._settings, self._presence = client.devices, settings, presence
        self._is_connected: OrderedDict[str, bool] = OrderedDict()
        self._fetched: set[str] = set()
        self._returned: set[str] = set()
        self._has_work = asyncio.Event()

    def read_log(self, payload: bytes) -> None:
        """Takes a line of the broker's log. A client's id counts as the name of its device."""
        line = _TIME.sub("", payload[:4000].decode(errors="replace"))
        if not (found := (came := _CAME.fullmatch(line)) or _LEFT.fullmatch(line)):
            return
        self._is_connected[device := unquote(found[1] or found[2])] = bool(came)
        self._is_connected.move_to_end(device)
        self._presence.note_connection(device, is_connected=bool(came))
        if len(self._is_connected) > CLIENTS_KEPT:
            self._is_connected.popitem(last=False)
        if came and len(self._returned) < CLIENTS_KEPT:
            self._returned.add(device)
            self._has_work.set()

    def must_wait(self, document: DeviceDocument) -> bool:
        """Whether it has a rollout's change for a device that is off. No abort could recall that message."""
        return document.unfetched and self._is_connected.get(document.device) is False

    def note_delta(self, document: DeviceDocument, taken: asyncio.Future[bool]) -> None:
        """taken: as from `Connection.publish`."""
        was_heard = document.heard_ms > now_ms() - PRESENT_MS
        if document.unfetched and self._is_connected.get(self._settings.thing_of(document.device), was_heard):
            taken.add_done_callback(partial(self._note_fetch, document.device))

    def _note_fetch(self, device: str, taken: asyncio.Future[bool]) -> None:
        if not taken.cancelled() and taken.result():
            self._fetched.add(device)
            self._has_work.set()

    async def run(self, resend: Callable[[str], Awaitable[object]]) -> None:
        """Records fetches, and calls `resend` for a device that returns to a rollout. It never returns."""

        async def greet(name: str) -> None:
            if (device := await self._devices.get(name)) is not None and device.unfetched:
                await resend(name)

        while True:
            await self._has_work.wait()
            self._has_work.clear()
            while self._fetched or self._returned:
                await _some(self._fetched, partial(self._devices.get, fetch=True))
                await _some(self._returned, greet)


async def _some(names: set[str], act: Callable[[str], Awaitable[object]]) -> None:
    """Takes a few names out of the set, and puts those back that must be tried again."""

    async def attempt(name: str) -> None:
        try:
            await act(name)
        except HoldfastError as problem:  # not each client is a device
            if retry.may_pass(problem.reason):
                await asyncio.sleep(PAUSE_S)
                names.add(name)

    await asyncio.gather(*(attempt(names.pop()) for _ in range(min(READS_AT_ONCE, len(names)))))
