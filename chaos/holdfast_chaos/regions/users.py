"""The users of two regions: writers, devices with their operators, and a reader of the mirror.

They only record what they see, and `judge.py` checks it. The harness reaches both regions without delay, as a
local user would, and uses one clock for both.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

import holdfast
from holdfast import HoldfastError, RefusedError

from holdfast_chaos.history.key_writes import Write
from holdfast_chaos.regions.judge import MEASURED, Arrival, Observed
from holdfast_chaos.workloads.tasks import cancel, is_wanted, now_ms

DEVICES: Final = 40
DEVICE_PAUSE_S: Final = 1.0
VALUE_BYTES: Final = 100
TICK_S: Final = 0.005
IN_FLIGHT_MAX: Final = 4000
REWRITTEN_KEYS: Final = 5000
"""The number of recent keys that can be rewritten.

Half of the writes change or delete one of them, and the rest create new keys.
"""


@dataclass
class _Device:
    """The state of a simulated device. `asked` is the client of the region that issued its point."""

    name: str
    point: str = ""
    settings: dict[str, Any] = field(default_factory=dict)
    asked: holdfast.Client | None = None


class Users:
    """The clients of a failover run: writers, devices, and a reader of the mirror.

    `newest_arrived_ms` is the start time of the first write to the newest key that the reader has seen.
    """

    def __init__(self, seen: Observed, rng: random.Random, rate: float) -> None:
        self._seen, self._rng, self._rate = seen, rng, rate
        self._numbers = itertools.count(1)
        self._devices = [_Device(f"sensor-{number}") for number in range(DEVICES)]
        self._idle_keys: deque[str] = deque(maxlen=REWRITTEN_KEYS)
        self._tasks: list[asyncio.Task[None]] = []
        self._calls: set[asyncio.Task[None]] = set()
        self._is_stopping = False
        self._writes = seen.writes
        self.newest_arrived_ms = 0.0

    def start(self, client: holdfast.Client, writes: dict[str, list[Write]]) -> None:
        """Starts the writers and devices against one region, recording their writes in `writes`."""
        self._is_stopping, self._writes = False, writes
        work = [self._write_steadily(client), *(self._live(client, device) for device in self._devices)]
        self._tasks = [asyncio.create_task(each) for each in work]

    async def finish(self) -> None:
        """Stops the writers and devices once their current calls have completed."""
        self._is_stopping = True
        await asyncio.gather(*self._tasks)
        await asyncio.gather(*self._calls)

    async def abandon(self) -> None:
        """Cancels the writers and devices, leaving the outcomes of their calls unknown."""
        await cancel([*self._tasks, *self._calls])

    async def _noted(self, key: str, value: str | None, call: Any) -> bool:
        """Performs and records a write. Returns False if its outcome is unknown."""
        writes = self._writes[key]
        writes.append(Write(value, now_ms()))
        try:
            await call
        except RefusedError as refusal:
            writes.pop()
            self._seen.counts[f"refused_{refusal.reason.name}"] += 1
        except HoldfastError:
            return False
        else:
            writes[-1] = writes[-1]._replace(acked_ms=now_ms())
        return True

    # ---- keys ----

    async def _write_steadily(self, client: holdfast.Client) -> None:
        began_ms, sent = now_ms(), 0
        while not self._is_stopping:
            due = int((now_ms() - began_ms) * self._rate / 1000)
            for _ in range(min(due - sent, IN_FLIGHT_MAX - len(self._calls))):
                call = asyncio.create_task(self._write(client))
                self._calls.add(call)
                call.add_done_callback(self._calls.discard)
            sent = due
            await asyncio.sleep(TICK_S)

    async def _write(self, client: holdfast.Client) -> None:
        number, kind = next(self._numbers), self._rng.random()
        is_new = kind < 0.5 or len(self._idle_keys) < self._rate  # so that few writes are coalesced
        key = f"{MEASURED}{self._rng.randrange(100):02}/{number}" if is_new else self._idle_keys.popleft()
        if not is_new and kind > 0.9:
            await self._noted(key, None, client.delete(key))
        elif await self._noted(key, str(number), client.put(key, str(number).ljust(VALUE_BYTES))):
            self._idle_keys.append(key)

    async def read_mirror(self, client: holdfast.Client) -> None:
        """Records the arrival time of each change in the mirror, until the task is cancelled."""
        async with client.watch(prefix=MEASURED, or_snapshot=True) as watch:
            async for event in watch:
                if isinstance(event, holdfast.Event):
                    value = None if event.value is None else event.value.decode().rstrip()
                    self._seen.arrivals[key := event.key.decode()].append(Arrival(value, now_ms()))
                    if writes := self._writes.get(key):
                        self.newest_arrived_ms = max(self.newest_arrived_ms, writes[0].began_ms)

    # ---- devices ----

    async def _live(self, client: holdfast.Client, device: _Device) -> None:
        """Keeps updating a device's document, setting one random field and deleting another.

        The device syncs after only some of the updates, as if it were often offline.
        """
        while is_wanted() and not self._is_stopping:
            number = next(self._numbers)
            kept, dropped = self._rng.sample("abcdefgh", 2)
            update = client.devices.update(device.name, {"version": number, kept: number, dropped: None})
            if not await self._noted(device.name, str(number), update):
                return
            if self._rng.random() < 0.6:
                with suppress(HoldfastError):
                    await self._sync(client, device)
            await asyncio.sleep(self._rng.uniform(0.5, 1.5) * DEVICE_PAUSE_S)

    async def _sync(self, client: holdfast.Client, device: _Device) -> None:
        """Syncs a device and compares its settings with its document.

        No client changes the document in between.
        """
        changes = await client.devices.sync(device.name, device.point, {"online": True})
        self._seen.counts["syncs"] += 1
        self._seen.counts["syncs_with_a_point_of_the_other_region"] += device.asked not in (None, client)
        device.point, device.settings, device.asked = (
            changes.point,
            changes.applied_to(device.settings),
            client,
        )
        document = await client.devices.get(device.name)
        if device.settings != (desired := dict(document.desired) if document else {}):
            self._seen.wrong_devices.append(f"{device.name} has {device.settings}, not {desired}")

    async def sync_all(self, client: holdfast.Client) -> None:
        """Syncs every device once. Raises HoldfastError if a sync fails."""
        await asyncio.gather(*(self._sync(client, device) for device in self._devices))

    # ---- what a region holds ----

    async def content(self, client: holdfast.Client) -> dict[str, str]:
        """Returns the values of a region's keys and devices, in the same form as the recorded writes."""
        values = {
            item.key.decode(): item.value.decode().rstrip() async for item in client.scan(prefix=MEASURED)
        }
        for name, sections in (await self.documents(client)).items():
            if "version" in sections[0]:
                values[name] = str(sections[0]["version"])
        return values

    async def documents(self, client: holdfast.Client) -> dict[str, tuple[dict[str, Any], dict[str, Any]]]:
        """Returns the desired and reported settings of each device."""
        fetched = await asyncio.gather(*(client.devices.get(device.name) for device in self._devices))
        return {
            device.name: (dict(document.desired), dict(document.reported))
            for device, document in zip(self._devices, fetched, strict=True)
            if document
        }
