"""A node that was down, paused or cut off during a revocation does not serve by the rights that it had."""

from __future__ import annotations

import hashlib
import signal
from contextlib import ExitStack, closing, suppress
from functools import partial

import grpc
import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import changes_pb2, devices_pb2, placement_pb2, types_pb2
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast.v1.changes_pb2_grpc import ChangesStub
from holdfast.v1.devices_pb2_grpc import DevicesStub
from holdfast_node.placement.cluster import PLACEMENT_GROUP

from tests.integration.http_channel import HttpChannel
from tests.integration.partitioned_cluster import PartitionedCluster
from tests.integration.placement_calls import Placement
from tests.integration.prefix_client import PrefixClient
from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import secured
from tests.release.stored_cluster import lead, lead_all

GET = pb.GetRequest(key={"key_text": "k"}, get={"level": types_pb2.LEVEL_ANY})

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with secured(tmp_path_factory.mktemp("missed"), kind=PartitionedCluster) as found:
        found.run("plan pause --all")
        found.run("put k v")
        found.run("namespace create fleet --noevict")
        yield found


def certificate_of(cluster, name):
    cluster.run(f"user create {name} --role admin")
    cluster.settle()
    return cluster.certificates.client(name)


def test_a_node_that_starts_waits_for_the_rights(cluster):
    """The others are paused, so the call certainly arrives before the news."""
    tls, (first, second, third) = certificate_of(cluster, "ann"), cluster.nodes.values()
    starts = third.log().count("node.ready")
    third.stop()
    cluster.by_others(f"certs revoke {tls.cert}")
    with ExitStack() as stack:
        for node in (first, second):
            node.signal(signal.SIGSTOP)
            stack.callback(node.signal, signal.SIGCONT)
        third.start()
        eventually(lambda: third.log().count("node.ready") > starts, "its ports are open")
        eventually(lambda: "has confirmed this node's permissions" in third.ask("/readyz")[1], "it says so")
        stub = CacheStub(stack.enter_context(third.channel(tls)))
        call = stub.Get.future(GET, timeout=30, wait_for_ready=True)
        with pytest.raises(grpc.RpcError, match="DEADLINE_EXCEEDED"):
            stub.Get(GET, timeout=0.5, wait_for_ready=True)
        for node in (first, second):
            node.signal(signal.SIGCONT)

        assert call.code().name in ("UNAVAILABLE", "UNAUTHENTICATED")
    cluster.wait_ready()


def test_a_resumed_node_serves_only_callers_that_are_still_authorized(cluster):
    """Calls have waited in its sockets, and a watch was open. The other caller notices nothing."""
    revoked, kept = certificate_of(cluster, "bob"), certificate_of(cluster, "eve")
    node = cluster.nodes[3]
    lead_at_first(cluster)
    with node.channel(revoked) as bad, node.channel(kept) as good:
        watches = [PrefixClient(prefix=b"k").open(channel).catch_up() for channel in (bad, good)]
        with cluster.cut_off(3):  # so the calls certainly come before the news
            node.signal(signal.SIGSTOP)
            try:
                calls = [CacheStub(channel).Get.future(GET, timeout=60) for channel in (bad, good)]
                cluster.by_others("user revoke bob admin")
                cluster.by_others("put k secret")
            finally:
                node.signal(signal.SIGCONT)
            assert CacheStub(good).Get.future(GET, timeout=0.5).code().name == "DEADLINE_EXCEEDED"

        assert [call.code().name for call in calls] == ["PERMISSION_DENIED", "OK"]
        assert (watches[0].end()[0], b"secret" in watches[0].table.values()) == ("PERMISSION_DENIED", False)


def bearer(token):
    return [("authorization", f"Bearer {token}")]


def id_of(token):
    return token.split("_")[1]


def lead_at_first(cluster):
    """Node 1 leads the shards, and node 2 the placement group."""
    with closing(Placement(cluster)) as placement:
        lead_all(placement, cluster.nodes[1])
        lead(placement, cluster.nodes[2], PLACEMENT_GROUP)


