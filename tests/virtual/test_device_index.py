"""The index of devices in whole clusters: its answers, its setting and its memory."""

import asyncio
import random
from collections import Counter

import holdfast
import pytest
from holdfast._shared.documents.search import Tally
from holdfast.v1 import backup_pb2, devices_pb2
from holdfast.v1.backup_pb2_grpc import BackupStub
from holdfast.v1.devices_pb2_grpc import DevicesStub
from holdfast_node.cache.keyspace.record import pack_record
from holdfast_node.devices.index.shard_index import ShardIndex

from tests.property import odd_fleets
from tests.virtual.scenarios import with_cluster
from tests.virtual.world import until

pytestmark = pytest.mark.slow

NAMES = [f"{kind}-{number}" for kind in ("lamp", "fan") for number in range(20)]
FLEET = {"eviction": "EVICTION_NOEVICT", "indexed_paths": odd_fleets.PATHS[:2]}


def set_memory(cluster, *, is_short):
    """Tells all nodes that they take nearly all the memory of their machine, or hardly any."""
    used_kb, proc = 15 << 20 if is_short else 100 << 10, cluster.home / "machine/proc"
    (proc / "meminfo").write_text(f"MemTotal: {16 << 20} kB\nMemAvailable: {(16 << 20) - used_kb} kB\n")
    (proc / "self/statm").write_text(f"{used_kb // 2} {used_kb // 4} 0 0 0 0 0\n")
    (proc / "self/status").write_text(f"VmRSS: {used_kb} kB\n")


async def index_of(cluster, namespace="fleet"):
    """The numbers of replicas whose index is ready, being built and dropped."""
    nodes = (await cluster.ask("GetNamespaceFigures", name=namespace)).nodes
    return [sum(getattr(node.index, state) for node in nodes) for state in ("ready", "building", "dropped")]


async def becomes(cluster, wanted):
    async def has_become():
        return await index_of(cluster) == wanted

    await until(has_become, f"the replicas with each state of the index are {wanted}")


