"""A namespace follows another one by the pages of generated stubs, and is promoted.

Source and mirror are in one cluster here: a node knows nothing of the other side but its pages.
"""

from __future__ import annotations

import asyncio
import re
from dataclasses import asdict
from functools import partial

import grpc
import holdfast
import pytest
from holdfast import Level, Reason
from holdfast._shared import floor
from holdfast._shared.cached_values import LOADING
from holdfast._shared.jobs.records import Job
from holdfast._shared.protocol import wire
from holdfast.patterns import Cached
from holdfast.v1 import cache_pb2, devices_pb2
from holdfast.v1.types_pb2 import Mirror
from holdfast_node.rpc.cache.stream import CacheStream
from holdfast_worker.destinations import Cluster
from holdfast_worker.mirror import job as mirror_job
from holdfast_worker.mirror.side import KIND, Settings
from holdfast_worker.run import RetryError, Run

from tests.virtual.mirrors import CONSUMER, PRIMARY, pair_in
from tests.virtual.other_clusters import OTHER, second_cluster
from tests.virtual.scenarios import with_cluster
from tests.virtual.stubs import error_in, error_of

pytestmark = pytest.mark.slow

PUT, DELETED = cache_pb2.Event.KIND_PUT, cache_pb2.Event.KIND_DELETED


async def content(client):
    return {item.key: item.value async for item in client.scan()}


async def refusal(call):
    """The error of a call of the SDK or of a stub."""
    with pytest.raises((grpc.RpcError, holdfast.HoldfastError)) as raised:
        await asyncio.wait_for(call, 60)
    error = raised.value
    return error if isinstance(error, holdfast.HoldfastError) else wire.failure(error_in(error))


@with_cluster()
async def test_a_mirror_with_other_shards_follows_and_is_promoted(cluster):
    """It refuses writers, tells readers its age, ignores a late page, and renumbers its keys."""
    pair = await pair_in(cluster, hashed=True, shards=2, mirror_shards=3)
    source, mirror = pair.source, pair.mirror
    await source.put_many({f"k{number}": b"old" for number in range(200)})
    await source.put_many({f"large{number}": bytes(700_000 + 100_000 * number) for number in range(4)})
    await pair.follow()
    assert "copy of these keys is not complete" in (await refusal(mirror.get("k1", timeout_s=0.5))).message
    assert (await refusal(pair.call("Promote"))).field == "incomplete"
    late = await pair.take()
    await source.put_many({f"k{number}": b"new" for number in range(100)})
    await source.delete("k150")
    await pair.round()
    for shard in await cluster.shards("us"):
        await cluster.carry_out("SplitShard", group=shard.group, middle=True)
    await pair.call("Apply", **late)
    assert await content(mirror) == await content(source)
    for write in (mirror.put("k1", "mine"), mirror.put_many({"a": "", "b": ""})):
        problem = await refusal(write)
        assert (problem.reason, PRIMARY in problem.message) == (Reason.READ_ONLY, True)

    page = await pair.round()
    await asyncio.sleep(0.1)
    served = (await mirror.get("k1")).served
    assert (served.level, served.age_ms >= 100) == (Level.BOUNDED, True)
    assert (await refusal(mirror.get("k1", bound_ms=50, timeout_s=0.5))).reason is Reason.LAGGING
    assert (await mirror.get("k1", bound_ms=600_000)).value == b"new"

    lost = (await source.put("k1", "lost")).revision
    status, again = await pair.call("Promote"), await pair.call("Promote")
    assert status.mirror.role == Mirror.ROLE_PROMOTED
    assert max(each.complete_ms for each in status.ranges) == page.complete_ms
    assert [each.complete_ms for each in again.ranges] == [each.complete_ms for each in status.ranges]
    assert (await refusal(pair.call("Apply", **await pair.take()))).field == "role"
    assert min([item.revision async for item in mirror.scan()]) > lost + 2**31
    assert (await mirror.get("k1")).served.level is Level.LINEARIZABLE
    await mirror.put("k1", "mine")


