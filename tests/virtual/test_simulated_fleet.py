"""The simulated devices of `holdfast dev --fleet` behave as the tutorial says."""

import asyncio

import pytest
from holdfast_cli.tools.fleet.fleet import Fleet, Plan

from tests.virtual.devices import SPACE
from tests.virtual.scenarios import with_cluster

pytestmark = pytest.mark.slow

BAD, GOOD = {"firmware": "2.6.0"}, {"firmware": "3.0.0"}
PLAN = Plan(devices=20, offline=0.5, watching=10, rate=5, changes=0, bad=BAD)


@with_cluster(1)
async def test_every_device_that_hangs_confirms_a_good_value_within_the_deadline(cluster):
    """Half of the fleet is offline at any time, but none of the devices that have taken the bad value."""
    await cluster.create(SPACE, hashed=True, replicas=1, eviction="EVICTION_NOEVICT")
    devices = (await cluster.client(SPACE)).devices
    fleet = Fleet(devices, PLAN)
    await fleet.join()
    names = [device.name async for device in devices.list()]
    living = asyncio.create_task(fleet.live(None))
    for name in names:
        await devices.update(name, BAD)
    await asyncio.sleep(30)
    hanging = fleet.stats()["hanging"]

    for name in names:
        await devices.update(name, GOOD)
    await asyncio.sleep(10)

    cured = [device async for device in devices.list() if device.reported["firmware"] == GOOD["firmware"]]
    assert len(cured) >= hanging >= 10
    assert fleet.stats()["hanging"] == 0
    living.cancel()
