"""Single scenarios that once went wrong, or could: snapshots with slow, full and damaged disks."""

from __future__ import annotations

import errno
from collections.abc import Callable

import pytest
from holdfast_raft.consensus import own_snapshots
from holdfast_raft.consensus.log import LogLimits
from holdfast_raft.consensus.proposals import Applied
from holdfast_raft.snapshots.transfer import CHUNKS_IN_FLIGHT_MAX, SnapshotReceiver
from holdfast_raft.transport.messages import PeerMessage, RaftMessage, SnapshotChunk

from tests.sim.cluster import Cluster, SimNode

OFTEN = LogLimits(snapshot_after_bytes=100, trailing_bytes=0)
ON_REQUEST = LogLimits(snapshot_after_bytes=1 << 30, trailing_bytes=0)
CHUNKS_MAX = 200
"""In five seconds. A snapshot has about twenty chunks, so more would mean sending without a pause."""


def behind_the_log(cluster: Cluster, writes: int = 60) -> tuple[SimNode, SimNode, SimNode]:
    """The leader, a follower, and a follower that is cut off and needs a snapshot."""
    leader = cluster.elect()
    cluster.settle()
    other, behind = cluster.others(leader)
    cluster.isolate(behind)
    for n in range(writes):
        assert isinstance(cluster.write(b"x%04d" % n), Applied)
    leader.group().want_snapshot()
    cluster.world.run_for(1.0)
    assert leader.group().journal.base_index > behind.group().journal.last_index
    return leader, other, behind


def receiving(node: SimNode) -> SnapshotReceiver | None:
    return node.group()._replication._receiving


def is_finishing(node: SimNode) -> bool:
    """Whether it has all chunks and is syncing the file."""
    under_way = receiving(node)
    return under_way is not None and under_way.finishing


def count_chunks(cluster: Cluster) -> list[int]:
    """Collects the numbers of all chunks sent from now on."""
    sent: list[int] = []

    def count(source: int, target: int, message: PeerMessage) -> PeerMessage:
        if isinstance(message, RaftMessage) and isinstance(message.body, SnapshotChunk):
            sent.append(message.body.number)
        return message

    cluster.network.tamper = count
    return sent


def failing(code: int, calls: tuple[str, ...], times: int = 1 << 30) -> Callable[[str, str], None]:
    """Lets so many calls on snapshot files fail."""
    left = [times]

    def fail(what: str, path: str) -> None:
        if what in calls and path.startswith("snapshots/") and left[0]:
            left[0] -= 1
            raise OSError(code, "injected", path)

    return fail


def test_half_a_snapshot_of_an_earlier_leader_does_not_prevent_own_snapshots() -> None:
    """That leader stays connected, and the next one has the entries that the follower lacks."""
    cluster = Cluster(seed=5, log_limits=ON_REQUEST)
    leader, other, behind = behind_the_log(cluster)
    behind.seconds["files"] = (0.2, 0.2)
    cluster.rejoin(behind)
    assert cluster.world.run_until(lambda: receiving(behind) is not None, 1)
    leader.group().transfer(other.number, leader.monotonic() + 1, lambda _: None)
    cluster.world.run_for(0.1)
    cluster.settle()

    behind.group().want_snapshot()

    assert cluster.world.run_until(lambda: behind.group().own_snapshot() is not None, 20)


def test_a_new_leader_continues_when_a_follower_finishes_the_old_leaders_snapshot() -> None:
    """The follower reports the finished snapshot to the current leader, so a majority of two can continue."""
    cluster = Cluster(seed=5, log_limits=OFTEN)
    leader, other, behind = behind_the_log(cluster)
    behind.seconds["files"] = (1.5, 1.5)
    cluster.rejoin(behind)
    assert cluster.world.run_until(lambda: is_finishing(behind), 120)

    leader.kill()
    assert cluster.world.run_until(lambda: other.group().engine.is_leader, 5)
    behind.seconds["files"] = (0.001, 0.001)

    cluster.settle(within=60)


@pytest.mark.slow
def test_an_older_snapshot_that_finishes_late_does_not_block_a_newer_one() -> None:
    """After a short cut the leader has a newer snapshot than the one being synced. It is sent, too."""
    cluster = Cluster(seed=6, log_limits=OFTEN)
    _, _, behind = behind_the_log(cluster)
    behind.seconds["files"] = (0.5, 0.5)
    cluster.rejoin(behind)
    assert cluster.world.run_until(lambda: is_finishing(behind), 120)
    cluster.isolate(behind)
    for n in range(60):
        cluster.write(b"y%04d" % n)
    cluster.world.run_for(0.2)
    assert receiving(behind) is not None

    cluster.rejoin(behind)

    cluster.settle(within=60)


