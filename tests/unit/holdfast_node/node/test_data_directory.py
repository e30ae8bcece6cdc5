"""The data directory: its owner, its lock, and the peers that its node has met."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from holdfast_node.config import first_map, from_mapping
from holdfast_node.node.data_directory import (
    MEMBERS,
    NODE,
    DataDirectory,
    DirectoryRefusedError,
    check_new,
    shape_of,
)
from holdfast_node.node.hints import CONFIGURED, METADATA

from tests.unit.holdfast_node.node.identities import opened


def refusal(path: Path, **change: Any) -> str:
    with pytest.raises(DirectoryRefusedError) as caught, opened(path, **change):
        pass
    return str(caught.value)


def test_every_new_folder_is_made_durable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A folder's name is stored in its parent, so each parent is synced."""
    synced = set()
    monkeypatch.setattr("os.fsync", lambda handle: synced.add(os.fstat(handle).st_ino))

    with opened(tmp_path / "a/b/c", init=True):
        assert {(tmp_path / name).stat().st_ino for name in ("", "a", "a/b", "a/b/c")} <= synced


def test_the_identity_survives_a_restart(tmp_path: Path) -> None:
    """A directory keeps its incarnation, with or without init."""
    with opened(tmp_path / "d", init=True) as directory:
        first = directory.identity
    with opened(tmp_path / "d") as directory:
        again = directory.identity
    with opened(tmp_path / "d", init=True) as directory:
        once_more = directory.identity

    assert first == again == once_more
    assert first.incarnation


def test_two_directories_have_two_incarnations(tmp_path: Path) -> None:
    """A node that lost its disk starts as another incarnation."""
    with opened(tmp_path / "a", init=True) as a, opened(tmp_path / "b", init=True) as b:
        assert a.identity.incarnation != b.identity.incarnation


def test_an_empty_directory_needs_init(tmp_path: Path) -> None:
    assert "--init" in refusal(tmp_path)
    assert "--init" in refusal(tmp_path / "missing")


def test_a_directory_with_other_files_is_refused(tmp_path: Path) -> None:
    """Init creates no node among files that belong to something else."""
    (tmp_path / "thesis.tex").touch()

    assert "thesis.tex" in refusal(tmp_path, init=True)


def test_an_interrupted_first_start_can_be_repeated(tmp_path: Path) -> None:
    """Its leftover files do not prevent the next start."""
    (tmp_path / "LOCK").touch()
    (tmp_path / "node.json.new").write_text("{")

    with opened(tmp_path, init=True) as directory:
        assert directory.identity.node == 1


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"cluster_id": "other"}, "belongs to cluster 'dev'"),
        ({"node": 2}, "belongs to node 1"),
        ({"shape": [["default", "", "6d", 2, [1]]]}, "other shards"),
    ],
)
def test_the_directory_of_another_node_is_refused(tmp_path: Path, change: dict[str, Any], words: str) -> None:
    """Cluster, node and shards in the configuration must match the directory."""
    with opened(tmp_path, init=True):
        pass

    assert words in refusal(tmp_path, **change)
    assert words in refusal(tmp_path, init=True, **change)


def test_the_error_for_a_used_directory_names_the_pid(tmp_path: Path) -> None:
    """A second process is refused until the first one closes the directory."""
    with opened(tmp_path, init=True):
        assert f"pid {os.getpid()}" in refusal(tmp_path)
    with opened(tmp_path):
        pass


def test_a_refused_start_frees_the_lock(tmp_path: Path) -> None:
    with opened(tmp_path, init=True):
        pass
    refusal(tmp_path, cluster_id="other")

    with opened(tmp_path):
        pass


@pytest.mark.parametrize("text", ["", "{}", "[]", '{"format": 1}', '{"format": 2, "node": 1}', "\x00"])
@pytest.mark.parametrize("name", [NODE, MEMBERS])
def test_the_error_names_a_damaged_file(tmp_path: Path, name: str, text: str) -> None:
    """The start is refused, and the file is not replaced."""
    with opened(tmp_path, init=True) as directory:
        directory.admit(2, 5)
    (tmp_path / name).write_text(text)

    assert name in refusal(tmp_path, init=True)


def test_only_the_first_incarnation_of_a_peer_is_admitted(tmp_path: Path) -> None:
    """It is stored. Another one under the same id is refused."""
    with opened(tmp_path, init=True) as directory:
        assert directory.admit(2, 77)
        assert directory.admit(2, 77)
        assert not directory.admit(2, 78)
        assert directory.admit(3, 78)
    with opened(tmp_path) as directory:
        assert directory.admit(2, 77)
        assert not directory.admit(2, 78)


def test_the_shape_contains_ranges_and_nodes_but_no_addresses() -> None:
    """Ports may change between starts. Ranges, groups and nodes may not."""

    def shape(port: int, splits: list[str]) -> list[Any]:
        nodes = [{"id": 1, "address": f"127.0.0.1:{port}", "http": "127.0.0.1:2"}]
        raw = {"cluster_id": "c", "node": 1, "data_dir": "/d", "nodes": nodes}
        return shape_of(first_map(from_mapping({**raw, "namespaces": [{"name": "a", "splits": splits}]})))

    assert shape(7, []) == shape(8, [])
    assert shape(7, []) != shape(7, ["m"])


