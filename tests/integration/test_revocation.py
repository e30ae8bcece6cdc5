"""Certificates that end, by revocation or with their node."""

from __future__ import annotations

import shutil
from contextlib import ExitStack
from datetime import timedelta

import grpc
import holdfast
import pytest
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import devices_pb2, devices_pb2_grpc, placement_pb2
from holdfast.v1.backup_pb2 import GetCatalogRequest
from holdfast.v1.backup_pb2_grpc import BackupStub
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast.v1.placement_pb2_grpc import PlacementStub
from holdfast_cli.certs.authority import Authority

from tests.certificates import variables
from tests.integration.prefix_client import PrefixClient
from tests.integration.process_cluster import eventually
from tests.integration.secured_cluster import SecuredCluster, all_connected

pytestmark = pytest.mark.slow

PUT = pb.PutRequest(key=pb.Key(key_text="k"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    found = SecuredCluster(tmp_path_factory.mktemp("revocation"), 2)
    found.devices = found.add_device_ports()
    try:
        found.start(init=True)
        all_connected(found)
        found.run("plan pause --all")
        yield found
    finally:
        found.close()


def turn_rights_on(cluster):
    all_connected(cluster)
    cluster.token = cluster.token or cluster.run("auth enable")["secret"]
    cluster.settle()


def refusal(call, request):
    with pytest.raises(grpc.RpcError) as failure:
        call(request, timeout=30, wait_for_ready=True)
    return failure.value.details()


def is_refused(call, request, cause):
    """A call can also meet the connection that is being closed."""
    eventually(lambda: cause in refusal(call, request), f"refused: {cause}")


def test_a_revoked_key_is_shut_out_everywhere_while_rights_are_off(cluster):
    """On open connections of each kind, and after a restart. It can be undone."""
    tls = cluster.certificates.client("thief")
    with ExitStack() as stack:
        channels = [stack.enter_context(node.channel(tls)) for node in cluster.nodes.values()]
        client = stack.enter_context(holdfast.connect_blocking(cluster.endpoints, tls=tls, timeout_s=30))
        client.put("k", "v")
        watches = [PrefixClient(prefix=b"k").open(channel).catch_up() for channel in channels]
        key = cluster.run(f"certs revoke {tls.cert}")["key"]
        cluster.settle()
        cluster.run("put k secret")

        assert [(watch.end()[0], b"secret" in watch.table.values()) for watch in watches] == [
            ("UNAVAILABLE", False)
        ] * 2
        with pytest.raises(holdfast.UnauthenticatedError, match="the certificate is revoked"):
            client.get("k")
        node = cluster.nodes[2]
        address, node.address = node.address, cluster.devices[1]
        device = devices_pb2_grpc.DevicesStub(stack.enter_context(node.channel(tls)))
        node.address = address
        is_refused(device.Get, devices_pb2.DevicesGetRequest(), "is revoked")
        node.stop()
        cluster.start()
        for channel in channels:
            is_refused(
                CacheStub(channel).Put, PUT, f"UNAUTHENTICATED: the certificate is revoked (key {key})"
            )
        listed = cluster.run("certs revoked")
        assert [(row["key"], row["name"], row["earlier_than"]) for row in listed] == [(key, "thief", None)]
        eventually(lambda: key in (line.get("certificate") for line in cluster.audit()), "it is recorded")

        with node.channel() as channel:
            assert f"revoked/{key}" in BackupStub(channel).GetCatalog(GetCatalogRequest()).catalog.access

        cluster.run(f"certs unrevoke {key}")
        cluster.settle()
        client.put("k", "again")


def test_a_renewal_neither_hides_a_certificate_nor_undoes_a_revocation(cluster, tmp_path):
    """The file of a name stands for all its keys. A replaced one stands for itself."""
    folder, copies = f"--dir {cluster.certificates.authority.folder}", []
    tls = cluster.certificates.client("ann")
    for number in range(2):
        files = (shutil.copy(file, tmp_path / f"{number}-{file[-3:]}") for file in (tls.cert, tls.key))
        copies.append(holdfast.Tls(tls.ca, *map(str, files)))
        (renewed,) = cluster.run(f"certs renew ann {folder}")

    first = cluster.run(f"certs revoke {copies[0].cert} {folder}")
    assert (len(renewed["replaced"]), first["also_revoked"], len(first["still_valid"])) == (2, [], 2)
    rest = cluster.run(f"certs revoke {tls.cert}")
    assert (rest["key"], len(rest["also_revoked"]), rest["still_valid"]) == (renewed["key"], 1, [])
    for each in (*copies, tls):
        with cluster.nodes[1].channel(each) as channel:
            is_refused(CacheStub(channel).Put, PUT, "UNAUTHENTICATED: the certificate is revoked")

    assert "not renewed" in cluster.run(f"certs renew ann {folder}", 1)["error"]
    shutil.rmtree(cluster.certificates.authority.folder / "revoked")  # as if revoked from another machine
    assert "not renewed" in cluster.run(f"certs renew ann {folder}", 1)["error"]


def test_nodes_refuse_the_renewals_of_a_revoked_certificate(cluster, tmp_path):
    """The CA has not heard of the revocation. A renewal from before it stays valid."""
    certificates = cluster.certificates
    before, after = certificates.client("cem"), certificates.client("cat")
    offline = Authority(shutil.copytree(certificates.authority.folder, tmp_path / "offline"))

    def renewed(name: str) -> holdfast.Tls:
        file = offline.renew(offline.folder / f"{name}.crt", timedelta(1))
        return holdfast.Tls(before.ca, str(file), str(file.with_suffix(".key")))

    renewed("cem")
    for each in (after, before):
        cluster.run(f"certs revoke {each.cert}")

    for _ in range(8):
        with cluster.nodes[1].channel(renewed("cat")) as channel:
            is_refused(CacheStub(channel).Put, PUT, "UNAUTHENTICATED: the certificate is revoked")
        for node in cluster.nodes.values():
            with node.channel(renewed("cem")) as channel:
                CacheStub(channel).Put(PUT, timeout=30)


def test_earlier_certificates_are_revoked_without_their_files(cluster, tmp_path):
    """Release 0.3.0 kept none. The named one, later ones and other names stay. It can be undone."""
    certificates, node = cluster.certificates, cluster.nodes[2]
    with ExitStack() as stack:
        old = stack.enter_context(node.channel(certificates.client("bea", -3)))
        other = stack.enter_context(node.channel(certificates.client("bee", -3)))
        named = stack.enter_context(node.channel(tls := certificates.client("bea", -2)))
        file = shutil.copy(tls.cert, tmp_path)
        later = stack.enter_context(node.channel(certificates.client("bea", -1)))
        shutil.rmtree(certificates.authority.folder / "replaced")
        watch = PrefixClient(prefix=b"k").open(old).catch_up()

        key = cluster.run(f"certs revoke --earlier {file}")["key"]
        assert watch.end()[0] == "UNAVAILABLE"
        is_refused(CacheStub(old).Put, PUT, f"the certificate is revoked (key {key})")
        for channel in (other, named, later):
            CacheStub(channel).Put(PUT, timeout=30)

        cluster.run(f"certs unrevoke {key}")
        eventually(lambda: not CacheStub(old).Put.future(PUT, timeout=30).exception(), "it is let in")


def test_earlier_certificates_are_not_revoked_while_a_node_or_the_caller_uses_one(cluster, tmp_path):
    """The renewed files have not been installed yet."""
    folder = shutil.copytree(cluster.certificates.authority.folder, tmp_path / "copy")
    for name, cause in (("admin", "you are connected"), ("holdfast-node", "in use by nodes 1, 2")):
        cluster.run(f"certs renew {name} --dir {folder}")

        assert cause in cluster.run(f"certs revoke --earlier {folder}/{name}.crt", 3)["error"]


def test_a_key_in_use_is_revoked_only_after_its_renewal(cluster, tmp_path):
    """The old files then never come back into use."""
    files = [cluster.environment[f"HOLDFAST_TLS_{name}_FILE"] for name in ("CERT", "KEY")]
    old = [shutil.copy(file, tmp_path) for file in files]

    assert "in use by nodes 1, 2" in str(cluster.run(f"certs revoke {old[0]}", 3))
    assert "you are connected with this key" in str(cluster.run(f"certs revoke {cluster.tls.cert}", 3))
    cluster.certificates.node()
    eventually(lambda: "key" in cluster.run(f"certs revoke {old[0]}", None), "the links are renewed")
    cluster.settle()
    new = [shutil.copy(file, f"{file}.new") for file in files]
    for source, target in zip(old, files, strict=True):
        shutil.copy(source, target)
    eventually(lambda: "is revoked" in cluster.nodes[1].ask("/readyz")[1], "the old files are refused")
    for source, target in zip(new, files, strict=True):
        shutil.copy(source, target)


def test_a_certificate_with_an_id_begins_and_ends_with_its_member(cluster):
    """Before, it can only join; afterwards not even that."""
    turn_rights_on(cluster)
    table = cluster.certificates.node("holdfast-node-3")
    with cluster.nodes[1].channel(holdfast.Tls(*table.values())) as channel:
        put = CacheStub(channel).Put
        is_refused(put, PUT, "node 3, which is not a member")
        cluster.environment |= variables(table)
        cluster.join()
        with cluster.nodes[2].channel(holdfast.Tls(*table.values())) as other:
            watch = PrefixClient(prefix=b"k").open(other).catch_up()
            cluster.nodes.pop(3).kill()
            eventually(lambda: "error" not in cluster.run("node remove 3", None), "node 3 is removed")
            assert watch.end()[0] == "UNAVAILABLE"
        again = placement_pb2.JoinClusterRequest(address="127.0.0.1:1", incarnation=1, program_level=99)
        is_refused(PlacementStub(channel).JoinCluster, again, "the certificate is revoked")
        (revoked,) = (row for row in cluster.run("certs revoked") if row["name"].startswith("node 3 at"))
        cluster.run(f"certs unrevoke {revoked['key']}")
        is_refused(put, PUT, "node 3, which is not a member")
        is_refused(PlacementStub(channel).JoinCluster, again, "this would be node 4")


def test_the_certificate_of_a_deleted_user_is_not_that_of_the_next_one(cluster):
    """On each node, so also where the call is forwarded. One that is issued at once afterwards works."""
    turn_rights_on(cluster)
    cluster.run("user create alex --role admin")
    with ExitStack() as stack:

        def puts():
            tls = cluster.certificates.client("alex")
            return [CacheStub(stack.enter_context(node.channel(tls))).Put for node in cluster.nodes.values()]

        old = puts()
        cluster.run("user delete alex")
        cluster.run("user create alex --role admin")
        cluster.settle()

        for put in old:
            assert "from before the user alex was deleted" in refusal(put, PUT)
        for put in puts():
            put(PUT, timeout=30)


def test_a_certificate_for_another_host_can_only_join_there(cluster):
    """It reads no key, and takes no member's address."""
    turn_rights_on(cluster)
    with cluster.nodes[1].channel(cluster.certificates.client("holdfast-node", hosts=("new",))) as channel:
        join = placement_pb2.JoinClusterRequest(address="127.0.0.1:1", incarnation=1, program_level=99)

        assert "UNAUTHENTICATED: the certificate is not valid for" in refusal(CacheStub(channel).Put, PUT)
        assert "not valid for '127.0.0.1:1'" in refusal(PlacementStub(channel).JoinCluster, join)
        assert "is not valid for" in refusal(
            PlacementStub(channel).ListNamespaces, placement_pb2.ListNamespacesRequest()
        )
        found = PlacementStub(channel).GetMap(placement_pb2.GetMapRequest())
        assert (found.cluster_id, len(found.map.shards)) == ("test", 0)