@with_cluster()
async def test_what_cannot_become_a_mirror_is_refused(cluster):
    """Keys, another layout, the source itself, a circle and a chain each have their own refusal."""
    pair = await pair_in(cluster, hashed=True, shards=2)
    await pair.mirror.put("precious", "")
    assert "has 1 key" in (await refusal(pair.follow())).message
    await pair.mirror.delete("precious")
    assert (await refusal(pair.follow(hashed=False))).field == "hashed"
    assert "mirror of itself" in (await refusal(pair.follow(namespace="eu"))).message
    assert (await refusal(pair.call("Promote"))).field == "role"
    await pair.mirror.put("still writable", "", ttl_ms=10)
    await asyncio.sleep(0.5)
    assert not await content(pair.mirror)
    await pair.call("SetSuccessor", peer="eu")  # as a rebuilt primary is told by its successor
    assert (await pair.follow()).mirror == (await pair.follow()).mirror
    assert (await refusal(pair.follow(consumer_id=999))).field == "role"
    assert (await refusal(pair.follow(namespace="eu", consumer_id=999))).field == "consumers"
    assert PRIMARY in (await refusal(pair.reversed().follow())).message
    taken = await pair.take()
    assert (await refusal(pair.call("Apply", **taken | {"asked_ms": 2**61}))).field == "asked_ms"
    taken["page"].is_copy = False
    assert "never copied" in (await refusal(pair.call("Apply", **taken))).message
    assert PRIMARY in (await refusal(pair.mirror.put("key", "value"))).message


@with_cluster()
async def test_expiry_watches_and_near_caches_of_a_mirror(cluster):
    """Keys outlive their time until the promotion, which ends watches. A near cache adds the mirror's age."""
    pair = await pair_in(cluster)
    await pair.follow()
    await cluster.verify()
    request = cache_pb2.WatchRequest(watch=1, start={"namespace": "us", "range": {}, "or_snapshot": True})
    assert (await cluster.stubs(1).watch.Watch(request).read()).cancelled.reason == Reason.LAGGING
    await pair.source.put("kept", "1")
    await pair.source.put("brief", "1", ttl_ms=60_000)
    taken = await pair.take()
    taken["page"].changes[0].ttl_ms = 1
    taken["asked_ms"] -= 5000
    await pair.call("Apply", **taken)

    async with await cluster.client("us", near_cache=holdfast.NearCache(prefixes=["k"])) as near:
        for _ in range(20):
            assert (await near.get("kept", bound_ms=600_000)).served.age_ms >= 5000
            await asyncio.sleep(0.02)
        assert (await refusal(near.get("kept", bound_ms=1000, timeout_s=1))).reason is Reason.LAGGING
    assert float(re.findall(r'mirror_age_seconds{.*namespace="us"} (.+)', await cluster.metrics())[0]) >= 5
    assert not (await pair.mirror.get("brief")).found, "it is hidden, although no page has removed it"
    assert list(await content(pair.mirror)) == [b"kept"]
    await pair.source.touch("brief", ttl_ms=600_000)
    await pair.call("Apply", **await pair.take())
    assert (await pair.mirror.get("brief")).value == b"1"

    async with pair.mirror.watch(prefix="kept") as watch:
        ending = asyncio.ensure_future(anext(watch))
        await asyncio.sleep(0.1)
        await pair.call("Promote")
        assert (await refusal(ending)).reason is Reason.COMPACTED
    await pair.mirror.touch("brief", ttl_ms=10)
    await asyncio.sleep(0.02)
    assert not (await pair.mirror.get("brief")).found


class Valve:
    """A device that checks after each sync that it has the settings of its document."""

    def __init__(self):
        self.point = None
        self._settings = {}
        self._version = 0

    async def sync(self, devices):
        changes = await devices.sync("valve", self.point)
        self._settings, self.point = changes.applied_to(self._settings), changes.point
        assert self._settings == (await devices.get("valve")).desired
        if changes:
            assert changes.version > self._version
            self._version = changes.version
        return changes


