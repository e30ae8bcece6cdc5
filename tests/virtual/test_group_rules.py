"""The placement group stores a namespace's groups, and every node and shard gets them."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace

import holdfast
import pytest
from holdfast._shared.documents.groups import GroupChange, GroupRule, State
from holdfast_node.devices.service import DevicesService
from holdfast_node.node.node import NodeCore
from holdfast_node.requests.call import Call
from holdfast_node.shard.writes import Writes

from tests.virtual.devices import SPACE
from tests.virtual.scenarios import nodes_of, outside, paused, with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def services(monkeypatch):
    """The Devices service of each node's latest process, by node id."""
    found, construct = {}, DevicesService.__init__

    def noted(self, context, *others):
        construct(self, context, *others)
        found[context.node] = self

    monkeypatch.setattr(DevicesService, "__init__", noted)
    return found


def rule(name, **values):
    return GroupRule(name, prefix=f"{name}-", values=json.dumps(values))


async def at_node(cluster, services, number, act):
    """Runs `act` with a GroupStore on the loop of a node."""
    service, outcomes = services[number], []

    async def work():
        own = service.own_store(SPACE).call
        return await act(service.group_store(SPACE, Call(own.caller, own.began, 20)))

    cluster.nodes[number].loop.call_soon(lambda: service.in_task(work(), outcomes.append))
    while not outcomes:  # noqa: ASYNC110 - the loops of two machines share no event
        await asyncio.sleep(0.005)
    if isinstance(outcomes[0], Exception):
        raise outcomes[0]
    return outcomes[0]


async def store_rules(cluster, services, rules, number=1):
    async def edit(store):
        assert await store.write(rules)
        await store.confirm()

    await at_node(cluster, services, number, edit)


async def fleet(cluster, *cuts, **settings):
    await cluster.create(SPACE, cuts=cuts, eviction="EVICTION_NOEVICT", **settings)
    return await cluster.client(SPACE)


def shards_at(services, number):
    shards = services[number]._core.local_replicas.shards.values()
    return [shard for shard in shards if shard.entry.namespace == SPACE]


def values_in(groups):
    return {each.name: json.loads(each.values) for each in groups.rules}


@with_cluster()
async def test_an_edit_at_any_node_is_in_every_leader_and_node_once_it_is_confirmed(cluster, services):
    await fleet(cluster, b"g", b"m")
    wanted = {}
    for number in (1, 2, 3):

        async def edit(store, name=f"site{number}"):
            assert (await store.read()).is_adopted
            assert await store.write([rule(name, level=1)])
            assert not await store.write([rule(name, level=2)])
            assert await store.write([replace((await store.read()).by_name[name], values='{"level":3}')])
            await store.confirm()

        await at_node(cluster, services, number, edit)

        wanted[f"site{number}"] = {"level": 3}
        leaders = [each for at in (1, 2, 3) for each in shards_at(services, at) if each.is_leader]
        assert [values_in(each.state.groups) for each in leaders] == [wanted] * 3
        assert [values_in(each._core.groups.of(SPACE)) for each in services.values()] == [wanted] * 3
    await cluster.verify()


@with_cluster(4)
async def test_all_shards_end_with_the_rules_after_kills_plans_and_a_restart(cluster, services):
    await fleet(cluster, b"m")
    wanted, is_over = {}, False

    async def keep_editing():
        while not is_over:
            name, number = f"g{len(wanted)}", 1 + len(wanted) % 2
            try:
                await at_node(
                    cluster, services, number, lambda store, name=name: store.write([rule(name, a=1)])
                )
                wanted[name] = {"a": 1}
            except holdfast.HoldfastError as failure:
                if not failure.is_retryable:
                    raise
            await asyncio.sleep(0.02)

    editing = asyncio.ensure_future(keep_editing())
    await cluster.carry_out("SplitShard", group=(await cluster.shards(SPACE))[0].group, key=b"g")
    for number in (3, 4):
        placement = (await cluster.ask("GetMap")).placement
        for group in (placement, *await cluster.shards(SPACE)):
            if number in nodes_of(group):
                await cluster.lead(number, group.group)
        cluster.nodes[number].lose_power()
        await asyncio.sleep(3)
        cluster.nodes[number].start()
        await cluster.nodes[number].ready()
    left, right, last = await cluster.shards(SPACE)
    await cluster.carry_out("MergeShards", group=left.group, other=right.group)
    for moved in (last, (await cluster.ask("GetMap")).placement):
        await cluster.carry_out(
            "MoveShard", group=moved.group, from_node=nodes_of(moved)[0], to_node=outside(moved)
        )
    is_over = True
    await editing
    await at_node(cluster, services, 1, lambda store: store.confirm())
    await cluster.verify()
    for node in cluster.nodes.values():
        await node.stop()
    await cluster.start()
    await cluster.verify()

    assert len(wanted) > 100
    assert values_in(await at_node(cluster, services, 2, lambda store: store.read())) == wanted
    for number, service in services.items():
        copy = service._core.groups.of(SPACE)
        assert values_in(copy) == wanted
        assert all(each.state.groups is copy for each in shards_at(services, number))


