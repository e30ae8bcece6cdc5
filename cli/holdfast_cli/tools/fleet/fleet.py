"""Simulated devices that sync, watch, report, fail and return, and an operator who changes their settings.

All share one client. Only watching devices have a task of their own, so a million fit in one process.
mqtt_fleet.py has the same devices behind a broker.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NamedTuple

from holdfast._shared import retry
from holdfast._shared.documents import patches
from holdfast.devices import Changes, Device, Devices
from holdfast.errors import BusyError, HoldfastError

CALLS_AT_ONCE: Final = 128
OUTAGE_S: Final = 30.0  # on average; longer if that would take more than a fifth of the rate
WIPED_SHARE: Final = 0.1  # the share of failures in which a device loses its settings
FAILURES_MAX: Final = 12  # consecutive failures of one call
SITES: Final = ("oslo", "lagos", "lima", "osaka")
SETTINGS: Final[dict[str, tuple[Any, ...]]] = {
    "brightness": (20, 40, 60, 80, 100), "mode": ("eco", "normal", "boost"), "report_interval_s": (30, 300),
    "firmware": ("2.4.1", "2.5.0"), "log_level": ("warning", "debug"), "night_light": (True, False),
    "target_celsius": (19.5, 21.5), "time_zone": ("Europe/Oslo", "Asia/Tokyo"), "volume": (0, 3, 7),
    "update_channel": ("stable", "beta"),
}  # fmt: skip
CHANGING: Final = [name for name in SETTINGS if name != "firmware"]
"""The settings that the operator changes and removes. The firmware is left to the user's rollouts."""
COUNTS: Final = ("syncs", "full", "pushed", "changes", "returns", "told_to_wait", "errors")


class Plan(NamedTuple):
    """The options of `holdfast simulate-devices`."""

    devices: int = 1000
    offline: float = 0.1
    watching: int = 100
    rate: float = 50
    changes: float = 5
    prefix: str = "sim-"
    seed: int = 1
    bad: patches.Json | None = None


@dataclass(slots=True)
class Simulated:
    """The state of one simulated device."""

    name: str
    is_watcher: bool
    is_online: bool = True
    is_calling: bool = False
    point: str = ""
    settings: dict[str, Any] = field(default_factory=dict)
    is_reported: bool = False
    watch: asyncio.Task[None] | None = None

    def apply(self, changes: Changes) -> None:
        if changes:
            self.settings, self.is_reported = changes.applied_to(self.settings), False
        self.point = changes.point


