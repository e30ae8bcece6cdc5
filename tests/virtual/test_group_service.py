"""The service Groups on whole nodes, without a worker."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from contextlib import aclosing

import holdfast
import pytest
from holdfast._admin.clients import call_devices
from holdfast._shared.job_keys import JOBS_NAMESPACE, PARTS
from holdfast.groups import Group
from holdfast.v1 import backup_pb2
from holdfast.v1.backup_pb2_grpc import BackupStub
from holdfast.v1.devices_pb2 import DevicesGetRequest
from holdfast_node.rollouts import survey, sweeps
from holdfast_node.rollouts.records import Records

from tests.virtual.scenarios import NOTED_S, nodes_of, paused, with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow


async def fleet_of(cluster, count):
    """Returns a client of devices at sites of two."""
    await cluster.create("fleet", hashed=True, shards=3, eviction="EVICTION_NOEVICT")
    client = await cluster.client("fleet")
    for number in range(count):
        site = f"site{number // 2:02}"
        await client.devices.update(f"{site}-{number}", {"on": True}, labels={"site": site})
    await asyncio.sleep(2)
    return client


def counting(monkeypatch, owner, method, counts):
    proceed = getattr(owner, method)
    monkeypatch.setattr(owner, method, lambda *given: counts.update([method]) or proceed(*given))


@with_cluster()
async def test_a_change_whose_job_is_deleted_is_aborted_and_resting_groups_cost_nothing(cluster, monkeypatch):
    client, jobs = await fleet_of(cluster, 2), await cluster.client(JOBS_NAMESPACE)
    await client.rollouts.start("stands", {"pin": 1}, all_devices=True, standing=True, canary="100%")
    await client.rollouts.start("tried", {"tz": "CET"}, all_devices=True, standing=True)

    async def is_aborted():
        return (await client.groups.get("stands")).candidates[0].aborted

    await asyncio.sleep(10)
    assert not await is_aborted()
    for key in (f"{part}fleet/{name}" for part in PARTS for name in ("stands", "tried")):
        await jobs.delete(key)
    await until(is_aborted, "the change is aborted", 5)

    counting(monkeypatch, Records, "__init__", counts := Counter())
    await asyncio.sleep(30)
    assert not counts
    assert (await client.devices.sync("site00-0")).patch == {"on": True, "pin": 1}


@pytest.mark.parametrize("by", ["labels", "prefix"])
@with_cluster()
async def test_a_file_reads_the_jobs_once_and_each_member_once(cluster, monkeypatch, by):
    """No index serves a prefix where keys are hashed, so one pass over the fleet serves all such groups."""
    client, counts = await fleet_of(cluster, 100), Counter()
    sites = [f"site{number:02}" for number in range(40)]
    groups = [Group(it, {"tz": it}, **{by: {"site": it} if by == "labels" else it}) for it in sites]
    counting(monkeypatch, Records, "read", counts)
    counting(monkeypatch, survey, "document_in", counts)
    counting(monkeypatch, sweeps, "visit_fleet", counts)

    differences = await client.groups.apply(groups, canary="100%")

    assert [each.rollout.total for each in differences] == [2] * 40
    assert counts == {"read": 1, **({"document_in": 80} if by == "labels" else {"visit_fleet": 1})}
    assert (await client.devices.sync("site39-79")).patch == {"on": True, "tz": "site39"}


@with_cluster()
async def test_groups_that_start_at_once_do_not_start_over_for_each_other(cluster, monkeypatch):
    client, counts = await fleet_of(cluster, 80), Counter()
    counting(monkeypatch, Records, "read", counts)
    counting(monkeypatch, survey, "document_in", counts)

    def start(site):
        return client.rollouts.start(site, {"tz": site}, labels={"site": site}, standing=True, canary="100%")

    await asyncio.gather(*(start(f"site{number:02}") for number in range(40)))

    assert len(await client.groups.list()) == 40
    assert counts["document_in"] == 80
    assert counts["read"] <= 3 * 40


@with_cluster()
async def test_a_node_that_starts_without_the_placement_group_obeys_its_shards_groups(cluster):
    await cluster.create("fleet", replicas=1, eviction="EVICTION_NOEVICT")
    client, node = (
        await cluster.client("fleet"),
        cluster.nodes[nodes_of((await cluster.shards("fleet"))[0])[0]],
    )
    for name in ("fetches", "watches", "syncs"):
        await client.devices.update(name, {"on": True})
    await client.rollouts.start("all", {"tz": "CET"}, all_devices=True, standing=True, canary="100%")
    await asyncio.sleep(NOTED_S)

    with paused(*cluster.others(node.number)):
        node.kill()
        node.start()
        await asyncio.sleep(5)
        alone = await cluster.client("fleet", endpoints=node.spec.address)
        wanted = {"on": True, "tz": "CET"}
        assert (await alone.devices.sync("syncs")).patch == wanted
        await alone.devices.update("new", {"on": True})
        assert await alone.devices.get_desired("new") == wanted
        fetched = await call_devices(alone, DevicesGetRequest(device="fetches", fetch=True))
        assert json.loads(fetched.document.desired.json) == wanted
        async with aclosing(alone.devices.watch("watches")) as changes:
            assert (await anext(changes)).patch == wanted


@with_cluster()
async def test_groups_cannot_be_edited_during_a_restore(cluster):
    client = await fleet_of(cluster, 2)
    await client.rollouts.start("stands", {"pin": 1}, all_devices=True, standing=True, canary="100%")
    await client.rollouts.start("tried", {"tz": "CET"}, all_devices=True, standing=True)
    before, backup = await client.groups.list(), BackupStub(cluster.stubs(1).channel)
    await backup.BeginRestore(backup_pb2.BeginRestoreRequest(id=1, namespaces=["fleet"]))

    for edit in (
        lambda: client.groups.apply([Group("site", {"a": 1}, prefix="site")], canary="100%", timeout_s=3),
        lambda: client.rollouts.undo("stands", timeout_s=3),
        lambda: client.rollouts.abort("tried", timeout_s=3),
    ):
        with pytest.raises(holdfast.HoldfastError, match="restore"):
            await edit()
    await backup.EndRestore(backup_pb2.EndRestoreRequest(id=1, abort=True))

    assert await client.groups.list() == before
    assert [each.name for each in await client.rollouts.list()] == ["stands", "tried"]
    await client.groups.apply([Group("site", {"a": 2}, prefix="site")], canary="100%")
    assert (await client.devices.sync("site00-0")).patch["a"] == 2
