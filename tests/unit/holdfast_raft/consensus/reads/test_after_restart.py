"""What a replica serves after a restart without a majority, and which age it reports. Simulated."""

from __future__ import annotations

import random

import pytest
from holdfast_raft.consensus.applier import APPLY_ENTRIES_A_TURN
from holdfast_raft.consensus.log import LogLimits
from holdfast_raft.consensus.reads.after_restart import Recall
from holdfast_raft.simulation import SimClock, SimDisk, World
from holdfast_raft.wal.committed_index import CommittedIndexes

from tests.sim.cluster import Cluster, SimNode

COUNT = 8


def written(cluster: Cluster) -> list[bytes]:
    """Writes that are acknowledged and applied on every replica."""
    values = [b"v%d" % n for n in range(COUNT)]
    for value in values:
        cluster.write(value)
    cluster.settle()
    cluster.world.run_for(2)
    return values


def alone(cluster: Cluster, node: SimNode) -> None:
    """Restarts only this node."""
    for other in cluster.others(node):
        other.kill()
    node.start()


def test_a_replica_that_starts_alone_has_its_applied_state_again() -> None:
    """The WAL has the entries, and the note proves that they are committed."""
    for number in (1, 2, 3):
        cluster = Cluster(seed=number)
        values = written(cluster)
        node = cluster.nodes[number]
        node.kill()

        alone(cluster, node)
        cluster.world.run_for(1)

        assert node.tape() == values
        assert not node.group().is_recovering()


def test_a_power_loss_hides_only_the_writes_since_the_last_sync_of_the_notes() -> None:
    """Notes are synced once a second, and all earlier writes are served."""
    cluster = Cluster(seed=4)
    values = written(cluster)
    for node in cluster.nodes.values():
        node.lose_power()

    cluster.nodes[1].start()
    cluster.world.run_for(1)

    assert cluster.nodes[1].tape() == values


def test_the_age_counts_over_a_restart() -> None:
    """By the wall clock, from the last time a majority proved the state to be complete."""
    cluster = Cluster(seed=5, own_monotonics=True)
    written(cluster)
    node = cluster.nodes[2]
    for each in cluster.nodes.values():
        each.kill()
    cluster.world.run_for(60)

    node.start()
    cluster.world.run_for(1)

    age_ms = node.group().age_ms()
    assert age_ms is not None
    assert 61_000 <= age_ms < 63_000
    assert node.group().staleness_ms() is None  # so a read with a bound is refused


def test_an_entry_that_no_majority_has_is_not_applied() -> None:
    """It was durable here when the process ended, but a new leader may have another entry at that index."""
    cluster = Cluster(seed=6)
    values = written(cluster)
    leader = cluster.elect()
    cluster.isolate(leader)
    cluster.propose(leader, b"never acknowledged")
    cluster.world.run_for(0.1)
    assert leader.group().journal.durable_index > leader.group().commit_index
    leader.kill()

    alone(cluster, leader)
    cluster.world.run_for(1)

    assert leader.tape() == values


def test_without_a_note_no_read_is_served_before_a_leader_is_heard() -> None:
    """An older program kept no notes. The state may lack acknowledged entries."""
    cluster = Cluster(seed=7)
    values = written(cluster)
    node = cluster.nodes[3]
    node.kill()
    node.notes = SimDisk(random.Random(0))

    others = cluster.others(node)
    for other in others:
        other.kill()
    node.start()
    cluster.world.run_for(1)
    assert node.tape() == []
    assert node.group().is_recovering()
    assert node.group().age_ms() is None

    others[0].start()
    assert cluster.world.run_until(lambda: not node.group().is_recovering(), 10)
    assert node.tape() == values


def test_a_note_older_than_the_snapshot_changes_nothing() -> None:
    """The snapshot has all of its entries."""
    cluster = Cluster(seed=8, log_limits=LogLimits(snapshot_after_bytes=8, trailing_bytes=0))
    values = written(cluster)
    node = cluster.nodes[1]
    old = node.driver.committed.get(2)
    cluster.write(b"later")
    cluster.settle()
    cluster.world.run_for(2)
    node.driver.committed.record(2, *old)
    node.kill()

    alone(cluster, node)
    cluster.world.run_for(1)

    assert node.tape() == [*values, b"later"]


def test_in_a_group_of_one_every_durable_entry_is_committed() -> None:
    """No other member could have another entry there, so it needs no note."""
    cluster = Cluster(seed=9, nodes=1)
    values = written(cluster)
    node = cluster.nodes[1]
    node.kill()
    node.notes = SimDisk(random.Random(0))

    node.start()

    assert node.group().commit_index == node.group().journal.last_index
    cluster.world.run_for(0.01)
    assert node.tape() == values


def test_the_age_is_noted_as_soon_as_it_is_proven() -> None:
    """The process may end within its first second."""
    cluster = Cluster(seed=10)
    cluster.write(b"v")
    cluster.settle()
    cluster.world.run_for(0.2)
    for node in cluster.nodes.values():
        node.kill()

    cluster.nodes[1].start()
    cluster.world.run_for(0.1)

    assert cluster.nodes[1].group().age_ms() is not None


def test_a_second_restart_does_not_make_an_incomplete_state_readable() -> None:
    """A process that does not know what is committed writes no note, because the next one would trust it."""
    cluster = Cluster(seed=11)
    written(cluster)
    node = cluster.nodes[3]
    node.kill()
    node.notes = SimDisk(random.Random(0))  # as an older program leaves it

    for _ in range(3):
        alone(cluster, node)
        cluster.world.run_for(1)
        assert node.group().is_recovering()
        node.kill()


@pytest.mark.slow
def test_a_process_that_ends_while_it_catches_up_leaves_the_note_unchanged() -> None:
    """The log is applied in pieces. After a note of the first the next process would serve old values."""
    cluster = Cluster(seed=12)
    values = [b"v%d" % n for n in range(3 * APPLY_ENTRIES_A_TURN)]
    for value in values:
        cluster.write(value)
    cluster.settle()
    cluster.world.run_for(2)
    node = cluster.nodes[1]
    node.kill()

    alone(cluster, node)
    assert cluster.world.run_until(lambda: bool(node.tape()), 1)
    assert len(node.tape()) < len(values)
    node.kill()
    node.start()
    cluster.world.run_for(1)

    assert node.tape() == values


class _Log:
    """A journal whose end is not durable yet."""

    durable_index = 5

    def term_at(self, index: int) -> int:
        return 1 if index else 0


def test_an_age_is_noted_only_with_the_state_it_was_proven_for() -> None:
    """The durable part of the log may be shorter and lack entries that were acknowledged before."""
    notes, log = CommittedIndexes(), _Log()
    recall = Recall(2, notes, SimClock(World(1), 1))
    recall.applied(log, 5)
    recall.proven(1, log, 9)
    log.durable_index = 7
    recall.applied(log, 9)
    assert notes.get(2) == (5, 1, 0)

    log.durable_index = 9
    recall.applied(log, 9)
    found = notes.get(2)
    assert found is not None
    assert found.index == 9
    assert found.complete_at_ms > 0
