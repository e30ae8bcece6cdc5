"""Simulates a fleet whose devices each have their own connection to an MQTT broker.

The simulated operator uses the SDK.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, Final

from holdfast.devices import Changes, Devices
from holdfast_raft.platform import operating_system

from holdfast_cli.commands import CommandError
from holdfast_cli.tools.fleet.firmware import Firmware
from holdfast_cli.tools.fleet.fleet import Fleet, Plan, Simulated

ANSWER_S_MAX: Final = 30.0


def check_system() -> None:
    """Raises CommandError on Windows, whose event loop cannot serve the sockets of paho."""
    if operating_system.NAME == "win32":
        raise CommandError("simulated devices speak MQTT only on Linux and macOS")


class MqttFleet(Fleet):
    """A fleet whose devices connect through a broker.

    Its methods also raise CommandError if a device gets no response at the start or at the end.
    """

    def __init__(self, service: Devices, plan: Plan, broker: tuple[str, int]) -> None:
        super().__init__(service, plan._replace(watching=plan.devices))
        self._firmware = {
            device.name: Firmware(broker, device.name, partial(self._received, device))
            for device in self._all
        }
        operating_system.allow_many_files()

    async def join(self) -> None:
        await super().join()
        await self._visit(self._all[0])

    async def _watch(self, device: Simulated) -> None:
        await self._firmware[device.name].run()

    async def _sync(self, device: Simulated, readings: dict[str, Any] | None = None) -> None:
        """Reports a device's readings, or connects it briefly if the fleet is not running.

        While the fleet runs, the firmware fetches changes by itself.
        """
        if self.phase != "running":
            await self._visit(device)
        elif self._hangs(device):  # it reboots again and again
            self._firmware[device.name].fetch()
        elif readings:
            self._firmware[device.name].report(readings)
            self.counts["syncs"] += 1

    async def _visit(self, device: Simulated) -> None:
        """Connects a device until it has fetched its shadow and reported, and then disconnects it."""
        firmware = self._firmware[device.name]
        async with asyncio.TaskGroup() as tasks:
            connection = tasks.create_task(firmware.run())
            try:
                async with asyncio.timeout(ANSWER_S_MAX):
                    await firmware.settled.wait()
            except TimeoutError:
                advice = "check the broker, and that `holdfast job list` has a running job of the kind mqtt"
                raise CommandError(f"{device.name}: {firmware.unsettled_reason}; {advice}") from None
            connection.cancel()

    def _received(self, device: Simulated, changes: Changes) -> dict[str, Any] | None:
        self.counts["full" if changes.full else "pushed"] += 1
        self._apply(device, changes)
        return None if self._hangs(device) else device.settings
