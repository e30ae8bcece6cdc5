"""Runs many seeded rollout tests at once, while the MQTT bridge, broker and nodes restart.

Each seed has its own key prefix in one shared cluster.
"""

from __future__ import annotations

import asyncio
import math
import random
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from holdfast import InvalidError
from holdfast_cli.tools.dev.mosquitto import HOST, OPEN, Mosquitto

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
from holdfast_chaos.fleets.zoo_backend import Backend
from holdfast_chaos.fleets.zoo_firmware import SimulatedDevice
from holdfast_chaos.fleets.zoo_judge import Observed, RolloutSnapshot
from holdfast_chaos.fleets.zoo_plan import FIELD, GROWTH, plan_of

WAVE: Final = 40
"""The number of consecutive seeds that share a cluster and its faults.

Every second wave hides the broker's log.
"""
FAULTS: Final = ("bridge killed", "broker stopped", "broker killed", "leader killed")
PATIENT_S: Final = 120
DEADLINES_S: Final = {"obedient": PATIENT_S, "bad": 3, "partly bad": 5, "good": 25, "unset": 5}
"""The device deadline for each purpose of a run.

Short deadlines make a seed cheap. The deadline of a good rollout outlasts a fault, but not a deep sleep.
"""
STARTS_S: Final = 6
"""The period over which the rollouts start, so that a fault hits them in different states."""
POLL_S: Final = 0.5
ENDS: Final = ("done", "standing", "aborted", "undone")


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
    with Mosquitto(folder / "broker", config) as broker:
        destinations = {"default": {"broker": broker.url, "namespaces": [NAMESPACE]}}
        async with staged(folder, programs, failures, workers=1, destinations=destinations) as stage:
            await _Wave(options, stage, broker, left, say).perform()
    for seen in left.values():
        options.finished(seen)


async def _settled(simulators: Sequence[SimulatedDevice]) -> None:
    """Waits until each device has been idle at least once, since some never stay idle for long."""
    rested: set[SimulatedDevice] = set()

    def count() -> int:
        rested.update(each for each in simulators if each.is_settled)
        return len(rested)

    await until(count, len(simulators), "devices with answers")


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
        self._seeds = [_Seed(stage, (HOST, broker.port), seen) for seen in left.values()]

    async def perform(self) -> None:
        simulators = [simulator for seed in self._seeds for simulator in seed.simulators]
        early = [each for each in simulators if "early" in each.device.kinds]
        await for_each(self._seeds, _Seed.provision)
        async with asyncio.TaskGroup() as tasks:
            lives = {each: tasks.create_task(each.run()) for each in early}
            await _settled(early)
            await self._stage.command("mqtt", "create", "--allow", "desired,named")
            lives |= {each: tasks.create_task(each.run()) for each in simulators if each not in lives}
            await for_each(self._seeds, _Seed.prepare)
            self._say(f"{len(simulators)} devices are ready")

            async def perform(seed: _Seed) -> None:
                try:
                    await seed.perform()
                except TimeoutError as error:  # the other seeds continue
                    seed.seen.failures = [*seed.seen.failures, str(error)]
                for simulator in seed.simulators:
                    lives[simulator].cancel()
                self._options.finished(self._left.pop(seed.seen.plan.seed))

            for seed in self._seeds:
                tasks.create_task(perform(seed))
            await self._disturb()

    async def _disturb(self) -> None:
        rng = random.Random(wave_of(self._options.seed))
        for fault in rng.sample(FAULTS, len(FAULTS)):
            await asyncio.sleep(rng.uniform(3, 7))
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
        else:
            self._broker.stop(kill=fault == "broker killed")
            if fault == "broker killed":  # it would redeliver messages saved at an earlier stop
                self._broker.log.with_name("mosquitto.db").unlink(missing_ok=True)
            await asyncio.sleep(1)
            self._broker.start()
        await self._stage.holder("mqtt")


