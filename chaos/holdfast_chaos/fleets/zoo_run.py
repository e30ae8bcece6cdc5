"""Runs many seeded rollout tests at once, while the MQTT bridge, broker and nodes restart.

Each seed has its own key prefix in one shared cluster. After the rollouts, that cluster is backed up,
restored and filled.
"""

from __future__ import annotations

import asyncio
import math
import random
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from holdfast_cli.tools.dev.mosquitto import HOST, OPEN, Mosquitto

from holdfast_chaos.cluster.layout import free_ports
from holdfast_chaos.fleets import zoo_namespace
from holdfast_chaos.fleets.stage import NAMESPACE, Programs, Stage, for_each, restart, staged
from holdfast_chaos.fleets.zoo_auditor import ZONE, ZONE_DEFAULT, settled
from holdfast_chaos.fleets.zoo_device import SimulatedDevice
from holdfast_chaos.fleets.zoo_judge import Observed
from holdfast_chaos.fleets.zoo_plan import FIELD, plan_of
from holdfast_chaos.fleets.zoo_seed import Seed

WAVE: Final = 50
"""The number of consecutive seeds that share a cluster and its faults.

Every second wave hides the broker's log.
"""
FAULTS: Final = ("bridge killed", "broker stopped", "broker killed", "leader killed", "namespace full")
FULL_S: Final = 3
"""How long the namespace stays full as a fault."""


class Options(NamedTuple):
    """The options of one wave of seeds.

    `finished` is called with each seed's observations as soon as that seed ends.
    """

    seeds: Sequence[int]
    shows_log: bool
    finished: Callable[[Observed], None]

    @property
    def seed(self) -> int:
        return self.seeds[0]


def wave_of(seed: int) -> int:
    return (seed - 1) // WAVE


async def run(options: Options, programs: Programs, folder: Path, say: Callable[[str], None]) -> None:
    """Runs the scenarios of a batch of seeds on one new cluster, and writes the logs to `folder`."""
    failures: list[str] = []
    left = {
        seed: Observed(plan_of(seed, shows_log=options.shows_log), options.shows_log, failures=failures)
        for seed in options.seeds
    }
    config = OPEN if options.shows_log else OPEN.replace("log_dest topic\n", "")
    with Mosquitto(folder / "broker", config, port=free_ports(1)[0]) as broker:
        destinations = {"default": {"broker": broker.url, "namespaces": [NAMESPACE]}}
        async with staged(folder, programs, failures, workers=1, destinations=destinations) as stage:
            await _Wave(options, stage, broker, left, say).perform(folder / "backups")
    for seen in left.values():
        options.finished(seen)


class _Wave:
    def __init__(
        self,
        options: Options,
        stage: Stage,
        broker: Mosquitto,
        left: dict[int, Observed],
        say: Callable[[str], None],
    ) -> None:
        self._options, self._stage, self._broker, self._left, self._say = options, stage, broker, left, say
        self._seeds = [Seed(stage, (HOST, broker.port), seen) for seen in left.values()]
        self._lives: dict[SimulatedDevice, asyncio.Task[None]] = {}
        self._ballast = zoo_namespace.Ballast(stage)

    async def perform(self, backups: Path) -> None:
        async with asyncio.TaskGroup() as tasks:
            await self._prepare(tasks)
            faults = tasks.create_task(self._disturb())
            await self._step(Seed.roll_out)
            await faults
            self._say("backing up")
            await zoo_namespace.back_up(self._stage, backups)
            await self._step(Seed.after_backup)
            self._say("restoring")
            restored_at = await zoo_namespace.restore(self._stage, backups)
            self._say("restored")
            await self._step(partial(Seed.after_restore, restored_at=restored_at))
            await self._ballast.fill()
            self._say("the namespace is full")
            await self._step(Seed.when_full)
            for seed in list(self._seeds):
                self._end(seed)

    async def _prepare(self, tasks: asyncio.TaskGroup) -> None:
        simulators = [simulator for seed in self._seeds for simulator in seed.simulators]
        early = [each for each in simulators if "early" in each.device.kinds]
        await self._ballast.set_quota()
        await self._stage.client.rollouts.start(
            "zone", {FIELD: ZONE_DEFAULT}, labels=ZONE, standing=True, canary="100%"
        )
        await for_each(self._seeds, Seed.provision)
        self._lives = {each: tasks.create_task(each.run()) for each in early}
        await settled(early)
        await self._stage.command("mqtt", "create", "--allow", "desired,named")
        self._lives |= {each: tasks.create_task(each.run()) for each in simulators if each not in early}
        await for_each(self._seeds, Seed.prepare)
        self._say(f"{len(simulators)} devices are ready")

    async def _step(self, step: Callable[[Seed], Awaitable[None]]) -> None:
        """Takes a step in all seeds at once. A seed that is stuck ends, and the others continue."""

        async def take(seed: Seed) -> None:
            try:
                await step(seed)
            except TimeoutError as error:
                seed.seen.failures = [*seed.seen.failures, str(error)]
                self._end(seed)

        await for_each(list(self._seeds), take)

    def _end(self, seed: Seed) -> None:
        self._seeds.remove(seed)
        for simulator in seed.simulators:
            self._lives[simulator].cancel()
        self._options.finished(self._left.pop(seed.seen.plan.seed))

    async def _disturb(self) -> None:
        rng = random.Random(wave_of(self._options.seed))
        for fault in rng.sample(FAULTS, len(FAULTS)):
            await asyncio.sleep(rng.uniform(2, 6))
            if not (affected := list(self._left.values())):
                return
            self._say(fault)
            began = time.monotonic()
            for seen in affected:
                seen.faults.append((began, math.inf))
            await self._inject(fault)
            for seen in affected:
                seen.faults[-1] = began, time.monotonic()

    async def _inject(self, fault: str) -> None:
        if fault == "bridge killed":
            await restart(*self._stage.workers)
        elif fault == "leader killed":
            await restart(await self._stage.leader())
        elif fault == "namespace full":
            await self._ballast.fill()
            await asyncio.sleep(FULL_S)
            await self._ballast.remove()
        else:
            self._broker.stop(kill=fault == "broker killed")
            if fault == "broker killed":  # it would redeliver messages saved at an earlier stop
                self._broker.log.with_name("mosquitto.db").unlink(missing_ok=True)
            await asyncio.sleep(1)
            self._broker.start()
        await self._stage.holder("mqtt")
