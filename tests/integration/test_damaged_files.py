"""Each file of a real data directory cut short, missing, or replaced by an older copy: does the node start?

A node that starts has every acknowledged write. One that refuses changes no file of its log, and the command
in its message brings it back.
"""

from __future__ import annotations

import asyncio
import json
import os
import shlex
import shutil
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

import holdfast
import holdfast.admin
import pytest
from click.testing import CliRunner
from holdfast.v1.recovery_pb2 import ApplyRecoveryRequest, GetRecoveryPlanRequest
from holdfast.v1.recovery_pb2_grpc import RecoveryStub
from holdfast_cli.app import root
from holdfast_node.process.server import StartRefusedError, run
from holdfast_node.v1.recovery_pb2 import RecoveryAttempt
from holdfast_raft.consensus.own_snapshots import OwnSnapshots
from holdfast_raft.platform.file_disk import FileDisk, ReadOnlyDisk
from holdfast_raft.wal.committed_index import CommittedIndexes
from holdfast_raft.wal.inspect import dump, first_wal_id
from holdfast_raft.wal.records import HEADER_BYTES

from tests.one_node import config_of, one_node
from tests.waiting import waiting_until

pytestmark = pytest.mark.slow

SEGMENT_BYTES = 8 << 20
WAL, SPARE, SNAPSHOT = "wal/0000000003.wal", "wal/0000000004.wal", "snapshots/2/*.snap"
LAST = b"the last acknowledged value"
STARTS = ""
SHARD, NEXT_GROUP = 2, 4


class History(NamedTuple):
    """Copies of one directory. old: before the newest snapshot. recent: after it, before the last write."""

    old: Path
    recent: Path
    last: Path


def config(data: Path):
    return config_of(data, wal={"segment_bytes": SEGMENT_BYTES}, init=not data.exists())


def copy(source: Path, target: Path) -> Path:
    """Of a running node too, whose temporary files may vanish."""
    temporary = shutil.ignore_patterns("*.new", "*.tmp", "gone")
    shutil.copytree(source, target, copy_function=copy_sparsely, ignore=temporary)
    return target


def copy_sparsely(source: str, target: str) -> None:
    with Path(source).open("rb") as file:
        Path(target).write_bytes(file.read(1 << 16))  # the segments have only zeros beyond that
    os.truncate(target, Path(source).stat().st_size)


@pytest.fixture(scope="module")
def history(tmp_path_factory: pytest.TempPathFactory) -> History:
    """A node that was restarted, has replaced a snapshot, and has the note of a deleted group."""
    home = tmp_path_factory.mktemp("history")
    data = home / "data"

    def snapshot_of_log() -> int | None:
        """The index of the only snapshot, once the WAL has the record that the log continues from it.

        That record follows the file. A copy without it would prove nothing about a later snapshot.
        """
        files = [int(file.name.partition("-")[0]) for file in data.glob(SNAPSHOT)]
        lines = dump(ReadOnlyDisk(data))
        bases = [line.fields["index"] for line in lines if line.kind == "base" and line.group == SHARD]
        return files[0] if files and files == bases[-1:] else None

    async def put_and_snapshot(client: holdfast.Client, value: str) -> None:
        """Exactly one, which has the value. A further one could replace files while they are copied."""

        def want_once(snapshots: OwnSnapshots, _size_bytes: int) -> None:
            if snapshots._group.id == SHARD:
                patch.undo()
                snapshots.want()

        before = snapshot_of_log()
        await client.put("key", value)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(OwnSnapshots, "applied", want_once)
            await client.put("starts the snapshot", "")
            async with waiting_until("the log continues from a new snapshot"):
                while snapshot_of_log() in (None, before):  # noqa: ASYNC110 - files
                    await asyncio.sleep(0.005)
        await client.put("after the snapshot", "so the log is not empty")

    async def live() -> None:
        async with (
            one_node(first := config(data)),
            holdfast.admin.connect(first.address, timeout_s=30) as admin,
        ):
            await admin.create_namespace("deleted")
            await admin.delete_namespace("deleted")
        async with one_node(second := config(data)), holdfast.connect(second.address, timeout_s=30) as client:
            await put_and_snapshot(client, "old")
            copy(data, home / "old")
            await put_and_snapshot(client, "in the snapshot")
            copy(data, home / "recent")
            await client.put("key", LAST)

    asyncio.run(live())
    return History(home / "old", home / "recent", data)


Damage = Callable[[Path, History], None]


def cut(name: str, size: Callable[[Path], int]) -> Damage:
    def damage(data: Path, _: History) -> None:
        (file,) = data.glob(name)
        os.truncate(file, size(file))

    return damage


def cut_copy(name: str, rest: bytes) -> Damage:
    """Of a file that this node lacks, since it has neither had peers nor been recovered."""

    def damage(data: Path, _: History) -> None:
        (data / name).write_bytes(rest)

    return damage


def zeroed(name: str, start: Callable[[Path], int]) -> Damage:
    def damage(data: Path, history: History) -> None:
        size = (data / name).stat().st_size
        cut(name, start)(data, history)
        os.truncate(data / name, size)

    return damage