class Story:
    """Changes a fleet in every way, and compares searches with a plain scan after each change."""

    def __init__(self, cluster, seed):
        self.cluster, self.rng, self.seen = cluster, random.Random(seed), Counter()
        self.is_hashed, self.is_short, self.name = seed % 2 == 0, False, "fleet"
        is_tidy = seed % 4 < 2
        self.values = self.rng.sample(odd_fleets.VALUES, 4) if is_tidy else odd_fleets.VALUES
        self.damaged_share = 0 if is_tidy else 0.1

    async def run(self):
        await self.cluster.create(self.name, hashed=self.is_hashed, **FLEET)
        self.client = await self.cluster.client(self.name)
        events = [self.split, self.split, self.merge, self.elect, self.restart, self.restore]
        events += [self.change_memory, self.change_memory, self.change_paths, self.delete_many]
        for event in [self.split, *self.rng.sample(events, len(events))]:
            for _ in range(3):
                await asyncio.gather(*map(self.write, self.rng.sample(NAMES, 10)))
                await self.compare()
                await asyncio.sleep(self.rng.choice([0, 1]))
            await event()
            await self.compare()

    async def write(self, name):
        try:
            await self.try_write(name)
        except holdfast.HoldfastError as error:
            if error.reason is not holdfast.Reason.WRONG_TYPE:  # a raw put has left no whole document
                raise

    async def try_write(self, name):
        rng, client = self.rng, self.client
        how = rng.choice(["update", "update", "report", "put", "expiring put", "delete", "raw delete"])
        sections = odd_fleets.sections(rng, self.values)
        if how == "update":
            await client.devices.update(name, sections["desired"], labels=sections["labels"])
        elif how == "report":
            await client.devices.sync(name, reported=sections["reported"])
        elif how.endswith("put"):
            value = odd_fleets.raw_value(rng, self.values, self.damaged_share)
            await client.put(name, value, **({} if how == "put" else {"ttl_ms": 10}))
        else:
            await (client.devices.delete(name) if how == "delete" else client.delete(name))

    async def compare(self):
        await asyncio.sleep(0.3)  # until the keys with a time to live have expired
        items = [(item.key, item.value) async for item in self.client.scan()]
        stub = DevicesStub(self.cluster.stubs(self.rng.choice([1, 2, 3])).channel)
        for asked in (odd_fleets.query(self.rng) for _ in range(3)):
            _, figures = odd_fleets.by_plain_scan(items, asked)
            request = devices_pb2.DevicesCountRequest(namespace=self.name, **asked)
            counts = await stub.Count(request, timeout=30)
            assert odd_fleets.figures(counts) == figures, f"the index and a scan differ: {asked}"
            self.seen["scanned" if counts.HasField("scan") else "indexed"] += 1
            if not self.damaged_share:  # a listing leaves out what it cannot show
                await self.compare_listing(stub, asked["selection"], items)

    async def compare_listing(self, stub, selection, items):
        names, (_, _, doubts) = odd_fleets.by_plain_scan(items, {"selection": selection})
        request = devices_pb2.DevicesFindRequest(namespace=self.name, selection=selection, limit=4)
        found, tally = [], Tally()
        while True:
            page = await stub.Find(request, timeout=30)
            found += [each.device for each in page.documents]
            tally.add_doubts(page.doubts)
            if not page.next:
                break
            request.page = page.next
        listed = sorted(found) if self.is_hashed else found
        assert (listed, odd_fleets.figures(tally.message())[2]) == (names, doubts), (
            "the index and a scan differ"
        )

    async def any_shard(self):
        return self.rng.choice(await self.cluster.shards(self.name))

    async def split(self):
        cut = (
            self.rng.randbytes(8)
            if self.is_hashed
            else self.rng.choice(NAMES).encode() + self.rng.randbytes(4)
        )
        shard = [each for each in await self.cluster.shards(self.name) if each.start <= cut][-1]
        at = {"place": cut} if self.is_hashed else {"key": cut}
        await self.cluster.carry_out("SplitShard", group=shard.group, **at)

    async def merge(self):
        if len(shards := await self.cluster.shards(self.name)) > 1:
            await self.cluster.admin.wait_for_plan(
                await self.cluster.admin.merge(shards[0].group, shards[1].group)
            )

    async def elect(self):
        await self.cluster.lead(self.rng.choice([1, 2, 3]), (await self.any_shard()).group)

    async def restart(self):
        node = self.cluster.nodes[await self.cluster.leader((await self.any_shard()).group)]
        node.kill()
        await asyncio.gather(*map(self.write, self.rng.sample(NAMES, 10)))
        node.start()
        await node.ready()

    async def restore(self):
        """The story continues in a namespace that is restored from this one's keys."""
        units, name = self.client._backend.map.units_of(self.name), f"{self.name}-restored"
        records = {units.placed(it.key): pack_record(0, 1, 0, it.value) async for it in self.client.scan()}
        backup = BackupStub(self.cluster.stubs(1).channel)
        await backup.BeginRestore(backup_pb2.BeginRestoreRequest(id=1, namespaces=[name]))
        space = {"name": name, "hashed": self.is_hashed, **FLEET}
        staged = await backup.StageNamespace(backup_pb2.StageNamespaceRequest(id=1, namespace=space))
        (shard,) = await self.cluster.shards(name)
        leader = BackupStub(self.cluster.stubs(await self.cluster.leader(shard.group)).channel)
        for place in sorted(records):
            await asyncio.sleep(0.1)  # so that an index begins meanwhile
            part = {"places": [place], "records": [records[place]]}
            await leader.WriteRecords(
                backup_pb2.WriteRecordsRequest(
                    id=1, group=shard.group, epoch=staged.epoch, records=part, revision=9999
                )
            )
        await backup.EndRestore(backup_pb2.EndRestoreRequest(id=1))
        self.name, self.client = name, await self.cluster.client(name)

    async def change_memory(self):
        self.is_short = not self.is_short
        set_memory(self.cluster, is_short=self.is_short)
        await asyncio.sleep(3)

    async def change_paths(self):
        paths = {"paths": self.rng.sample(odd_fleets.PATHS, 3)}
        await self.cluster.ask("SetNamespace", name=self.name, indexed_paths=paths)

    async def delete_many(self):
        await self.client.delete_range(prefix="fan-1")


@pytest.mark.parametrize(
    "seed", [0, 3, *(pytest.param(n, marks=pytest.mark.extended) for n in (1, 2, *range(4, 12)))]
)
@with_cluster()
async def test_searches_agree_with_a_plain_scan_whatever_happens(cluster, seed):
    await (story := Story(cluster, seed)).run()

    assert min(story.seen["indexed"], story.seen["scanned"]) > 5


