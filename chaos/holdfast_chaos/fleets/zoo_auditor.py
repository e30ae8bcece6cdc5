"""Makes the devices of one seed drift from their settings, and records what `--differs` then lists."""

from __future__ import annotations

import asyncio
import itertools
import random
import time
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from holdfast import OutOfSpaceError
from holdfast.devices import Device, Devices

from holdfast_chaos.fleets.stage import until
from holdfast_chaos.fleets.zoo_backend import persistently
from holdfast_chaos.fleets.zoo_device import SimulatedDevice
from holdfast_chaos.fleets.zoo_judge import Observed
from holdfast_chaos.fleets.zoo_listing import Audit, Entry, Intent
from holdfast_chaos.fleets.zoo_plan import FIELD, Value
from holdfast_chaos.verdict import STUCK_S

ZONE: Final = {"zone": "north"}
ZONE_DEFAULT: Final = 50
"""The labels and the default of a group that devices join and leave."""
FIRST, SECOND, LOST, LAST = 20, 35, 51, 65
"""What is added to a device's number for each new value. All values have two digits, and so the same size."""
CHANGES: Final = ("nothing", "nothing", "set", "set", "set while off")
DRIFTS: Final = (*CHANGES, "dial", "dial and same row", "unset", "empty row", "reset", "relabel")
QUIET_S: Final = 20.0
"""How long a fleet gets without a fault to agree with its listing, or the seed is slow."""
RETRY_S: Final = 1.0


async def settled(simulators: Sequence[SimulatedDevice]) -> None:
    """Waits until each device has been idle at least once, since some never stay idle for long."""
    rested: set[SimulatedDevice] = set()

    def count() -> int:
        rested.update(each for each in simulators if each.is_settled)
        return len(rested)

    await until(count, len(simulators), "devices with answers")


