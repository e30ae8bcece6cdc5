"""A namespace follows another one by the pages of generated stubs, and is promoted, on real nodes.

Source and mirror are in one cluster here: a node knows nothing of the other side but its pages.
"""

from __future__ import annotations

import json
import re
from contextlib import closing
from functools import partial

import grpc
import holdfast
import pytest
from click.testing import CliRunner
from holdfast import Level, Reason
from holdfast._shared.cached_values import LOADING
from holdfast._shared.protocol import wire
from holdfast.patterns import BlockingCached
from holdfast.v1 import cache_pb2, changes_pb2, placement_pb2
from holdfast.v1 import mirrors_pb2 as pb
from holdfast.v1.cache_pb2_grpc import WatchStub
from holdfast.v1.changes_pb2_grpc import ChangesStub
from holdfast.v1.mirrors_pb2_grpc import MirrorsStub
from holdfast.v1.placement_pb2_grpc import PlacementStub
from holdfast.v1.types_pb2 import Error, Mirror
from holdfast_cli.app import root

from tests.integration.process_cluster import ProcessCluster, eventually
from tests.integration.secured_cluster import command

pytestmark = pytest.mark.slow

WAITING = {"timeout": 60, "wait_for_ready": True}
PRIMARY = "eu at eu-1:7400"
PUT, DELETED = cache_pb2.Event.KIND_PUT, cache_pb2.Event.KIND_DELETED


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with closing(ProcessCluster(tmp_path_factory.mktemp("mirrors"))) as started:
        started.start(init=True)
        command(started, "plan pause merge balance split-by-load")
        yield started


class Pair:
    """A source, its mirror, and what a job does between them."""

    def __init__(self, cluster, channel, source, mirror):
        self.mirrors, self.changes = MirrorsStub(channel), ChangesStub(channel)
        self.placement, self.names = PlacementStub(channel), (source, mirror)
        self.source = holdfast.connect_blocking(cluster.endpoints, namespace=source, timeout_s=30)
        self.mirror = holdfast.connect_blocking(cluster.endpoints, namespace=mirror, timeout_s=30)

    def close(self):
        self.source.close()
        self.mirror.close()

    def call(self, method, namespace=None, **fields):
        request = getattr(pb, f"Mirrors{method}Request")(namespace=namespace or self.names[1], **fields)
        return getattr(self.mirrors, method)(request, **WAITING)

    def consume(self, **how):
        request = placement_pb2.SetNamespaceRequest(name=self.names[0], **how)
        return self.placement.SetNamespace(request, **WAITING).namespace

    def follow(self, **more):
        space = self.consume(set_consumer={"name": "mirror", "copies": True})
        identity = {"consumer_id": space.consumers[0].id, "incarnation": self.take()["page"].incarnation}
        return self.call("Follow", **{"peer": PRIMARY, "hashed": space.hashed} | identity | more)

    def take(self, start=b""):
        """The fields of an Apply."""
        asked_ms = self.call("Status").clock_ms
        request = changes_pb2.ChangesTakeRequest(
            namespace=self.names[0], consumer="mirror", **{"from": start}
        )
        return {"page": self.changes.Take(request, **WAITING), "from": start, "asked_ms": asked_ms}

    def round(self):
        """Returns the last page."""
        start = b""
        while True:
            taken = self.take(start)
            self.call("Apply", **taken)
            if receipt := taken["page"].receipt:
                request = changes_pb2.ChangesConfirmRequest(namespace=self.names[0], receipt=receipt)
                self.changes.Confirm(request, **WAITING)
            if not (start := taken["page"].next):
                return taken["page"]


@pytest.fixture
def pair_of(cluster):
    pairs = []

    def pair_of(name, source="", mirror="", *, back=False):
        if not back:
            command(cluster, f"namespace create {name}-eu {source}")
            command(cluster, f"namespace create {name}-us {mirror}")
        names = [f"{name}-eu", f"{name}-us"][:: -1 if back else 1]
        pairs.append(Pair(cluster, channel, *names))
        return pairs[-1]

    with grpc.insecure_channel(cluster.endpoints.split(",")[-1]) as channel:
        yield pair_of
        for pair in pairs:
            pair.close()


def findings_about(cluster, namespace):
    """The texts by kind."""
    shown = CliRunner().invoke(root, ["cluster", "health", "-o", "json", "--endpoints", cluster.endpoints])
    found = json.loads(shown.stdout)["findings"]
    return {each["kind"]: each["text"] for each in found if each["namespace"] == namespace}


def content(client):
    return {item.key: item.value for item in client.scan()}


