"""Unreadable bytes: below the highest mark the start is refused, above it they are a torn tail."""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest
from holdfast_chaos.node.unsynced_disk import UnsyncedDisk
from holdfast_raft.simulation import MachineGone, SimDisk
from holdfast_raft.wal.records import HEADER_BYTES, MARK_BYTES, OVERHEAD_BYTES, mark_bytes
from holdfast_raft.wal.replay import replay_wal
from holdfast_raft.wal.wal import Wal, WalDamaged

from tests.wals import OPTIONS, append, data_of, flip, lines, reopened, settle, started, sync


@pytest.fixture
def disk(tmp_path: Path) -> UnsyncedDisk:
    return UnsyncedDisk(tmp_path)


@pytest.mark.parametrize("torn_bytes", [1, 50, 150])
def test_a_torn_tail_is_cut(disk, torn_bytes):
    """A batch that reached the disk only in part is cut at its first incomplete record."""
    wal = started(disk)
    append(wal, 1)
    sync(wal)
    append(wal, 3, first=7)
    job = wal.begin_sync()
    place = disk.root / "wal" / "0000000001.wal"
    before = place.read_bytes()
    job.run()
    after = place.read_bytes()
    end = len(after.rstrip(b"\0"))
    place.write_bytes(after[: end - torn_bytes] + before[end - torn_bytes :])

    found = data_of(reopened(disk))

    assert found == ["1/6/2", "1/7/2", "1/8/2", "1/9/2"][: len(found)]
    assert 1 <= len(found) < 4


def test_damage_below_the_mark_is_refused(disk):
    """A flipped bit stops the start. The error names the segment and the offset."""
    wal = started(disk)
    append(wal, 3)
    sync(wal)
    settle(wal)
    entry = lines(disk, "entry")[1]
    flip(disk, entry.segment, entry.offset + 60)

    with pytest.raises(WalDamaged) as caught:
        reopened(disk)

    assert (caught.value.segment, caught.value.offset) == (entry.segment, entry.offset)


def test_damage_above_the_mark_is_a_torn_tail(disk):
    """Without a later mark, the same flipped bit costs only the batch."""
    wal = started(disk)
    append(wal, 1)
    sync(wal)
    append(wal, 2, first=7)
    sync(wal)
    entry = lines(disk, "entry")[2]
    flip(disk, entry.segment, entry.offset + 60)

    assert data_of(reopened(disk)) == ["1/6/2", "1/7/2"]


def test_a_lost_block_below_the_mark_is_refused(disk):
    """Zeros are damage, not the end of the WAL, if a later mark proves that there were records."""
    wal = started(disk)
    append(wal, 3)
    sync(wal)
    settle(wal)
    first, mark = lines(disk, "entry")[0], lines(disk, "mark")[-1]
    path = disk.root / "wal" / first.segment
    content = bytearray(path.read_bytes())
    content[first.offset : mark.offset] = bytes(mark.offset - first.offset)
    path.write_bytes(content)

    with pytest.raises(WalDamaged):
        reopened(disk)


def test_a_mark_is_valid_only_at_its_own_offset(disk):
    """A mark inside a value does not count, even if a client knows the WAL id."""
    wal = started(disk)
    header = lines(disk, "header")[0].fields
    forged = mark_bytes(bytes.fromhex(header["wal_id"]), header["segment"], 4711, 1 << 40)
    wal.append_entry(1, 6, 2, forged)
    sync(wal)
    entry = lines(disk, "entry")[0]
    flip(disk, entry.segment, entry.offset)

    assert reopened(disk).recovered[1].entries == []


def test_a_record_is_valid_only_in_its_own_position(disk):
    """The CRC detects a record that was copied over another one, or from another segment."""
    wal = started(disk)
    append(wal, 2)
    sync(wal)
    settle(wal)
    one, two = lines(disk, "entry")
    path = disk.root / "wal" / one.segment
    content = bytearray(path.read_bytes())
    size = two.offset - one.offset
    content[two.offset : two.offset + size] = content[one.offset : two.offset]
    path.write_bytes(content)

    with pytest.raises(WalDamaged) as caught:
        reopened(disk)
    assert caught.value.offset == two.offset


def test_damage_in_an_older_segment_is_refused(disk):
    """An older segment must be complete. The error names the damaged position itself."""
    wal = started(disk)
    append(wal, 100)
    sync(wal)
    entry = lines(disk, "entry")[5]
    flip(disk, entry.segment, entry.offset + 60)

    with pytest.raises(WalDamaged) as caught:
        reopened(disk)

    assert (caught.value.segment, caught.value.offset) == (entry.segment, entry.offset)


def test_a_damaged_header_is_refused(disk):
    """Marks in a segment with an unreadable header still prove that records are missing."""
    wal = started(disk)
    append(wal, 40)
    sync(wal)
    append(wal, 1, first=46)
    sync(wal)
    last = lines(disk, "header")[-1].segment
    flip(disk, last, 30)

    with pytest.raises(WalDamaged) as caught:
        reopened(disk)

    assert (caught.value.segment, caught.value.offset) == (last, 0)


@pytest.mark.parametrize(
    ("which", "what"), [(0, "is in no segment"), (1, "the file is missing"), (2, "the file is missing")]
)
def test_a_missing_segment_is_refused(disk, which, what):
    """A deleted segment is detected, even the oldest, to which no other refers."""
    wal = started(disk)
    append(wal, 100)
    sync(wal)
    (disk.root / "wal" / disk.names("wal")[which]).unlink()

    with pytest.raises(WalDamaged, match=what):
        reopened(disk)


