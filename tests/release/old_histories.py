"""Makes documents and standing rollouts by random histories: `python old_histories.py FIRST END`.

It runs with the code of 0.7.0, and with that release's `tests.property`. For each seed it prints a line with
the stored keys, and with what 0.7.0 then makes of some more steps.
"""

from __future__ import annotations

import json
import sys
from contextlib import suppress

from holdfast._shared.documents import layers, marks, methods, patches, rows
from holdfast._shared.documents.document import Document
from holdfast.errors import InvalidError
from holdfast.v1 import cache_pb2, devices_pb2

from tests import counted_time
from tests.property.settings_runs import LABELS, NAMES, PATHS, Run, nested

GROUPS = {
    ("site", "oslo"): ("tz", "net/mtu"), ("site", "rome"): ("tz",), ("site", "lima"): ("net/mtu",),
    ("kind", "lamp"): ("net/dns",), ("kind", "none"): ("tz",),
}  # fmt: skip
"""The last one overlaps with two others."""
STEPS, MEANWHILE = 20, 10


class History(Run):
    """active: the selection of each standing rollout that has not ended. story: all steps."""

    def __init__(self, seed):
        super().__init__(seed)
        self.active, self.ordinary = {}, []

    async def perform(self):
        for name in NAMES:
            await self.begin(name)
        steps = {
            self.new_row: 2, self.deleted_row: 0.3, self.patch: 2, self.unset: 1.5, self.reset: 1.5,
            self.move: 3, self.group: 5, self.replace: 2, self.abort: 1, self.delete_job: 0.3,
            self.rollout: 2.5, self.undo: 0.7,
        }  # fmt: skip
        for step in self.random.choices([*steps], [*steps.values()], k=STEPS):
            await step(name := self.random.choice(NAMES))
            self.story.append((step.__name__, name))
            await self.settle()
        await self.canary()
        stored = {"devices": await dump(self.world.keys), "jobs": await dump(self.world.jobs)}
        stored["now_ms"] = self.world.keys.now_ms
        stored |= {"story": self.story, "meanwhile": [await self.meanwhile() for _ in range(MEANWHILE)]}
        stored["outside"] = [name for name in NAMES if self.has_hidden_default_outside(name)]
        return stored | {"later": await self.later()}

    async def begin(self, name):
        """Some devices have a row, and some report values of their own, which become fallbacks."""
        if self.random.random() < 0.5:
            await self.new_row(name)
        else:
            labels = {label: self.random.choice(each) for label, each in LABELS.items()}
            await self.send(name, desired="{}", labels=json.dumps(labels))
        if self.random.random() < 0.5:
            await self.world.sync(name, nested(self.values(PATHS)))

    async def sync(self):
        for name in NAMES:
            settings = await methods.write(self.world.keys, devices_pb2.DevicesSyncRequest(device=name))
            await self.world.sync(name, json.loads(settings.patch))

    async def settle(self):
        for _ in range(2):
            for name in self.active:
                await self.world.work(name, 0.5)
        await self.sync()

    async def unset(self, name):
        await self.set(name, self.random.choice(PATHS), None)

    async def group(self, _, chosen=None, **stages):
        label, value = chosen = chosen or self.random.choice([*GROUPS])
        if chosen in self.active.values():
            return None
        paths = self.random.sample(GROUPS[chosen], self.random.randint(1, len(GROUPS[chosen])))
        plan = {"selection": {"labels": {label: value}}} | (stages or {"canary_percent": 100})
        with suppress(InvalidError):
            if name := await self.start(self.values(paths), standing=True, **plan):
                self.active[name] = chosen
                return name
        return None

    async def canary(self):
        """The group stays in its first stage, because no device answers."""
        if self.random.random() < 0.5 and (name := await self.group("", canary_devices=1)):
            await self.world.work(name, 0.5)
            if self.random.random() < 0.5:
                for device in NAMES:
                    await self.world.sync(device)

    async def abort(self, _):
        if not self.active:
            return None
        chosen = self.active.pop(name := self.random.choice([*self.active]))
        await self.world.change(name, "abort")
        await self.finish(name, "aborted")
        return chosen

    async def replace(self, _):
        if chosen := await self.abort(""):
            await self.group("", chosen)

    async def delete_job(self, _):
        if self.active:
            del self.active[name := self.random.choice([*self.active])]
            self.rollouts.remove(name)
            for part in ("jobs", "state"):
                await self.world.jobs.ask(
                    cache_pb2.Operation(key=f"v1/{part}/fleet/{name}".encode(), delete={})
                )

    async def rollout(self, _):
        values = self.values(self.random.sample(PATHS, self.random.randint(1, 2)))
        with suppress(InvalidError):
            if name := await self.start(values, canary_percent=100):
                self.ordinary.append(name)
                await self.finish(name, "done")

    async def undo(self, _):
        if self.rollouts:
            await self.take_back(self.random.choice(self.rollouts))

    async def take_back(self, name):
        self.rollouts.remove(name)
        self.active.pop(name, None)
        await self.world.change(name, "undo")
        await self.finish(name, "undone")

    async def finish(self, name, state):
        """It may abort instead, or go on waiting for a device that still reports a deleted value."""
        for _ in range(3):
            if (await self.world.work(name, 1)).state in (state, "aborted"):
                return
            await self.sync()

    async def meanwhile(self):
        """Returns a write for the time before the upgrade is finalized, and its outcome.

        A write that changes the device's groups, or which defaults apply, is left out and has no outcome.
        """
        name, path = self.random.choice(NAMES), self.random.choice(PATHS)
        if (undoable := [it for it in self.ordinary if it in self.rollouts]) and self.random.random() < 0.15:
            await self.take_back(rollout := self.random.choice(undoable))
            return {"undo": rollout}, {each: self.describe(each) for each in NAMES}
        document = self.document(name)
        own = patches.merged({}, document.values("desired"))
        for default in document.defaults():
            if default.applies or self.random.random() < 0.2:
                marks.restore(own, marks.Field(patches.path_of(default.path), 1, None))
        row = {"version": document.record.row_version + 1, "live": True}
        label = self.random.choice([*LABELS])
        fields = self.random.choice((
            {"desired": json.dumps(nested(self.values([path])))},
            {"desired": json.dumps(nested({path: None}))},
            {"reset_paths": [path]}, {"labels": json.dumps({label: self.random.choice(LABELS[label])})},
            {"row": row | {"desired": json.dumps(own | {"level": next(self.numbers)})}},
        ))  # fmt: skip
        keys, key = self.world.keys.store.keys, name.encode()
        stored, before = keys[key], self.deciders(name)
        await self.send(name, **fields)
        if self.deciders(name) == before:
            return fields | {"device": name}, {name: self.describe(name)}
        keys[key] = stored
        return fields | {"device": name}, None

    def document(self, name):
        value, revision, _ = self.world.keys.store.keys[name.encode()]
        return Document(name, value, revision, 0)

    def describe(self, name):
        return self.world.keys.store.keys[name.encode()].value.hex()

    def deciders(self, name):
        document = self.document(name)
        labels = {} if rows.is_deleted(document.record) else document.values("labels")
        groups = {chosen for chosen in self.active.values() if chosen in labels.items()}
        return groups, {each.path for each in document.defaults() if each.applies}

    def settings(self):
        return {name: self.document(name).values("desired") for name in NAMES}

    def has_hidden_default_outside(self, name):
        """Returns whether a rollout lies over the default of an aborted group that the device has left."""
        document = self.document(name)
        left = (it for it in document.record.marks if it.standing and not marks.has_labels(document, it))
        return any(layers.held_paths(document, it) != marks.paths_of(it) for it in left)

    async def forget_covered(self):
        """Today, the default of an aborted or deleted rollout does not return once an own value covers it."""
        for name in NAMES:
            document = self.document(name)
            for mark in document.record.marks:
                if mark.name not in self.active:
                    mark.covered = ""
            keys, value = self.world.keys.store.keys, document.encoded()
            keys[name.encode()] = keys[name.encode()]._replace(value=value)

    async def later(self):
        """Undoes all rollouts in any order, between resets. Returns each step with the settings after it."""
        steps = [("undo", name) for name in self.rollouts]
        steps += [("reset", self.random.choice(NAMES), self.random.choice(PATHS)) for _ in range(4)]
        self.random.shuffle(steps)
        rollouts = [await self.world.get(name) for name in self.active]
        self.active = {it.name: None for it in rollouts if it.state == "standing" or it.limit >= it.total}
        await self.forget_covered()
        await self.settle()
        outcomes = [(("sync", ""), self.settings())]
        for kind, name, *paths in steps:
            await (self.take_back(name) if kind == "undo" else self.send(name, reset_paths=paths))
            await self.settle()
            outcomes.append(((kind, name, *paths), self.settings()))
        return outcomes


async def dump(keys):
    page = (await keys.ask(cache_pb2.Operation(sequence=1, scan={"range": {}, "limit": 1000}))).page
    return [(item.key.decode(), item.value.hex(), item.revision) for item in page.items]


if __name__ == "__main__":
    for seed in range(*map(int, sys.argv[1:])):

        async def perform(seed=seed):
            return await History(seed).perform()

        sys.stdout.write(json.dumps(counted_time.run(perform())) + "\n")
        sys.stdout.flush()