def refusal(call, *arguments, **fields):
    with pytest.raises((grpc.RpcError, holdfast.HoldfastError)) as raised:
        call(*arguments, **fields)
    if isinstance(raised.value, holdfast.HoldfastError):
        return raised.value
    return wire.failure(Error.FromString(dict(raised.value.trailing_metadata())[wire.ERROR_METADATA]))


def test_a_mirror_with_other_shards_follows_and_is_promoted(cluster, pair_of):
    """It refuses writers, tells readers its age, ignores a late page, and renumbers its keys."""
    pair = pair_of("all", "--hashed --shards 2", "--hashed --shards 3")
    source, mirror = pair.source, pair.mirror
    source.put_many({f"k{number}": b"old" for number in range(200)})
    source.put_many({f"large{number}": bytes(700_000 + 100_000 * number) for number in range(4)})
    pair.follow()
    assert "copy of these keys is not complete" in refusal(mirror.get, "k1", timeout_s=0.5).message
    assert refusal(pair.call, "Promote").field == "incomplete"
    late = pair.take()
    source.put_many({f"k{number}": b"new" for number in range(100)})
    source.delete("k150")
    pair.round()
    for shard in command(cluster, "shard list -n all-us"):
        line = f"shard split {shard['shard']} --middle --wait"
        eventually(lambda line=line: "error" not in command(cluster, line, None), "a split")
    pair.call("Apply", **late)
    assert content(mirror) == content(source)
    for write in (lambda: mirror.put("k1", "mine"), lambda: mirror.put_many({"a": "", "b": ""})):
        problem = refusal(write)
        assert (problem.reason, PRIMARY in problem.message) == (Reason.READ_ONLY, True)

    page = pair.round()
    assert mirror.get("k1").served.level is Level.BOUNDED
    eventually(lambda: mirror.get("k1").served.age_ms > 50, "a growing age")
    assert refusal(mirror.get, "k1", bound_ms=50, timeout_s=0.5).reason is Reason.LAGGING
    assert mirror.get("k1", bound_ms=600_000).value == b"new"

    lost = source.put("k1", "lost").revision
    status = pair.call("Promote")
    assert status.mirror.role == Mirror.ROLE_PROMOTED
    assert max(each.complete_ms for each in status.ranges) == page.complete_ms
    assert [each.complete_ms for each in pair.call("Promote").ranges] == [
        each.complete_ms for each in status.ranges
    ]
    assert refusal(pair.call, "Apply", **pair.take()).field == "role"
    assert min(item.revision for item in mirror.scan()) > lost + 2**31
    assert mirror.get("k1").served.level is Level.LINEARIZABLE
    mirror.put("k1", "mine")


def test_what_cannot_become_a_mirror_is_refused(cluster, pair_of):
    """Keys, another layout, the source itself, a circle and a chain each have their own refusal."""
    pair = pair_of("bad", "--hashed", "--hashed")
    pair.mirror.put("precious", "")
    assert "has 1 key" in refusal(pair.follow).message
    pair.mirror.delete("precious")
    assert refusal(pair.follow, hashed=False).field == "hashed"
    assert "mirror of itself" in refusal(pair.follow, namespace="bad-eu").message
    assert refusal(pair.call, "Promote").field == "role"
    pair.mirror.put("still writable", "", ttl_ms=10)
    eventually(lambda: not content(pair.mirror), "the expiry")
    pair.call("SetSuccessor", peer="eu")  # as a rebuilt primary is told by its successor
    assert pair.follow().mirror == pair.follow().mirror
    assert refusal(pair.follow, consumer_id=999).field == "role"
    assert refusal(pair.follow, namespace="bad-eu", consumer_id=999).field == "consumers"
    assert PRIMARY in refusal(pair_of("bad", back=True).follow).message
    taken = pair.take()
    assert refusal(pair.call, "Apply", **taken | {"asked_ms": 2**61}).field == "asked_ms"
    taken["page"].is_copy = False
    assert "never copied" in refusal(pair.call, "Apply", **taken).message
    assert PRIMARY in str(command(cluster, "put -n bad-us key value", status=None))