@with_cluster()
async def test_devices_miss_nothing_in_the_mirror_or_on_the_way_back(cluster):
    """The two sides count the same small revisions, so a point of one also looks like one of the other."""
    pair = await pair_in(cluster, eviction="noevict")
    eu, us, valve = pair.source.devices, pair.mirror.devices, Valve()
    await pair.follow()
    for number in range(4):
        await eu.update("valve", {f"field{number}": number}, replace=number == 0)
        await valve.sync(eu)
        await eu.update("valve", {f"field{number}": None, "mode": number})
        await pair.round()
        assert (await valve.sync(us)).age_ms > 0
        assert (await valve.sync(us)).patch == {}
    assert (await refusal(us.update("valve", {"mode": 3}))).reason is Reason.READ_ONLY
    assert (await refusal(us.sync("valve", valve.point, {"mode": 3}))).reason is Reason.READ_ONLY
    await eu.update("valve", {"mode": "lost"})
    await pair.source.put("only-here", "lost")
    await valve.sync(eu)
    async with us.watch("valve") as watch, asyncio.timeout(30):
        assert (await anext(watch)).age_ms
        await pair.call("Promote")
        await us.update("valve", {"mode": "promoted"})
        while (await anext(watch)).patch.get("mode") != "promoted":
            pass
    assert (await valve.sync(us)).full
    await us.update("valve", {"more": 1})
    assert (await valve.sync(us)).patch == {"more": 1}

    async with eu.watch("valve") as watch:
        await anext(watch)
        await pair.call("SetSuccessor", namespace="eu", peer="us")
        assert (await refusal(anext(watch))).reason is Reason.READ_ONLY
    assert (await pair.source.get("only-here", level=Level.ANY)).served.age_ms is None
    await pair.consume(drop_consumer=CONSUMER, discard_changes=True)
    back = pair.reversed()
    await back.follow(overwrite=True)
    replaced = (await back.call("Apply", **await back.take(), dry_run=True)).replaced
    assert [(each.key, each.kind) for each in replaced] == [(b"only-here", DELETED), (b"valve", PUT)]
    await back.round()
    await back.call("Promote")
    assert await content(pair.source) == await content(pair.mirror)
    assert (await valve.sync(eu)).full


@with_cluster(1)
async def test_a_device_has_the_age_of_its_mirror_at_every_level(cluster):
    """A fetch is served LINEARIZABLE, but keeps its bound."""
    pair = await pair_in(cluster, eviction="noevict")
    await pair.follow()
    await pair.source.devices.update("valve", {"mode": 1})
    await pair.round()
    await asyncio.sleep(2)

    def get(namespace, **fields):
        request = devices_pb2.DevicesGetRequest(namespace=namespace, device="valve", **fields)
        return cluster.stubs(1).devices.Get(request)

    token = (await get("us", with_token=True)).token
    levels = {"level": Level.SESSION, "token": token}, {"level": Level.ANY}
    for fields in (*levels, {"level": Level.BOUNDED, "bound_ms": 60_000}):
        copy, original = await get("us", **fields), await get("eu", **fields)
        assert (copy.age_ms >= 2000, original.age_ms) == (True, 0)
        assert copy.document.version == original.document.version
    for fetch in (False, True):
        too_old = await error_of(get("us", level=Level.BOUNDED, bound_ms=1000, fetch=fetch))
        assert too_old.reason == Reason.LAGGING
    await pair.call("SetSuccessor", namespace="eu", peer="us")
    assert (await get("eu", level=Level.ANY)).age_ms == 2**32 - 1


@pytest.mark.parametrize("silence_ms", [0, 1000])
@with_cluster()
async def test_a_source_that_may_have_a_successor_serves_only_the_level_any(cluster, silence_ms):
    """Every other read names the successor, whether it is known or the mirror has only been silent."""
    pair = await pair_in(cluster, eviction="noevict")
    old, stubs, successor = pair.source, cluster.stubs(1), "us at us-1:7400"
    await pair.follow()
    await old.put("key", "old")
    await old.devices.update("valve", {"mode": 1})
    await pair.call("SetSuccessor", namespace="eu", peer=successor, silence_ms=silence_ms)
    await asyncio.sleep(1.1)

    key = {"namespace": "eu", "key_text": "key"}
    reads = (
        old.get("key"),
        old.get("absent"),
        old.get("key", level=Level.SESSION),
        old.get_many(["key", "absent"]),
        old.scan_page(),
        old.devices.get("valve"),
        old.devices.get("valve", level=Level.SESSION),
        old.devices.get_desired("valve"),
        old.devices.sync("valve"),
        old.devices.get_schema(),
        old.devices.count(),
        anext(old.devices.list()),
    )
    for read in reads:
        problem = await refusal(read)
        assert (problem.reason, successor in problem.message) == (Reason.READ_ONLY, True)
    assert (await refusal(stubs.cache.Get(cache_pb2.GetRequest(key=key)))).reason is Reason.READ_ONLY
    assert (await refusal(old.get("key", bound_ms=600_000, timeout_s=1))).reason is Reason.LAGGING
    assert (await old.get("key", level=Level.ANY)).value == b"old"
    assert (await stubs.cache.Load(cache_pb2.LoadRequest(key=key))).state == cache_pb2.LoadResponse.STATE_LOAD
    page = await pair.round()
    assert (page.is_fenced, len(page.changes)) == (True, 2), "its queue can still be drained"


