"""Reads by a lease, on real processes."""

from __future__ import annotations

import asyncio
import json
import urllib.request
from collections.abc import Iterator

import grpc
import holdfast
import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import placement_pb2
from holdfast_chaos.cluster.cluster import Cluster

from tests.integration.command_line import Holdfast
from tests.integration.direct import ASK_HERE, TIMEOUT_S, Node, text_key
from tests.integration.process_cluster import (
    FIRST_GROUP,
    NodeProcess,
    ProcessCluster,
    eventually,
    running,
    verified,
)
from tests.integration.test_recover import INTERRUPTED, plan_at

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with running(tmp_path_factory.mktemp("leases"), extra='web.mode = "on"') as found:
        yield found


@pytest.fixture
def cluster(shared: ProcessCluster) -> ProcessCluster:
    """All its nodes run, and the leader of its shard has a lease."""
    shared.start()
    assert Holdfast(shared.endpoints).json("namespace", "set", "default", "--leases")["leases"] is True
    eventually(lambda: is_by_lease(shared.leader()), "a read by a lease")
    return shared


def is_by_lease(place: NodeProcess) -> bool:
    with Node(place.address) as node:
        return node.get("k").header.by_lease


def lease_reads(cluster: ProcessCluster) -> float:
    lines = [line for node in cluster.nodes.values() for line in node.ask("/metrics")[1].splitlines()]
    name = 'holdfast_namespace_lease_reads_total{namespace="default"}'
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name))


def test_every_kind_of_answer_names_the_lease(cluster: ProcessCluster) -> None:
    """A lease may have gaps on a busy machine, so each is asked until it does."""
    leader, command = cluster.leader(), Holdfast(cluster.endpoints)
    url = f"http://{leader.address}/holdfast.v1.Cache/Get"
    as_json = urllib.request.Request(url, b'{"key": {"keyText": "k"}}', {"content-type": "application/json"})

    def over_http() -> bool:
        with urllib.request.urlopen(as_json, timeout=TIMEOUT_S) as answer:
            return json.load(answer)["header"].get("byLease", False)

    with (
        Node(leader.address) as node,
        node.stream() as stream,
        holdfast.connect_blocking(leader.address) as sdk,
    ):
        node.put("k", "v")
        get, many = pb.GetRequest(key=text_key("k")), pb.GetManyRequest(keys=[b"k", b"l"])

        def together() -> bool:
            calls = [node.cache.Get.future(get, TIMEOUT_S) for _ in range(50)]
            return all(call.result().header.by_lease for call in calls)

        ways = {
            "calls that travel as columns": together,
            "GetMany": lambda: node.cache.GetMany(many, TIMEOUT_S).header.by_lease,
            "a stream": lambda: stream.ask([stream.operation(b"k", get=pb.Get())]).popitem()[1][0].by_lease,
            "JSON": over_http,
            "the SDK": lambda: (served := sdk.get("k").served).by_lease and served.path == "direct",
            "the command": lambda: command.json("get", "k")["by_lease"],
        }
        for name, way in ways.items():
            eventually(way, f"a lease named by {name}")
        assert not sdk.get("k", level=holdfast.Level.ANY).served.by_lease


def test_a_forwarded_call_names_the_lease(cluster: ProcessCluster) -> None:
    """Two of the three nodes have no replica of this namespace."""
    Holdfast(cluster.endpoints).json("namespace", "create", "single", "--leases", "--replicas", "1")
    for place in cluster.nodes.values():
        with holdfast.connect_blocking(place.address, namespace="single") as client:
            holder = client.get("k").served.node
        with Node(place.address) as node:
            header = node.cache.Get(pb.GetRequest(key=text_key("k", "single")), TIMEOUT_S).header
        assert (header.node, header.by_lease) == (holder, True)


def test_the_metric_counts_each_read_that_a_lease_has_served(cluster: ProcessCluster) -> None:
    """Also those that share a frame, and no others."""
    with holdfast.connect_blocking(cluster.endpoints) as client:
        before, keys = lease_reads(cluster), [f"k{number}" for number in range(20)]
        readings = [*client.get_many(keys), *client.get_many(keys, level=holdfast.Level.ANY)]
    assert lease_reads(cluster) - before == sum(each.served.by_lease for each in readings)


def test_leases_can_be_switched_off(cluster: ProcessCluster) -> None:
    """Reads then ask a majority again."""
    assert Holdfast(cluster.endpoints).json("namespace", "set", "default", "--no-leases")["leases"] is False
    eventually(lambda: not any(is_by_lease(cluster.leader()) for _ in range(20)), "reads without a lease")


