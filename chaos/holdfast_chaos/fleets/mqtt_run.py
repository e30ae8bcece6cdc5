"""Changes the settings of devices connected to Mosquitto, first without faults, then with each.

A delta contains all fields that differ, so a later change would repair a lost one. Each device therefore gets
at most one change per round, and the next round waits until all changes have arrived. A `get` would also
repair the loss, so every second device sends none when it reconnects.

A run that begins with an earlier release upgrades the nodes and finalizes before the faults. The bridge stays
at that release throughout.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from holdfast.devices import Changes
from holdfast_cli.tools.dev.mosquitto import HOST, Mosquitto
from holdfast_cli.tools.fleet.firmware import Firmware

from holdfast_chaos.cluster.layout import free_ports
from holdfast_chaos.cluster.node_process import START_WITHIN_S, NodeEndedError
from holdfast_chaos.fleets.mqtt_judge import FAULTS, QUIET, UPGRADE, AppliedValue, Change, Observed
from holdfast_chaos.fleets.stage import (
    NAMESPACE,
    Programs,
    Stage,
    for_each,
    patiently,
    restart,
    staged,
    until,
)
from holdfast_chaos.nemesis.fault_context import FaultContext
from holdfast_chaos.nemesis.maintenance.upgrades import finalize
from holdfast_chaos.workloads.tasks import now_ms

FIELD: Final = "number"
DOWN_S: Final = 1.0
AROUND_S: Final = 0.5
"""How long before a fault the changes begin, and how long after it they end."""
ROUND_S: Final = 15.0
"""The time that it would take to change every device once, which sets the rate of changes."""


class Options(NamedTuple):
    """The options of an MQTT run. `seconds` is the length of the round without faults."""

    seed: int
    devices: int
    seconds: float
    release: str = ""


async def run(options: Options, programs: Programs, folder: Path, say: Callable[[str], None]) -> Observed:
    """Performs an MQTT run, writes its logs to `folder`, and returns the observations."""
    seen = Observed(faults=(*UPGRADE, *FAULTS) if options.release else FAULTS)
    with Mosquitto(folder / "broker", port=free_ports(1)[0]) as broker:
        destinations = {"default": {"broker": broker.url, "namespaces": [NAMESPACE]}}
        async with staged(
            folder, programs, seen.failures, workers=1, destinations=destinations, release=options.release
        ) as stage:
            await _Run(options, stage, broker, seen, say).perform()
    return seen


class _Run:
    def __init__(
        self, options: Options, stage: Stage, broker: Mosquitto, seen: Observed, say: Callable[[str], None]
    ) -> None:
        self._options, self._stage, self._broker, self._seen, self._say = options, stage, broker, seen, say
        self._rng, self._values = random.Random(options.seed), itertools.count(1)
        self._names = [f"lamp-{number}" for number in range(options.devices)]
        self._firmware = [
            Firmware((HOST, broker.port), name, partial(self._apply_changes, name), resumes=number % 2 == 1)
            for number, name in enumerate(self._names)
        ]

    def _apply_changes(self, name: str, changes: Changes) -> dict[str, Any]:
        self._seen.taken[name].append(AppliedValue(changes.patch.get(FIELD, -1), now_ms()))
        return changes.patch

    async def perform(self) -> None:
        devices, settings = self._stage.client.devices, {FIELD: 0}
        await for_each(self._names, lambda name: devices.update(name, settings, reported=settings))
        await self._stage.command("mqtt", "create")
        async with asyncio.TaskGroup() as tasks:
            connections = [tasks.create_task(firmware.run()) for firmware in self._firmware]
            await self._settled()
            self._say(f"{len(connections)} devices are connected")
            await self._round(QUIET, partial(asyncio.sleep, self._options.seconds))
            for fault in self._seen.faults:
                await self._round(fault, partial(self._upgrade if fault in UPGRADE else self._inject, fault))
            self._seen.reported = {
                document.name: document.reported[FIELD] async for document in devices.list()
            }
            for connection in connections:
                connection.cancel()

    async def _settled(self) -> None:
        everyone = self._firmware
        await until(lambda: sum(f.settled.is_set() for f in everyone), len(everyone), "devices with answers")

    async def _round(self, fault: str, during: Callable[[], Awaitable[None]]) -> None:
        made: list[Change] = []

        async def change(name: str) -> None:
            value, sent_ms = next(self._values), now_ms()
            await patiently(partial(self._stage.client.devices.update, name, {FIELD: value}))
            made.append(Change(name, value, fault, sent_ms, 0))

        async def keep_changing() -> None:
            began_ms, step_ms = now_ms(), 1000 * ROUND_S / len(self._names)
            for number, name in enumerate(self._rng.sample(self._names, len(self._names))):
                await asyncio.sleep(max(0, began_ms + number * step_ms - now_ms()) / 1000)
                tasks.create_task(change(name))

        async with asyncio.TaskGroup() as tasks:
            changing = tasks.create_task(keep_changing())
            await asyncio.sleep(AROUND_S)
            await during()
            await asyncio.sleep(AROUND_S)
            changing.cancel()
        applied = self._seen.taken
        with suppress(TimeoutError):  # the judge reports the changes that did not arrive
            await until(
                lambda: sum(applied[c.device][-1].value == c.value for c in made), len(made), "arrived"
            )
        self._seen.changes += [each._replace(due_ms=now_ms()) for each in made]
        await self._settled()
        self._say(f"{len(made)} changes with the fault: {fault}")

    async def _upgrade(self, step: str) -> None:
        cluster, began_ms = self._stage.cluster, now_ms()
        if node := cluster.nodes.get(UPGRADE.index(step) + 1):
            if status := await asyncio.to_thread(node.stop, START_WITHIN_S):
                raise NodeEndedError(f"node {node.number} stopped with status {status}")
            node.release = {}
            node.start()
            await node.ready()
            await cluster.lead_all(node.number)
        else:
            await finalize(FaultContext(cluster, self._rng, [], 0, self._say))
        self._seen.down_ms[step] = began_ms, now_ms()

    async def _inject(self, fault: str) -> None:
        stage, broker = self._stage, self._broker
        processes = {
            "bridge killed": stage.workers,
            "leader killed": [await stage.leader()],
            "all killed": [*stage.cluster.nodes.values(), *stage.workers],
        }.get(fault, ())
        hits_broker = fault.startswith(("broker", "all"))
        if hits_broker:
            broker.stop(kill=fault != "broker stopped")
        down_ms = now_ms()
        await restart(*processes, after_s=DOWN_S)
        self._seen.down_ms[fault] = down_ms, now_ms()
        if hits_broker:
            broker.start()
