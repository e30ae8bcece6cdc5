"""Backups of real clusters: the whole cluster after its loss, one namespace, and what goes wrong."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from pathlib import Path

import holdfast
import pytest
from holdfast import MarkKind
from holdfast.groups import Group
from holdfast_cli.backup import expiry, restore, store
from holdfast_cli.commands import CommandError

from tests.certificates import variables
from tests.integration.command_line import Holdfast
from tests.integration.process_cluster import eventually, running, verified
from tests.integration.relocation import move
from tests.integration.secured_cluster import SecuredCluster, all_connected, command, secured

pytestmark = pytest.mark.slow

KEYS = {f"k{i:04d}".encode(): b"v%d" % i for i in range(3000)} | {b"\xff\x00": b"", b"large": bytes(1 << 20)}


def content(client):
    return {item.key: item.value for item in client.scan(prefix="")}


def test_a_lost_cluster_can_be_restored_onto_more_nodes(tmp_path):
    """With keys, times to live, policies and users. A running client never sees it empty, and goes on."""
    with secured(tmp_path / "old", 1) as old:
        old.run("namespace create fleet --hashed --shards 3 --noevict --budget 8MiB --max-keys 1M")
        token = old.user("app", "read write -n fleet")
        with (
            old.connect(token, namespace="fleet") as client,
            client.watch(prefix="late", or_snapshot=True) as watch,
        ):
            client.put_many(KEYS)
            client.put("brief", "v", ttl=1000)
            old.run("rollout start lamps tz=UTC --standing --prefix lamp- -n fleet")
            old.run(f"backup create {tmp_path}/backups")
            lost = client.put("late", "lost").revision
            while not isinstance(watch.next(), holdfast.Event):
                pass
            old.close()

            new = SecuredCluster(tmp_path / "new", 3, old.certificates, RESTORE="true")
            places = {new.address(1): old.address(1)}
            with contextlib.closing(new):
                for node in new.nodes.values():
                    move(node, places)
                new.start()
                all_connected(new)
                with pytest.raises((TimeoutError, ConnectionError)):
                    client.get("k0001", timeout_s=2)
                stranger = variables(old.certificates.client("stranger")._asdict())
                sneak = "user create stranger --role admin --timeout 1s"
                assert "only admin" in new.run(sneak, None, stranger)["error"]
                new.run("user create early --role admin")
                assert new.run(f"backup restore {tmp_path}/backups")["rights_enabled"]
                assert [user["name"] for user in new.run("user list")] == ["admin", "app"]

                assert content(client) == KEYS | {b"brief": b"v"}
                assert 0 < client.get("brief").ttl_ms < 1_000_000
                assert client.put("late", "new").revision > lost
                kinds = []
                while not isinstance(item := watch.next(), holdfast.Event):
                    kinds.append(item.kind)
                assert (MarkKind.SNAPSHOT_BEGINS in kinds, item.value) == (True, b"new")
                assert new.run("get k", 3, {"HOLDFAST_TOKEN": token})["reason"] == "PERMISSION_DENIED"
                client.devices.update("lamp-1", desired={"level": 1})
                assert client.devices.get("lamp-1").desired == {"level": 1, "tz": "UTC"}
                policy = new.run("namespace show fleet")
                assert policy["max_keys"] == 1_000_000
                assert (policy["eviction"], policy["budget_bytes"], policy["shards"]) == (
                    "noevict",
                    8 << 20,
                    3,
                )
                verified(new)
                new.close()
                new.start()
                assert client.get("late").value == b"new"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("backup"), splits=("k1", "k2")) as found:
        all_connected(found)
        with holdfast.connect_blocking(found.endpoints, timeout_s=30) as client:
            client.put_many(KEYS)
        found.backup = command(found, f"backup create {found.home}/backups")["backup"]
        yield found


def content_of(cluster, namespace, timeout_s=30):
    with holdfast.connect_blocking(cluster.endpoints, namespace=namespace, timeout_s=30) as client:
        client.get("any", timeout_s=timeout_s)
        return content(client)


def test_a_restore_that_lacks_nodes_is_refused_before_it_closes_a_namespace(cluster):
    again = f"backup restore {cluster.backup} -n default --as short"
    command(cluster, "namespace create short --replicas 1")
    command(cluster, "node set 3 --weight 0")
    try:
        for line in (f"{again} --dry-run", again):
            assert "Node 3 has weight 0" in command(cluster, line, 3)["error"]
    finally:
        command(cluster, "node set 3 --weight 1")
    assert content_of(cluster, "short") == {}


def test_a_namespace_with_keys_is_not_overwritten(cluster):
    """It can be restored beside itself. The empty target keeps its limits, and its watch cannot continue."""
    assert "is not empty" in command(cluster, f"backup restore {cluster.backup}", 3)["error"]
    command(cluster, "namespace create beside --max-keys 2 --max-rate 1M --leases --replicas 1 --noevict")
    restore = f"backup restore {cluster.backup} -n default --as beside"
    assert "max-keys 2" in command(cluster, restore, 3)["error"]
    command(cluster, "namespace set beside --max-keys none --max-bytes 1GiB")
    with holdfast.connect_blocking(cluster.endpoints, namespace="beside", timeout_s=30) as client:
        with client.watch(prefix="", or_snapshot=True) as first:
            assert [first.next().kind, first.next().kind][1] is MarkKind.CAUGHT_UP
        with client.watch(prefix="", from_=first.points) as watch:
            note = command(cluster, restore)["notes"][-1]
            assert "gets from the backup: eviction expiring, 3 replicas, no leases" in note
            with pytest.raises(holdfast.RefusedError, match="COMPACTED"):
                watch.next()
        assert content(client) == KEYS
    beside = command(cluster, "namespace show beside")
    assert (beside["max_bytes"], beside["max_operations_per_s"]) == (1 << 30, 1_000_000)


def test_a_backups_groups_replace_newer_ones_and_lose_the_changes_that_have_no_rollout(cluster, tmp_path):
    lamps, fans = Group("lamps", {"tz": "UTC"}, prefix="lamp-"), Group("fans", {"rpm": 9}, prefix="fan-")
    for name in ("grouped", "regrouped"):
        command(cluster, f"namespace create {name} --noevict --hashed --shards 2")
    with (
        holdfast.connect_blocking(cluster.endpoints, namespace="grouped", timeout_s=30) as source,
        holdfast.connect_blocking(cluster.endpoints, namespace="regrouped", timeout_s=30) as target,
    ):
        source.groups.apply([lamps])
        source.devices.update("lamp-1", desired={"level": 1})
        source.rollouts.start("tried", {"tz": "CET"}, prefix="lamp-", standing=True, canary=1)
        backup = command(cluster, f"backup create {tmp_path} -n grouped")["backup"]
        target.groups.apply([fans, Group("lamps", {"tz": "EET"}, prefix="lamp-")])

        notes = command(cluster, f"backup restore {backup} -n grouped --as regrouped")["notes"]

        assert [text.rpartition(": ")[2] for text in notes if "groups" in text] == ["fans", "lamps"]
        assert target.devices.get("lamp-1").source("tz") == ("group", "lamps")
        for name, desired in (("lamp-2", {"level": 2, "tz": "UTC"}), ("fan-1", {"level": 2})):
            target.devices.update(name, desired={"level": 2})
            assert target.devices.get(name).desired == desired
        eventually(lambda: target.groups.get("lamps").candidates[0].aborted, "the change is aborted")
        assert not source.groups.get("lamps").candidates[0].aborted


def test_shards_may_change_during_a_backup(cluster, tmp_path, monkeypatch):
    """The later of two images counts for a range, so a key that was deleted in between stays deleted."""
    command(cluster, f"backup restore {cluster.backup} -n default --as moving")
    groups = [str(command(cluster, f"shard locate k{i} -n moving")["group"]) for i in range(3)]
    other, writer = Holdfast(cluster.endpoints), store.Folder.writer

    def reshaping(folder, group):
        monkeypatch.undo()
        other.json("del", "k2000", "-n", "moving")
        other.json("shard", "merge", *groups[1:], "--wait")
        other.json("shard", "split", groups[0], "--at", "k05", "--wait")
        return writer(folder, group)

    monkeypatch.setattr(store.Folder, "writer", reshaping)
    backup = command(cluster, f"backup create {tmp_path} -n moving")["backup"]
    command(cluster, f"backup restore {backup} -n moving --as moved")

    assert KEYS.items() ^ content_of(cluster, "moved").items() == {(b"k2000", b"v2000")}


def test_late_copies_of_a_restores_requests_change_nothing(cluster, monkeypatch):
    """A node that was paused may forward them after the command has repeated them elsewhere."""
    send, sent = restore.call_idempotent, []

    async def repeating(client, method, request):
        sent.append((method, request))
        for earlier in sent:
            await send(client, *earlier)
        return await send(client, method, request)

    monkeypatch.setattr(restore, "call_idempotent", repeating)
    command(cluster, f"backup restore {cluster.backup} -n default --as twice")

    assert content_of(cluster, "twice") == KEYS


def test_expired_keys_stay_expired_and_are_counted_apart(cluster, monkeypatch):
    """Also those that expire during the restore. The node sees to it, unless the TTLs are restarted."""

    async def lasting(steps, *arguments):
        await fill(steps, *arguments)
        await asyncio.to_thread(eventually, lambda: keys_held() == 1, "the key has expired")

    def keys_held():
        return Holdfast(cluster.endpoints).json("namespace", "show", "outlived")["keys"]

    command(cluster, "namespace create brief --noevict")
    command(cluster, "put kept 1 -n brief")
    command(cluster, "put expiring 1 -n brief --ttl 5s")
    backup = command(cluster, f"backup create {cluster.home}/brief -n brief")
    fill = restore._Steps._fill
    monkeypatch.setattr(restore._Steps, "_fill", lasting)

    restored = command(cluster, f"backup restore {backup['backup']} -n brief --as outlived")

    monkeypatch.undo()
    assert backup["keys"] == 2, "the key expired before the backup"
    again = f"backup restore {backup['backup']} -n brief --as"
    for result in (restored, command(cluster, f"{again} late --dry-run"), command(cluster, f"{again} late")):
        assert (result["keys"], list(result["expired_keys"].values()), result["missing_keys"]) == (1, [1], {})
    assert list(content_of(cluster, "late")) == [b"kept"]

    monkeypatch.setattr(expiry.Clock, "stamp_ms", lambda _, image: image.stamp_ms)  # as 0.7.0 sends it
    command(cluster, f"{again} older")
    assert list(content_of(cluster, "older")) == [b"kept"]
    assert command(cluster, f"{again} rescued --restart-ttls")["keys"] == 2


@pytest.mark.parametrize("end", ["repeat", "abort"])
def test_no_client_sees_an_unfinished_restore(cluster, monkeypatch, end):
    """Other namespaces serve."""
    read, line, reads = store.Folder.read, f"backup restore {cluster.backup} -n default --as {end}", []

    def failing(folder, image):
        reads.append(image)
        if len(reads) == 6:  # after the check of all three, and two of them
            raise CommandError("the store is gone")
        return read(folder, image)

    monkeypatch.setattr(store.Folder, "read", failing)
    assert "--abort" in command(cluster, line, 4)["error"]
    with pytest.raises((TimeoutError, ConnectionError)):
        content_of(cluster, end, timeout_s=1)
    assert content_of(cluster, "default") == KEYS
    assert f"aborted: {end}" in Holdfast(cluster.endpoints)("cluster", "status").err
    for _ in range(2):
        meanwhile = command(cluster, f"backup create {cluster.home}/{end} --keep 1")
    assert (end in meanwhile["namespaces"], meanwhile["deleted"]) == (False, [])
    assert f"{end} is left out" in meanwhile["warnings"][0]
    assert "being restored" in command(cluster, f"namespace set {end} --budget 1MiB", 3)["error"]

    command(cluster, line if end == "repeat" else "backup restore --abort")
    assert content_of(cluster, end) == (KEYS if end == "repeat" else {})


@pytest.mark.parametrize(
    ("name", "change", "cause"),
    [
        ("shard-3.gz", None, "is missing"),
        ("shard-3.gz", lambda data: data[:-9], "is truncated or damaged"),
        ("shard-3.gz", lambda data: b"", "checksum differs"),
        ("shard-3.gz", lambda data: data[:500] + bytes([data[500] ^ 1]) + data[501:], "damaged"),
        ("manifest.json", None, "is unfinished"),
        ("manifest.json", lambda data: data[:200], "is truncated"),
        ("manifest.json", lambda data: b"[]", "does not belong to a Holdfast backup"),
        ("manifest.json", lambda data: data.replace(b'"test"', b'"prod"'), "was changed"),
        ("manifest.json", lambda data: data.replace(b'"format": 1', b'"format": 3'), "newer version"),
    ],
)
def test_a_damaged_backup_changes_nothing(cluster, tmp_path, name, change, cause):
    """verify and restore name the file."""
    file = shutil.copytree(cluster.backup, tmp_path / "copy") / name
    file.unlink() if change is None else file.write_bytes(change(file.read_bytes()))
    version = command(cluster, "auth status")["version"]

    for line in (f"verify {file.parent}", f"restore {file.parent} -n default --as never"):
        message = command(cluster, f"backup {line}", 1)["error"]
        assert (cause in message, name in message) == (True, True), message
    assert command(cluster, "auth status")["version"] == version


def test_rights_return_with_a_second_restore(tmp_path):
    """A cluster that serves already gets users only if asked, and stays open only if asked."""
    (tmp_path / "secret").write_text("ab" * 32)
    backups = f"{tmp_path}/backups --key-file {tmp_path}/secret"
    with secured(tmp_path / "old", 1) as old:
        old.run("put card 1234")
        old.run("auth namespace default --audit-writes --refuse-after 1h")
        old.run("user create saver --role backup")
        saver = {"HOLDFAST_TOKEN": old.run("token create saver")["secret"]}
        old.run(f"backup create {backups}", 0, saver)
        assert backup_times(old)["holdfast_backup_timestamp_seconds"] > 0

    with contextlib.closing(SecuredCluster(tmp_path / "new", 1, old.certificates)) as new:
        new.start(init=True)
        assert "--no-users" in new.run(f"backup restore {backups}", 3)["error"]
        assert not new.run(f"backup restore {backups} -n default --as copy --no-users")["rights_enabled"]
        (settings,) = new.run("auth status")["namespaces"]
        assert (settings["name"], settings["audit_writes"], settings["refuse_after_ms"]) == (
            "copy",
            True,
            3_600_000,
        )

        new.run("user create early --role admin")
        planned = new.run(f"backup restore {backups} --replace-users --dry-run")
        assert (planned["keys"], planned["user_count"], planned["rights_enabled"]) == (1, 2, True)
        new.run(f"backup restore {backups} --replace-users")
        assert [user["name"] for user in new.run("user list")] == ["admin", "saver"]
        assert new.run("get card", 0, saver)["value"] == "1234"
        assert new.run("put card 0", 3, saver)["reason"] == "PERMISSION_DENIED"
        assert [each["name"] for each in new.run("auth status")["namespaces"]] == ["copy", "default"]


def backup_times(cluster, node=1):
    lines = (line.split() for line in cluster.nodes[node].ask("/metrics")[1].splitlines())
    return {line[0]: float(line[1]) for line in lines if line[0].startswith("holdfast_backup")}


def test_every_node_knows_the_time_of_the_latest_backup(cluster):
    """The fixture has made one."""
    assert all(backup_times(cluster, node)["holdfast_backup_timestamp_seconds"] for node in cluster.nodes)


def test_a_backup_of_another_cluster_needs_a_flag(cluster, tmp_path):
    """With it, three nodes are restored on one."""
    with running(tmp_path, nodes=1, environment={"HOLDFAST_CLUSTER_ID": "other"}) as other:
        assert "--other-cluster" in command(other, f"backup restore {cluster.backup}", 3)["error"]
        command(other, f"backup restore {cluster.backup} --other-cluster")
        assert content_of(other, "default") == KEYS


def test_retention_deletes_only_older_backups_of_the_same_kind(cluster, tmp_path):
    """Those of one namespace, or of a cluster that was created again, do not replace others."""
    place = tmp_path / "place"
    whole = shutil.copytree(cluster.backup, place / Path(cluster.backup).name)
    parts = [command(cluster, f"backup create {place} -n default --keep 2")["backup"] for _ in range(3)]
    with running(tmp_path, nodes=1) as rebuilt:
        empty = command(rebuilt, f"backup create {place} --keep 1")["backup"]

    assert [row["backup"] for row in command(cluster, f"backup list {place}")] == [
        str(whole),
        *parts[1:],
        empty,
    ]