def test_a_segment_of_another_node_is_refused(disk, tmp_path):
    """Each segment contains the id of its WAL."""
    wal = started(disk)
    append(wal, 60)
    sync(wal)
    other = UnsyncedDisk(tmp_path / "other")
    stranger = started(other)
    append(stranger, 60)
    sync(stranger)
    names = [name for name in disk.names("wal") if name in other.names("wal")]
    target = disk.root / "wal" / names[1]
    target.write_bytes((other.root / "wal" / names[1]).read_bytes())

    with pytest.raises(WalDamaged, match="another WAL"):
        reopened(disk)


@pytest.mark.slow
def test_a_segment_that_a_start_has_made_is_refused_wherever_it_is_cut(disk):
    """The marks are gone too, and the cut may be between two records. But the file had zeros after them."""
    wal = started(disk)
    append(wal, 2, size=20)
    sync(wal)
    wal.set_hard_state(1, 4, 11)
    sync(wal)
    (vote,) = lines(disk, "hard")
    path = disk.root / "wal" / vote.segment

    for size in range(vote.offset + OVERHEAD_BYTES + 8, HEADER_BYTES - 1, -1):
        os.truncate(path, size)
        with pytest.raises(WalDamaged, match="was cut short"):
            replay_wal(UnsyncedDisk(disk.root), "wal")


@pytest.mark.parametrize("kept_bytes", [1, 39, 40, 143])
def test_a_later_segment_that_ends_within_a_record_is_refused(disk, kept_bytes):
    wal = started(disk)
    append(wal, 40)
    sync(wal)
    entry = lines(disk, "entry")[-1]
    os.truncate(disk.root / "wal" / entry.segment, entry.offset + kept_bytes)

    with pytest.raises(WalDamaged, match="was cut short"):
        reopened(disk)


@pytest.mark.parametrize("loss", ["missing", "cut short"])
def test_the_spare_shows_that_the_last_segment_is_lost(disk, loss):
    """The segments before it are a whole WAL."""
    wal = started(disk)
    append(wal, 40)
    sync(wal)
    path = disk.root / "wal" / lines(disk, "header")[-1].segment
    path.unlink() if loss == "missing" else os.truncate(path, 0)

    with pytest.raises(WalDamaged, match=f"{path.name} .* the file is {loss}"):
        reopened(disk)


def test_a_crash_while_a_start_deletes_unused_segments_leaves_no_gap():
    """On a full disk the start continues in the last segment, and deletes a spare that is not blank."""
    disk = SimDisk(random.Random(1))
    wal = started(disk)
    append(wal, 5)
    sync(wal)
    wal.close()
    disk.open("wal/0000000002.wal").write_at(0, [b"a torn header"])
    disk.create("wal/0000000003.wal", OPTIONS.segment_bytes)
    disk.space = 0

    def crash(what: str, _path: str) -> None:
        if what == "unlink":
            raise MachineGone

    disk.after = crash
    with pytest.raises(MachineGone):
        Wal.open(disk, OPTIONS)
    disk.after = None

    assert len(data_of(Wal.open(disk, OPTIONS))) == 5


def test_a_full_segment_is_not_taken_for_one_that_was_cut(disk):
    """An entry that would fill it exactly goes to the next one."""
    wal = started(disk)
    append(wal, 23)
    sync(wal)
    used = lines(disk, "entry")[-1].offset + OVERHEAD_BYTES + 100
    append(wal, 1, size=OPTIONS.segment_bytes - used - MARK_BYTES - OVERHEAD_BYTES, first=29)
    sync(wal)

    assert len(data_of(reopened(disk))) == 24


def test_garbage_after_the_last_record_is_a_torn_tail(disk):
    """Even if it reads as a length beyond the end of the file."""
    wal = started(disk)
    append(wal, 1)
    sync(wal)
    (entry,) = lines(disk, "entry")
    with (disk.root / "wal" / entry.segment).open("r+b") as file:
        file.seek(entry.offset + OVERHEAD_BYTES + 100)
        file.write(b"\xff" * 100)

    assert data_of(reopened(disk)) == ["1/6/2"]


@pytest.mark.parametrize("seed", range(20))
def test_a_power_loss_does_not_cut_a_segment_that_grows(seed):
    """A crash can leave an empty spare, which then grows with each write."""
    disk = SimDisk(random.Random(seed))
    started(disk).close()
    disk.unlink("wal/0000000002.wal")
    disk.create("wal/0000000002.wal", 0)
    disk.space = disk.used()  # so the start continues in the first segment, and takes that spare
    wal = Wal.open(disk, OPTIONS)
    disk.space = 1 << 30
    append(wal, 40)
    sync(wal)
    append(wal, 3, first=46)

    def fail_with_entries(what: str, _path: str) -> None:
        if what == "sync" and disk.open("wal/0000000002.wal").read_at(0, 4096).count(b"1/48/2"):
            raise MachineGone

    disk.fail = fail_with_entries
    with pytest.raises(MachineGone):
        sync(wal)
    disk.fail = None
    disk.lose_power()

    assert len(data_of(Wal.open(disk, OPTIONS))) >= 40
