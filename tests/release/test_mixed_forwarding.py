"""A node of the latest release and today's node pass calls to each other, with request ids and callers."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any, NamedTuple

import grpc
import pytest
from holdfast.types import ServedByLease, ServedDirectlyByLease
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import (
    cache_pb2_grpc,
    cluster_pb2,
    cluster_pb2_grpc,
    devices_pb2,
    devices_pb2_grpc,
    placement_pb2,
)
from holdfast_chaos.cluster import releases

from tests.integration.placement_calls import Placement
from tests.integration.prefix_client import PrefixClient
from tests.integration.process_cluster import eventually, verified
from tests.integration.secured_cluster import all_connected, command
from tests.release import released, stored_level_5, stored_services
from tests.release.stored_cluster import WITHIN_S, lead_all, secured
from tests.release.stored_features import connect
from tests.release.stored_services import LAMPS, SHOP

OLD, NEW = 1, 2
USER, LAMP = "mixed", "mixed-lamp"
ADMIN = ""  # known by the certificate of the channel

Call = Callable[..., Any]

pytestmark = pytest.mark.slow


class Route(NamedTuple):
    """forwarded, direct: a call to the node that leads no shard, and to the one that leads all."""

    name: str
    forwarded: Call
    direct: Call


@pytest.fixture(scope="module")
def mixed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """A cluster that the release has created, with one node replaced. Also the secrets of its users."""
    released.require(releases.LATEST)
    home = tmp_path_factory.mktemp("mixed")
    with secured(home, nodes=2) as cluster:
        today = cluster.environment
        cluster.environment = today | released.environment(releases.LATEST)
        cluster.start(init=True)
        cluster.nodes[NEW].stop()
        cluster.environment = today
        cluster.start()
        all_connected(cluster)
        command(cluster, "plan pause --all")
        with closing(Placement(cluster)) as placement:
            for node in cluster.nodes:
                placement.hear_of(node)  # a new namespace gets replicas only on nodes that have reported
        stored_services.prepare(cluster)
        for leader in cluster.nodes:
            command(cluster, f"namespace create {stored_level_5.leased(f'to-{leader}')} --noevict --leases")
        yield cluster, stored_services.add_users(cluster, USER)


@pytest.fixture(scope="module", params=[(OLD, NEW), (NEW, OLD)], ids=["old-to-new", "new-to-old"])
def route(request: pytest.FixtureRequest, mixed: Any) -> Iterator[Route]:
    cluster, secrets = mixed
    entry, leader = (cluster.nodes[number] for number in request.param)
    placement = Placement(cluster)
    lead_all(placement, leader)
    with entry.channel() as far, leader.channel() as near:
        yield Route(f"to-{leader.number}", caller(far, secrets), caller(near, secrets))
    placement.close()
    verified(cluster)


def caller(channel: grpc.Channel, secrets: dict[str, str]) -> Call:
    stubs = {"Cache": cache_pb2_grpc.CacheStub(channel), "Devices": devices_pb2_grpc.DevicesStub(channel)}
    stubs["Cluster"] = cluster_pb2_grpc.ClusterStub(channel)

    def call(method: str, request: Any, user: str = USER) -> Any:
        service, name = method.split(".")
        metadata = [("authorization", f"Bearer {secrets[user]}")] if user else []
        return getattr(stubs[service], name)(request, metadata=metadata, timeout=WITHIN_S)

    return call


def refusal(call: Call, *arguments: Any) -> grpc.StatusCode:
    with pytest.raises(grpc.RpcError) as refused:
        call(*arguments)
    return refused.value.code()


def key_of(route: Route, name: str) -> pb.Key:
    return pb.Key(namespace=SHOP, key_text=f"{USER}/{route.name}/{name}")


def test_every_unary_call_is_forwarded(route: Route) -> None:
    """Writes, reads and a failed condition have the same result as at the leader."""
    call, key = route.forwarded, key_of(route, "each")
    first = call("Cache.Put", pb.PutRequest(key=key, put=pb.Put(value=b"1")))
    swap = pb.CompareAndSetRequest(
        key=key, compare_and_set=pb.CompareAndSet(revision=first.revision, value=b"2")
    )
    call("Cache.CompareAndSet", swap)
    call("Cache.Touch", pb.TouchRequest(key=key, touch=pb.Touch(ttl_ms=3_600_000)))
    step = pb.TxnOperation(key=key.key_text.encode(), increment=pb.Increment(by=5))
    call("Cache.Txn", pb.TxnRequest(namespace=SHOP, txn=pb.Txn(then=[step])))
    scan = pb.ScanRequest(namespace=SHOP, scan=pb.Scan(range=pb.KeyRange(prefix=step.key)))

    assert call("Cache.Get", pb.GetRequest(key=key)).item.value == b"7"
    assert [item.value for item in call("Cache.Scan", scan).page.items] == [b"7"]
    assert refusal(call, "Cache.CompareAndSet", swap) == refusal(route.direct, "Cache.CompareAndSet", swap)
    call("Cache.Delete", pb.DeleteRequest(key=key))
    assert not route.direct("Cache.Get", pb.GetRequest(key=key)).found


def test_a_deliberate_zero_is_understood_by_either_node(route: Route) -> None:
    """The older one does not know that these fields are required, and must apply the same bytes."""
    call, key = route.forwarded, key_of(route, "zero")
    call("Cache.Increment", pb.IncrementRequest(key=key, increment={"by": 0, "ttl_ms": 60_000}))
    call("Cache.Touch", pb.TouchRequest(key=key, touch={"ttl_ms": 0}))

    item = route.direct("Cache.Get", pb.GetRequest(key=key)).item
    assert (item.value, item.ttl_ms) == (b"0", 0)


def test_a_write_with_a_request_id_counts_once_through_either_node(route: Route) -> None:
    """Each repeat gets the answer of the first call."""
    key = key_of(route, "count")
    now_ms = route.direct("Cache.Get", pb.GetRequest(key=key)).header.stamp_ms
    name = pb.RequestId(session=os.urandom(16), sequence=1, not_after_ms=now_ms + 60_000)
    request = pb.IncrementRequest(key=key, increment=pb.Increment(by=1), request_id=name)

    calls = (route.forwarded, route.direct, route.forwarded)

    assert [call("Cache.Increment", request).number for call in calls] == [1, 1, 1]


def test_a_forwarded_call_has_the_rights_and_the_name_of_its_caller(route: Route) -> None:
    """The history names the user. A foreign key and a revoked token are refused."""
    call, key = route.forwarded, key_of(route, "authored")
    own = pb.PutRequest(key=key, put=pb.Put(value=b"1"))
    foreign = pb.PutRequest(key=pb.Key(namespace=SHOP, key_text="foreign"), put=pb.Put(value=b"1"))
    call("Cache.Put", own)

    assert [change.author for change in call("Cache.History", pb.HistoryRequest(key=key)).changes] == [USER]
    assert refusal(call, "Cache.Put", foreign) is grpc.StatusCode.PERMISSION_DENIED
    assert refusal(call, "Cache.Put", own, f"{USER} revoked") is grpc.StatusCode.UNAUTHENTICATED


def test_device_calls_are_forwarded(route: Route) -> None:
    """Each method works, a repeated update counts once, and a device cannot set its desired fields."""
    call, lamp = route.forwarded, {"namespace": LAMPS, "device": LAMP}
    schema = json.dumps({"title": route.name, "properties": {"level": {"maximum": 100}}})
    call("Devices.SetSchema", devices_pb2.DevicesSetSchemaRequest(namespace=LAMPS, schema=schema), ADMIN)
    update = devices_pb2.DevicesUpdateRequest(**lamp, desired='{"level": 80}', request_id=route.name)
    revision = call("Devices.Update", update, ADMIN).revision
    synced = call("Devices.Sync", devices_pb2.DevicesSyncRequest(**lamp, reported='{"level": 40}'), LAMP)
    watch = call("Devices.Watch", devices_pb2.DevicesWatchRequest(**lamp, since=synced.point), LAMP)
    route.direct("Devices.Update", devices_pb2.DevicesUpdateRequest(**lamp, desired='{"level": 20}'), ADMIN)
    changed = next(change for change in watch if json.loads(change.patch or "{}"))
    watch.cancel()

    assert [json.loads(answer.patch) for answer in (synced, changed)] == [{"level": 80}, {"level": 20}]
    assert route.direct("Devices.Update", update, ADMIN).revision == revision
    document = call("Devices.Get", devices_pb2.DevicesGetRequest(**lamp), ADMIN).document
    assert (json.loads(document.delta), json.loads(document.reported.json)) == ({"level": 20}, {"level": 40})
    stored = call("Devices.GetSchema", devices_pb2.DevicesGetSchemaRequest(namespace=LAMPS), ADMIN).schema
    assert json.loads(stored) == json.loads(schema)
    listed = call("Devices.List", devices_pb2.DevicesListRequest(namespace=LAMPS), ADMIN).documents
    assert [each.device for each in listed] == [LAMP]
    query = {"namespace": LAMPS, "selection": {"where": ["reported/level=40"]}}
    matches = call("Devices.Find", devices_pb2.DevicesFindRequest(**query), ADMIN).documents
    assert [each.device for each in matches] == [LAMP]
    assert call("Devices.Count", devices_pb2.DevicesCountRequest(**query), ADMIN).total == 1
    assert refusal(call, "Devices.Update", update, LAMP) is grpc.StatusCode.PERMISSION_DENIED
    assert call("Devices.Delete", devices_pb2.DevicesDeleteRequest(**lamp), ADMIN).deleted


def test_the_sdk_writes_and_watches_a_fleet_at_either_leader(mixed: Any, route: Route) -> None:
    prefix = f"{route.name}-"
    with connect(mixed[0], LAMPS) as client:
        with client.devices.watch_fleet(prefix) as watch:
            for number in range(2):
                client.devices.update(f"{prefix}{number}", {"level": number})
            assert sorted(watch.next(WITHIN_S).desired["level"] for _ in range(2)) == [0, 1]
        assert [each.name for each in client.devices.list(prefix, where="desired/level>0")] == [f"{prefix}1"]
        assert client.devices.count(prefix, by="desired/level").groups == [(0, 1), (1, 1)]
        assert all(client.devices.delete(f"{prefix}{number}") for number in range(2))
        assert not client.devices.delete("never-cached")


def test_the_follower_grants_leases_and_forwards_idempotency_keys(mixed: Any, route: Route) -> None:
    """Both nodes also apply the entries of queues and of devices' connections alike."""
    cluster, _ = mixed
    stored_level_5.write_queue(cluster, route.name)
    stored_level_5.write_connections(cluster, route.name)

    first, repeat = (stored_level_5.increment_once(node, route.name) for node in cluster.nodes.values())

    assert repeat == first
    with connect(cluster, stored_level_5.leased(route.name)) as client:
        by_lease = (ServedByLease, ServedDirectlyByLease)
        eventually(lambda: isinstance(client.get("once").served, by_lease), "a lease serves a read")
    verified(cluster)


