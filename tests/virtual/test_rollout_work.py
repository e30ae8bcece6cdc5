"""A rollout's work follows its own devices. Its job runs here against whole nodes."""

import asyncio
import json
from collections import Counter
from weakref import WeakValueDictionary

import msgspec
import pytest
from holdfast._shared.job_keys import DEFINITIONS, JOBS_NAMESPACE, STATES
from holdfast._shared.jobs.records import Job
from holdfast_node.rollouts import selecting, survey
from holdfast_node.rollouts.methods import Methods
from holdfast_worker.rollout import job
from holdfast_worker.rollout.search import Search
from holdfast_worker.run import Run

from tests.virtual.scenarios import with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow

NAMES = [f"lamp-{number:03}" for number in range(120)]
GROUP = {"standing": True, "canary": "100%", "soak": 5, "deadline": 20}


@pytest.fixture
def work(monkeypatch):
    """The `surveys` so far, and how often nodes have read each device for a rollout."""
    counts, document_in, serve = Counter(), survey.document_in, Methods.survey
    for module in (survey, selecting):
        monkeypatch.setattr(
            module, "document_in", lambda key, *more: counts.update([key.decode()]) or document_in(key, *more)
        )
    monkeypatch.setattr(Methods, "survey", lambda *given: counts.update(["surveys"]) or serve(*given))
    return counts


class Fleet:
    """Devices at sites of ten, and a stand-in for a worker."""

    def __init__(self, cluster):
        self.cluster, self.shared, self.tasks = cluster, WeakValueDictionary(), {}

    async def __aenter__(self):
        await self.cluster.create("fleet", hashed=True, shards=6, eviction="EVICTION_NOEVICT")
        self.client = await self.cluster.client("fleet")
        self.devices, self.rollouts = self.client.devices, self.client.rollouts
        await asyncio.gather(*(self.move(name, name[:7]) for name in NAMES))
        await asyncio.sleep(2)
        return self

    async def __aexit__(self, *_):
        for task in self.tasks.values():
            task.cancel()
        await asyncio.gather(*self.tasks.values(), return_exceptions=True)

    async def move(self, name, site):
        await self.devices.update(name, {"on": True}, labels={"site": site})

    async def start(self, name, desired, **plan):
        await self.rollouts.start(name, desired, **plan)
        jobs, client = await self.cluster.client(JOBS_NAMESPACE), await self.cluster.client("fleet")
        definition = msgspec.json.decode((await jobs.get(f"{DEFINITIONS}fleet/{name}")).value, type=Job)

        async def save(state):
            await jobs.put(f"{STATES}fleet/{name}", json.dumps(state))

        async def keep_working():
            run = Run(definition, client, store=save, shared=self.shared)
            await job.work(run)

        self.tasks[name] = asyncio.create_task(keep_working())

    async def reaches(self, name, state, within_s=60):
        async def has_reached():
            return (await self.rollouts.get(name)).state == state

        await until(has_reached, f"rollout {name} is {state}", within_s)
        return await self.rollouts.get(name)


@pytest.mark.parametrize("listed", [{"all_devices": True}, {"devices": NAMES}], ids=["selected", "listed"])
@with_cluster()
async def test_judging_the_canary_of_a_whole_fleet_reads_only_the_canary(cluster, work, listed, monkeypatch):
    monkeypatch.setattr(selecting, "LISTED_READS_MAX", len(NAMES) - 1)
    async with Fleet(cluster) as fleet:
        await fleet.start("bad", {"tone": 9}, canary=3, soak=1, deadline=3, **listed)
        await asyncio.sleep(2)
        canary = [each.name async for each in fleet.devices.list(where="desired/tone=9")]
        work.clear()
        for name in canary:
            await fleet.devices.sync(name)
        aborted = await fleet.reaches("bad", "aborted")

    assert work.keys() - {"surveys"} == set(canary)
    assert +Counter(aborted.counts) == {"failed": 3, "waiting": len(NAMES) - 3}


@with_cluster()
async def test_a_fast_rollout_searches_ahead_but_stays_within_its_stage(cluster, monkeypatch):
    looks, look = [], Search.looking_ahead
    monkeypatch.setattr(Search, "looking_ahead", lambda *given: looks.append(1) or look(*given))
    async with Fleet(cluster) as fleet:
        await asyncio.gather(*(fleet.move(f"more-{number}", "more") for number in range(700)))
        await fleet.start("fast", {"tone": 9}, all_devices=True, canary=780, rate=10_000)
        await asyncio.sleep(10)

        assert (await fleet.devices.count(where="desired/tone=9")).total == 780
    assert looks


@with_cluster()
async def test_a_change_that_stands_reads_each_member_once_and_then_needs_no_worker(cluster, work):
    async with Fleet(cluster) as fleet:
        await fleet.start("group", {"tone": 1}, labels={"site": "lamp-00"}, **GROUP)
        work.clear()
        await fleet.tasks["group"]

        del work["surveys"]
        assert work == dict.fromkeys(NAMES[:10], 1)
        assert {each.name async for each in fleet.devices.list(where="desired/tone=1")} == {*NAMES[:10]}
        assert +Counter((await fleet.reaches("group", "standing")).counts) == {"pending": 10}


@with_cluster()
async def test_shards_foresee_and_judge_the_canary_of_a_group_alone(cluster, work):
    async with Fleet(cluster) as fleet:
        await fleet.devices.update(NAMES[0], {"tone": 2})
        plan = GROUP | {"labels": {"site": "lamp-00"}, "canary": 2, "deadline": 3}
        work.clear()
        planned = await fleet.rollouts.start("bad", {"tone": 9}, dry_run=True, **plan)
        assert (work, +Counter(planned.counts)) == (
            dict.fromkeys(NAMES[:10], 1),
            {"waiting": 9, "overridden": 1},
        )

        await fleet.start("bad", {"tone": 9}, **plan)
        await asyncio.sleep(2)
        fetches, _ = [each.name async for each in fleet.devices.list(where="desired/tone=9")]
        await fleet.devices.sync(fetches)
        await fleet.reaches("bad", "aborted")

        assert [each.name async for each in fleet.devices.list(where="desired/tone=9")] == [fetches]