def missing(name: str) -> Damage:
    def damage(data: Path, _: History) -> None:
        (file,) = data.glob(name)
        shutil.rmtree(file) if file.is_dir() else file.unlink()

    return damage


def older(name: str, age: str = "old") -> Damage:
    def damage(data: Path, history: History) -> None:
        missing(name)(data, history)
        (source,) = getattr(history, age).glob(name)
        target = data / source.relative_to(getattr(history, age))
        copy(source, target) if source.is_dir() else copy_sparsely(str(source), str(target))

    return damage


def both(one: Damage, other: Damage) -> Damage:
    def damage(data: Path, history: History) -> None:
        one(data, history)
        other(data, history)

    return damage


def all_others(damage_of: Callable[[str], Damage]) -> Damage:
    """Every file but the identity and those of the log."""

    def damage(data: Path, history: History) -> None:
        names = {
            file.name for file in data.iterdir() if file.is_file() and (history.old / file.name).exists()
        }
        assert {"cluster.news", "events", "LOCK"} <= names
        for name in names - {"node.json", "committed"}:
            damage_of(name)(data, history)

    return damage


def nothing(_: Path) -> int:
    return 0


def half(file: Path) -> int:
    return file.stat().st_size // 2


def all_but_a_byte(file: Path) -> int:
    return file.stat().st_size - 1


def in_last_value(segment: Path) -> int:
    return segment.read_bytes().index(LAST)


def before_last_entry(segment: Path) -> int:
    offsets = (line.offset for line in dump(ReadOnlyDisk(segment.parents[1])) if line.segment == segment.name)
    value_at = in_last_value(segment)
    return max(offset for offset in offsets if offset < value_at)


class Cell(NamedTuple):
    """refusal: a part of the message, or STARTS. salvaged: the value after a salvage and a recovery."""

    damage: Damage
    refusal: str
    salvaged: bytes | None = b"in the snapshot"


NO_NOTES = missing("committed")
LOG_CELLS = {
    "nothing damaged": Cell(lambda *_: None, STARTS),
    "segment cut in its zeros": Cell(cut(WAL, half), STARTS),
    "segment cut in an entry": Cell(cut(WAL, in_last_value), "was cut short"),
    "segment cut in an entry, no notes": Cell(both(cut(WAL, in_last_value), NO_NOTES), "was cut short"),
    "segment cut before an entry, no notes": Cell(
        both(cut(WAL, before_last_entry), NO_NOTES), "was cut short"
    ),
    "segment cut after its header": Cell(cut(WAL, lambda _: HEADER_BYTES), "was cut short"),
    "segment empty": Cell(cut(WAL, nothing), "no segment has a valid header"),
    "segment zeroed from an entry on": Cell(zeroed(WAL, before_last_entry), "`committed` proves"),
    "segment zeroed after its header": Cell(zeroed(WAL, lambda _: HEADER_BYTES), "records are gone"),
    "segment missing": Cell(missing(WAL), "no segment has a valid header"),
    "segment older": Cell(older(WAL, "recent"), "`committed` proves"),
    "segment older than the snapshot, no notes": Cell(both(older(WAL), NO_NOTES), "has since replaced"),
    "WAL missing": Cell(missing("wal"), "the WAL is lost"),
    "WAL older": Cell(older("wal", "recent"), "`committed` proves"),
    "spare empty": Cell(cut(SPARE, nothing), STARTS),
    "spare missing": Cell(missing(SPARE), STARTS),
    "snapshot cut by a byte": Cell(cut(SNAPSHOT, all_but_a_byte), "is damaged", None),
    "snapshot empty": Cell(cut(SNAPSHOT, nothing), "is damaged", None),
    "snapshot missing": Cell(missing(SNAPSHOT), "is missing", None),
    "snapshot older": Cell(older(SNAPSHOT), "is missing", b"old"),
    "snapshots missing": Cell(missing("snapshots"), "is missing", None),
    "notes cut in a slot": Cell(cut("committed", lambda _: 80), STARTS),
    "notes empty": Cell(cut("committed", nothing), STARTS),
    "notes zeroed in a slot": Cell(zeroed("committed", lambda _: 80), STARTS),
    "notes missing": Cell(NO_NOTES, STARTS),
    "notes older": Cell(older("committed"), STARTS),
}
OTHER_CELLS = {
    "node.json cut": Cell(cut("node.json", half), "node.json is damaged"),
    "node.json missing": Cell(missing("node.json"), "contains no node"),
    "node.json older": Cell(older("node.json"), STARTS),
    "members.json cut": Cell(
        cut_copy("members.json", b'{"format": 1, "incarnations": {"2'), "members.json is damaged"
    ),
    "recovery cut": Cell(
        cut_copy("recovery", RecoveryAttempt(plan="0badcafe").SerializeToString()[:-1]), "recovery is damaged"
    ),
    "all others cut": Cell(all_others(lambda name: cut(name, half)), STARTS),
    "all others missing": Cell(all_others(missing), STARTS),
    "all others older": Cell(all_others(older), STARTS),
}