def test_expiry_watches_and_near_caches_of_a_mirror(cluster, pair_of):
    """Keys outlive their time until the promotion, which ends watches. A near cache adds the mirror's age."""
    pair = pair_of("time")
    pair.follow()
    request = cache_pb2.WatchRequest(
        watch=1, start={"namespace": "time-us", "range": {}, "or_snapshot": True}
    )
    with cluster.nodes[1].channel() as channel:
        watch = partial(WatchStub(channel).Watch, **WAITING)
        eventually(
            lambda: next(watch(iter([request]))).cancelled.reason == Reason.LAGGING, "a refused snapshot"
        )
    pair.source.put("kept", "1")
    pair.source.put("brief", "1", ttl_ms=60_000)
    taken = pair.take()
    taken["page"].changes[0].ttl_ms = 1
    taken["asked_ms"] -= 5000
    pair.call("Apply", **taken)
    near = holdfast.NearCache(prefixes=["k"])
    with holdfast.connect_blocking(cluster.endpoints, namespace="time-us", near_cache=near) as client:
        assert min(client.get("kept", bound_ms=600_000).served.age_ms for _ in range(50)) >= 5000
        assert refusal(client.get, "kept", bound_ms=1000).reason is Reason.LAGGING
    printed = CliRunner().invoke(root, ["--endpoints", cluster.endpoints, "scan", "-n", "time-us"])
    assert "this is a mirror: the answer may be up to" in printed.stderr
    pages = "".join(node.ask("/metrics")[1] for node in cluster.nodes.values())
    assert float(re.findall(r'mirror_age_seconds{.*namespace="time-us"} (.+)', pages)[0]) >= 5
    assert command(cluster, "namespace show time-us")["mirror"] == f"following {PRIMARY}"
    assert not pair.mirror.get("brief").found, "it is hidden, although no page has removed it"
    assert [item.key for item in pair.mirror.scan(prefix="")] == [b"kept"]
    pair.source.touch("brief", ttl_ms=600_000)
    pair.call("Apply", **pair.take())
    assert pair.mirror.get("brief").value == b"1"
    with pair.mirror.watch(prefix="kept") as watch:
        pair.call("Promote")
        assert refusal(watch.next, timeout_s=30).reason is Reason.COMPACTED
    pair.mirror.touch("brief", ttl_ms=10)
    eventually(lambda: not pair.mirror.get("brief").found, "the expiry")


def test_devices_miss_nothing_in_the_mirror_or_on_the_way_back(pair_of):
    """The two sides count the same small revisions, so a point of one also looks like one of the other."""
    pair = pair_of("fleet", "--noevict", "--noevict")
    eu, us, settings, point = pair.source.devices, pair.mirror.devices, {}, None
    versions = []

    def sync(devices):
        nonlocal settings, point
        changes = devices.sync("valve", point)
        settings, point = changes.applied_to(settings), changes.point
        assert settings == devices.get("valve").desired
        if changes:
            assert changes.version > max(versions, default=0)
            versions.append(changes.version)
        return changes

    pair.follow()
    for number in range(4):
        eu.update("valve", {f"field{number}": number})
        sync(eu)
        eu.update("valve", {f"field{number}": None, "mode": number})
        pair.round()
        assert (sync(us).age_ms > 0, sync(us).patch) == (True, {})
    assert refusal(us.update, "valve", {"mode": 3}).reason is Reason.READ_ONLY
    assert refusal(us.sync, "valve", point, {"mode": 3}).reason is Reason.READ_ONLY
    eu.update("valve", {"mode": "lost"})
    pair.source.put("only-here", "lost")
    sync(eu)
    with us.watch("valve") as watch:
        assert watch.next(timeout_s=30).age_ms
        pair.call("Promote")
        us.update("valve", {"mode": "promoted"})
        eventually(lambda: watch.next(timeout_s=30).patch.get("mode") == "promoted", "the change")
    assert sync(us).full
    us.update("valve", {"more": 1})
    assert sync(us).patch == {"more": 1}

    with eu.watch("valve") as watch:
        watch.next(timeout_s=30)
        pair.call("SetSuccessor", namespace="fleet-eu", peer="us")
        assert refusal(watch.next, timeout_s=30).reason is Reason.READ_ONLY
    assert pair.source.get("only-here").served.age_ms is None
    pair.consume(drop_consumer="mirror", discard_changes=True)
    back = pair_of("fleet", back=True)
    back.follow(overwrite=True)
    replaced = back.call("Apply", **back.take(), dry_run=True).replaced
    assert [(each.key, each.kind) for each in replaced] == [(b"only-here", DELETED), (b"valve", PUT)]
    back.round()
    back.call("Promote")
    assert content(pair.source) == content(pair.mirror)
    assert sync(eu).full


