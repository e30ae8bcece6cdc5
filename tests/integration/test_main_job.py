"""What Holdfast is for, on three real nodes: a backend changes settings, and devices come to run them."""

from __future__ import annotations

import asyncio
import json

import holdfast
from holdfast.v1.devices_pb2 import DevicesGetRequest
from holdfast.v1.devices_pb2_grpc import DevicesStub

from tests.integration.process_cluster import running, verified
from tests.integration.secured_cluster import command
from tests.waiting import waiting_until

DEVICES = [f"lamp-{number}" for number in range(10)]
STEPS, KILLED_AT = 20, 8
LAST_SETTINGS = {"level": STEPS, **{f"step-{step}": True for step in range(1, STEPS + 1)}}
"""Each update adds a field of its own, so a lost one leaves a gap."""


async def change(backend, device, kill_leader):
    for step in range(1, STEPS + 1):
        if (device, step) == (DEVICES[0], KILLED_AT):
            kill_leader()  # the calls of the other devices are under way
        await backend.devices.update(device, {"level": step, f"step-{step}": True})


async def follow(gateway, device):
    """Syncs as firmware does, until it runs the last settings and has reported them."""
    settings, point = {}, None
    while settings.get("level") != STEPS:
        changes = await gateway.devices.sync(device, since=point, reported=settings)
        newer, point = changes.applied_to(settings), changes.point
        assert newer.get("level", 0) >= settings.get("level", 0)
        settings = newer
    await gateway.devices.sync(device, since=point, reported=settings)
    return settings


async def run_fleet(endpoints, kill_leader):
    options = {"namespace": "fleet", "timeout_s": 60}
    async with (
        waiting_until("every device runs the last settings", 200),
        holdfast.connect(endpoints, **options) as backend,
        holdfast.connect(endpoints, **options) as gateway,
        asyncio.TaskGroup() as tasks,
    ):
        for device in DEVICES:
            tasks.create_task(change(backend, device, kill_leader))
        return await asyncio.gather(*(follow(gateway, device) for device in DEVICES))


def test_devices_get_every_change_although_their_leader_is_killed(tmp_path):
    """No call fails. The killed node catches up, and a generated stub reads the same documents from it."""
    with running(tmp_path) as cluster:
        command(cluster, "namespace create fleet --hashed --shards 1 --noevict")
        (shard,) = command(cluster, "shard list -n fleet")
        leader = cluster.leader(shard["shard"])

        running_settings = asyncio.run(run_fleet(cluster.endpoints, leader.kill))

        assert not leader.is_running()
        assert running_settings == [LAST_SETTINGS] * len(DEVICES)
        cluster.start()
        verified(cluster)
        with leader.channel() as channel:
            for device in DEVICES:
                request = DevicesGetRequest(namespace="fleet", device=device)
                document = DevicesStub(channel).Get(request, timeout=60).document
                assert (
                    json.loads(document.desired.json) == json.loads(document.reported.json) == LAST_SETTINGS
                )