def damaged(history: History, tmp_path: Path, cell: Cell) -> Path:
    data = copy(history.last, tmp_path / "data")
    cell.damage(data, history)
    return data


def value_in(data: Path, *, recovers: bool = False) -> bytes | None:
    async def read() -> bytes | None:
        async with one_node(settings := config(data)) as channel:
            if recovers:
                plan = (await RecoveryStub(channel).GetRecoveryPlan(GetRecoveryPlanRequest())).plan
                await RecoveryStub(channel).ApplyRecovery(ApplyRecoveryRequest(id=plan.id))
            async with holdfast.connect(settings.address, timeout_s=20) as client:
                return (await client.get("key")).value

    return asyncio.run(read())


def refusal_of(data: Path) -> str:
    async def start() -> None:
        stop = asyncio.Event()
        await run(config(data), ready=stop.set, stop=stop)

    with pytest.raises(StartRefusedError) as refused:
        asyncio.run(start())
    return str(refused.value)


def log_files(data: Path) -> dict[Path, int]:
    return {file: file.stat().st_mtime_ns for file in (*data.glob("wal/*"), *data.glob("committed"))}


def command(line: str) -> tuple[int, str]:
    done = CliRunner().invoke(root, shlex.split(line), catch_exceptions=False)
    return done.exit_code, done.output


@pytest.mark.parametrize("name", LOG_CELLS)
def test_a_node_starts_only_with_its_whole_log(history, tmp_path, name):
    """A refusal names the ways out, and keeps the evidence for the next start."""
    cell = LOG_CELLS[name]
    data = damaged(history, tmp_path, cell)
    if cell.refusal == STARTS:
        assert command(f"wal verify {data}")[0] == 0
        assert value_in(data) == LAST
        return
    before = log_files(data)

    refusal = refusal_of(data)

    assert cell.refusal in refusal
    assert f"`holdfast node reset --data {data}`" in refusal
    assert f"`holdfast node reset --data {data} --salvage`" in refusal
    if cell.refusal != "is damaged":  # a snapshot is read when the WAL, which is whole, has been opened
        assert log_files(data) == before
        assert command(f"wal verify {data}")[0] == 1


@pytest.mark.parametrize("name", OTHER_CELLS)
def test_of_the_other_files_a_node_needs_only_those_about_identities(history, tmp_path, name):
    cell = OTHER_CELLS[name]
    data = damaged(history, tmp_path, cell)

    if cell.refusal == STARTS:
        assert value_in(data) == LAST
    else:
        assert cell.refusal in refusal_of(data)


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=() if name == "segment cut in an entry" else pytest.mark.slow)
        for name, cell in LOG_CELLS.items()
        if cell.refusal != STARTS
    ],
)
def test_a_last_copy_serves_what_is_left_after_a_salvage_and_a_recovery(history, tmp_path, name):
    """The former files are kept, and the request cannot be repeated."""
    cell = LOG_CELLS[name]
    data = damaged(history, tmp_path, cell)
    before = log_files(data)
    assert command(f"node reset --data {data} --salvage --dry-run")[0] == 0
    assert log_files(data) == before

    status, output = command(f"node reset --data {data} --salvage --yes -o json")

    assert status == 0, output
    aside = Path(json.loads(output)["aside"])
    assert {data / file.relative_to(aside): at for file, at in log_files(aside).items()} == before
    assert "nothing to salvage" in command(f"node reset --data {data} --salvage --yes")[1]
    assert value_in(data, recovers=True) == cell.salvaged
    assert value_in(data) == cell.salvaged


def test_a_group_that_the_wal_has_lost_entirely_does_not_begin_again_empty(history, tmp_path):
    """Only its note is left. That proves the loss when the node is told to create the group."""
    data = copy(history.last, tmp_path / "data")
    disk = FileDisk(data)
    with closing(CommittedIndexes.open(disk, first_wal_id(disk))) as notes:
        notes.record(NEXT_GROUP, 50, 1, 0)
        notes.write()

    async def create_it() -> None:
        ready, settings = asyncio.Event(), config(data)
        node = asyncio.create_task(run(settings, ready=ready.set, stop=asyncio.Event()))
        async with waiting_until("the node is ready"):
            await ready.wait()
        async with holdfast.admin.connect(settings.address, timeout_s=30) as admin:
            with suppress(holdfast.HoldfastError):
                await admin.create_namespace("new")
        async with waiting_until("the node ends"):
            await node

    with pytest.raises(StartRefusedError, match="once held entry 50"):
        asyncio.run(create_it())
    assert "--salvage" in refusal_of(data)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root makes files for another user")
def test_a_salvage_by_root_leaves_the_files_to_the_user_of_the_node(history, tmp_path):
    data = damaged(history, tmp_path, LOG_CELLS["segment missing"])
    for file in (data, *data.rglob("*")):
        os.chown(file, 4711, 4711)

    assert command(f"node reset --data {data} --salvage --yes")[0] == 0

    assert {file.stat().st_uid for file in data.rglob("*")} == {4711}