class Fleet:
    """A fleet of simulated devices.

    Call `join`, `live` and `check` in turn. They raise HoldfastError, possibly in an ExceptionGroup.
    """

    def __init__(self, service: Devices, plan: Plan) -> None:
        self.counts = Counter(dict.fromkeys(COUNTS, 0))
        self.phase, self.done = "joining", 0
        self._service, self._plan, self._rng = service, plan, random.Random(plan.seed)
        self._all = [Simulated(f"{plan.prefix}{n}", n < plan.watching) for n in range(plan.devices)]
        self._offline: list[Simulated] = []
        self._took_bad: dict[str, Simulated] = {}

    def stats(self) -> dict[str, int]:
        hanging = sum(map(self._hangs, self._took_bad.values()))
        return {"devices": len(self._all), "offline": len(self._offline), "hanging": hanging, **self.counts}

    async def join(self) -> None:
        """Provisions each device with random settings, as if it had applied them at the factory."""

        async def provision(device: Simulated) -> None:
            settings = {name: self._rng.choice(values) for name, values in SETTINGS.items()}
            labels = {"site": self._rng.choice(SITES), "simulated": "yes"}
            update = partial(self._service.update, device.name, settings, reported=settings, labels=labels)
            await self._with_retries(partial(update, replace=True))
            device.apply(await self._with_retries(partial(self._service.sync, device.name)))
            device.is_reported = device.settings == settings

        await self._for_each(self._all, provision)

    async def live(self, seconds: float | None) -> None:
        """Runs the fleet for `seconds`, or until it is cancelled if that is None."""
        plan, turns, self.phase = self._plan, itertools.cycle(self._all), "running"
        online = self._rng.sample(self._all, len(self._all))
        self._offline = [online.pop() for _ in range(round(plan.offline * len(online)))]
        for device in self._offline:
            device.is_online = False

        async def poll() -> None:
            device = next(each for each in turns if each.is_online)
            await self._sync(device, {"battery": self._rng.randint(5, 100)})

        try:
            async with asyncio.timeout(seconds) as limit, asyncio.TaskGroup() as tasks:
                for device in online:
                    self._connect(device, tasks)
                swap = partial(self._swap, online, tasks)
                swaps = min(len(self._offline) / OUTAGE_S, plan.rate / 5)
                for rate, act in [
                    (plan.changes, self._change),
                    *([(plan.rate, poll), (swaps, swap)] if online else ()),
                ]:
                    tasks.create_task(_repeat(rate, act))
                await asyncio.Future()
        except TimeoutError:
            if not limit.expired():
                raise

    async def check(self) -> list[str]:
        """Syncs all devices, and returns the names of any that then differ from their documents."""
        self.phase, self._offline = "returning", []
        await self._for_each(self._all, self._sync)
        self.phase, self.done = "checking", 0
        left = {device.name: device for device in self._all}
        async for document in self._service.list(self._plan.prefix):
            if (device := left.get(document.name)) is not None:
                self.done += 1
                latest: Device | None = document
                if document.desired.point != device.point:  # somebody has just changed it
                    await self._sync(device)
                    latest = await self._service.get(device.name)
                if latest and latest.desired == device.settings and (not latest.delta or self._hangs(device)):
                    del left[document.name]
        return sorted(left)

    def _hangs(self, device: Simulated) -> bool:
        """Returns whether the simulated device has applied the setting that makes it hang.

        Such a device stays online and still fetches, as in a reboot loop, but reports nothing.
        """
        bad = self._plan.bad
        return bad is not None and not patches.delta(bad, device.settings)

    def _apply(self, device: Simulated, changes: Changes) -> None:
        device.apply(changes)
        if changes and self._hangs(device):
            self._took_bad[device.name] = device

    def _connect(self, device: Simulated, tasks: asyncio.TaskGroup) -> None:
        device.is_online = True
        if device.is_watcher:
            device.watch = tasks.create_task(self._watch(device))

    async def _swap(self, online: list[Simulated], tasks: asyncio.TaskGroup) -> None:
        """Lets one device fail, and another return."""
        here = self._rng.randrange(len(online))
        there = self._rng.randrange(len(self._offline))
        failing = online[here]
        returning = self._offline[there]
        if failing.is_calling or self._hangs(failing):  # so that an undo reaches those with a bad setting
            return
        online[here] = returning
        self._offline[there] = failing
        self._fail(failing)
        self.counts["returns"] += 1
        self._connect(returning, tasks)
        await self._sync(returning)

    def _fail(self, device: Simulated) -> None:
        device.is_online = False
        if device.watch is not None:
            device.watch.cancel()
        if self._rng.random() < WIPED_SHARE:
            device.point, device.settings = "", {}

    async def _change(self) -> None:
        name, device = self._rng.choice(CHANGING), self._rng.choice(self._all)
        value = self._rng.choice((*SETTINGS[name], None))
        await self._with_retries(partial(self._service.update, device.name, {name: value}))
        self.counts["changes"] += 1

    async def _watch(self, device: Simulated) -> None:
        """Syncs the device whenever its watch fires.

        The sync that reports a change also fetches it, so the device has a single source of settings.
        """
        async with self._service.watch(device.name, device.point) as changes:
            async for _ in changes:
                self.counts["pushed"] += 1
                await self._sync(device)

    async def _sync(self, device: Simulated, readings: dict[str, Any] | None = None) -> None:
        """Syncs until the device has reported all the settings that it has applied."""
        if device.is_calling:
            return
        device.is_calling = True
        try:
            while True:
                report = readings if device.is_reported else device.settings | (readings or {})
                sync = partial(self._service.sync, device.name, device.point)
                if not self._hangs(device):
                    sync = partial(sync, report, replace=not device.is_reported)
                changes, device.is_reported = await self._with_retries(sync), True
                self.counts.update(syncs=1, full=changes.full)
                self._apply(device, changes)
                if not changes:
                    return
        finally:
            device.is_calling = False

    async def _with_retries[T](self, call: Callable[[], Awaitable[T]]) -> T:
        failures, attempts = 0, retry.Attempts(retry.DEVICE, began=0.0, deadline=math.inf, is_write=True)
        while True:
            try:
                return await call()
            except HoldfastError as error:
                is_told = isinstance(error, BusyError)
                failures += not is_told
                decision = attempts.failed(error, now=0.0, jitter=self._rng.random())
                if isinstance(decision, retry.GiveUp) or failures > FAILURES_MAX:
                    raise
                self.counts["told_to_wait" if is_told else "errors"] += 1
                await asyncio.sleep(decision.after_ms / 1000)

    async def _for_each(
        self, devices: Iterable[Simulated], act: Callable[[Simulated], Awaitable[None]]
    ) -> None:
        waiting, self.done = iter(devices), 0

        async def work() -> None:
            for device in waiting:
                await act(device)
                self.done += 1

        async with asyncio.TaskGroup() as tasks:
            for _ in range(CALLS_AT_ONCE):
                tasks.create_task(work())


async def _repeat(rate: float, act: Callable[[], Any]) -> None:
    """Starts `act` at `rate` calls per second, or as fast as the calls can keep up."""
    loop, slots = asyncio.get_running_loop(), asyncio.Semaphore(CALLS_AT_ONCE)
    due = loop.time()
    async with asyncio.TaskGroup() as tasks:
        while rate:
            await slots.acquire()
            tasks.create_task(act()).add_done_callback(lambda _: slots.release())
            due = max(due + 1 / rate, loop.time() - 1)
            await asyncio.sleep(due - loop.time())