@with_cluster(1)
async def test_a_mirror_takes_its_settings_only_from_its_source_until_it_is_promoted(cluster):
    pair = await pair_in(cluster)
    await pair.follow()
    await pair.round()
    admin = await cluster.admin_client()

    refused = await refusal(admin.change_namespace("us", strict_ttl=True))

    assert (refused.reason, PRIMARY in refused.message) == (Reason.CONDITION_FAILED, True)
    assert not (await cluster.ask("SetNamespace", name="us", replicas=1)).namespace.strict_ttl
    assert (await cluster.ask("SetNamespace", name="us", leases=True, from_source=True)).namespace.leases
    await pair.call("Promote")
    await admin.change_namespace("us", strict_ttl=True)


@with_cluster(1)
async def test_a_late_copy_of_revocations_undoes_nothing(cluster):
    """Neither one that was read before another copy, nor one that comes after the promotion."""
    pair, revoked = await pair_in(cluster), [{"key": "a" * 64}]
    await pair.follow()
    await pair.round()
    before = (await pair.call("ReadAccess")).version
    await pair.call("CopyAccess", if_version=before, revocations=revoked)

    assert (await refusal(pair.call("CopyAccess", if_version=before))).field == "if_version"
    await pair.call("Promote")
    present = await pair.call("ReadAccess")
    assert (await refusal(pair.call("CopyAccess", if_version=present.version))).field == "role"
    assert [each.key for each in present.revocations] == ["a" * 64]


@with_cluster(1)
async def test_a_late_or_damaged_copy_of_groups_undoes_nothing(cluster):
    pair = await pair_in(cluster, eviction="noevict")
    await pair.follow()
    await pair.round()
    before, rule = (
        (await pair.call("ReadGroups")).revision,
        {"name": "g", "labels": "{}", "values": '{"a":1}'},
    )
    groups = {"rules": [rule], "is_adopted": True}
    copied, again = [await pair.call("CopyGroups", if_revision=before, groups=groups) for _ in range(2)]

    assert copied == again
    assert (await refusal(pair.call("CopyGroups", if_revision=before))).field == "if_revision"
    for damage in ({"values": "[1]"}, {"changes": [{"patch": "{}"}]}):
        call = pair.call("CopyGroups", if_revision=copied.revision, groups={"rules": [rule | damage]})
        assert (await refusal(call)).field == "groups"
    await pair.call("Promote")
    assert (await refusal(pair.call("CopyGroups", if_revision=copied.revision))).field == "role"
    await pair.mirror.devices.update("lamp", desired={"b": 2})
    assert (await pair.mirror.devices.get("lamp")).desired == {"a": 1, "b": 2}


@with_cluster()
async def test_an_old_primary_ends_its_watches_and_starts_none(cluster):
    """A new snapshot would be called complete, and no change would ever follow it."""
    pair = await pair_in(cluster, eviction="noevict")
    old, successor = pair.source, "us at us-1:7400"
    request = cache_pb2.WatchPrefixRequest(namespace="eu", or_snapshot=True)

    async def drain(items):
        async for _ in items:
            pass

    def watches():
        return (
            old.watch(),
            old.watch(or_snapshot=True),
            old.devices.watch_fleet(),
            cluster.stubs(1).watch.WatchPrefix(request),
        )

    running = [asyncio.ensure_future(drain(each)) for each in watches()]
    await asyncio.sleep(1)
    await pair.call("SetSuccessor", namespace="eu", peer=successor)

    for ending in (*running, *map(drain, watches())):
        problem = await refusal(ending)
        assert (problem.reason, successor in problem.message) == (Reason.READ_ONLY, True)


@with_cluster(1)
async def test_a_job_names_the_cure_for_a_source_below_the_floor(cluster, monkeypatch):
    """The worker shows a RetryError in the job's status, and tries again after a pause."""
    pair, source = await pair_in(cluster), await second_cluster(cluster, OTHER)
    await pair.follow()
    page = await pair.round()
    (consumer,) = await pair.source.changes.list()
    settings = Settings("eu", OTHER, CONSUMER, consumer.id, page.incarnation, successor="us")
    job = Job(namespace="us", name=KIND, kind=KIND, destination="eu", settings=asdict(settings))
    run, welcome = Run(job, pair.mirror, Cluster(source.address)), CacheStream._welcome

    def old_welcome_of_source(stream):
        message = welcome(stream)
        if message.cluster_id == OTHER:
            message.feature_level = floor.LEVEL_MIN - 1
        return message

    monkeypatch.setattr(CacheStream, "_welcome", old_welcome_of_source)

    with pytest.raises(RetryError, match=f"cannot follow eu: .*{re.escape(floor.CURE)}"):
        await asyncio.wait_for(mirror_job.work(run), 60)
    await pair.call("Promote")
    with pytest.raises(RetryError, match=f"not fenced yet: .*{re.escape(floor.CURE)}"):
        await asyncio.wait_for(mirror_job.work(run), 60)


