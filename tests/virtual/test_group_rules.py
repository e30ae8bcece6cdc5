"""The placement group stores a namespace's groups, and every node and shard gets them."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace

import pytest
from holdfast._shared.documents.groups import GroupRule
from holdfast_node.devices.service import DevicesService
from holdfast_node.requests.call import Call

from tests.virtual.devices import SPACE
from tests.virtual.scenarios import with_cluster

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


def shards_at(services, number):
    shards = services[number]._core.local_replicas.shards.values()
    return [shard for shard in shards if shard.entry.namespace == SPACE]


def values_in(groups):
    return {each.name: json.loads(each.values) for each in groups.rules}


@with_cluster()
async def test_an_edit_at_any_node_is_in_every_leader_and_node_once_it_is_confirmed(cluster, services):
    await cluster.create(SPACE, cuts=[b"g", b"m"], eviction="EVICTION_NOEVICT")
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
