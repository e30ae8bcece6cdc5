"""Mixes all ways to change a setting, and compares what simulated firmware runs with settings_model.py.

    python -m tests.property.settings_runs [FIRST END]

It compares after every step and one sync, and no worker runs then. A worker runs only within a step that
needs one: for the stages of a rollout, and for the undo of an ordinary one.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import random
import sys
from collections import Counter
from contextlib import asynccontextmanager, closing, suppress
from copy import deepcopy

import pytest
from holdfast._shared.documents import listing, methods
from holdfast.errors import InvalidError
from holdfast.v1 import cache_pb2, devices_pb2
from holdfast_cli.files.devices.formats import Formats, no_name
from holdfast_cli.files.devices.staging import Staging

from tests import counted_time
from tests.property.rollout_runs import World
from tests.property.settings_model import ALL, Change, Group, Model, laid, overlaps

NAMES = ("a", "b", "c", "d", "e")
FIELDS = ("tz", "net/mtu", "net/dns", "level")
GROUPS = {
    "fleet": {}, "oslo": {"site": "oslo"}, "rome": {"site": "rome"}, "lamps": {"kind": "lamp"},
    "oslo-lamps": {"site": "oslo", "kind": "lamp"},
}  # fmt: skip
LABELS = {"site": ("oslo", "oslo", "rome", "none"), "kind": ("lamp", "none")}
STEPS = {
    "new_row": 4, "repeated_row": 1, "late_row": 1, "deleted_row": 1, "refill": 0.5, "export": 1, "patch": 3,
    "unset": 2, "replace": 1, "reset": 3, "move": 4, "group": 5, "deletion": 0.7, "stages": 0.7, "canary": 2,
    "abort": 1, "rollout": 1, "undo": 2.5,
}  # fmt: skip
"""The weight of each kind of step."""
ROLLOUTS_MAX = 15
"""A document remembers no more."""
CANARY = 2
PLAN = {"soak_ms": 0, "deadline_ms": 3_600_000, "max_failures_percent": 100}


def nested(values):
    result = {}
    for path, value in values.items():
        outer, _, inner = path.partition("/")
        result[outer] = result.get(outer, {}) | {inner: value} if inner else value
    return json.dumps(result)


def has_rival(model, group):
    """Whether another group with its priority could give a device one of its fields."""
    return any(
        other is not group
        and other.priority() == group.priority()
        and other.labels | group.labels == group.labels | other.labels
        and any(overlaps(path, other.paths()) for path in group.paths())
        for other in model.groups.values()
    )


class Firmware:
    """Knows only `patch`, `full` and `point`, and reports all that it runs."""

    def __init__(self, name):
        self.name, self.runs, self.point = name, {}, ""

    async def sync(self, site):
        fields = {"since": self.point, "reported": nested(self.runs), "replace": True}
        answer = await site.write(devices_pb2.DevicesSyncRequest(device=self.name, **fields))
        self.point, runs = answer.point, {} if answer.full else self.runs
        for name, value in json.loads(answer.patch or "{}").items():
            if type(value) is dict:
                runs = {path: it for path, it in runs.items() if path != name}
                runs |= {f"{name}/{inner}": each for inner, each in value.items()}
            else:
                runs = laid(runs, {name: value})
        self.runs = {path: value for path, value in runs.items() if value is not None}


class InMemory:
    """The site of a run: the methods of a node over keys in memory."""

    def __init__(self):
        self.world = World()

    async def write(self, request):
        return await methods.write(self.world.keys, request)

    async def erase(self, name):
        await self.world.keys.ask(cache_pb2.Operation(key=name.encode(), delete={}))

    async def export(self):
        return (await listing.find(self.world.keys, devices_pb2.DevicesFindRequest(as_export=True))).exported

    async def rollouts(self, method, name, **fields):
        return await self.world.call(method, name, **fields)

    async def delete_group(self, name):
        return await self.world.groups("Delete", name=name)

    @asynccontextmanager
    async def worker(self, rollout):
        task = asyncio.create_task(self.world.work(rollout))
        try:
            yield
        finally:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task


class Run:
    """The steps of one seed. Every value is a new number, to show its origin.

    Attributes:
        table: by device, all versions of its row.
        undoable: the names of the rollouts that are not undone.
    """

    def __init__(self, seed, site):
        self.random, self.site, self.model = random.Random(seed), site, Model()
        self.table, self.firmware = {name: [] for name in NAMES}, {name: Firmware(name) for name in NAMES}
        self.numbers, self.started, self.undoable = itertools.count(1), 0, []
        self.ordinary, self.story, self.counts = set(), [], Counter()

    async def perform(self, steps=50):
        for name in NAMES:
            await self.new_row(name)
        await self.compare()
        for kind in self.random.choices([*STEPS], [*STEPS.values()], k=steps):
            await self.step(kind)

    async def step(self, kind):
        await getattr(self, kind)(self.random.choice(NAMES))
        await self.compare()

    def note(self, kind, *details):
        self.counts[kind] += 1
        self.story.append(" ".join(map(str, (kind, *details))))

    def check(self, holds, what):
        assert holds, "\n".join([f"{what}, after:", *self.story])

    async def sync(self, names=NAMES):
        for name in names:
            await self.firmware[name].sync(self.site)

    async def compare(self):
        """One sync must do. The second only reports."""
        for name in NAMES:
            self.model.end_trials(name)
        for _ in range(2):
            await self.sync()
            for name in NAMES:
                runs, expected = self.firmware[name].runs, self.model.settings(name)
                self.check(
                    runs == expected, f"the devices run other settings: {name} has {runs}, not {expected}"
                )

    async def send(self, name, **fields):
        await self.site.write(devices_pb2.DevicesUpdateRequest(device=name, **fields))

    def values(self, count):
        """Now and then `net` is a plain value."""
        paths = self.random.sample(FIELDS, count) + ["net"] * (self.random.random() < 0.12)
        return laid(*({path: next(self.numbers)} for path in paths))

    # ---- rows, refills and exports ----

    async def send_row(self, name, version, kind="row"):
        values, labels, is_live = self.table[name][version]
        self.note(kind, name, version, values, labels)
        row = {"version": version, "desired": nested(values), "live": is_live}
        await self.send(name, row=row, labels="" if labels is None else json.dumps(labels))
        self.model.row(name, version, values, labels, is_live)

    async def new_row(self, name):
        rows, labels = self.table[name], {label: self.random.choice(each) for label, each in LABELS.items()}
        labels = rows[-1][1] if rows and rows[-1][1] and self.random.random() < 0.6 else labels
        rows.append((self.values(self.random.choice((0, 1, 1, 2))), labels, True))
        await self.repeated_row(name)

    async def deleted_row(self, name):
        self.table[name].append(({}, None, False))
        await self.repeated_row(name)

    async def repeated_row(self, name):
        await self.send_row(name, len(self.table[name]) - 1)

    async def late_row(self, name):
        await self.send_row(name, self.random.randrange(len(self.table[name])))

    async def erase(self):
        for name in NAMES:
            await self.site.erase(name)
            self.model.reimport(name)

    async def refill(self, name):
        """A late row may get in first."""
        self.note("refill")
        await self.erase()
        self.model.devices.clear()
        await self.late_row(name)
        for each in NAMES:
            await self.repeated_row(each)

    async def export(self, _):
        """Imports an export into the emptied namespace, by the command's reader."""
        self.note("export")
        with closing(Staging("", self.note)) as staging:
            for line in await self.site.export():
                (entry,) = Formats(self.note).entries(json.loads(line), no_name)
                staging.add(entry, "")
            await self.erase()
            for _, request in staging:
                await self.site.write(request)

    # ---- single devices ----

    async def patch(self, name):
        *_, (path, value) = self.values(1).items()
        self.note("patch", name, path, value)
        await self.send(name, desired=nested({path: value}))
        self.model.patch(name, {path: value})

    async def unset(self, name):
        """It leaves no empty object without a default in it, for which the model has no notation."""
        path = self.random.choice((*FIELDS, "net"))
        path = path if overlaps(path, self.model.offered(name)) else path.partition("/")[0]
        self.note("unset", name, path)
        await self.send(name, desired=nested({path: None}))
        self.model.patch(name, {path: None})

    async def replace(self, name):
        self.note("replace", name, values := self.values(self.random.randint(1, 2)))
        await self.send(name, desired=nested(values), replace=True)
        self.model.replace(name, values)

    async def reset(self, name):
        self.note("reset", name, path := self.random.choice((*FIELDS, "net")))
        if path.startswith("net/") and self.model.own(name).get("net") is not None:
            with pytest.raises(InvalidError, match="reset all of"):
                await self.send(name, reset_paths=[path])
            return
        await self.send(name, reset_paths=[path])
        self.model.reset(name, path)

    async def move(self, name):
        value = self.random.choice(LABELS[label := self.random.choice([*LABELS])])
        self.note("move", name, label, value)
        await self.send(name, labels=json.dumps({label: value}))
        self.model.devices[name].labels[label] = value

    # ---- rollouts ----

    async def start(self, kind, name, values, may_refuse, **plan):
        """Returns False if it is refused, or there have been enough."""
        if self.started == ROLLOUTS_MAX:
            return False
        is_all = not plan.get("selection", {}).get("labels")
        details = name, values, plan.get("group", ""), plan.get("priority", "")
        try:
            plan = PLAN | plan | {"desired": nested(values)}
            await self.site.rollouts("Start", name, plan=plan, all_devices=is_all)
        except InvalidError as error:
            self.note("refusal", kind, *details)
            self.check(may_refuse or self.meets_a_stage(values), f"a start is refused: {error}")
            return False
        self.note(kind, *details)
        self.started += 1
        self.undoable.append(name)
        return True

    @property
    def changes(self):
        return {name: it for group in self.model.groups.values() for name, it in group.changes.items()}

    @property
    def paused(self):
        return {name: change for name, change in self.changes.items() if change.is_running}

    def meets_a_stage(self, values):
        return any(overlaps(path, change.values) for path in values for change in self.paused.values())

    async def until(self, holds, what):
        for _ in range(300):
            if await holds():
                return
            await asyncio.sleep(0.2)
        self.check(False, f"this does not happen: {what}")

    async def finish(self, name, state):
        async def has_ended():
            await self.sync()
            return (await self.site.rollouts("Get", name)).rollout.state == state

        async with self.site.worker(name):
            await self.until(has_ended, f"{name} is {state}")

    async def change(self, name, action):
        self.note(action, name)
        await self.site.rollouts("Change", name, action=f"ACTION_{action.upper()}")

    async def rollout(self, _):
        values = {path: next(self.numbers) for path in self.random.sample(FIELDS, self.random.randint(1, 2))}
        is_empty = all(device.is_deleted for device in self.model.devices.values())
        if await self.start(
            "rollout", name := f"r{next(self.numbers)}", values, is_empty, canary_devices=CANARY
        ):
            await self.finish(name, "done")
            self.model.roll_out(name, values)
            self.ordinary.add(name)

    async def undo(self, _):
        if self.undoable:
            await self.undo_rollout(self.random.choice(self.undoable))

    async def undo_rollout(self, name):
        self.undoable.remove(name)
        await self.change(name, "undo")
        if name in self.ordinary:
            await self.finish(name, "undone")
        self.model.undo(name)

    # ---- groups ----

    async def change_group(self, kind, **plan):
        """Starts a random change. Returns its name, the model's change, and what members would take of it."""
        chosen, priority = self.random.choice([*GROUPS]), self.random.randint(-1, 2)
        before, after, is_staged = self.model, deepcopy(self.model), "canary_devices" in plan
        old = after.groups.setdefault(chosen, Group(GROUPS[chosen], priority))
        removed = {path: None for path in old.values() if self.random.random() < 0.2}
        change = Change(laid(removed, self.values(self.random.randint(1, 2))))
        if is_staged and self.meets_a_stage(change.values):  # the result would depend on who is chosen
            return None, None, None
        if old.is_gone():
            after.revive(chosen)
            plan["priority"] = priority
            after.groups[chosen] = old if priority == old.priority() else Group(old.labels, priority)
        elif not is_staged and priority != old.priority() and self.random.random() < 0.5:
            plan["priority"] = change.priority = priority
        group, name = after.groups[chosen], f"r{next(self.numbers)}"
        given = {each: group.values(each).items() & before.settings(each).items() for each in NAMES}
        group.changes[name] = change
        members = [each for each in NAMES if group in after.groups_of(each)]
        taken = {
            (each, path)
            for each, (path, value) in itertools.product(members, change.values.items())
            if (path in dict(given[each]) if value is None else after.settings(each).get(path) == value)
        }
        may_refuse = has_rival(after, group) or (is_staged and members and not taken)
        plan |= {"standing": True, "group": chosen, "selection": {"labels": group.labels}}
        if not await self.start(kind, name, change.values, may_refuse, **plan):
            return None, None, None
        self.model = after
        self.undoable = [each for each in self.undoable if old is group or each not in old.changes]
        return name, change, taken

    async def group(self, _):
        await self.change_group("group", canary_percent=100)

    async def deletion(self, _):
        if names := [name for name, group in self.model.groups.items() if group.values()]:
            group = self.model.groups[chosen := self.random.choice(names)]
            if self.started < ROLLOUTS_MAX and not self.paused.keys() & group.changes:
                name = (await self.site.delete_group(chosen)).difference.rollout.name
                self.note("deletion", name, chosen)
                group.changes = {at: it for at, it in group.changes.items() if it.tried is None}
                group.changes[name] = Change(dict.fromkeys(ALL))
                self.started += 1
                self.undoable.append(name)

    async def stages(self, _):
        name, _, _ = await self.change_group("stages", canary_devices=1)
        if name:
            await self.finish(name, "standing")

    async def canary(self, _):
        """The worker dies in the first stage, when only some of the devices have fetched the change."""
        name, change, taken = await self.change_group("canary", canary_devices=CANARY, soak_ms=3_600_000)
        if not taken:
            return
        takers, chosen = {device for device, _ in taken}, []

        async def is_given():
            chosen[:] = [
                it.device for it in (await self.site.rollouts("Survey", name, outcomes=["pending"])).devices
            ]
            return len(chosen) >= min(CANARY, len(takers))

        async with self.site.worker(name):
            await self.until(is_given, f"{name} gives its first stage")
        self.check(len(chosen) <= CANARY and {*chosen} <= takers, f"the canary is {chosen} of {takers}")
        await self.sync(fetchers := self.random.sample(NAMES, self.random.randint(1, len(NAMES) - 1)))
        self.note("fetch", fetchers, "of", chosen)
        action = self.random.choice(("abort", "abort", "undo", "pause"))
        holders = chosen if action == "pause" else {*chosen} & {*fetchers}
        change.tried = {(device, path) for device, path in taken if device in holders}
        if action == "undo":
            await self.undo_rollout(name)
        else:
            await self.change(name, action)
        change.is_running = action == "pause"

    async def abort(self, _):
        """All devices of a paused stage have fetched it by now, and what stands stays. So nothing changes."""
        if names := [*self.paused] or [name for name, it in self.changes.items() if it.tried is None]:
            self.changes[name := self.random.choice(names)].is_running = False
            await self.change(name, "abort")


def run(seed):
    """Counts the kinds of steps. Raises AssertionError."""

    async def perform():
        await (trial := Run(seed, InMemory())).perform()
        return trial.counts

    try:
        return counted_time.run(perform())
    except Exception as exc:
        exc.add_note(f"repeat with: python -m tests.property.settings_runs {seed} {seed + 1}")
        raise


if __name__ == "__main__":
    seeds = range(*map(int, sys.argv[1:] or [300]))
    sys.stdout.write(f"{len(seeds)} seeds agree: {dict(sum(map(run, seeds), Counter()))}\n")