def test_the_identity_can_be_read_without_opening_the_directory(tmp_path: Path) -> None:
    """A node that joined gets its id from there.

    A damaged file is refused and not taken for a new directory.
    """
    assert DataDirectory.peek(tmp_path / "d") is None
    with opened(tmp_path / "d", init=True, incarnation=7) as directory:
        assert directory.identity == DataDirectory.peek(tmp_path / "d") == ("dev", 1, 7)
    (tmp_path / "d" / NODE).write_text('{"format": 1}')

    with pytest.raises(DirectoryRefusedError, match="is damaged"):
        DataDirectory.peek(tmp_path / "d")


def test_saved_metadata_survives_a_restart(tmp_path: Path) -> None:
    """Only the latest is kept."""
    assert DataDirectory.peek_metadata(tmp_path) is None
    with opened(tmp_path / "d", init=True) as directory:
        assert directory.hints.read(METADATA) is None
        directory.hints.write(METADATA, b"one")
        directory.hints.write(METADATA, b"two")
    with opened(tmp_path / "d") as directory:
        assert directory.hints.read(METADATA) == DataDirectory.peek_metadata(tmp_path / "d") == b"two"


def test_the_directory_stores_the_id_of_its_wal(tmp_path: Path) -> None:
    """Another WAL in its place lacks the replicas."""
    with opened(tmp_path / "d", init=True) as directory:
        assert (directory.has_replicas, directory.wal_id) == (False, "")
        directory.replicas_made("cafe")
    with opened(tmp_path / "d") as directory:
        assert (directory.has_replicas, directory.wal_id) == (True, "cafe")


def test_a_new_directory_may_contain_leftovers_of_a_first_start(tmp_path: Path) -> None:
    """The lock and an unfinished file, and nothing else."""
    (tmp_path / (NODE + ".new")).write_text("half a")
    check_new(tmp_path)
    check_new(tmp_path / "none")
    with opened(tmp_path, init=True) as directory:
        assert directory.identity.node == 1


def test_published_configured_addresses_are_stored(tmp_path: Path) -> None:
    """A later start sees which addresses have changed in the configuration.

    A damaged file counts as empty.
    """
    with opened(tmp_path, init=True) as directory:
        assert directory.hints.read_by_node(CONFIGURED, str) == {}
        directory.hints.write_by_node(CONFIGURED, {1: "127.0.0.1:1", 2: "127.0.0.1:2"})
    with opened(tmp_path) as directory:
        assert directory.hints.read_by_node(CONFIGURED, str) == {1: "127.0.0.1:1", 2: "127.0.0.1:2"}
        (tmp_path / CONFIGURED).write_text("[")
        assert directory.hints.read_by_node(CONFIGURED, str) == {}


@pytest.mark.parametrize(
    ("change", "says"),
    [
        ({"cluster_id": "other"}, ("'dev'", "'other'", "`cluster_id` or `data_dir`")),
        ({"node": 2}, ("node 1", "node 2", "`node` or `data_dir`")),
    ],
)
def test_the_error_explains_what_to_correct(
    tmp_path: Path, change: dict[str, Any], says: tuple[str, ...]
) -> None:
    """It names both contradicting values and the configuration keys. It never advises to delete data."""
    with opened(tmp_path, init=True):
        pass

    message = refusal(tmp_path, **change)
    assert all(words in message for words in says)
    assert "reset" not in message


def test_the_error_for_an_unreadable_directory_names_its_owner(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The process runs as another user than before; the data is fine."""

    def refuse(*_: object) -> int:
        raise PermissionError(13, "Permission denied")

    monkeypatch.setattr("fcntl.flock", refuse)  # root can open every file

    message = refusal(tmp_path)
    assert f"{tmp_path} cannot be used: Permission denied" in message
    assert f"belongs to user {tmp_path.stat().st_uid}" in message
    assert "--init" not in message


def test_a_peer_that_cannot_be_stored_is_admitted_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """On a full disk its incarnation would be unknown after a restart. This is logged once and retried."""

    def no_room(_: int) -> None:
        raise OSError(28, "No space left on device")

    with opened(tmp_path, init=True) as directory:
        with monkeypatch.context() as patched:
            patched.setattr("os.fsync", no_room)
            assert not directory.admit(2, 22)
            assert not directory.admit(2, 22)
        assert [record.message for record in caplog.records] == [
            "node.peer_not_admitted node=2: its identity cannot be stored: [Errno 28] No space left on device"
        ]
        assert not list(tmp_path.glob("*.new"))
        assert directory.admit(2, 22)
    caplog.clear()


def test_hints_wait_for_the_file_thread_while_the_disk_lags(tmp_path: Path) -> None:
    """One job at a time, and the latest content wins, also when the disk has recovered meanwhile."""
    jobs: list[Any] = []
    disk: Any = SimpleNamespace(is_lagging=True, on_file_thread=lambda *job: jobs.append(job))
    with opened(tmp_path, init=True) as directory:
        directory.hints.disk = disk
        directory.hints.write(METADATA, b"first")
        disk.is_lagging = False
        directory.hints.write(METADATA, b"second")
        assert (directory.hints.read(METADATA), len(jobs)) == (None, 1)

        for job, done in jobs:
            job()
            done(None)

        assert directory.hints.read(METADATA) == b"second"