def test_a_source_refuses_writes_while_its_mirror_is_silent(cluster, pair_of):
    """A renewal opens it again, but not one that is itself too old, and none after it has a successor."""
    pair = pair_of("lease")
    source = {"namespace": "lease-eu"}
    pair.call("SetSuccessor", **source, peer="us", silence_ms=1000)

    def is_refused():
        try:
            pair.source.put("key", "")
        except holdfast.RefusedError as problem:
            return problem.reason is Reason.READ_ONLY
        return False

    long_ago_ms = pair.call("Status", **source).clock_ms
    eventually(is_refused, "the refusal")
    eventually(lambda: "source-fenced" in findings_about(cluster, "lease-eu"), "the finding")
    pair.call("Renew", **source, complete_ms=long_ago_ms - 1000)
    assert is_refused()
    pair.call("SetSuccessor", **source, peer="us", silence_ms=600_000)
    assert not is_refused()
    pair.call("SetSuccessor", **source, peer="us")
    assert is_refused()
    assert refusal(pair.call, "SetSuccessor", **source, peer="us", silence_ms=600_000).field == "role"
    pair.call("SetSuccessor", **source)
    assert not is_refused()


def test_the_age_of_a_mirror_is_a_finding_without_any_worker(cluster, pair_of):
    """Before its first copy, and when its latest page is ten minutes old."""
    pair = pair_of("aged")
    pair.follow()
    eventually(lambda: "not complete" in str(findings_about(cluster, "aged-us")), "the first finding")
    taken = pair.take()
    pair.call("Apply", **taken | {"asked_ms": taken["asked_ms"] - 600_000})
    eventually(lambda: "10 min behind" in str(findings_about(cluster, "aged-us")), "the second finding")


def test_a_restored_mirror_stays_one_and_needs_a_new_copy(cluster, pair_of, tmp_path):
    """It lacks what was confirmed since the backup, so it must not go on as if it were complete."""
    pair = pair_of("saved")
    pair.source.put("a", "")
    pair.follow()
    pair.round()
    assert PRIMARY in command(cluster, f"backup create {tmp_path} -n saved-us")["warnings"][0]
    (backup,) = (each for each in tmp_path.iterdir() if each.is_dir())
    command(cluster, "namespace delete saved-us --confirm saved-us")
    command(cluster, f"backup restore {backup} -n saved-us")
    assert refusal(pair.mirror.put, "b", "").reason is Reason.READ_ONLY
    assert "restored or recovered" in refusal(pair.call, "Apply", **pair.take()).message
    assert refusal(pair.follow, overwrite=True).field == "role"
    pair.call("Promote", incomplete=True)
    assert content(pair.mirror) == {b"a": b""}
    command(cluster, f"backup restore {backup} -n saved-us --as saved-copy")
    command(cluster, "put -n saved-copy a writable")


def test_a_page_with_more_changes_than_an_entry_takes_is_applied(pair_of):
    """A Take may return 4000."""
    pair = pair_of("large")
    pair.follow()
    pair.round()
    pair.source.put_many({f"k{number}": b"v" for number in range(1500)})
    assert len(pair.round().changes) == 1500
    assert content(pair.mirror) == content(pair.source)


def test_a_source_with_a_successor_is_no_measure_of_age_and_reopens_with_higher_fences(pair_of):
    """Another of its mirrors may take the writes, and may have given out locks."""
    pair = pair_of("second")
    pair.follow()
    pair.round()
    before_ms = pair.call("Status").clock_ms
    pair.call("SetSuccessor", namespace="second-eu", peer="another mirror")
    page = pair.round()
    status = pair.call("Status")
    assert status.ranges[0].complete_ms == page.complete_ms
    assert status.clock_ms - status.ranges[0].age_ms <= before_ms

    pair.call("Promote")
    fence = pair.mirror.put("lock", "").revision
    with pair.source.watch(prefix="lock") as watch:
        pair.call("SetSuccessor", namespace="second-eu")
        assert pair.source.put("lock", "").revision > fence
        assert watch.next(timeout_s=30).revision > fence


def test_a_cache_loads_what_a_mirror_or_an_old_primary_cannot_give(pair_of, caplog):
    """It waits for no load in the other region, and serves nothing that a successor may have invalidated."""
    pair = pair_of("cached")
    cache = partial(BlockingCached, prefix="c/", ttl=600, cache_timeout=2, load_timeout=10)
    cache(pair.source, load=lambda _: "old").get("hit")
    pair.source.put("c/claimed", LOADING, ttl_ms=6000)
    pair.follow()
    taken = pair.take()
    taken["asked_ms"] -= 5000
    pair.call("Apply", **taken)
    assert cache(pair.mirror, load=lambda _: "new").get_many(["hit", "claimed"]) == ["old", "new"]

    bounded = cache(pair.mirror, load=lambda _: "new", bound_ms=1000, cache_timeout=0.2)
    assert bounded.get("hit") == "new"
    pair.call("SetSuccessor", namespace="cached-eu", peer="us")
    old = cache(pair.source, load=lambda _: "new")
    assert [old.get("hit"), *old.get_many(["hit", "other"]), bounded.get("hit")] == ["new"] * 4
    assert "in use again" not in caplog.text
