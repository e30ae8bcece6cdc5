"""Clients that update, report, delete and read the same device at the same moment.

`checkers/services/device_writes.py` describes the notes. After a few calls they take a new device, because
each unknown outcome can double the search for an order.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import holdfast
from holdfast._shared.device_prefixes import DELETED_PREFIX
from holdfast.devices import Devices

from holdfast_chaos.checkers.services.device_writes import CALL, DELETE, GET, REPORT, UPDATE
from holdfast_chaos.plan.keyspace import PARTS, PREFIXES, named
from holdfast_chaos.workloads.recorder import Recorder

CALLS: Final = 6
"""The number of calls that each client makes on one device."""
MIX: Final = (UPDATE, UPDATE, UPDATE, REPORT, DELETE, DELETE, GET, GET)
BEAT_S, SPREAD_S = 0.2, 0.004
"""Calls begin on a common beat, so that they race although they are few."""
RETRY_S: Final = 0.2
TIMEOUT_S: Final = 30.0  # longer than a fault, so that few outcomes are unknown


class DeviceWriters:
    """The part of the `fleet` workload that deletes devices."""

    def __init__(self, clients: Sequence[holdfast.Client], recorder: Recorder, rng: random.Random) -> None:
        self._clients, self._recorder, self._rng = clients, recorder, rng
        self._numbers = itertools.count(1)

    async def run(self) -> None:
        """Writes to one device in each part of the key space, until the task is cancelled."""
        await self._keep_versions()
        async with asyncio.TaskGroup() as tasks:
            for part in range(PARTS):
                tasks.create_task(self._write_in(part))

    async def _keep_versions(self) -> None:
        """Makes versions continue across a delete, as an MQTT bridge does, and waits until that holds."""
        while True:
            with suppress(holdfast.HoldfastError):
                await self._clients[0].put(DELETED_PREFIX, b"", timeout_s=TIMEOUT_S)
                await self._clients[0].devices.set_schema(None, timeout_s=TIMEOUT_S)
                return
            await asyncio.sleep(RETRY_S)

    async def _write_in(self, part: int) -> None:
        for number in itertools.count():
            name = f"{named(PREFIXES['fleet'], part, number)}-replaced"
            async with asyncio.TaskGroup() as tasks:
                for client in self._clients:
                    tasks.create_task(self._take_turns(client.devices, name))
            await self._record(self._rng.choice(self._clients).devices, name, GET)

    async def _take_turns(self, devices: Devices, name: str) -> None:
        for _ in range(CALLS):
            await asyncio.sleep(BEAT_S - self._recorder.now_s % BEAT_S + self._rng.uniform(0, SPREAD_S))
            await self._record(devices, name, self._rng.choice(MIX))

    async def _record(self, devices: Devices, name: str, call: str) -> None:
        seen: dict[str, Any] = {"call": call, "began_ns": self._recorder.now_ns(), "is_known": False}
        if call in (UPDATE, REPORT):
            seen["field"] = f"f{next(self._numbers)}"
        may_have_written = call != GET
        try:
            seen |= await _answer(devices, name, call, seen.get("field", "")) | {"is_known": True}
        except holdfast.RefusedError:
            may_have_written = False
        except holdfast.HoldfastError:
            pass  # its outcome is unknown
        finally:
            if seen["is_known"] or may_have_written:
                self._recorder.note(CALL, seen, key=name)


async def _answer(devices: Devices, name: str, call: str, field: str) -> dict[str, Any]:
    """Makes a call, and returns what the checker judges of its answer."""
    if call == UPDATE:
        updated = await devices.update(name, {field: 1}, timeout_s=TIMEOUT_S)
        return {"version": updated.version, "created": updated.created}
    if call == REPORT:  # its answer has the present settings, even after a retry
        await devices.sync(name, None, {field: 1}, timeout_s=TIMEOUT_S)
        return {}
    if call == DELETE:
        return {"deleted": await devices.delete(name, timeout_s=TIMEOUT_S)}
    if (document := await devices.get(name, timeout_s=TIMEOUT_S)) is None:
        return {"fields": []}
    return {"version": document.version, "fields": sorted([*document.desired, *document.reported])}
