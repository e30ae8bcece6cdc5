"""Rights over time: revocation, restarts, lost contact; the audit log and the history of a key.

The nodes ask for no client certificates, so they recognise each other's calls by their secrets alone.
"""

from __future__ import annotations

import asyncio
import contextlib

import holdfast
import pytest
from holdfast import Level, PermissionDeniedError, UnauthenticatedError
from holdfast.patterns import BlockingCached
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub

from tests.integration.process_cluster import eventually, running
from tests.integration.secured_cluster import command, secured
from tests.integration.steady_writes import under_way

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with secured(tmp_path_factory.mktemp("access"), TLS_REQUIRE_CLIENT_CERT="false") as found:
        yield found


def started(watch):
    while watch.next().kind is not holdfast.MarkKind.CAUGHT_UP:
        pass
    return watch


@pytest.mark.parametrize(
    ("name", "line", "refusal"),
    [
        ("a", "token revoke {token}", UnauthenticatedError),
        ("b", "user delete b", UnauthenticatedError),
        ("c", "user revoke c c", PermissionDeniedError),
        ("d", "role revoke d read -n default", PermissionDeniedError),
    ],
)
def test_a_revocation_reaches_open_streams_and_watches(cluster, name, line, refusal):
    """At every read level."""
    token = cluster.user(name, "read -n default")
    with cluster.connect(token) as client, client.watch(prefix=f"revoked/{name}", or_snapshot=True) as watch:
        started(watch)
        cluster.run(line.format(token=token))
        cluster.settle()
        cluster.run(f"put revoked/{name} secret")
        with pytest.raises(refusal):
            watch.next()
        for level in Level:
            with pytest.raises(refusal):
                client.get("k", level=level, bound_ms=9000 if level is Level.BOUNDED else None)


def test_a_watch_ends_when_its_token_expires(cluster):
    """A new client is told so at once."""
    token = cluster.run("token create admin --ttl 3s")["secret"]
    with (
        pytest.raises(UnauthenticatedError, match="expired"),
        cluster.connect(token) as client,
        contextlib.closing(client.watch(prefix="quiet/")) as watch,
    ):
        watch.next()
    with pytest.raises(UnauthenticatedError, match="expired"):
        cluster.connect(token, timeout_s=600)


def test_a_token_file_is_replaced_without_a_failed_call(cluster, tmp_path):
    """The watch misses nothing."""
    old, file = cluster.user("rotating", "read write -n default"), tmp_path / "token"
    file.write_text(old + "\r\n")
    with cluster.connect(file) as client, client.watch(prefix="r/", or_snapshot=True) as watch:
        started(watch)
        client.get("r/")
        file.write_text(cluster.run("token create rotating")["secret"])
        cluster.run(f"token revoke {old}")
        client.put("r/k", "v")
        assert watch.next().value == b"v"


def test_changes_of_roles_do_not_disturb_clients(cluster):
    """Not even those whose own role changes. The map keeps its epoch."""
    token = cluster.user("steady", "read write -n default --prefix w/")
    epoch = cluster.run("cluster status")["epoch"]

    def change():
        for verb in ("grant", "revoke") * 50:
            cluster.run(f"role {verb} steady read -n default --prefix x/")

    async def main():
        async with holdfast.connect(
            cluster.endpoints, tls=cluster.tls, api_token=token, timeout_s=60
        ) as client:
            async with under_way(client) as writes:
                await asyncio.to_thread(change)
            assert (writes.unknown(), writes.refused(), await writes.problems(client)) == ([], [], [])

    asyncio.run(main())
    assert cluster.run("cluster status")["epoch"] == epoch


def test_the_audit_log_tells_a_removal_from_a_delete(cluster):
    """Only a removal deletes a row. A confirmation is a write too."""
    cluster.run("namespace create rows")
    cluster.run("auth namespace rows --audit-writes")
    with cluster.connect(cluster.user("bea", "admin -n rows"), namespace="rows") as client:
        client.changes.create("db", stores=True)
        client.delete("k")
        client.remove("k")
        client.changes.confirm(client.changes.take("db"))

    def acts():
        return {r["act"] for r in cluster.audit() if (r["event"], r.get("user")) == ("write", "bea")}

    eventually(lambda: acts() == {"delete", "remove", "confirm"}, "the records are written")