@with_cluster()
async def test_the_comparison_catches_an_index_that_misses_a_change(cluster, monkeypatch):
    observe = ShardIndex._observe

    def misses_deletes(index, place, record, previous):
        if record is not None:
            observe(index, place, record, previous)

    monkeypatch.setattr(ShardIndex, "_observe", misses_deletes)

    with pytest.raises(AssertionError, match="the index and a scan differ"):
        await Story(cluster, 0).run()


async def with_fleet(cluster):
    await cluster.create("fleet", hashed=True, shards=2, **FLEET)
    client = await cluster.client("fleet")
    await asyncio.gather(
        *(client.devices.update(name, {"on": True}, labels={"site": name}) for name in NAMES)
    )
    await becomes(cluster, [6, 0, 0])
    return client


async def scan_for(cluster, at=1, **fields):
    request = devices_pb2.DevicesCountRequest(namespace="fleet", **fields)
    return (await DevicesStub(cluster.stubs(at).channel).Count(request, timeout=30)).scan


@with_cluster()
async def test_only_replicas_with_devices_have_an_index(cluster):
    await cluster.create("locks", eviction="EVICTION_NOEVICT")
    await (await cluster.client("locks")).put("a", "1")
    await with_fleet(cluster)

    assert await index_of(cluster, "locks") == [0, 0, 0]
    assert (await cluster.metrics(1)).count("holdfast_namespace_index_bytes{") == 1


@with_cluster()
async def test_a_new_leader_needs_no_scan(cluster):
    await with_fleet(cluster)
    leader = await cluster.leader((await cluster.shards("fleet"))[0].group)
    cluster.nodes[leader].kill()

    at = cluster.others(leader)[0].number
    assert (
        await scan_for(cluster, at, selection={"labels": {"site": "fan-1"}}, by=["desired/on"])
    ).devices == 0


@with_cluster()
async def test_an_index_gives_way_to_memory_and_comes_back(cluster):
    client = await with_fleet(cluster)

    set_memory(cluster, is_short=True)
    await becomes(cluster, [0, 0, 6])
    await cluster.finds("no memory for the index of 2 shards of fleet", kind="index-missing")
    await client.devices.update("new", {"on": True})
    scan = await scan_for(cluster)
    assert (scan.devices, "has no memory" in scan.reason) == (len(NAMES) + 1, True)

    set_memory(cluster, is_short=False)
    await becomes(cluster, [6, 0, 0])
    assert (await scan_for(cluster)).devices == 0


@with_cluster()
async def test_a_path_is_indexed_from_when_it_is_named_until_it_is_removed(cluster):
    await with_fleet(cluster)
    admin, scanned = await cluster.admin_client(), []
    for paths in ("/desired/on", []):
        changed = await admin.change_namespace("fleet", indexed_paths=paths)
        await asyncio.sleep(3)
        scanned.append((changed.indexed_paths, (await scan_for(cluster, by=["desired/on"])).devices))

    assert scanned == [(("desired/on",), 0), ((), len(NAMES))]


@pytest.mark.parametrize(
    "paths", [["firmware"], ["delta/a"], ["connection/state"], [f"desired/{n}" for n in range(9)]]
)
@with_cluster(1)
async def test_a_node_refuses_paths_that_it_cannot_index(cluster, paths):
    with pytest.raises(Exception, match="indexed_paths"):
        await cluster.create("fleet", indexed_paths=paths)
    with pytest.raises(Exception, match="indexed_paths"):
        await cluster.ask("SetNamespace", name="default", indexed_paths={"paths": paths})


@with_cluster()
async def test_an_index_counts_against_the_quota_of_its_namespace(cluster):
    await cluster.create("fleet", eviction="EVICTION_NOEVICT", limits={"bytes": 200_000})
    client = await cluster.client("fleet")
    await client.devices.update("first", {"on": True})
    await becomes(cluster, [3, 0, 0])
    labels = {f"label{number}": "yes" for number in range(30)}

    for number in range(20):
        await client.devices.update(str(number).ljust(700, "x"), {"on": True}, labels=labels)

    await becomes(cluster, [0, 0, 3])
    await cluster.finds("exceed the quota", kind="index-missing")
    await cluster.ask("SetNamespace", name="fleet", limits={"bytes": 2_000_000})
    await becomes(cluster, [3, 0, 0])
    await cluster.ask("SetNamespace", name="fleet", limits={"bytes": 200_000})
    await becomes(cluster, [0, 0, 3])
