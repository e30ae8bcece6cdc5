"""A node that was down or paused during a revocation does not serve by the rights that it had."""

from __future__ import annotations

import hashlib
import signal
from contextlib import ExitStack

import grpc
import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2
from holdfast.v1.cache_pb2_grpc import CacheStub

from tests.integration.prefix_client import PrefixClient
from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import secured

GET = pb.GetRequest(key={"key_text": "k"}, get={"level": types_pb2.LEVEL_ANY})

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with secured(tmp_path_factory.mktemp("missed")) as found:
        found.run("plan pause --all")
        found.run("put k v")
        yield found


def by_others(cluster, line):
    """Runs a command that is safe to repeat without node 3, which may have led."""
    others = f"{line} --endpoints {cluster.address(1)},{cluster.address(2)}"
    eventually(lambda: "error" not in cluster.run(others, None), line)


def certificate_of(cluster, name):
    cluster.run(f"user create {name} --role admin")
    cluster.settle()
    return cluster.certificates.client(name)


def test_a_node_that_starts_waits_for_the_rights(cluster):
    """The others are paused, so the call certainly arrives before the news."""
    tls, (first, second, third) = certificate_of(cluster, "ann"), cluster.nodes.values()
    starts = third.log().count("node.ready")
    third.stop()
    by_others(cluster, f"certs revoke {tls.cert}")
    with ExitStack() as stack:
        for node in (first, second):
            node.signal(signal.SIGSTOP)
            stack.callback(node.signal, signal.SIGCONT)
        third.start()
        eventually(lambda: third.log().count("node.ready") > starts, "its ports are open")
        eventually(lambda: "has confirmed this node's rights" in third.ask("/readyz")[1], "it says so")
        stub = CacheStub(stack.enter_context(third.channel(tls)))
        call = stub.Get.future(GET, timeout=30, wait_for_ready=True)
        with pytest.raises(grpc.RpcError, match="DEADLINE_EXCEEDED"):
            stub.Get(GET, timeout=0.5, wait_for_ready=True)
        for node in (first, second):
            node.signal(signal.SIGCONT)

        assert call.code().name in ("UNAVAILABLE", "UNAUTHENTICATED")
    cluster.wait_ready()


def test_a_node_that_was_paused_serves_only_those_who_still_may(cluster):
    """Calls have waited in its sockets, and a watch was open. The other caller notices nothing."""
    revoked, kept = certificate_of(cluster, "bob"), certificate_of(cluster, "eve")
    node = cluster.nodes[3]
    with node.channel(revoked) as bad, node.channel(kept) as good:
        watches = [PrefixClient(prefix=b"k").open(channel).catch_up() for channel in (bad, good)]
        node.signal(signal.SIGSTOP)
        try:
            calls = [CacheStub(channel).Get.future(GET, timeout=60) for channel in (bad, good)]
            by_others(cluster, "user revoke bob admin")
            by_others(cluster, "put k secret")
        finally:
            node.signal(signal.SIGCONT)

        assert [call.code().name for call in calls] == ["PERMISSION_DENIED", "OK"]
        assert (watches[0].end()[0], b"secret" in watches[0].table.values()) == ("PERMISSION_DENIED", False)


@pytest.mark.parametrize("path", ["frame", "header"])
def test_a_leader_checks_the_certificate_of_a_forwarded_call(cluster, path):
    """The test plays a node that has missed the revocation, with the certificate of the nodes."""
    key, other = (hashlib.sha256(f"{path} {n}".encode()).hexdigest() for n in range(2))
    by_others(cluster, f"certs revoke {key}")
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
        assert "of the rights" in forward("admin:", ""), "an earlier release, which has not polled"
        if path == "frame":  # what a service has checked, such as the call of a device
            assert forward("(node)::cleared", f"{version}") == ""
            assert f"version {version - 1} of the rights" in forward("(node)::cleared", f"{version - 1}")
