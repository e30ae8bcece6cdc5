"""What 0.7.0 has stored by random histories keeps its settings through the upgrade.

    python -m tests.release.test_old_marks FIRST END

The judge is 0.7.0 itself, which takes the same later steps in old_histories.py.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from holdfast._fake_store import Record
from holdfast._shared.documents import composing, gate, marks, methods, patches
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.groups import NO_GROUPS
from holdfast.errors import BusyError
from holdfast.v1.device_record_pb2 import OldMark
from holdfast.v1.devices_pb2 import DevicesGetRequest, DevicesUpdateRequest
from holdfast_chaos.cluster import releases
from holdfast_node.jobs.listing import read_jobs
from holdfast_node.rollouts import old_jobs

from tests import counted_time
from tests.property.rollout_runs import World
from tests.release import released

pytestmark = pytest.mark.slow

RELEASE, SEEDS = "0.7.0", 12
NOTES = (3, 6)
"""The holders that only say what the device has yet to fetch or confirm."""


def histories(first, end):
    with tempfile.TemporaryDirectory() as folder:
        code = Path(folder, "code")
        releases.unpack(RELEASE, code, ["tests/__init__.py", "tests/counted_time.py", "tests/property"])
        paths = os.pathsep.join((str(code), released.environment(RELEASE)["PYTHONPATH"]))
        command = [sys.executable, "-P", Path(__file__).with_name("old_histories.py"), str(first), str(end)]
        output = subprocess.check_output(command, env=os.environ | {"PYTHONPATH": paths})
    return [*map(json.loads, output.splitlines())]


def values_in(settings):
    return {path: value for path, value in patches.fields(settings).items() if value != {}}


def as_070_reads(value):
    """The settings, and for each mark its defaults, or who holds its fields and what they replace."""
    document, layers = Document("", value, 2**40, 0), []
    assert not document.record.HasField("inheritance")
    below = document.values("desired")
    for mark in reversed(document.record.marks):
        assert not mark.group
        fields = [it for it in marks.fields_of(mark) if it.holder not in NOTES]
        held = [it for it in fields if it.holder == marks.Holder.ROLLOUT]
        covered = json.loads(OldMark.FromString(mark.SerializeToString()).covered or "[]")
        values = {tuple(path): it for path, it in covered} | {
            it.path: patches.at(below, it.path) for it in held
        }
        by_hand = {it.path for it in fields if it.holder == marks.Holder.HAND}
        layers.append((mark.name, mark.standing, mark.withdrawn, values, by_hand))
        for field in held:
            marks.restore(below, field)
        if not mark.standing:
            layers.append({it.path: it.predecessor for it in held})
    return values_in(document.values("desired")), layers


class Upgrade:
    def __init__(self, history):
        self.history, self.world = history, World()
        for keys, items in ((self.world.keys, history["devices"]), (self.world.jobs, history["jobs"])):
            keys.store.keys = {key.encode(): Record(bytes.fromhex(it), at, 0) for key, it, at in items}
            keys.store.revision = max((at for _, _, at in items), default=0)
        self.names = [name for name, _, _ in history["devices"]]

    def stored(self, name):
        return self.world.keys.store.keys[name.encode()].value

    async def perform(self):
        world = self.world
        await asyncio.sleep((self.history["now_ms"] - world.keys.now_ms) / 1000)
        records = old_jobs.standing_in((await read_jobs(world.jobs)).entries)
        world.group_store.groups = NO_GROUPS
        world.keys.old_groups = lambda: old_jobs.groups_of([*filter(old_jobs.is_serving, records)])
        for write, documents in self.history["meanwhile"]:
            await self.meanwhile(write, documents)
        world.group_store.groups = old_jobs.groups_of(records)
        names = self.names
        for step, settings in self.history["later"]:
            await self.later(*step)
            for name in names:
                assert await self.sync(name, settings[name]) == values_in(settings[name]), (name, step)
            # Today, a group's default never returns to a device that has left the group.
            names = [name for name in names if name not in self.history["outside"]]

    async def meanwhile(self, write, documents):
        if "undo" in write:
            await self.later("undo", write["undo"])
        elif documents is not None:
            await methods.write(self.world.keys, DevicesUpdateRequest(**write))
        else:
            with pytest.raises(BusyError, match="--finalize") as refusal:
                await methods.write(self.world.keys, DevicesUpdateRequest(**write))
            assert refusal.value.field == gate.FIELD
        for name, value in (documents or {}).items():
            assert as_070_reads(self.stored(name)) == as_070_reads(bytes.fromhex(value)), (name, write)

    async def later(self, kind, name, *paths):
        if kind == "reset":
            await methods.write(self.world.keys, DevicesUpdateRequest(device=name, reset_paths=paths))
        elif kind == "undo":
            await self.world.change(name, "undo")
            await self.world.work(name, 1)

    async def sync(self, name, expected):
        """Today, the undo of a default can also restore the report from before an ordinary rollout."""
        await self.world.sync(name, settings := await self.world.sync(name))
        shown = await methods.get(self.world.keys, DevicesGetRequest(device=name))
        fallbacks = map(patches.path_of, shown.document.fallbacks)
        more = [path for path in fallbacks if patches.at(expected, path) is None]
        return values_in(composing.without(settings, more))


def compare(history):
    async def perform():
        await Upgrade(history).perform()

    counted_time.run(perform())


def test_devices_get_the_settings_that_the_release_gives_them():
    """Until the adoption, exactly the writes are refused that change groups or uncover or cover defaults."""
    released.require(RELEASE)
    for history in histories(0, SEEDS):
        compare(history)


if __name__ == "__main__":
    for each in (made := histories(*sys.argv[1:])):
        compare(each)
    sys.stdout.write(f"{len(made)} histories agree\n")