def test_a_replaced_snapshot_that_finishes_late_does_not_count() -> None:
    """A snapshot in its last sync is replaced by the leader's. The log follows that one, also after a
    restart.
    """
    cluster = Cluster(seed=12, log_limits=ON_REQUEST)
    leader = cluster.elect()
    for n in range(10):
        cluster.write(b"w%04d" % n)
    leader, _, behind = behind_the_log(cluster, writes=30)
    behind.seconds["files"] = (0.3, 0.3)
    behind.group().want_snapshot()
    behind.group().turn()
    cluster.rejoin(behind)
    base_index = leader.group().journal.base_index
    assert cluster.world.run_until(lambda: behind.group().snapshots.position.index >= base_index, 60)
    out = cluster.propose(leader, b"z")
    assert cluster.world.run_until(lambda: bool(out) and b"z" in behind.tape(), 5)
    behind.group().want_snapshot()
    cluster.world.run_for(3)

    assert behind.driver is not None
    latest = behind.driver.store.latest(2)
    assert latest is not None
    assert latest.index >= behind.group().journal.base_index
    behind.kill()
    behind.start()
    cluster.settle()


def test_an_unreadable_snapshot_does_not_stop_the_leader() -> None:
    """A follower that needs the file waits. Writes continue with the others."""
    cluster = Cluster(seed=8, log_limits=OFTEN)
    leader, _, behind = behind_the_log(cluster)
    leader.disk.fail = failing(errno.EIO, ("read", "open"))
    cluster.rejoin(behind)
    cluster.world.run_for(2)

    for n in range(5):
        assert isinstance(cluster.write(b"after%d" % n), Applied)
        cluster.world.run_for(2)
    assert not leader.group().stopped
    leader.disk.fail = None
    cluster.settle(within=60)


def test_one_failed_read_of_a_snapshot_does_not_end_the_leaders_replica() -> None:
    """The next attempt takes a new snapshot, and the follower receives it."""
    cluster = Cluster(seed=8, log_limits=OFTEN)
    leader, _, behind = behind_the_log(cluster)
    leader.disk.fail = failing(errno.EIO, ("read",), times=1)
    cluster.rejoin(behind)

    cluster.settle(within=60)

    assert not leader.group().stopped


def test_a_damaged_snapshot_of_an_idle_group_is_replaced() -> None:
    """Also at the same index. In the meantime the damaged one is not sent repeatedly."""
    cluster = Cluster(seed=22, log_limits=ON_REQUEST)
    leader, _, behind = behind_the_log(cluster)
    leader.disk.damage(".snap", 200)
    sent = count_chunks(cluster)

    cluster.rejoin(behind)
    cluster.world.run_for(5)

    assert behind.group().applied_index == leader.group().applied_index
    assert len(sent) < CHUNKS_MAX


def test_a_follower_without_room_for_a_snapshot_gets_it_with_pauses() -> None:
    """The leader does not send it repeatedly at full speed. When there is room, the follower gets it."""
    cluster = Cluster(seed=21, log_limits=OFTEN)
    _, _, behind = behind_the_log(cluster)
    behind.disk.fail = failing(errno.ENOSPC, ("create", "write"))
    sent = count_chunks(cluster)

    cluster.rejoin(behind)
    cluster.world.run_for(5)

    assert len(sent) < CHUNKS_MAX
    behind.disk.fail = None
    cluster.settle(within=60)


@pytest.mark.slow
def test_a_snapshot_that_does_not_fit_is_refused_at_its_first_chunk_next_time() -> None:
    """Until there is more room. Otherwise a large state would be sent every second without success."""
    cluster = Cluster(seed=24, log_limits=OFTEN)
    _, _, behind = behind_the_log(cluster, writes=200)
    behind.disk.space = behind.disk.used() + 1000
    sent = count_chunks(cluster)

    cluster.rejoin(behind)
    cluster.world.run_for(10)

    assert sent.count(0) > 5, "it is asked again and again"
    assert sent.count(CHUNKS_IN_FLIGHT_MAX + 2) == 1, "beyond the first pieces once"
    behind.disk.space = 1 << 40
    cluster.settle(within=5)


def test_chunks_do_not_accumulate_before_a_slow_disk() -> None:
    """A chunk is acknowledged when it is no longer in memory, so only a few wait there."""
    cluster = Cluster(seed=23, log_limits=OFTEN)
    _, _, behind = behind_the_log(cluster, writes=200)
    behind.seconds["files"] = (0.5, 0.5)
    cluster.rejoin(behind)

    most = 0
    for _ in range(300):
        cluster.world.run_for(0.005)
        under_way = receiving(behind)
        most = max(most, under_way._writing._pending if under_way is not None else 0)

    assert 0 < most <= 8