def test_a_node_that_is_cut_off_forwards_no_write_of_a_revoked_caller(cluster):
    """A certificate, a token and a role, over gRPC and HTTP. Who keeps the right is served."""
    node, revoked, demoted = cluster.nodes[3], certificate_of(cluster, "cay"), certificate_of(cluster, "dan")
    token = cluster.user("fay", "write -n default")
    lead_at_first(cluster)
    with cluster.cut_off(3):
        for line in (f"certs revoke {revoked.cert}", "user revoke dan admin", f"token revoke {id_of(token)}"):
            cluster.by_others(line)
        request = pb.IncrementRequest(key={"key_text": "count"}, increment={"by": 1})
        put = pb.PutRequest(key=request.key, value_text="100")
        for tls, headers in ((revoked, ()), (demoted, ()), (cluster.tls, bearer(token))):
            for channel in (node.channel(tls), HttpChannel(node.address, tls)):
                with channel, pytest.raises(grpc.RpcError):
                    CacheStub(channel).Put(put, metadata=headers, timeout=2)
        with node.channel() as channel:
            assert CacheStub(channel).Increment(request, timeout=30).number == 1


def test_the_end_of_a_partition_completes_no_call_of_a_revoked_device(cluster):
    """The node has let the call in, and retries it until it has the new rights."""
    cluster.user("lamps", "device -n fleet")
    token = cluster.run("token create lamps --device lamp")["secret"]
    cluster.settle()
    lead_at_first(cluster)
    request = devices_pb2.DevicesSyncRequest(namespace="fleet", device="lamp", reported='{"on": true}')
    with cluster.nodes[3].channel() as channel:
        with cluster.cut_off(3):
            cluster.by_others("certs revoke --device lamp")
            call = DevicesStub(channel).Sync.future(request, metadata=bearer(token), timeout=30)
            CacheStub(channel).Get(GET, timeout=30)  # it arrives behind the other call

        assert call.code().name in ("UNAUTHENTICATED", "UNAVAILABLE")
        listed = DevicesStub(channel).List(devices_pb2.DevicesListRequest(namespace="fleet"), timeout=30)
        assert not listed.documents


def test_no_watch_of_a_node_that_is_cut_off_brings_a_change_from_after_the_revocation(cluster):
    """Neither one that it relays, nor one of its own replica. The watches of other callers go on."""
    cluster.run("namespace create far --replicas 1")
    cluster.run("put k v -n far")
    with closing(Placement(cluster)) as placement:
        (shard,) = (each for each in placement.shards() if each.namespace == "far")
        if shard.replicas[0].node == 3:
            move = placement_pb2.MoveShardRequest(group=shard.group, from_node=3, to_node=1)
            placement.finish(placement.patiently("MoveShard", move).plan.id)
        eventually(placement.everywhere_the_same, "all nodes have the map")
    node, names = cluster.nodes[3], ("far", "default")
    with node.channel(certificate_of(cluster, "gus")) as bad, node.channel() as good:
        watches = [PrefixClient(namespace=name).open(bad).catch_up() for name in names]
        kept = PrefixClient(namespace="far").open(good).catch_up()
        with cluster.cut_off(3):
            cluster.by_others("user revoke gus admin")
            for name in names:
                cluster.by_others(f"put late secret -n {name}")

        assert [watch.end() and watch.table for watch in watches] == [{}, {}]
        with suppress(grpc.RpcError):  # a long partition ends it with its point
            kept.until(lambda: kept.table)
        assert kept.open(good).until(lambda: kept.table).table == {b"late": b"secret"}


