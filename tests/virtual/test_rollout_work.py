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
from holdfast_node.rollouts.records import Records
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

    async def gets(self, name, value, within_s=60):
        async def has_it():
            return (await self.devices.get_desired(name)).get("tone") == value

        await until(has_it, f"{name} has the tone {value}", within_s)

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
async def test_a_group_rests_until_its_members_change_or_a_deadline_passes(cluster, work):
    async with Fleet(cluster) as fleet:
        await fleet.start("group", {"tone": 1}, labels={"site": "lamp-00"}, **GROUP)
        await fleet.gets(NAMES[0], 1)
        await asyncio.sleep(10)
        assert work.keys() - {"surveys"} == set(NAMES[:10])

        work.clear()
        for number in range(30):
            await fleet.devices.update(NAMES[0], reported={"battery": number})
            await fleet.move(NAMES[50], f"elsewhere-{number}")
            await asyncio.sleep(1)
        assert not work

        await fleet.move(NAMES[50], "lamp-00")
        await fleet.gets(NAMES[50], 1, within_s=1)
        await asyncio.sleep(10)
        assert work.keys() - {"surveys"} == {NAMES[50]}
        assert +Counter((await fleet.rollouts.get("group")).counts) == {"pending": 11}

        await fleet.move(NAMES[50], "elsewhere")
        await fleet.gets(NAMES[50], None, within_s=1)
        await asyncio.sleep(10)
        assert +Counter((await fleet.rollouts.get("group")).counts) == {"pending": 10}

        await fleet.devices.sync(NAMES[1])
        await asyncio.sleep(10)
        work.clear()
        await asyncio.sleep(8)
        assert not work
        assert "1 of 1 devices failed" in (await fleet.reaches("group", "aborted", within_s=40)).reason


@with_cluster()
async def test_joining_does_not_read_all_groups_for_each_device(cluster, monkeypatch):
    """Each node reads them once, and again when another group has started."""
    reads, read = [], Records._read_groups
    monkeypatch.setattr(Records, "_read_groups", lambda records: reads.append(1) or read(records))
    async with Fleet(cluster) as fleet:
        for number in range(2):
            await fleet.start(f"g{number}", {"tone": number}, labels={"site": f"lamp-0{number}"}, **GROUP)
            await fleet.gets(NAMES[10 * number], number)
            await asyncio.sleep(0.5)
        reads.clear()
        for number in range(10):
            await fleet.move(f"new-{number}", "lamp-01")
            await fleet.gets(f"new-{number}", 1)
        assert len(reads) <= 3

        reads.clear()
        await fleet.start("g2", {"tone": 2}, labels={"site": "lamp-02"}, **GROUP)
        await fleet.gets(NAMES[20], 2)
        assert reads


@with_cluster()
async def test_groups_share_a_watch_that_outlives_its_first_job_and_a_leader(cluster):
    async with Fleet(cluster) as fleet:
        for number in range(3):
            await fleet.start(f"g{number}", {"tone": number}, labels={"site": f"lamp-0{number}"}, **GROUP)
            await fleet.gets(NAMES[10 * number], number)
        await asyncio.sleep(5)
        nodes = (await cluster.ask("GetNamespaceFigures", name="fleet")).nodes
        assert sum(node.watches for node in nodes) == 6

        fleet.tasks["g0"].cancel()
        await fleet.move("new-1", "lamp-01")
        await fleet.gets("new-1", 1, within_s=5)
        await asyncio.sleep(5)
        cluster.nodes[3].kill()
        await fleet.move("new-2", "lamp-02")
        await fleet.gets("new-2", 2, within_s=10)


@with_cluster()
async def test_shards_judge_a_group_alone_unless_an_older_one_can_have_its_devices(cluster, work):
    async with Fleet(cluster) as fleet:
        await fleet.start("first", {"tone": 1}, labels={"site": "lamp-00"}, **GROUP)
        await fleet.start("by-model", {"hue": 1}, labels={"model": "none"}, **GROUP)
        await fleet.gets(NAMES[0], 1)

        async def reads_of_a_member(desired):
            work.clear()
            await fleet.rollouts.start("next", desired, labels={"site": "lamp-01"}, dry_run=True, **GROUP)
            return work[NAMES[10]]

        assert await reads_of_a_member({"tone": 2}) == 1
        assert await reads_of_a_member({"hue": 2}) == 2