class Auditor:
    """An operator who remembers what each device should run.

    Attributes:
        restored_at: When the cluster lost what it knew, or None if it has not been restored.
        undone_at: When the undo of the rollout ended, or None if it has not.
    """

    def __init__(self, devices: Devices, simulators: Sequence[SimulatedDevice], seen: Observed) -> None:
        self._devices, self._simulators, self._seen = devices, simulators, seen
        self._rng = random.Random(f"drift {seen.plan.seed}")
        self._versions = itertools.count(10**6)  # above those of the backend
        self._intents: dict[SimulatedDevice, Intent] = {}
        self.restored_at: float | None = None
        self.undone_at: float | None = None

    async def audit_rollout(self) -> None:
        self._intents = dict.fromkeys(self._simulators, Intent(self._seen.plan.value))
        await self.audit("done")

    async def audit_undo(self) -> None:
        self._intents = {each: Intent(each.device.earlier) for each in self._simulators}
        await self.audit("undone")

    async def drift(self) -> None:
        """Gives each device a new value, and then changes, removes or overrules it."""
        drifts = {each: self._choose_drift(each) for each in self._simulators}
        for simulator, drift in drifts.items():
            if drift == "relabel":
                await self._send_row(simulator, {}, ZONE)
                self._intents[simulator] = Intent(ZONE_DEFAULT)
            else:
                value = FIRST + simulator.device.earlier
                await self._send_row(simulator, {FIELD: value})
                self._intents[simulator] = Intent(value)
        await self.audit("rows")
        for simulator, drift in drifts.items():
            await self._drift(simulator, drift)
        await self.audit("drifted")

    def _choose_drift(self, simulator: SimulatedDevice) -> str:
        """Chooses what the cluster can notice. It has nothing to compare with once `desired` is cleared."""
        if not simulator.truth.is_reachable:
            return "nothing"
        return self._rng.choice(CHANGES if "clears" in simulator.device.kinds else DRIFTS)

    async def _drift(self, simulator: SimulatedDevice, drift: str) -> None:
        intent = self._intents[simulator]
        if drift.startswith("set"):
            simulator.is_off = drift == "set while off"
            await settled([simulator])
            await self._set(simulator, SECOND)
        elif drift.startswith("dial"):
            simulator.turn_dial()
            self._intents[simulator] = intent._replace(keeps_dial=True)
            if drift == "dial and same row":
                await settled([simulator])
                await self._send_row(simulator, {FIELD: intent.value})
        elif drift != "nothing":
            await self._remove(simulator, drift)
            self._intents[simulator] = intent._replace(is_removed=True)

    async def _remove(self, simulator: SimulatedDevice, how: str) -> None:
        name = simulator.device.name
        if how == "unset":
            await persistently(partial(self._devices.update, name, {FIELD: None}))
        elif how == "reset":
            await persistently(partial(self._devices.reset, name, FIELD))
        elif how == "relabel":
            await persistently(partial(self._devices.update, name, labels=dict.fromkeys(ZONE)))
        else:
            await self._send_row(simulator, {})

    async def _set(self, simulator: SimulatedDevice, base: int) -> None:
        value = base + simulator.device.earlier
        await persistently(partial(self._devices.update, simulator.device.name, {FIELD: value}))
        self._intents[simulator] = Intent(value)

    async def _send_row(
        self, simulator: SimulatedDevice, values: dict[str, Value], labels: dict[str, str] | None = None
    ) -> None:
        row: dict[str, Any] = {"labels": labels or {"zone": "none"}, "row_version": next(self._versions)}
        await persistently(partial(self._devices.update, simulator.device.name, values, **row))

    def _with_a_value(self) -> list[SimulatedDevice]:
        """Returns the devices whose documents keep a value that the operator has set."""
        keeping = [each for each in self._simulators if "clears" not in each.device.kinds]
        return [each for each in keeping if not self._intents[each].is_removed]

    async def leave_the_backup_behind(self) -> None:
        """Changes what devices run after the backup, and switches some off, so that they cannot say so."""
        in_backup = dict(self._intents)
        for simulator in self._with_a_value():
            chance = self._rng.random()
            if chance < 0.3:
                await self._set(simulator, LOST)
            elif chance < 0.5 and simulator.truth.is_reachable:
                simulator.turn_dial()
                self._intents[simulator] = self._intents[simulator]._replace(keeps_dial=True)
        await self.audit("backed up")
        for simulator in self._simulators:
            simulator.is_off |= self._rng.random() < 0.4
        await settled(self._simulators)
        # The full sync after a restore overrules a dial.
        self._intents = {each: intent._replace(keeps_dial=False) for each, intent in in_backup.items()}

    async def change_when_full(self) -> None:
        """Replaces values with others of the same size, and switches all devices on."""
        for simulator in self._with_a_value():
            value = LAST + simulator.device.earlier
            try:
                await self._devices.update(simulator.device.name, {FIELD: value})
            except OutOfSpaceError as error:
                self._seen.refused_when_full[simulator.device.name] = str(error)
            else:
                self._intents[simulator] = Intent(value)
        switched_off = [each for each in self._simulators if each.is_off]
        for simulator in switched_off:
            simulator.wake()
        await settled(switched_off)
        for simulator in switched_off:
            simulator.fetch()  # as all firmware does when it boots, since its session may be lost
        await self.audit("full")

    async def audit(self, occasion: str) -> None:
        """Records the first listing that agrees with the devices, or else the last after `STUCK_S`.

        Nothing tells when the last message has arrived, so only waiting makes sure that the fleet is quiet.
        """
        began, is_late = time.monotonic(), False
        while True:
            await self._let_devices_ask()
            audit = await persistently(partial(self._list, occasion))
            if not any(audit.findings()):
                if is_late:
                    self._seen.late_audits.append(occasion)
                break
            if self._has_been_calm(began, STUCK_S):
                break
            is_late = is_late or self._has_been_calm(began, QUIET_S)
            await asyncio.sleep(RETRY_S)
        self._seen.audits.append(audit)

    def _has_been_calm(self, began: float, seconds: float) -> bool:
        now = time.monotonic()
        return now > began + seconds and self._seen.is_calm(now - seconds, now)

    async def _let_devices_ask(self) -> None:
        """Lets the devices that poll do so once. The others rely on the bridge or their watch."""
        await settled(self._simulators)
        for simulator in self._simulators:
            kinds = simulator.device.kinds
            is_polling = "grpc" in kinds or simulator.device.forgets or kinds.isdisjoint(("sleeps", "early"))
            if is_polling and "mute" not in kinds and simulator.truth.is_reachable:
                simulator.fetch()
        await settled(self._simulators)

    async def _list(self, occasion: str) -> Audit:
        prefix = f"s{self._seen.plan.seed}-"
        desired = {each.name: each.desired.get(FIELD) async for each in self._devices.list(prefix)}
        listed = {each.name: each async for each in self._devices.list(prefix, differs=True)}
        entries = []
        for simulator, intent in self._intents.items():
            name = simulator.device.name
            reasons = _reasons(listed[name]) if name in listed else None
            entries.append(Entry(simulator.device, simulator.truth, intent, desired.get(name), reasons))
        return Audit(occasion, tuple(entries), self.restored_at, self.undone_at)


def _reasons(document: Device) -> tuple[str, ...]:
    shown = {"delta": document.delta, "unconfirmed": document.unconfirmed, "unverified": document.unverified}
    return tuple(name for name, fields in shown.items() if fields)
