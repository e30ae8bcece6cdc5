"""Settings whose truth is elsewhere: a miss clears nothing, and an older row never replaces a newer one."""

from __future__ import annotations

import asyncio
import json
import random

import pytest

from tests.virtual.devices import SPACE, call, fleet
from tests.virtual.scenarios import SEED, with_cluster

pytestmark = pytest.mark.slow


class Firmware:
    """Knows only `patch`, `full` and `point`, as every release has documented them."""

    def __init__(self, name):
        self.name, self.settings, self.point = name, {"factory": 1}, ""

    def apply(self, response):
        merged = ({} if response.full else self.settings) | json.loads(response.patch or "{}")
        self.settings = {name: value for name, value in merged.items() if value is not None}
        self.point = response.point

    async def refresh(self, stub):
        """Watches, and then syncs twice. Returns its settings."""
        watch = call(stub, "Watch", self.name, since=self.point)
        self.apply(await watch.read())
        watch.cancel()
        for _ in range(2):
            self.apply(await call(stub, "Sync", self.name, since=self.point, reported='{"up":true}'))
        return self.settings


@with_cluster(1)
async def test_a_device_keeps_its_settings_until_the_cluster_has_some(cluster):
    client, stub, lamp = await fleet(cluster), cluster.stubs(1).devices, Firmware("lamp")
    assert await lamp.refresh(stub) == {"factory": 1}
    await call(stub, "Update", "lamp", desired='{"mode":"eco"}')
    assert await lamp.refresh(stub) == {"mode": "eco"}

    await client.delete("lamp")
    assert await lamp.refresh(stub) == {"mode": "eco"}
    await call(stub, "Update", "lamp", desired='{"other":null}', labels='{"site":"oslo"}')
    assert await lamp.refresh(stub) == {"mode": "eco"}

    await call(stub, "Update", "lamp", desired="{}", replace=True)
    assert await lamp.refresh(stub) == {}


@with_cluster(4)
async def test_a_deleted_device_drops_its_settings_at_any_node_and_leaves_no_key(cluster):
    """One node has no replica. The answer to each first sync is lost."""
    client, lamps = (
        await fleet(cluster),
        {cluster.stubs(n).devices: Firmware(f"lamp-{n}") for n in cluster.nodes},
    )
    for stub, lamp in lamps.items():
        await call(stub, "Update", lamp.name, desired='{"mode":"eco"}')
        await lamp.refresh(stub)
        await call(stub, "Delete", lamp.name)
    (shard,) = await cluster.shards(SPACE)
    await cluster.carry_out("SplitShard", group=shard.group, place=b"\x80")

    assert [item async for item in client.scan()] == []
    for stub, lamp in lamps.items():
        await call(stub, "Sync", lamp.name, since=lamp.point)
        assert await lamp.refresh(stub) == {}


def row(version, settings):
    return {"version": version, "desired": json.dumps(settings)}


@with_cluster()
async def test_rows_that_race_end_with_the_newest_and_a_deleted_row_stays_deleted(cluster):
    await fleet(cluster)
    stubs, lamp = [cluster.stubs(node).devices for node in cluster.nodes], Firmware("lamp")
    await call(stubs[0], "Update", "gone", row=row(2, {}))
    versions = random.Random(SEED).sample(range(12), 12)

    await asyncio.gather(*(call(stubs[n % 3], "Update", "lamp", row=row(n, {f"v{n}": n})) for n in versions))
    late = await call(stubs[1], "Update", "gone", row=row(1, {"mode": "eco"}))

    assert await lamp.refresh(stubs[0]) == {"v11": 11}
    assert (await call(stubs[2], "Get", "lamp")).document.row_version == 11
    assert late.superseded
    assert await Firmware("gone").refresh(stubs[0]) == {}


@with_cluster(1)
async def test_reports_do_not_push_the_changes_of_settings_out_of_the_history(cluster):
    devices, stub = (await fleet(cluster)).devices, cluster.stubs(1).devices
    for level in (1, 2):
        await devices.update("lamp", {"level": level})
    await asyncio.gather(*(devices.update("lamp", reported={"uptime": number}) for number in range(1050)))

    found = await call(stub, "History", "lamp", section="desired")

    assert [(change.previous, change.value) for change in found.changes] == [("1", "2"), ("null", "1")]
