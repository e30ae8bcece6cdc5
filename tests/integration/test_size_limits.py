"""A full namespace on real nodes, as the SDK, the stubs and the command line meet it."""

from __future__ import annotations

from collections.abc import Iterator

import grpc
import holdfast
import pytest
from holdfast.errors import SomeFailedError
from holdfast.v1 import cache_pb2, cache_pb2_grpc
from holdfast.v1 import placement_pb2 as pb

from tests.integration.command_line import Holdfast
from tests.integration.placement_calls import Placement
from tests.integration.process_cluster import ProcessCluster, eventually, running

pytestmark = pytest.mark.slow

MIB = 1 << 20
VALUE = bytes(1024 - 64 - 8 - 6)  # with a key of 6 bytes and its hash, it counts for 1 KiB


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with running(tmp_path_factory.mktemp("size_limits")) as found:
        yield found


@pytest.fixture(scope="module")
def placement(cluster: ProcessCluster) -> Iterator[Placement]:
    found = Placement(cluster)
    found.pause()
    yield found
    found.close()


def create(placement: Placement, name: str, **settings) -> None:
    namespace = pb.Namespace(name=name, hashed=True, **settings)
    placement.patiently("CreateNamespace", pb.CreateNamespaceRequest(namespace=namespace, shards=4))
    eventually(placement.everywhere_the_same, "all nodes have the namespace")


def test_a_full_namespace_refuses_every_kind_of_client_and_keeps_its_keys(cluster, placement, tmp_path):
    """The error names the limit and the use. A lower limit is accepted, with a word on what it does."""
    create(placement, "kept", eviction="EVICTION_NOEVICT", limits={"bytes": 2 * MIB})
    with holdfast.connect_blocking(cluster.endpoints, namespace="kept", timeout_s=30) as client:
        with pytest.raises(SomeFailedError) as failed:
            client.put_many({f"k{i:05}": VALUE for i in range(6000)})
        errors = {type(each) for each in failed.value.outcomes if isinstance(each, Exception)}
        # After an election on a slow machine, the refusal of a repeat leaves the first attempt unknown.
        assert errors - {holdfast.UnknownOutcomeError} == {holdfast.OutOfSpaceError}
        stored = {item.key for item in client.scan(prefix="", keys_only=True)}
        outcomes = enumerate(failed.value.outcomes)
        assert {b"k%05d" % i for i, each in outcomes if not isinstance(each, Exception)} <= stored
        kept = len(stored)
        assert 2040 <= kept <= 2048

        request = cache_pb2.PutRequest(
            key={"namespace": "kept", "key": b"large"}, put={"value": bytes(MIB // 4)}
        )
        with cluster.nodes[1].channel() as channel, pytest.raises(grpc.RpcError) as status:
            cache_pb2_grpc.CacheStub(channel).Put(request, timeout=30)
        assert status.value.code() == grpc.StatusCode.RESOURCE_EXHAUSTED
        assert f"its limit is {2 * MIB} bytes" in status.value.details()

        (tmp_path / "rows.csv").write_text(f"key,value\nmore,{'x' * 20_000}\n")
        loaded = Holdfast(cluster.endpoints)("load", str(tmp_path / "rows.csv"), "-n", "kept")
        assert (loaded.status, "--max-bytes" in loaded.err) == (3, True)

        lower = pb.SetNamespaceRequest(name="kept", limits={"keys": 1})
        eventually(lambda: placement.ask("SetNamespace", lower).namespace.keys == kept, "all are counted")
        assert (
            f"holds {kept} keys, more than the limit of 1" in placement.ask("SetNamespace", lower).explanation
        )
        assert len(list(client.scan(prefix="", keys_only=True))) == kept
