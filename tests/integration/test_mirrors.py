"""Commands on a mirror that stubs feed. tests/virtual/test_mirrors.py has the mirrors themselves."""

from __future__ import annotations

from contextlib import closing

import grpc
import holdfast
import pytest
from click.testing import CliRunner
from holdfast import Reason
from holdfast._shared.protocol import wire
from holdfast.v1 import changes_pb2, placement_pb2
from holdfast.v1 import mirrors_pb2 as pb
from holdfast.v1.changes_pb2_grpc import ChangesStub
from holdfast.v1.mirrors_pb2_grpc import MirrorsStub
from holdfast.v1.placement_pb2_grpc import PlacementStub
from holdfast.v1.types_pb2 import Error
from holdfast_cli.app import root

from tests.integration.process_cluster import ProcessCluster
from tests.integration.secured_cluster import command

pytestmark = pytest.mark.slow

WAITING = {"timeout": 60, "wait_for_ready": True}
PRIMARY = "eu at eu-1:7400"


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

    def call(self, method, **fields):
        request = getattr(pb, f"Mirrors{method}Request")(namespace=self.names[1], **fields)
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

    def pair_of(name):
        names = f"{name}-eu", f"{name}-us"
        for each in names:
            command(cluster, f"namespace create {each}")
        pairs.append(Pair(cluster, channel, *names))
        return pairs[-1]

    with grpc.insecure_channel(cluster.endpoints.split(",")[-1]) as channel:
        yield pair_of
        for pair in pairs:
            pair.close()


def content(client):
    return {item.key: item.value for item in client.scan()}


def refusal(call, *arguments, **fields):
    with pytest.raises((grpc.RpcError, holdfast.HoldfastError)) as raised:
        call(*arguments, **fields)
    if isinstance(raised.value, holdfast.HoldfastError):
        return raised.value
    return wire.failure(Error.FromString(dict(raised.value.trailing_metadata())[wire.ERROR_METADATA]))


def test_commands_say_that_a_namespace_is_a_mirror(cluster, pair_of):
    pair = pair_of("shown")
    pair.source.put("a", "")
    pair.follow()
    pair.round()

    printed = CliRunner().invoke(root, ["--endpoints", cluster.endpoints, "scan", "-n", "shown-us"])
    assert "this is a mirror: the answer may be up to" in printed.stderr
    assert command(cluster, "namespace show shown-us")["mirror"] == f"following {PRIMARY}"
    assert PRIMARY in command(cluster, "put -n shown-us key value", status=None)["error"]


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