def test_a_prefix_watch_follows_a_shard_that_only_the_release_has(mixed: Any) -> None:
    """The snapshot, live changes and a resume, with rights on."""
    cluster, _ = mixed
    command(cluster, "namespace create lone --replicas 1")
    with closing(Placement(cluster)) as placement, cluster.nodes[NEW].channel() as channel:
        command(cluster, "put k 1 -n lone")
        (shard,) = (each for each in placement.shards() if each.namespace == "lone")
        if shard.replicas[0].node == NEW:
            move = placement_pb2.MoveShardRequest(group=shard.group, from_node=NEW, to_node=OLD)
            placement.finish(placement.patiently("MoveShard", move).plan.id)
        eventually(placement.everywhere_the_same, "both nodes have the map")
        watch = PrefixClient(namespace="lone", or_snapshot=True).open(channel).catch_up()
        assert watch.table == {b"k": b"1"}
        command(cluster, "put k 2 -n lone")
        watch.until(lambda: watch.changes).close()
        command(cluster, "put k 3 -n lone")

        assert (watch.open(channel).catch_up().changes, watch.resets) == ({b"k": [b"2", b"3"]}, 1)


def test_status_and_health_with_a_node_of_the_release(mixed: Any, route: Route) -> None:
    """Its leaders, figures and events are known. The commands work at either node."""
    cluster, answers = mixed[0], []
    call = route.direct if route.name == f"to-{NEW}" else route.forwarded

    def shows_the_leader() -> bool:
        answers.append(call("Cluster.GetStatus", cluster_pb2.GetStatusRequest(with_shards=True), ADMIN))
        first = answers[-1].shards[0]  # both nodes have a replica of it
        return f"to-{first.leader}" == route.name and not answers[-1].placement_problem

    eventually(shows_the_leader, "the status names the leader")
    assert [node.problem for node in answers[-1].nodes] == ["", ""]
    assert "unchecked" not in [finding.kind for finding in answers[-1].findings]
    assert [node.id for node in answers[-1].nodes if node.HasField("runs")] == [OLD, NEW]
    assert not call("Cluster.ListEvents", cluster_pb2.ListEventsRequest(), ADMIN).missing_nodes
    for node in cluster.nodes.values():
        assert command(cluster, f"cluster health --endpoints {node.address}")["healthy"]
