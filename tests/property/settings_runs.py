"""Mixes all ways to change a setting, and compares what simulated firmware runs with settings_model.py.

    python -m tests.property.settings_runs [FIRST END]

The workers of standing rollouts run beside the writes, and are killed at random.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import random
import sys
from collections import Counter
from contextlib import suppress

from holdfast._shared.documents import methods
from holdfast.errors import HoldfastError, InvalidError
from holdfast.v1 import cache_pb2, devices_pb2

from tests import counted_time
from tests.property.rollout_runs import World
from tests.property.settings_model import Model

NAMES = ("a", "b", "c", "d")
PATHS = ("tz", "net/mtu", "net/dns", "level")
GROUPS = {
    ("site", "oslo"): ("tz", "net/mtu"), ("site", "rome"): ("tz",), ("site", "lima"): ("net/mtu",),
    ("kind", "lamp"): ("net/dns",),
}  # fmt: skip
LABELS = {"site": ("oslo", "rome", "lima", "none"), "kind": ("lamp", "none")}
STEPS, ROLLOUTS_MAX = 40, 12
PLAN = {"soak_ms": 0, "deadline_ms": 600_000, "max_failures_percent": 100}


def nested(values):
    result = {}
    for path, value in values.items():
        outer, _, inner = path.partition("/")
        result[outer] = result.get(outer, {}) | {inner: value} if inner else value
    return result


class Firmware:
    """Knows only `patch`, `full` and `point`, and reports all that it runs."""

    def __init__(self, name):
        self.name, self.runs, self.point = name, {}, ""

    async def sync(self, keys):
        for _ in range(2):
            report = json.dumps(nested(self.runs))
            request = devices_pb2.DevicesSyncRequest(
                device=self.name, since=self.point, reported=report, replace=True
            )
            answer = await methods.write(keys, request)
            self.point, self.runs = answer.point, {} if answer.full else self.runs
            for name, value in json.loads(answer.patch or "{}").items():
                if type(value) is dict:
                    self.runs |= {f"{name}/{inner}": each for inner, each in value.items()}
                else:
                    self.runs = {at: it for at, it in self.runs.items() if not at.startswith(f"{name}/")}
                    self.runs[name] = value
            self.runs = {path: value for path, value in self.runs.items() if value is not None}


class Run:
    """table: by device, all versions of its row. Every value is a new number, to show its origin."""

    def __init__(self, seed):
        self.random, self.world, self.model = random.Random(seed), World(), Model()
        self.table, self.firmware = {name: [] for name in NAMES}, [*map(Firmware, NAMES)]
        self.numbers, self.workers, self.rollouts = itertools.count(1), {}, []
        self.started, self.story = 0, []

    async def perform(self):
        for name in NAMES:
            await self.new_row(name)
        steps = {
            self.new_row: 5, self.repeated_row: 2, self.late_row: 1, self.deleted_row: 1, self.patch: 3,
            self.unset: 1.5, self.reset: 3, self.move: 3, self.group: 3, self.rollout: 1, self.undo: 1.2,
            self.refill: 0.5,
        }  # fmt: skip
        for step in self.random.choices([*steps], [*steps.values()], k=STEPS):
            await step(name := self.random.choice(NAMES))
            self.story.append((step.__name__, name))
            await self.sync()
            await (self.settle() if self.random.random() < 0.4 else asyncio.sleep(self.random.random() / 10))
        await self.settle()

    async def sync(self):
        for firmware in self.firmware:
            await firmware.sync(self.world.keys)

    async def settle(self):
        expected = {name: self.model.settings(name) for name in NAMES}
        for second in range(30):
            await asyncio.sleep(1)
            await self.sync()
            if second > 1 and (runs := {it.name: it.runs for it in self.firmware}) == expected:
                return
        raise AssertionError(f"the devices run {runs} instead of {expected}, after {self.story}")

    async def send(self, name, **fields):
        await methods.write(self.world.keys, devices_pb2.DevicesUpdateRequest(device=name, **fields))

    def values(self, paths):
        return {path: next(self.numbers) for path in paths}

    # ---- rows ----

    async def send_row(self, name, version):
        values, labels, is_live = self.table[name][version]
        row = {"version": version, "desired": json.dumps(nested(values)), "live": is_live}
        await self.send(name, row=row, labels="" if labels is None else json.dumps(labels))
        self.model.row(name, version, values, labels, is_live)

    async def new_row(self, name):
        rows, labels = self.table[name], {label: self.random.choice(each) for label, each in LABELS.items()}
        labels = rows[-1][1] if rows and rows[-1][1] and self.random.random() < 0.6 else labels
        rows.append((self.values(path for path in PATHS if self.random.random() < 0.3), labels, True))
        await self.repeated_row(name)

    async def deleted_row(self, name):
        self.table[name].append(({}, None, False))
        await self.repeated_row(name)

    async def repeated_row(self, name):
        await self.send_row(name, len(self.table[name]) - 1)

    async def late_row(self, name):
        await self.send_row(name, self.random.randrange(len(self.table[name])))

    async def refill(self, name):
        """Devices keep their settings while the namespace is empty, and a late row may get in first."""
        self.stop_workers()  # or a device might lose a default between the two comparisons
        await asyncio.sleep(1)
        await self.sync()
        before = [firmware.runs.copy() for firmware in self.firmware]
        for each in NAMES:
            await self.world.keys.ask(cache_pb2.Operation(key=each.encode(), delete={}))
        self.model.empty()
        self.start_workers()
        await self.sync()
        assert [firmware.runs for firmware in self.firmware] == before
        await self.late_row(name)
        for each in NAMES:
            await self.repeated_row(each)

    # ---- single devices ----

    async def patch(self, name):
        await self.set(name, self.random.choice(PATHS), next(self.numbers))

    async def unset(self, name):
        """It keeps away only a default that has reached the device."""
        await self.settle()
        if paths := [*self.model.defaults(name)]:
            await self.set(name, self.random.choice(paths), None)

    async def set(self, name, path, value):
        await self.send(name, desired=json.dumps(nested({path: value})))
        self.model.patch(name, path, value)

    async def reset(self, name):
        await self.send(name, reset_paths=[path := self.random.choice((*PATHS, "net"))])
        self.model.reset(name, path)

    async def move(self, name):
        value = self.random.choice(LABELS[label := self.random.choice([*LABELS])])
        await self.send(name, labels=json.dumps({label: value}))
        self.model.move(name, label, value)

    # ---- rollouts ----

    async def start(self, values, **plan):
        """Returns its name, or None if there have been enough."""
        if self.started == ROLLOUTS_MAX:
            return None
        await self.world.start(name := f"r{self.started}", nested(values), **PLAN, **plan)
        self.started += 1
        self.rollouts.append(name)
        return name

    async def group(self, _):
        label, value = chosen = self.random.choice([*GROUPS])
        if any(each[:2] == chosen for each in self.model.groups.values()):
            return
        defaults, is_staged = self.values(GROUPS[chosen]), self.random.random() < 0.3
        plan = {"selection": {"labels": {label: value}}, "canary_percent": 1 if is_staged else 100}
        if name := await self.start(defaults, standing=True, **plan):
            self.model.groups[name] = label, value, defaults
            if is_staged:
                await self.finish(name, "standing")
            self.start_workers()

    async def rollout(self, _):
        await self.settle()
        values = self.values(self.random.sample(PATHS, self.random.randint(1, 2)))
        is_contested = any(values.keys() & self.model.defaults(name) for name in NAMES)
        if all(self.model.devices[name].is_deleted for name in NAMES):
            return
        try:
            name = await self.start(values, canary_devices=2)
        except InvalidError:
            assert is_contested
            return
        if name:
            await self.finish(name, "done")
            self.model.roll_out(name, values)

    async def undo(self, _):
        if self.rollouts:
            self.rollouts.remove(name := self.random.choice(self.rollouts))
            self.stop_workers()
            await self.world.change(name, "undo")
            self.model.undo(name)
            self.start_workers()
            await self.finish(name, "undone")

    async def finish(self, name, state):
        for _ in range(100):
            if (found := await self.world.work(name, 1)).state == state:
                return
            await self.sync()
        raise AssertionError(f"{found} does not become {state}, after {self.story}")

    def start_workers(self):
        async def work(name):
            while True:
                with suppress(HoldfastError):
                    await self.world.work(name, 10 ** self.random.uniform(-1, 2))

        self.workers |= {
            it: asyncio.create_task(work(it)) for it in self.model.groups if it not in self.workers
        }

    def stop_workers(self):
        while self.workers:
            self.workers.popitem()[1].cancel()


def run(seed):
    """Counts the kinds of steps. Raises AssertionError."""

    async def perform():
        try:
            await (trial := Run(seed)).perform()
        finally:
            trial.stop_workers()
        counts.update(kind for kind, _ in trial.story)

    counts = Counter()
    try:
        counted_time.run(perform())
    except AssertionError as exc:
        exc.add_note(f"repeat with: python -m tests.property.settings_runs {seed} {seed + 1}")
        raise
    return counts


if __name__ == "__main__":
    seeds = range(*map(int, sys.argv[1:] or [300]))
    sys.stdout.write(f"{len(seeds)} seeds agree: {dict(sum(map(run, seeds), Counter()))}\n")