@with_cluster()
async def test_a_source_refuses_writes_while_its_mirror_is_silent(cluster):
    """A renewal opens it again, but not one that is itself too old, and none after it has a successor."""
    pair = await pair_in(cluster)
    at_source = partial(pair.call, namespace="eu")

    async def check_refusal():
        assert (await refusal(pair.source.put("key", ""))).reason is Reason.READ_ONLY

    await at_source("SetSuccessor", peer="us", silence_ms=1000)
    long_ago_ms = (await at_source("Status")).clock_ms
    await pair.source.put("key", "")
    await asyncio.sleep(1.1)
    await check_refusal()
    await cluster.finds("", kind="source-fenced", namespace="eu")
    await at_source("Renew", complete_ms=long_ago_ms - 1000)
    await check_refusal()
    await at_source("SetSuccessor", peer="us", silence_ms=600_000)
    await pair.source.put("key", "")
    await at_source("SetSuccessor", peer="us")
    await check_refusal()
    assert (await refusal(at_source("SetSuccessor", peer="us", silence_ms=600_000))).field == "role"
    await at_source("SetSuccessor")
    await pair.source.put("key", "")


@with_cluster()
async def test_the_age_of_a_mirror_is_a_finding_without_any_worker(cluster):
    """Before its first copy, and when its latest page is ten minutes old."""
    pair = await pair_in(cluster)
    await pair.follow()
    await cluster.finds("not complete", namespace="us")
    await pair.apply_late(600_000)
    await cluster.finds("10 min behind", namespace="us")


@with_cluster(1)
async def test_a_page_with_more_changes_than_an_entry_takes_is_applied(cluster):
    """A Take may return 4000."""
    pair = await pair_in(cluster)
    await pair.follow()
    await pair.round()
    await pair.source.put_many({f"k{number}": b"v" for number in range(1500)})

    assert len((await pair.round()).changes) == 1500
    assert await content(pair.mirror) == await content(pair.source)


@with_cluster()
async def test_a_source_with_a_successor_is_no_measure_of_age_and_reopens_with_higher_fences(cluster):
    """Another of its mirrors may take the writes, and may have given out locks."""
    pair = await pair_in(cluster)
    await pair.follow()
    await pair.round()
    before_ms = (await pair.call("Status")).clock_ms
    await pair.call("SetSuccessor", namespace="eu", peer="another mirror")
    await asyncio.sleep(0.1)
    page = await pair.round()
    status = await pair.call("Status")
    assert status.ranges[0].complete_ms == page.complete_ms
    assert status.clock_ms - status.ranges[0].age_ms <= before_ms

    await pair.call("Promote")
    fence = (await pair.mirror.put("lock", "")).revision
    await pair.call("SetSuccessor", namespace="eu")
    async with pair.source.watch(prefix="lock") as watch:
        assert (await pair.source.put("lock", "")).revision > fence
        assert (await anext(watch)).revision > fence


def loading(value):
    async def load(_):
        return value

    return load


@with_cluster()
async def test_a_cache_loads_what_a_mirror_or_an_old_primary_cannot_give(cluster):
    """It waits for no load in the other region, and serves nothing that a successor may have invalidated."""
    pair = await pair_in(cluster)
    cache = partial(Cached, prefix="c/", ttl=600, cache_timeout=2, load_timeout=10)
    await cache(pair.source, load=loading("old")).get("hit")
    await pair.source.put("c/claimed", LOADING, ttl_ms=6000)
    await pair.follow()
    await pair.apply_late(5000)
    async with asyncio.timeout(1):
        assert await cache(pair.mirror, load=loading("new")).get_many(["hit", "claimed"]) == ["old", "new"]

    bounded = cache(pair.mirror, load=loading("new"), bound_ms=1000, cache_timeout=0.2)
    assert await bounded.get("hit") == "new"
    await pair.call("SetSuccessor", namespace="eu", peer="us")
    old = cache(pair.source, load=loading("new"))
    assert [await old.get("hit"), *await old.get_many(["hit", "other"]), await bounded.get("hit")] == [
        "new"
    ] * 4
    assert "in use again" not in "\n".join(cluster.world.log)