def test_history_and_audit_name_the_author(cluster):
    """Also of a forwarded call, and after a split. The audit log has no value and no secret."""
    cluster.run("namespace create kept")
    cluster.run("auth namespace kept --authors --audit-writes")
    token = cluster.user("ann", "read write -n kept")
    with cluster.connect(cluster.token, namespace="kept") as client:
        client.put("k", "value0")
    for number, node in cluster.nodes.items():
        with node.channel() as channel:
            request = pb.PutRequest(key={"namespace": "kept", "key": b"k"}, value_text=f"value{number}")
            CacheStub(channel).Put(request, metadata=[("authorization", f"Bearer {token}")], timeout=30)
    cluster.run(f"shard split {cluster.run('shard locate k -n kept')['group']} --at m --wait")
    cluster.run("user list", 3, {"HOLDFAST_TOKEN": token})

    changes = cluster.run("history k -n kept")["changes"]
    assert [(c["author"], c["previous"], c["value"]) for c in changes] == [
        *(("ann", f"value{n - 1}", f"value{n}") for n in (3, 2, 1)),
        ("admin", None, "value0"),
    ]
    wanted = {("write", "ann", "put"): 3, ("refused", "ann", "Access/ListUsers"): 1}
    wanted["admin", "admin", "Placement/SplitShard"] = 1

    def counts():
        seen = [
            (r["event"], r.get("user"), r.get("act"))
            for r in cluster.audit()
            if r.get("result") != "TOO_LATE"
        ]
        return {kind: seen.count(kind) for kind in wanted}

    eventually(lambda: counts() == wanted, "the records are written")
    assert not any(secret in str(cluster.audit()) for secret in ("value1", token[-20:], cluster.token[-20:]))


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("user delete admin", "last administrator"),
        ("user revoke admin admin", "last administrator"),
        ("role delete admin", "built in"),
        ("role grant spare read -n absent", "no namespace 'absent'"),
        ("role grant spare read -n default --prefix d/{user}", "separator"),
        ("role revoke spare read -n default", "no such permission"),
        ("user create x --role absent", "no role 'absent'"),
        ("user create (node)", "is not 1 to 64"),
        ("token create absent", "is not a user"),
        ("auth enable", "already enabled"),
    ],
)
def test_a_wrong_change_is_refused_whole(cluster, line, cause):
    """The table keeps its version."""
    cluster.run("role create spare", None)
    version = cluster.run("auth status")["version"]

    assert cause in cluster.run(line, 3)["error"]
    assert cluster.run("auth status")["version"] == version


def test_the_socket_in_the_data_directory_needs_no_token(cluster, monkeypatch):
    """On every node. Only its owner can use it."""
    for number in cluster.nodes:
        socket = cluster.home / f"node-{number}/data/admin.sock"
        monkeypatch.chdir(socket.parent)
        assert socket.stat().st_mode & 0o077 == 0
        assert cluster.run("user show admin --endpoints unix:admin.sock", 0, {"HOLDFAST_TOKEN": ""})


def test_the_consume_permission_only_allows_reading_consumers(cluster):
    """Neither keys, nor the queue of a job, even with its receipt."""
    cluster.run("namespace create fed")
    owner = cluster.connect(cluster.user("feeder", "admin -n fed"), namespace="fed")
    with owner, cluster.connect(cluster.user("indexer", "consume -n fed"), namespace="fed") as client:
        of_job = "mirror-west-5e1f"
        for name in ("mirror-x", of_job):
            owner.changes.create(name)
        owner.put("k", "v")
        pages = []
        client.changes.follow("mirror-x", pages.append, once=True)
        assert [change.value for page in pages for change in page.changes] == [b"v"]
        assert len(client.changes.list()) == 2
        for call, argument in (
            (client.get, "k"), (client.changes.create, "other"), (client.changes.drop, "mirror-x"),
            (client.changes.take, of_job), (client.changes.confirm, owner.changes.take(of_job)),
        ):  # fmt: skip
            with pytest.raises(PermissionDeniedError):
                call(argument)


