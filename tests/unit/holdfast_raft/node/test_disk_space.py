"""Nodes on small disks, in simulated time. This also tests log_retention.py, which acts on the division."""

from __future__ import annotations

import errno
import logging
import random

import pytest
from holdfast_raft.consensus.proposals import Applied
from holdfast_raft.errors import Busy, DiskFull

from tests.unit.holdfast_raft.small_disks import ADD, DELETE, REPLACE, SEGMENT, SmallDisks


@pytest.mark.slow
@pytest.mark.parametrize(("segments", "has_snapshot"), [(10, True), (100, False)])
def test_snapshots_come_while_there_is_room_for_them(segments, has_snapshot):
    """So a state that fits can be overwritten for ever."""
    cluster = SmallDisks(segments)

    assert cluster.does(ADD, 40)
    assert cluster.does(REPLACE, 400)

    assert (cluster.first.group().own_snapshot() is not None) == has_snapshot


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_deletes_free_a_full_disk(seed):
    """Whether entries or other files have filled it, and also after restarts. Nothing is lost."""
    rng = random.Random(seed)
    groups = tuple(range(2, 2 + rng.choice((1, 3))))
    cluster = SmallDisks(rng.randrange(12, 24), seed=seed, groups=groups)
    counts, others_come_at = dict.fromkeys(groups, 0), rng.choice((55, -1))
    while isinstance(outcome := cluster.do(ADD, group := rng.choice(groups)), Applied):
        counts[group] += 1
        if sum(counts.values()) == others_come_at:
            cluster.take_free_space()
    assert isinstance(outcome, DiskFull)
    for _ in range(rng.randrange(4)):
        rng.choice((cluster.first.kill, cluster.first.lose_power))()
        cluster.first.start()
        cluster.world.run_for(2)
    assert {group: len(cluster.first.tape(group)) for group in groups} == counts

    assert all(cluster.does(DELETE, count * 2 // 3, group) for group, count in counts.items())
    cluster.world.run_for(5)

    assert cluster.does(ADD, 3)
    assert cluster.does(REPLACE, 100)


def test_a_delete_that_finds_the_wal_used_up_is_busy_until_snapshots_have_freed_it():
    cluster = SmallDisks(12)
    while isinstance(cluster.do(ADD), Applied):
        pass
    cluster.take_free_space()
    while isinstance(outcome := cluster.write(REPLACE), Applied):
        pass

    assert isinstance(outcome, Busy)
    assert cluster.does(DELETE, 1)


def test_a_snapshot_that_a_crash_has_left_beside_its_successor_is_removed():
    """Nothing counts it, so it could take the room that the next snapshot needs."""
    cluster = SmallDisks(100)
    node = cluster.first
    node.driver.store.remove_older = lambda _group, _index: None
    for _ in range(2):
        assert cluster.does(ADD, 1)
        node.group().want_snapshot()
        cluster.world.run_for(1)
    _older, latest = sorted(node.disk.names("snapshots/2"))

    node.kill()
    node.start()
    cluster.world.run_for(1)

    assert (node.disk.names("snapshots/2"), len(node.tape())) == ([latest], 2)


def test_entries_that_add_nothing_never_use_up_a_full_disk():
    """Renewals of locks go on for as long as it is full, and deletes must work after them."""
    cluster = SmallDisks(12)
    while isinstance(cluster.do(ADD), Applied):
        pass
    cluster.take_free_space()

    for _ in range(100):
        assert isinstance(cluster.write(REPLACE), Applied)
        cluster.world.run_for(1)


def test_a_roomy_disk_holds_no_reserve():
    """It gets one when other files come close."""
    cluster = SmallDisks(1 << 24)
    assert cluster.does(ADD, 40)
    cluster.world.run_for(2)
    before = cluster.first.disk.used()

    cluster.first.disk.space = 1 << 30
    cluster.world.run_for(3)

    assert cluster.first.disk.used() - before >= 40 * len(ADD)


def test_a_group_that_is_ending_does_not_make_the_disk_full():
    """The source of a split takes its space only until its targets have their snapshots."""
    cluster = SmallDisks(12, groups=(2, 3))
    room = cluster.first.driver.disk_capacity
    room.image_bytes = lambda _group: 7 * SEGMENT // 2
    room.update()
    assert room.is_full

    room.is_ending = lambda group: group == 2
    room.update()

    assert not room.is_full


def test_a_full_disk_is_logged_once_and_so_is_its_end(caplog):
    """With the missing space. Not once for each write or second, and no snapshot fails."""
    caplog.set_level(logging.INFO)
    cluster = SmallDisks(10)
    while isinstance(cluster.do(ADD), Applied):
        pass
    cluster.world.run_for(20)
    cluster.first.disk.space *= 2
    cluster.world.run_for(5)

    lines = [each for each in caplog.records if "writes" in each.message or each.levelname == "ERROR"]
    assert [each.levelname for each in lines] == ["ERROR", "INFO"]
    assert "MiB more are needed" in lines[0].message


@pytest.mark.parametrize(("call", "folder"), [("create", "snapshots"), ("unlink", "wal")])
def test_a_job_that_fails_is_logged_once_by_its_cause_and_tried_again(call, folder, caplog):
    """Not more than about once a second. A read-only file system is not called full."""
    cluster = SmallDisks(10)
    disk, attempts = cluster.first.disk, []
    works = getattr(disk, call)

    def fail(path: str, *more: int) -> object:
        if not path.startswith(folder):
            return works(path, *more)
        attempts.append(path)
        raise OSError(errno.EROFS, "read-only")

    setattr(disk, call, fail)
    assert cluster.does(ADD, 1)
    while not attempts:
        cluster.do(REPLACE)
    cluster.world.run_for(20)
    assert 1 < len(attempts) < 30
    assert len([each for each in caplog.records if "read-only" in each.message]) == 1

    delattr(disk, call)
    cluster.world.run_for(31)
    assert cluster.does(REPLACE, 200)


def test_a_machine_that_waits_for_a_snapshot_gets_a_turn_after_it():
    """Its writes would otherwise wait until their deadline."""
    cluster = SmallDisks(10)
    assert cluster.does(ADD, 40)
    group, refusals = cluster.first.group(), []
    cluster.world.hangs_until[1, "files"] = cluster.world.now + 2
    while group.refusal_of_growth() is None:
        cluster.write(REPLACE)
    group.machine.turn = lambda: refusals.append(group.refusal_of_growth())

    assert cluster.world.run_until(lambda: None in refusals, 5)


def test_a_snapshot_does_not_ask_for_the_sizes_of_all_groups():
    """A long WAL makes all groups start one in the same turn, which would then take seconds."""
    groups = tuple(range(2, 42))
    cluster = SmallDisks(1000, groups=groups)
    cluster.world.run_for(3)
    asked = []
    cluster.first.driver.disk_capacity.image_bytes = lambda group: asked.append(group) or 100

    for group in groups:
        cluster.first.group(group).want_snapshot()
    cluster.world.run_for(2)

    assert all(cluster.first.group(group).own_snapshot() for group in groups)
    assert len(asked) < 10 * len(groups)
