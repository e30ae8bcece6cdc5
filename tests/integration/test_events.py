"""Cluster.ListEvents, ListSamples and `holdfast cluster events` on real nodes."""

from __future__ import annotations

import asyncio

import grpc
import pytest
from holdfast.v1 import cache_pb2, placement_pb2
from holdfast.v1 import cluster_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast.v1.cluster_pb2_grpc import ClusterStub
from holdfast.v1.placement_pb2_grpc import PlacementStub
from holdfast_node.process.server import StartRefusedError, run
from holdfast_node.status.events import recorder, service

from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import secured
from tests.one_node import config_of, led, one_node

pytestmark = pytest.mark.slow


async def until(ask):
    async with asyncio.timeout(30):
        while True:
            if found := await ask():
                return found
            await asyncio.sleep(0.1)


def test_a_finding_and_the_rates_are_kept_although_nobody_looks(tmp_path, monkeypatch):
    """Nobody asks for the status. The finding begins and ends, and all is still there after a restart.

    A start that fails on a damaged WAL counts as a crash.
    """
    for name, value in {"TICK_S": 0.1, "CHECK_S_MIN": 0.2, "CHECK_FACTOR": 0, "STEP_MS": 500}.items():
        monkeypatch.setattr(recorder, name, value)
    monkeypatch.setattr(service, "SHARED_S_MIN", 0)
    config, key = config_of(tmp_path), {"namespace": "tiny", "key": b"k"}

    async def findings(channel, state):
        events = (await ClusterStub(channel).ListEvents(pb.ListEventsRequest(namespace="tiny"))).events
        return [each for each in events if (each.topic, each.state) == ("near-limit", state)]

    async def sizes(channel):
        answer = await ClusterStub(channel).ListSamples(pb.ListSamplesRequest(namespaces=["tiny"]))
        return [each.bytes for each in answer.samples if each.bytes]

    async def main():
        async with one_node(config) as channel:
            await led(channel)
            space = {"name": "tiny", "replicas": 1, "eviction": "EVICTION_NOEVICT", "limits": {"keys": 1}}
            await PlacementStub(channel).CreateNamespace(
                placement_pb2.CreateNamespaceRequest(namespace=space)
            )
            await CacheStub(channel).Put(cache_pb2.PutRequest(key=key, value_text="v"))
            await until(lambda: findings(channel, pb.ClusterEvent.STATE_ONGOING))
            await until(lambda: sizes(channel))
            await CacheStub(channel).Delete(cache_pb2.DeleteRequest(key=key))
            ended = await until(lambda: findings(channel, pb.ClusterEvent.STATE_ENDED))
        segment = min(tmp_path.glob("wal/*.wal"))
        stored = segment.read_bytes()
        segment.write_bytes(bytes(8) + b"damaged" + stored[15:])
        with pytest.raises(StartRefusedError, match="damaged"):
            await run(config, stop=asyncio.Event())
        segment.write_bytes(stored)
        async with one_node(config) as channel:
            crashes = await ClusterStub(channel).ListEvents(pb.ListEventsRequest(kinds=["node-crashed"]))
            assert [each.text[:27] for each in crashes.events] == ["node 1 could not start: WAL"]
            assert await findings(channel, pb.ClusterEvent.STATE_ENDED) == ended
            assert set(await sizes(channel)) == {66}
            for bad in (pb.ListEventsRequest(limit=1001), pb.ListEventsRequest(kinds=["crash"])):
                with pytest.raises(grpc.aio.AioRpcError, match="INVALID_ARGUMENT"):
                    await ClusterStub(channel).ListEvents(bad)

    asyncio.run(main())


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with secured(tmp_path_factory.mktemp("events")) as cluster:
        yield cluster


def events_when(cluster, is_wanted, words=""):
    """The first output of the command that is wanted."""
    found = []

    def has_come():
        found.append(cluster.run(f"cluster events --limit 1000 {words}"))
        return is_wanted(found[-1]["events"])

    eventually(has_come, "the wanted events")
    return found[-1]


def ask(cluster, method, request, token):
    with cluster.nodes[1].channel() as channel:
        return getattr(ClusterStub(channel), method)(request, metadata=[("authorization", f"Bearer {token}")])


def check_rights(cluster, owner, stranger):
    """Each sees the findings of its namespace, and neither the name nor the figures of the other."""
    own, other = (ask(cluster, "ListEvents", pb.ListEventsRequest(), token) for token in (owner, stranger))
    assert {(each.kind, each.namespace, *each.seen_by) for each in own.events} == {("finding", "secret")}
    assert ({each.namespace for each in other.events}, "secret" in str(other)) == ({"default"}, False)
    assert [each.node for each in other.missing_nodes] == [0]
    assert not ask(cluster, "ListEvents", pb.ListEventsRequest(host="127.0.0.1"), owner).events
    for method, denied in (
        ("ListEvents", pb.ListEventsRequest(local=True)),
        ("ListSamples", pb.ListSamplesRequest(local=True)),
        ("ListSamples", pb.ListSamplesRequest(namespaces=["secret"])),
    ):
        with pytest.raises(grpc.RpcError, match="PERMISSION_DENIED"):
            ask(cluster, method, denied, stranger)


def test_crashes_and_a_lost_majority_are_known_after_a_restart_of_all_nodes(cluster):
    """With their times, an election, a plan, and the restarts of each node. Without a majority too."""
    cluster.run("plan pause balance")
    cluster.run("namespace create secret")
    owner, stranger = cluster.user("owner", "admin -n secret"), cluster.user("stranger", "read -n default")
    cluster.run(f"shard split {cluster.run('shard list -n default')[0]['group']} --at m")
    events_when(cluster, bool, "--kind plan")
    eventually(lambda: all((n["uptime_ms"] or 0) > 5000 for n in cluster.run("node list")), "all have met")
    group, before_ms = cluster.run("shard list")[0]["group"], cluster.run("cluster events")["now_ms"]
    with cluster.nodes[1].channel() as channel:
        request = placement_pb2.TransferLeaderRequest(group=group, to_node=3)
        PlacementStub(channel).TransferLeader(
            request, metadata=[("authorization", f"Bearer {cluster.token}")]
        )

    cluster.nodes[3].kill()
    lost = events_when(cluster, lambda events: events and events[0]["seen_by"] == [1, 2], "--kind node-lost")
    assert [each["node"] for each in lost["missing_nodes"]] == [3]
    events_when(cluster, lambda events: any(e["last_ms"] > before_ms for e in events), "--kind election")
    cluster.nodes[2].kill()
    eventually(lambda: "no-majority" in str(ask(cluster, "ListEvents", pb.ListEventsRequest(), owner)), "it")
    check_rights(cluster, owner, stranger)
    cluster.start()
    for node in cluster.nodes.values():
        assert node.stop() == 0
    cluster.start()

    events = events_when(cluster, lambda events: str(events).count("node-stopped") == 3)["events"]
    second, first = (each for each in events if each["kind"] == "node-crashed")
    assert (first["node"], first["time_ms"], second["node"]) == (3, lost["events"][0]["time_ms"], 2)
    assert {"split", "no-majority"} <= {each["topic"] for each in events}
    runs = [(1, 0), (2, 1), (2, 1)]
    eventually(lambda: [(n["restarts"], n["crashes"]) for n in cluster.run("node list")] == runs, "the runs")
    page = cluster.nodes[3].ask("/metrics", cluster.token)[1]
    assert ("holdfast_recent_crashes 1.0" in page, "holdfast_restarts_total 2.0" in page) == (True, True)