def test_a_revocation_reaches_a_node_before_the_changes_that_follow_it(cluster):
    """The link from the shard's leader returns first, with the bytes that it has held."""
    token = cluster.user("joe", "read -n default")
    lead_at_first(cluster)
    with cluster.nodes[3].channel() as channel, cluster.nodes[1].channel() as leader:
        watch = PrefixClient(prefix=b"after").open(channel, metadata=bearer(token)).catch_up()
        key = pb.Key(key_text="after")
        with cluster.cut_off(3):
            cluster.by_others(f"token revoke {id_of(token)}")
            CacheStub(leader).Put(pb.PutRequest(key=key, value_text="secret"), timeout=30)
            cluster.set_links([(1, 3)], is_cut=False)
            local = pb.GetRequest(key=key, get=GET.get)
            with suppress(AssertionError):  # on a slow machine the link has ended
                eventually(lambda: CacheStub(channel).Get(local, timeout=30).found, "it arrives", within=2)

        assert (watch.end()[0], watch.table) == ("UNAUTHENTICATED", {})


def test_a_call_that_waits_for_changes_gets_none_after_its_revocation(cluster):
    """No node has missed anything: the call is only older than the revocation."""
    cluster.run("namespace create queued --noevict")
    cluster.run("consumer create reader -n queued")
    token = cluster.user("hal", "admin -n queued")
    request = changes_pb2.ChangesTakeRequest(namespace="queued", consumer="reader")
    with cluster.nodes[1].channel() as channel:
        take = ChangesStub(channel).Take
        request.receipt, request.wait_ms = take(request, timeout=30).receipt, 30_000
        call = take.future(request, metadata=bearer(token), timeout=60)
        CacheStub(channel).Get(GET, timeout=30)  # it arrives behind the other call
        cluster.run(f"token revoke {id_of(token)}")
        cluster.run("put k secret -n queued")

        assert call.code().name == "UNAUTHENTICATED"


def test_without_the_placement_group_a_node_starts_with_the_rights_that_it_has(cluster):
    """It says so, and a revocation that it has stored holds."""
    token, node = cluster.user("ida", "read -n default"), cluster.nodes[3]
    cluster.run(f"token revoke {id_of(token)}")
    cluster.settle()
    with cluster.cut_off(3), node.channel() as channel:
        node.stop()
        before = node.log().count("access.unconfirmed")
        node.start()
        get = partial(CacheStub(channel).Get.future, GET, timeout=60, wait_for_ready=True)

        assert [get().code().name, get(metadata=bearer(token)).code().name] == ["OK", "UNAUTHENTICATED"]
        eventually(lambda: node.log().count("access.unconfirmed") > before, "it says so")


@pytest.mark.parametrize("path", ["frame", "header"])
def test_a_leader_checks_the_certificate_of_a_forwarded_call(cluster, path):
    """The test plays a node that has missed the revocation, with the certificate of the nodes."""
    key, other = (hashlib.sha256(f"{path} {n}".encode()).hexdigest() for n in range(2))
    cluster.by_others(f"certs revoke {key}")
    cluster.settle()
    version = cluster.run("auth status")["version"]
    as_node = cluster.certificates.client("holdfast-node", hosts=("127.0.0.1",))

    def forward(who, evidence):
        metadata = [("holdfast-node", "secret")]
        if path == "header":
            metadata += [("holdfast-forwarded", "1"), ("holdfast-for", who), ("holdfast-with", evidence)]
            call = stub.History.future(pb.HistoryRequest(key=GET.key), metadata=metadata, timeout=30)
            return call.details() if call.exception() else ""
        read = pb.Operation(sequence=1, key=b"k", get=GET.get)
        frame = pb.StreamRequest(
            hello={"session": bytes(range(16))}, operations=[read], forwarded_for=who, forwarded_with=evidence
        )
        responses = list(stub.Stream(iter([frame]), metadata=metadata, timeout=30))
        return responses[-1].answers[0].results[0].error.message

    with cluster.leader().channel(as_node) as channel:
        stub = CacheStub(channel)
        assert forward("admin:", f"{version - 1} {other}") == ""
        assert "the certificate is revoked" in forward("admin:", f"{version - 1} {other},{key}")
        if path == "frame":  # what a service has checked, such as the call of a device
            assert forward("(node)::cleared", f"{version}") == ""
            assert "version 0 of the permissions" in forward("(node)::cleared", "")
            assert f"version {version - 1} of the permissions" in forward("(node)::cleared", f"{version - 1}")
