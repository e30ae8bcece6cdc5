"""The files of a backup: encryption, and stores that refuse."""

from __future__ import annotations

import json
import os
import shutil

import fsspec
import pytest
from fsspec.implementations.memory import MemoryFileSystem
from fsspec.spec import AbstractBufferedFile
from holdfast.v1 import backup_pb2 as pb
from holdfast_cli.backup import manifest
from holdfast_cli.backup.create import verify
from holdfast_cli.backup.encryption import Key
from holdfast_cli.backup.store import BLOCK_BYTES, Folder
from holdfast_cli.commands import CommandError

from tests.unit.holdfast_cli.backup.backups import START_MS, write

KEY = Key(bytes(range(32)))


def test_an_encrypted_backup_shows_only_its_summary(tmp_path):
    """Users and the bounds of shards are in the encrypted part."""
    folder = write(tmp_path, 1, key=KEY)
    document = json.loads((tmp_path / folder.name / "manifest.json").read_text())

    assert set(document) == {"format", "summary", "encrypted", "sha256"}
    assert "ann" not in str(document["summary"])
    assert not (tmp_path / folder.name / "shard-2.enc").read_bytes().startswith(b"\x1f\x8b\x08")
    assert Folder(folder.shown).summary()[5:8] == ({"default": 20}, folder.manifest().images[0].size, 1)
    assert next(folder.read(folder.manifest().images[0])).places[19] == b"card-19"


@pytest.mark.parametrize(
    ("written", "given", "cause"),
    [
        (KEY, None, f"give the file with key {KEY.id}"),
        (KEY, Key(bytes(32)), "but the key"),
        (None, KEY, "is not enc"),
    ],
)
def test_only_its_own_key_opens_a_backup(tmp_path, written, given, cause):
    """With a key, a backup in plaintext is refused: anyone could have made it."""
    with pytest.raises(CommandError, match=cause):
        Folder(write(tmp_path, 1, key=written).shown, given).manifest()


def forge_summary(own, _):
    document = json.loads((own / "manifest.json").read_text())
    del document["sha256"]
    document["summary"]["incarnation"] += 1
    (own / "manifest.json").write_text(json.dumps(document | {"sha256": manifest._digest(document)}))


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        (lambda own, _: os.truncate(own / "shard-2.enc", 0), "shard-2.enc is truncated"),
        (lambda own, _: os.truncate(own / "shard-2.enc", 90), "shard-2.enc is truncated"),
        (lambda own, _: shutil.copy(own / "shard-3.enc", own / "shard-2.enc"), "to another shard"),
        (lambda own, other: shutil.copy(other / "shard-2.enc", own), "to another backup"),
        (forge_summary, "without its key"),
    ],
)
def test_cut_swapped_and_forged_files_are_refused(tmp_path, change, cause):
    """A fresh checksum does not help a forger."""
    own, other = (write(tmp_path, day, key=KEY, keys={"a": 20, "b": 20}) for day in (1, 2))
    change(tmp_path / own.name, tmp_path / other.name)

    with pytest.raises(CommandError, match=cause):
        verify(own, own.manifest())


@pytest.mark.parametrize("text", [None, "", "my SECRET password", "ab" * 31])
def test_a_key_file_must_have_a_key(tmp_path, text):
    """The refusal repeats neither its name nor its content."""
    if text is not None:
        (tmp_path / "SECRET").write_text(text)
    with pytest.raises(CommandError, match="openssl rand -hex 32") as refused:
        Key.from_file(str(tmp_path / "SECRET"))
    assert "SECRET" not in refused.value.message


def refuse(*_, **__):
    raise PermissionError("the store says no")


@pytest.fixture
def store():
    class Store(MemoryFileSystem):
        protocol, cachable = "teststore", False
        store, pseudo_dirs = {}, [""]

    fsspec.register_implementation("teststore", Store, clobber=True)
    Store._strip_protocol = classmethod(lambda _, path: "/" + path.removeprefix("teststore://").strip("/"))
    return Store


@pytest.mark.slow
@pytest.mark.parametrize("step", ["_initiate_upload", "_upload_chunk"])
@pytest.mark.parametrize("size", [10, BLOCK_BYTES + 100_000])
def test_the_first_error_of_the_store_is_reported(store, step, size):
    """Closing the file would raise another one, and so would its destructor."""
    folder = Folder("teststore://bucket").new_backup("prod", START_MS)
    refusing = type("File", (AbstractBufferedFile,), {step: refuse})
    store._open = lambda self, path, mode, block_size, **_: refusing(self, path, mode, block_size)

    with pytest.raises(CommandError, match="the store says no"), folder.writer(2) as writer:
        writer.add(pb.Records(records=[os.urandom(size)]))


def test_a_place_must_be_writable_before_the_work_begins(store):
    """Object stores have no folder whose creation would fail."""
    store.pipe_file = refuse
    with pytest.raises(CommandError, match="the store says no"):
        Folder("teststore://bucket").new_backup("prod", START_MS)


def test_a_store_may_forbid_deleting(store):
    """As a bucket with a retention policy does."""
    store.rm_file = refuse
    assert write("teststore://bucket", 1).summary().keys == {"default": 20}