def test_a_cache_with_rights_to_its_keys_works_beside_a_consumer_that_stores(cluster):
    """Its user hears only of the consumers of namespaces that it may use, also after a later grant."""
    for namespace in ("stored", "other"):
        cluster.run(f"namespace create {namespace}")
        cluster.run(f"consumer create db --stores -n {namespace}")
    with cluster.connect(
        cluster.user("shop", "read write -n stored --prefix o/"), namespace="stored"
    ) as client:
        cache = BlockingCached(client, prefix="o/", ttl=60, load=str, write_behind=True, cache_timeout=30)
        assert cache.get(1) == "1"
        cache.set(2, "new")
        assert cluster.run("consumer read db --confirm -n stored")["key"] == "o/2"
        client.changes.wait("o/2")

        told = client._client._backend.stored_prefixes
        assert told("other") == ()
        cluster.run("role grant shop read -n other")
        eventually(lambda: told("other") == (b"",), "the news of the other consumer")


def test_a_node_alone_keeps_its_rights_and_says_so(tmp_path):
    """Also after a restart. Without its copy it serves nobody, and without TLS it does not start."""
    with secured(tmp_path) as cluster:
        cluster.run("namespace create strict")
        cluster.run("auth namespace strict --refuse-after 2s")
        token, node = cluster.user("ann", "read -n * --prefix a"), cluster.nodes[1]

        def restart():
            cluster.close()
            (node.config.parent / "log").unlink()
            node.start()

        restart()
        eventually(lambda: "access.stale" in node.log(), "the log tells")
        assert "permissions stay at version" in node.ask("/healthz")[1]
        with cluster.connect(token, level=Level.ANY) as client:
            assert not client.get("a")
            with pytest.raises(PermissionDeniedError):
                client.get("b")
        strict = pb.GetRequest(key={"namespace": "strict", "key": b"a"}, get={"level": "LEVEL_ANY"})
        with node.channel() as channel, pytest.raises(Exception, match="cannot confirm the permissions"):
            CacheStub(channel).Get(strict, timeout=30)

        cluster.environment["HOLDFAST_TLS_MODE"] = "prefer"
        restart()
        assert (node.reap(), "needs TLS" in node.log()) == (1, True)

        del cluster.environment["HOLDFAST_TLS_MODE"]
        (node.config.parent / "data/access.table").write_bytes(b"damaged")
        restart()
        eventually(lambda: "node.ready" in node.log(), "the port is open")
        with node.channel() as channel, pytest.raises(Exception, match="is waiting for the permissions"):
            CacheStub(channel).Get(strict, timeout=30, wait_for_ready=True)


def test_a_full_audit_disk_refuses_what_it_cannot_record(tmp_path):
    """Reads go on. When there is room again, the waiting records are written."""
    with secured(tmp_path, 1, AUDIT_WHEN_FULL="refuse") as cluster:
        file, node = tmp_path / "node-1/data/audit.jsonl", cluster.nodes[1]
        eventually(cluster.audit, "the first record")
        file.unlink()
        file.symlink_to("/dev/full")
        cluster.run("auth namespace default --audit-writes")
        eventually(lambda: "No space left" in node.ask("/readyz")[1], "health tells")

        assert [cluster.run(line, 3)["reason"] for line in ("put k v", "user create x")] == ["DISK_FULL"] * 2
        with cluster.connect(cluster.token) as client:
            assert not client.get("k")
        file.unlink()
        eventually(lambda: "audit log" not in node.ask("/readyz")[1], "it recovers")
        assert cluster.audit()[0]["act"] == "Access/SetNamespaceAccess"
        cluster.run("put k v")


def test_rights_need_tls(tmp_path):
    with running(tmp_path, nodes=1) as cluster:
        command(cluster, "user create ann")
        assert "accepts plaintext" in command(cluster, "auth enable", 3)["error"]


def test_permissions_return_only_with_the_backup_of_their_namespace(cluster, tmp_path):
    for name in ("shop", "payroll"):
        cluster.run(f"namespace create {name}")
        cluster.run(f"put k {name} -n {name}")
    as_agency = {"HOLDFAST_TOKEN": cluster.user("agency", "read -n shop")}
    cluster.run(f"backup create {tmp_path}/backups")

    cluster.run("namespace delete shop --confirm shop")
    cluster.run(f"backup restore {tmp_path}/backups -n shop")
    assert cluster.run("get k -n shop", 0, as_agency)["value"] == "shop"

    cluster.run("namespace delete shop --confirm shop")
    cluster.run(f"backup restore {tmp_path}/backups -n payroll --as shop")
    assert cluster.run("get k -n shop", None, as_agency)["reason"] == "PERMISSION_DENIED"
