"""The operator and the devices of a site: a namespace with groups, a schema and indexed paths.

They work in rounds, with one call at a time for each device, and repeat a call until it is answered. An
attempt that arrives late changes nothing, because updates name a version and reports have a sequence number.
`checkers/services/site.py` describes the notes.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

import holdfast
from holdfast.devices import Changes, Device
from holdfast.groups import Group

from holdfast_chaos.checkers.services.fleet import merge
from holdfast_chaos.checkers.services.site import NOTE, Values
from holdfast_chaos.verdict import STUCK_S
from holdfast_chaos.workloads.recorder import Recorder

NAMESPACE: Final = "site"
LEVEL_MAX: Final = 3
SCHEMA: Final = {"properties": {"level": {"type": "integer", "maximum": LEVEL_MAX}}}
INDEXED: Final = ("desired/level", "reported/mode")
TOWNS: Final = ("oslo", "bergen", "tromso")
MODES: Final = ("eco", "day", "off")
SPEAKING: Final = 8
MUTE: Final = "lamp-mute"
"""A device that never syncs."""
RETRY_S: Final = 0.2


async def answer_of[T](call: Callable[[], Awaitable[T]], *, may_be_full: bool = False) -> T:
    """Repeats a call until it succeeds or is refused for good.

    A lack of space is final only with `may_be_full`, since otherwise a fault has caused it.
    Raises the last error if the time is up, which allows for some faults in a row.
    """
    clock = asyncio.get_running_loop().time
    end = clock() + 3 * STUCK_S
    while True:
        try:
            return await call()
        except holdfast.InvalidError, holdfast.ConditionFailedError:
            raise
        except holdfast.HoldfastError as error:
            if clock() > end or (may_be_full and isinstance(error, holdfast.OutOfSpaceError)):
                raise
        await asyncio.sleep(RETRY_S)


async def _together(steps: Iterable[Coroutine[Any, Any, object]]) -> None:
    async with asyncio.TaskGroup() as tasks:
        for step in steps:
            tasks.create_task(step)


@dataclass
class _Firmware:
    name: str
    point: str = ""
    runs: Values = field(default_factory=dict)


class SiteUsers:
    """Changes the site's settings, lets its devices sync, and notes what the cluster says of them."""

    def __init__(self, client: holdfast.Client, recorder: Recorder, rng: random.Random) -> None:
        self.client = client
        self._recorder, self._rng = recorder, rng
        self._firmware = [_Firmware(f"lamp-{number}") for number in range(SPEAKING)]
        self._names = [*(each.name for each in self._firmware), MUTE]
        self._numbers = itertools.count(1)
        self._may_be_full = False

    def note(self, step: str, **facts: Any) -> None:
        self._recorder.note(NOTE, {"step": step, **facts})

    async def set_up(self) -> None:
        """Sets the schema and the groups, and then creates the devices."""
        await answer_of(partial(self.client.devices.set_schema, SCHEMA))
        await self._change_groups()
        await _together(
            self._update(name, {"level": 0}, {"town": self._rng.choice(TOWNS)}) for name in self._names
        )
        await self.catch_up()

    async def play_round(self) -> None:
        """Changes the groups and some devices, and brings all devices up to date."""
        await self._change_groups()
        await _together(map(self._change, self._rng.sample(self._names, len(self._names) // 2)))
        await self.catch_up()

    async def play_full_round(self) -> None:
        """Replaces values while a node is full. Its reserve may be used up, so writes can be refused."""
        self._may_be_full = True
        for firmware in self._firmware:
            with suppress(holdfast.OutOfSpaceError):
                await self._update(firmware.name, {"level": self._rng.randint(0, LEVEL_MAX)}, {})
            await self._sync(firmware, None)
            with suppress(holdfast.OutOfSpaceError):
                await self._sync(firmware, firmware.runs)
        await self.audit()

    async def catch_up(self) -> None:
        """Lets each device fetch, report and sync idly, with an audit while half of them have reported."""
        order = self._rng.sample(self._firmware, SPEAKING)
        await _together(self._sync(firmware, None) for firmware in order)
        await _together(map(self._report, order[: SPEAKING // 2]))
        await self.audit()
        await _together(map(self._report, order[SPEAKING // 2 :]))
        await self._break_schema(self._rng.choice(self._names))
        await self.audit()

    async def audit(self) -> None:
        """Notes every document, and the answers to queries by a label and by the indexed paths."""
        devices = self.client.devices
        await _together(map(self._get, self._names))
        for path, values in zip(("labels/town", *INDEXED), (TOWNS, range(LEVEL_MAX + 1), MODES), strict=True):
            value = self._rng.choice(values)
            names = await answer_of(partial(self._list, where=f"{path}={value}"))
            self.note("find", path=path, value=value, names=names)
            counts = await answer_of(partial(devices.count, by=path))
            self.note("count", path=path, counts=counts.groups)
        self.note("differs", names=await answer_of(partial(self._list, differs=True)))

    async def _list(self, **conditions: Any) -> list[str]:
        found = self.client.devices.list(on_doubt=lambda _: None, **conditions)
        return [device.name async for device in found]

    # ---- the operator ----

    async def _change_groups(self) -> None:
        """Gives the fleet and two of its towns new defaults. Only members of one town have a PIN."""
        rng, number = self._rng, next(self._numbers)
        groups = [
            Group("fleet", {"mode": rng.choice(MODES), "zone": number}, all_devices=True),
            Group("oslo", {"zone": -number, "pin": number}, labels={"town": "oslo"}, priority=10),
            Group("bergen", {"mode": rng.choice(MODES)}, labels={"town": "bergen"}, priority=10),
        ]
        await answer_of(partial(self.client.groups.apply, groups, canary="100%"))
        rules = [
            {"labels": dict(group.labels or {}), "priority": group.priority, "values": group.values}
            for group in groups
        ]
        self.note("groups", groups=rules)

    async def _change(self, name: str) -> None:
        rng = self._rng
        match rng.choice(("level", "override", "reset", "move")):
            case "level":
                await self._update(name, {"level": rng.randint(0, LEVEL_MAX)}, {})
            case "override":
                await self._update(name, {"mode": rng.choice(MODES)}, {})
            case "move":
                await self._update(name, {}, {"town": rng.choice(TOWNS)})
            case _:
                await self._write(name, partial(self.client.devices.reset, name, "mode"))
                self.note("reset", device=name, name="mode")
        await self._get(name)

    async def _update(self, name: str, own: Values, labels: Values) -> None:
        await self._write(name, partial(self.client.devices.update, name, own or None, labels=labels or None))
        self.note("update", device=name, own=own, labels=labels)

    async def _write(self, name: str, write: Callable[..., Awaitable[object]]) -> None:
        """Makes a write that an earlier attempt of unknown outcome cannot overtake."""
        while True:
            with suppress(holdfast.ConditionFailedError):
                version = await self._version(name)
                await answer_of(partial(write, if_version=version), may_be_full=self._may_be_full)
                return

    async def _break_schema(self, name: str) -> None:
        own, is_refused = {"level": LEVEL_MAX + 1}, False
        try:
            await answer_of(partial(self.client.devices.update, name, own))
        except holdfast.InvalidError:
            is_refused = True
        self.note("invalid_update", device=name, own=own, is_refused=is_refused)

    async def _version(self, name: str) -> int:
        document = await answer_of(partial(self.client.devices.get, name))
        return document.version if document else 0

    async def _get(self, name: str) -> None:
        document = await answer_of(partial(self.client.devices.get, name))
        self.note("get", device=name, found=None if document is None else _facts(document))

    # ---- the devices ----

    async def _sync(self, firmware: _Firmware, reported: Values | None) -> Changes:
        sync = partial(self.client.devices.sync, firmware.name, firmware.point)
        if reported is not None:
            sync = partial(sync, reported, replace=True, sequence=next(self._numbers))
        changes = await answer_of(sync, may_be_full=self._may_be_full)
        firmware.runs = merge({} if changes.full else firmware.runs, changes.patch)
        firmware.point = changes.point
        self.note("sync", device=firmware.name, reported=reported, runs=firmware.runs)
        return changes

    async def _report(self, firmware: _Firmware) -> None:
        """Reports what the firmware runs, and then syncs idly."""
        await self._sync(firmware, firmware.runs)
        before = await self._version(firmware.name)
        changes = await self._sync(firmware, None)
        versions = [before, await self._version(firmware.name)]
        self.note(
            "idle_sync", device=firmware.name, patch=changes.patch if changes else None, versions=versions
        )


def _facts(document: Device) -> Values:
    return {
        "desired": dict(document.desired),
        "reported": dict(document.reported),
        "labels": dict(document.labels),
        "is_heard": document.heard_ms is not None,
    }