@with_cluster()
async def test_a_queued_write_is_computed_again_behind_newer_groups(cluster, services, monkeypatch):
    client = await fleet(cluster)
    with monkeypatch.context() as held:
        held.setattr(Writes, "_pack", lambda _: [])
        update = asyncio.ensure_future(client.devices.update("oslo-1", {"level": 1}))
        replicas = [each for number in services for each in shards_at(services, number)]
        await until(lambda: any(each.stats().queue_operations for each in replicas), "the write is queued")
        await store_rules(cluster, services, [rule("oslo", tz="CET")])
    for replica in replicas:
        cluster.nodes[replica.node].loop.call_soon(replica.request_turn)
    await update

    assert (await client.devices.get("oslo-1")).desired == {"level": 1, "tz": "CET"}


@with_cluster()
async def test_a_new_leader_whose_node_has_missed_an_edit_obeys_it(cluster, services, monkeypatch):
    client = await fleet(cluster)
    (shard,) = await cluster.shards(SPACE)
    await cluster.lead(1, shard.group)
    monkeypatch.setattr(services[3]._core, "update_groups", lambda *_: None)
    await store_rules(cluster, services, [rule("oslo", tz="CET")])

    await cluster.lead(3, shard.group)
    await client.devices.update("oslo-1", {"level": 1})

    assert (await client.devices.get("oslo-1")).desired == {"level": 1, "tz": "CET"}


@with_cluster()
async def test_an_edit_is_not_confirmed_while_a_shard_is_down_which_gets_it_later(cluster, services):
    client = await fleet(cluster, replicas=1)
    (down,) = nodes_of((await cluster.shards(SPACE))[0])
    other = cluster.others(down)[0].number
    await cluster.lead(other, (await cluster.ask("GetMap")).placement.group)

    with paused(cluster.nodes[down]), pytest.raises(holdfast.UnknownOutcomeError, match="not confirmed"):
        await store_rules(cluster, services, [rule("oslo", tz="CET")], other)
    await at_node(cluster, services, other, lambda store: store.confirm())

    await client.devices.update("oslo-1", {"level": 1})
    assert (await client.devices.get("oslo-1")).desired == {"level": 1, "tz": "CET"}


@with_cluster(1, settings='[[namespaces]]\nname = "fleet"\neviction = "noevict"', is_started=False)
async def test_a_new_cluster_writes_no_device_before_its_shard_has_groups(cluster, services, monkeypatch):
    with monkeypatch.context() as deaf:
        deaf.setattr(NodeCore, "update_groups", lambda *_: None)
        cluster.nodes[1].start(init=True)
        await cluster.nodes[1].ready()
        client = await cluster.client(SPACE)
        update = asyncio.ensure_future(client.devices.update("lamp", {"level": 1}))
        await asyncio.sleep(0.5)
        assert not update.done()

    await update
    assert shards_at(services, 1)[0].state.groups.is_adopted


@with_cluster()
async def test_the_largest_groups_are_spread_and_replaced_and_then_cost_nothing(
    cluster, services, monkeypatch
):
    await fleet(cluster, b"m")
    await store_rules(cluster, services, [rule(f"g{number}", text="a" * 1850) for number in range(1000)])
    change = GroupChange(1, "change", json.dumps({"text": "b" * 1850}), State.STANDING)
    stored = await at_node(cluster, services, 2, lambda store: store.read())
    await store_rules(cluster, services, [each.with_change(change) for each in stored.rules], 2)
    await cluster.verify()
    replicas = [each for number in services for each in shards_at(services, number)]
    for replica in replicas:
        assert [each.present_values for each in replica.groups.rules] == [{"text": "b" * 1850}] * 1000

    sent = []
    update = NodeCore.update_groups
    monkeypatch.setattr(NodeCore, "update_groups", lambda *given: (sent.append(given[1]), update(*given)))
    applied = [each.group.applied_index for each in replicas]
    await cluster.create("other")
    await asyncio.sleep(10)

    assert set(sent) == {"other"}
    assert [each.group.applied_index for each in replicas] == applied