def test_a_leader_that_was_frozen_serves_no_old_value(tmp_path) -> None:
    """It is also cut off, so only its clock tells it that the others may have a new leader."""

    async def run() -> None:
        async with Cluster(tmp_path) as cluster:
            await cluster.start(init=True)
            await cluster.admin.pause_planner()
            await cluster.admin.use_leases()
            await cluster.lead_all(1)
            old = cluster.nodes[1]
            with Node(f"127.0.0.1:{old.spec.port}") as node:
                await asyncio.to_thread(node.put, "k", "old")
                await asyncio.to_thread(eventually, lambda: node.get("k").header.by_lease, "a lease")
                old.pause()
                cluster.links.cut([(1, 2), (2, 1), (1, 3), (3, 1)])
                async with holdfast.connect(cluster.nodes[2].spec.public_address) as client:
                    await client.put("k", "new", timeout_s=30)
                    read = node.cache.Get.future(pb.GetRequest(key=text_key("k")), TIMEOUT_S, ASK_HERE)
                    await client.get("k")  # gRPC's threads send the read meanwhile
                old.resume()
                with pytest.raises(grpc.RpcError):
                    await asyncio.to_thread(read.result)

    asyncio.run(run())


def test_leases_serve_the_latest_value_after_all_nodes_were_killed_in_turn(cluster: ProcessCluster) -> None:
    """A node that has started again uses leases too."""
    for old in cluster.nodes.values():
        lead(cluster, old)
        with holdfast.connect_blocking(cluster.endpoints, timeout_s=30) as client:
            client.put("killed", "old")
            old.kill()
            client.put("killed", "new")
            assert client.get("killed").value == b"new"
        cluster.start()
        lead(cluster, old)
        with Node(old.address) as node:
            assert node.get("killed").item.value == b"new"


def lead(cluster: ProcessCluster, wanted: NodeProcess) -> None:
    """Waits until the node serves by a lease of its own."""

    def has_lease() -> bool:
        with Node((leader := cluster.leader()).address) as node:
            try:
                if leader is wanted:
                    return node.get("k", ask_here=True).header.by_lease
                request = placement_pb2.TransferLeaderRequest(group=FIRST_GROUP, to_node=wanted.number)
                node.placement.TransferLeader(request, TIMEOUT_S)
            except grpc.RpcError:
                pass  # the leader has just changed
        return False

    eventually(has_lease, f"node {wanted.number} has a lease")


def test_a_new_namespace_and_the_shards_of_its_split_have_leases(cluster: ProcessCluster) -> None:
    """Their replicas are made after the nodes have learned of the setting."""
    command = Holdfast(cluster.endpoints)
    assert command.json("namespace", "create", "split", "--leases")["leases"] is True
    with holdfast.connect_blocking(cluster.endpoints, namespace="split") as client:
        eventually(lambda: client.get("a").served.by_lease, "a lease in the first shard")
        (shard,) = command.json("shard", "list", "-n", "split")
        command.json("shard", "split", str(shard["group"]), "--at", "m", "--wait")
        eventually(lambda: all(each.served.by_lease for each in client.get_many(["a", "z"])), "both leases")


def test_leases_outlast_a_recovery_and_a_restore(tmp_path) -> None:
    """The survivor dies if it does not wait for the leases of the old groups: see interrupted_node.py."""
    with running(tmp_path, module=INTERRUPTED) as cluster:
        one, two, three = cluster.nodes.values()
        command = Holdfast(one.address)
        command.json("namespace", "set", "default", "--leases")
        eventually(lambda: is_by_lease(cluster.leader()), "a read by a lease")
        verified(cluster)
        backup = command.json("backup", "create", str(tmp_path / "backups"))["backup"]
        two.kill()
        three.kill()
        command.json("recover", "apply", plan_at(cluster, one)["plan"], "--confirm-off", "2,3")
        eventually(lambda: is_by_lease(one), "a lease in the new group")
        command.json("backup", "restore", backup, "-n", "default", "--as", "restored")
        with holdfast.connect_blocking(one.address, namespace="restored", timeout_s=30) as client:
            eventually(lambda: client.get("k").served.by_lease, "a lease in the restored namespace")


def test_leases_are_refused_until_the_upgrade_is_finalized(tmp_path) -> None:
    """A node of an earlier release would forget its promises. Switching them off is no error."""
    with running(tmp_path, nodes=1, extra="initial_level = 4") as cluster:
        command = Holdfast(cluster.endpoints)
        for asked in (("set", "default"), ("create", "cache")):
            refused = command("namespace", *asked, "--leases")
            assert refused.status
            assert "need feature level 5, and the cluster has 4" in refused.err
        assert command.json("namespace", "set", "default", "--no-leases")["leases"] is False
        assert "leases" in command("cluster", "upgrade").err
        eventually(lambda: not command("cluster", "upgrade", "--finalize").status, "the finalization")
        command.json("namespace", "set", "default", "--leases")
        eventually(lambda: is_by_lease(cluster.nodes[1]), "a read by a lease")