class _Seed:
    """Runs the scenario of one seed: its simulated devices, and the operator of their rollout."""

    def __init__(self, stage: Stage, broker: tuple[str, int], seen: Observed) -> None:
        self._devices, self._rollouts = stage.client.devices, stage.client.rollouts
        self.seen, self._plan, self._name = seen, seen.plan, f"s{seen.plan.seed}"
        self.simulators = [SimulatedDevice(broker, seen.plan, device) for device in seen.plan.devices]
        self._versioned = [each for each in self.simulators if "versions" in each.device.kinds]
        self._service = Backend(self._devices, self._name)
        self._unchanged_at = 0.0  # the last time that the rollout still matched the latest snapshot

    async def provision(self) -> None:
        """Creates the document of each device.

        An early device gets no reported value, so that the cluster has never heard from it, unless a report
        is the only way to know its value.
        """
        for device in self._plan.devices:
            own = {FIELD: device.earlier}
            is_unheard = "early" in device.kinds and device.is_desired and self._plan.value is not None
            desired = own if device.is_desired else None
            await self._devices.update(device.name, desired, reported=None if is_unheard else own)
            if self._plan.has_writes:
                await self._service.send_row(device)

    async def prepare(self) -> None:
        """Puts the absent devices to sleep, and records whether setting a label changes a version."""
        await _settled(self.simulators)
        for simulator in self.simulators:
            simulator.is_off = simulator.device.is_away
        await _settled(self.simulators)
        for simulator in self._versioned:
            if not simulator.is_off and "early" not in simulator.device.kinds:
                before = simulator.version
                await self._label(simulator)
                simulator.fetch()
                await _settled([simulator])
                self.seen.versions[simulator.device.name] = before, simulator.version

    async def _label(self, simulator: SimulatedDevice) -> None:
        labels = {"checked": str(time.monotonic_ns())}
        await patiently(partial(self._devices.update, simulator.device.name, labels=labels))

    async def perform(self) -> None:
        """Runs the rollout to its end, and then undoes it.

        The absent devices return either before or after the undo.
        """
        plan, rng = self._plan, random.Random(self._name)
        is_obedient, returns_first = plan.purpose == "obedient", rng.random() < 0.5
        deadline_s = DEADLINES_S[plan.purpose]
        if plan.purpose == "good" and not self.seen.shows_log:  # the deadline must cover any sleep
            deadline_s, returns_first = PATIENT_S, True
        await asyncio.sleep(rng.uniform(1, STARTS_S))
        for simulator in self.simulators:
            simulator.is_busy = True
        await self._rollouts.start(
            self._name, {FIELD: plan.value}, prefix=f"{self._name}-", canary=plan.canary, growth=GROWTH,
            soak=plan.soak_s, deadline=deadline_s, max_failures="0%", heard_again=plan.heard_again,
            labels=self._service.labels if plan.has_writes else None, standing=plan.is_standing,
        )  # fmt: skip
        await self._spread(PATIENT_S if is_obedient else plan.patience_s)
        if not await self._follow(ENDS, 0, force_snapshot=True) and plan.aborts:
            with suppress(InvalidError):  # the rollout has just ended
                await patiently(partial(self._rollouts.abort, self._name))
            await self._must_reach(ENDS)
        if returns_first:
            await self._bring_back()
        await patiently(partial(self._rollouts.undo, self._name))
        await self._must_reach(("undone",))
        for simulator in self.simulators:
            simulator.is_busy = False
        await self._bring_back()
        await self._follow((), 0, force_snapshot=True)
        await self._read_reports()

    async def _spread(self, limit_s: float) -> None:
        """Follows the rollout until it ends, while the backend writes."""
        has_ended = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            if self._plan.has_writes:
                write = (
                    self._service.note_silence if self._plan.purpose == "partly bad" else self._service.run
                )
                tasks.create_task(write(self.simulators, has_ended))
            for _ in range(20):  # all canary devices may be offline
                if all(each.truth.got_at is None for each in self.simulators):
                    await self._follow((), 0)
                    await asyncio.sleep(POLL_S)
            await self._follow(ENDS, limit_s)
            has_ended.set()
        self.seen.overwritten = self._service.count
        if self._plan.has_writes and self._plan.purpose == "obedient":
            await self._await_defaults()

    async def _await_defaults(self) -> None:
        """Sends the rows again now and then, because firmware that clears `desired` may unset a default."""
        end = time.monotonic() + PATIENT_S
        while time.monotonic() < end and (
            others := [each for each in self.simulators if each.truth.runs != self._plan.value]
        ):
            await asyncio.sleep(4 * POLL_S)
            for simulator in others:
                if "clears" in simulator.device.kinds:
                    await self._service.send_row(simulator.device)

    async def _bring_back(self) -> None:
        for simulator in self.simulators:
            simulator.wake()
        await _settled(self.simulators)

    async def _must_reach(self, states: Sequence[str]) -> None:
        if not await self._follow(states, 1.5 * PATIENT_S):
            raise TimeoutError(f"the rollout has not become {' or '.join(states)}")

    async def _follow(self, states: Sequence[str], limit_s: float, *, force_snapshot: bool = False) -> bool:
        """Polls the rollout and takes a snapshot of each new state and stage.

        Returns whether it reached one of `states` within `limit_s`.
        """
        snapshots, end = self.seen.looks, time.monotonic() + limit_s
        while True:
            unchanged_at, polled_at = self._unchanged_at, time.monotonic()
            status = await patiently(partial(self._rollouts.get, self._name))
            self.seen.reason = status.reason or ""
            # From then on members get the value unjudged, although the worker is still rewriting them.
            state = "standing" if status.stands else status.state
            is_new = not snapshots or (state, status.stage) != snapshots[-1][:2]
            if force_snapshot or (is_new and state in {"running", *ENDS}):
                began_at, outcomes = time.monotonic(), await patiently(self._outcomes)
                truths = {each.device.name: each.truth for each in self.simulators}
                snapshots.append(
                    RolloutSnapshot(
                        state, status.stage, status.counts, unchanged_at, began_at, outcomes, truths
                    )
                )
            if snapshots and (state, status.stage) == snapshots[-1][:2]:
                self._unchanged_at = polled_at
            if status.state in states or time.monotonic() >= end:
                return status.state in states
            if self._versioned:
                await self._label(random.choice(self._versioned))
            await asyncio.sleep(POLL_S)

    async def _outcomes(self) -> dict[str, str]:
        return {each.device: each.outcome async for each in self._rollouts.devices(self._name)}

    async def _read_reports(self) -> None:
        """Records each device's last accepted report together with the value in its document.

        A mismatch is retried, because a restarting bridge may store an earlier report again before it stores
        the later one.
        """
        for simulator in self.simulators:
            name = simulator.device.name
            if simulator.refusals:
                self.seen.refusals[name] = simulator.refusals[0]
            for _ in range(20):
                self.seen.reports.pop(name, None)
                document = await patiently(partial(self._devices.get, name))
                if not simulator.accepted:
                    break
                pair = simulator.accepted[FIELD], document.reported.get(FIELD) if document else None
                self.seen.reports[name] = pair
                if pair[0] == pair[1]:
                    break
                await asyncio.sleep(POLL_S)