def test_a_snapshot_that_waits_for_its_disk_uses_no_turns() -> None:
    """The next turn comes when a write has finished."""
    cluster = Cluster(seed=13, log_limits=LogLimits(snapshot_after_bytes=300, trailing_bytes=0))
    leader = cluster.elect()
    leader.seconds["files"] = (0.2, 0.2)
    assert leader.driver is not None
    turn = leader.driver.turn
    turns = [0]

    def counted() -> None:
        turns[0] += 1
        turn()

    leader.driver.turn = counted  # type: ignore[method-assign]
    for n in range(60):
        cluster.propose(leader, b"x%04d" % n)
    cluster.world.run_for(1.0)

    assert 0 < turns[0] < 1000


def test_a_long_log_is_freed_in_steps(monkeypatch) -> None:
    """Freeing all entries in one turn stopped the node for tens of ms."""
    monkeypatch.setattr(own_snapshots, "TRIM_ENTRIES", 10)
    cluster = Cluster(seed=1, log_limits=ON_REQUEST)
    group = cluster.elect().group()
    for n in range(45):
        assert isinstance(cluster.write(b"x%04d" % n), Applied)
    bases = [group.journal.base_index]

    def is_freed() -> bool:
        if group.journal.base_index != bases[-1]:
            bases.append(group.journal.base_index)
        return bases[-1] == group.journal.last_index

    group.want_snapshot()

    assert cluster.world.run_until(is_freed, 1.0)
    assert bases == [1, 11, 21, 31, 41, 47]


def test_a_follower_without_memory_for_two_states_drops_its_own_before_it_builds_the_next() -> None:
    """It keeps its state until the file is durable, and then catches up like any other."""
    cluster = Cluster(seed=5, log_limits=OFTEN)
    leader, _, behind = behind_the_log(cluster)
    dropped: list[int] = []
    assert behind.driver is not None
    behind.driver.fits_twice, behind.driver.drop_state = lambda _: False, dropped.append
    cluster.rejoin(behind)
    assert cluster.world.run_until(lambda: is_finishing(behind), 120)
    under_way = receiving(behind)
    assert under_way is not None
    assert (under_way.builder, dropped) == (None, [])

    cluster.settle()

    assert (behind.tape(), dropped) == (leader.tape(), [2])


def test_a_bad_image_that_was_to_be_loaded_in_place_does_not_prevent_the_next_start() -> None:
    """Its file was the latest one, which a start cannot skip."""
    cluster = Cluster(seed=5, log_limits=OFTEN)
    leader, _, behind = behind_the_log(cluster)
    assert behind.driver is not None
    behind.driver.fits_twice = lambda _: False

    def spoil(source: int, target: int, message: PeerMessage) -> PeerMessage:
        if isinstance(message, RaftMessage) and isinstance(message.body, SnapshotChunk) and message.body.last:
            return message._replace(body=message.body._replace(data=b"end0"))
        return message

    cluster.network.tamper = spoil
    cluster.rejoin(behind)
    assert cluster.world.run_until(lambda: bool(behind.group().stopped), 120)
    cluster.world.run_for(1.0)
    cluster.network.tamper = lambda _source, _target, message: message

    behind.kill()
    behind.start()
    cluster.settle()

    assert behind.tape() == leader.tape()


def test_a_requested_snapshot_shortens_the_log_to_lowered_limits_even_without_new_entries() -> None:
    """Otherwise a node that is short of memory would hold back writes for ever. Tiny entries count too."""
    cluster = Cluster(seed=5, log_limits=LogLimits(snapshot_after_bytes=1 << 30))
    leader = cluster.elect()
    for n in range(30):
        assert isinstance(cluster.write(b"x%04d" % n), Applied)
    leader.group().want_snapshot()
    cluster.world.run_for(1.0)
    assert leader.driver is not None
    assert len(leader.group().journal) > 30

    leader.driver.log_limits = LogLimits(trailing_bytes=1000, entry_bytes=160)
    leader.group().want_snapshot()
    cluster.world.run_for(1.0)

    assert len(leader.group().journal) <= 7


def test_a_retired_replica_frees_its_log() -> None:
    """Otherwise the source of every split would keep its log until the next full garbage collection."""
    cluster = Cluster(seed=5)
    leader = cluster.elect()
    assert isinstance(cluster.write(b"x"), Applied)
    journal = leader.group().journal
    assert leader.driver is not None

    leader.driver.retire_group(2)
    cluster.world.run_for(1.0)

    assert len(journal) == 1
