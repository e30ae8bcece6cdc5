"""How a node's replicas are created, opened again and retired. On the simulated network."""

from __future__ import annotations

import pytest
from holdfast_raft.consensus.log import LogLimits
from holdfast_raft.node.driver import DATA_BYTES_MAX
from holdfast_raft.node.replicas import GroupIdUsedError
from holdfast_raft.node.wal_sync import MARK_AFTER
from holdfast_raft.transport.messages import RaftMessage, ReplicaCreated, ReplicaRetired, Vote, VoteReply
from holdfast_raft.wal.committed_index import CommittedIndexes
from holdfast_raft.wal.records import LogShortened

from tests.sim.cluster import Cluster
from tests.sim.tape import Tape
from tests.unit.holdfast_raft.continued_group import BASE, GROUP, MEMBERS, ContinuedGroup

# ---- creating ---------------------------------------------------------------------------------------------


def test_a_replica_reports_its_creation_only_once_it_is_durable() -> None:
    """Other members then count on its vote. If the node loses power before, the replica never existed."""
    cluster = ContinuedGroup(seed=4)
    cluster.nodes[1].seconds["wal"] = (0.05, 0.05)
    sent_messages = cluster.watch(ReplicaCreated)
    cluster.create_replica(1)
    cluster.world.run_for(0.04)
    assert sent_messages == []

    cluster.world.run_for(0.1)

    assert sorted((source, target) for source, target, _ in sent_messages) == [(1, 2), (1, 3)]


def test_a_replica_notes_nothing_beyond_its_base_before_its_creation_is_durable() -> None:
    """A leader's snapshot may come first. After a crash, its note would look like proof of a lost log."""
    cluster = ContinuedGroup(seed=4, log_limits=LogLimits(snapshot_after_bytes=20, trailing_bytes=0))
    cluster.create_replica(1)
    cluster.create_replica(2)
    cluster.world.run_for(2.0)
    for n in range(10):
        cluster.write(b"value%d" % n, GROUP)
    late = cluster.nodes[3]
    late.seconds["wal"] = (2.0, 2.0)
    cluster.create_replica(3)

    def noted() -> int:
        note = late.driver.committed.get(GROUP)
        return note.index if note else 0

    cluster.world.run_for(1.9)
    assert late.group(GROUP).applied_index > BASE[0] >= noted()

    late.seconds["wal"] = (0.001, 0.001)
    cluster.world.run_for(2.0)
    assert noted() > BASE[0]


def test_replicas_of_an_empty_group_do_not_report_their_creation() -> None:
    """No member waits for the report: the others give the first member time."""
    cluster = ContinuedGroup(seed=7)
    sent_messages = cluster.watch(ReplicaCreated)
    for number in MEMBERS:
        cluster.nodes[number].driver.create_group(8, MEMBERS, Tape({}))
    cluster.world.run_for(1.0)

    assert sent_messages == []


def test_a_replica_takes_a_snapshot_of_its_initial_state() -> None:
    """Even alone and without new entries. At its next start it then needs no other group's state."""
    cluster = ContinuedGroup(seed=27)
    cluster.create_replica(2)
    group = cluster.nodes[2].group(GROUP)
    assert group.own_snapshot() is None
    group.want_snapshot()
    cluster.world.run_for(0.2)

    assert group.own_snapshot().index == BASE[0]


def test_a_group_whose_id_was_used_is_not_created() -> None:
    """Created or retired, in this process or an earlier one: an id names one group for ever."""
    cluster = ContinuedGroup(seed=8)
    cluster.create_all_replicas()
    node = cluster.nodes[1]
    with pytest.raises(GroupIdUsedError):
        cluster.create_replica(1)

    node.driver.retire_group(GROUP)
    with pytest.raises(GroupIdUsedError):
        cluster.create_replica(1)
    cluster.world.run_for(0.1)
    node.lose_power()
    node.start()
    with pytest.raises(GroupIdUsedError):
        cluster.create_replica(1)


def test_the_description_of_a_replica_survives_a_restart_and_its_end() -> None:
    """A node knows its replicas from the WAL alone."""
    cluster = ContinuedGroup(seed=9)
    driver = cluster.nodes[1].driver
    assert driver.creation_record(GROUP) is None
    cluster.create_all_replicas()
    assert driver.creation_record(GROUP).about == b"a target"
    cluster.restart_all()
    driver = cluster.nodes[1].driver
    assert driver.known_groups() == [GROUP]
    assert (driver.creation_record(GROUP).base_index, driver.creation_record(GROUP).base_term) == BASE

    driver.retire_group(GROUP)

    assert driver.creation_record(GROUP).about == b"a target"
    assert driver.known_groups() == []


# ---- opening ----------------------------------------------------------------------------------------------


def test_a_group_without_a_snapshot_is_opened_on_the_state_of_its_base() -> None:
    """Its log starts there. Only the entries behind it are applied."""
    cluster = ContinuedGroup(seed=10)
    cluster.create_all_replicas()
    cluster.write(b"v", GROUP)
    cluster.settle()

    cluster.restart_all()
    cluster.elect(GROUP)
    cluster.settle()

    assert [node.tape(GROUP) for node in cluster.nodes.values()] == [[b"from the source", b"v"]] * 3
    assert cluster.elect(GROUP).group(GROUP).term > BASE[1] + 1


def test_a_group_with_a_snapshot_of_its_own_needs_no_other_state() -> None:
    """The snapshot replaces the machine's state."""
    cluster = ContinuedGroup(seed=11, log_limits=LogLimits(snapshot_after_bytes=20, trailing_bytes=0))
    cluster.create_all_replicas()
    for n in range(10):
        cluster.write(b"value%d" % n, GROUP)
    cluster.world.run_for(1.0)

    cluster.restart_all()
    cluster.elect(GROUP)
    cluster.settle()

    assert cluster.nodes[1].driver.store.latest(GROUP).index > BASE[0]
    assert cluster.nodes[1].tape(GROUP) == [b"from the source", *(b"value%d" % n for n in range(10))]


def test_entries_known_to_be_committed_are_applied_without_an_election() -> None:
    """A node alone cannot ask a majority. The creation of a target proves what its source had committed."""
    cluster = Cluster(seed=12)
    for n in range(5):
        cluster.write(b"v%d" % n)
    cluster.settle()
    node = cluster.elect()
    applied = node.group().applied_index
    for each in cluster.nodes.values():
        each.kill()
    node.cluster.groups = {}
    node.start()
    node.driver.committed = CommittedIndexes()  # nothing was noted by the last process
    tape = Tape(cluster.agreed[2])

    group = node.driver.open_group(2, tape, committed=applied - 1)
    assert (group.commit_index, tape.items) == (applied - 1, [])
    group.catch_up()

    assert tape.items == [b"v%d" % n for n in range(4)]
    assert group.applied_index == group.commit_index == applied - 1


def test_entries_known_to_be_committed_are_applied_in_turns_too() -> None:
    """As far as the log reaches. The leader sends the rest."""
    cluster = Cluster(seed=13)
    cluster.write(b"v")
    cluster.settle()
    node = cluster.elect()
    for each in cluster.nodes.values():
        each.kill()
    node.cluster.groups = {}
    node.start()
    tape = Tape(cluster.agreed[2])

    group = node.driver.open_group(2, tape, committed=10**6)
    cluster.world.run_for(0.01)

    assert tape.items == [b"v"]
    assert group.commit_index == group.journal.last_index


def test_a_snapshot_can_be_read_in_steps_before_the_group_is_opened() -> None:
    """The state is the same, and the loop can do other work between the steps."""
    cluster = Cluster(seed=15, log_limits=LogLimits(snapshot_after_bytes=20, trailing_bytes=0))
    for n in range(12):
        cluster.write(b"v%d" % n)
    cluster.settle()
    cluster.world.run_for(2 * MARK_AFTER)  # until the last entry is noted as committed
    node = cluster.nodes[1]
    for each in cluster.nodes.values():
        each.kill()
    node.cluster.groups = {}
    node.start()
    tape = Tape(cluster.agreed[2])

    steps = list(node.driver.read_snapshot(2, tape.builder()))
    tape.builder = None  # it was read already
    node.driver.open_group(2, tape)
    cluster.world.run_for(0.01)

    assert len(steps) > 1
    assert tape.items == [b"v%d" % n for n in range(12)]


# ---- retiring ---------------------------------------------------------------------------------------------


def test_a_retired_replica_has_stopped_and_leaves_no_files() -> None:
    """Its snapshots are removed once the tombstone is durable, not before."""
    cluster = ContinuedGroup(seed=14, log_limits=LogLimits(snapshot_after_bytes=20, trailing_bytes=0))
    cluster.create_all_replicas()
    for n in range(10):
        cluster.write(b"value%d" % n, GROUP)
    cluster.world.run_for(1.0)
    node = cluster.nodes[1]
    group = node.group(GROUP)
    node.seconds["wal"] = (0.05, 0.05)

    node.driver.retire_group(GROUP)
    node.driver.retire_group(GROUP)

    assert (group.stopped, node.driver.groups, node.driver.retired(GROUP)) == ("retired", {}, True)
    cluster.world.run_for(0.03)
    assert node.disk.names("snapshots/7") != []
    cluster.world.run_for(0.2)
    assert node.disk.names("snapshots/7") == []


def test_files_left_of_a_retired_replica_are_removed_at_the_next_start() -> None:
    """The process may end between the tombstone and the removal."""
    cluster = ContinuedGroup(seed=15, log_limits=LogLimits(snapshot_after_bytes=20, trailing_bytes=0))
    cluster.create_all_replicas()
    for n in range(10):
        cluster.write(b"value%d" % n, GROUP)
    cluster.world.run_for(1.0)
    node = cluster.nodes[1]
    node.seconds["files"] = (10.0, 10.0)
    node.driver.retire_group(GROUP)
    cluster.world.run_for(0.1)
    node.lose_power()
    assert node.disk.durable_names("snapshots/7") != []

    node.seconds["files"] = (0.001, 0.001)
    node.start()
    cluster.world.run_for(3.0)

    assert node.disk.names("snapshots/7") == []


@pytest.mark.parametrize("restarted", [False, True])
def test_messages_to_a_retired_group_are_answered_once_a_second(restarted: bool) -> None:
    """The other members continue to send pre-votes, and one `ReplicaRetired` a second for each is enough."""
    cluster = ContinuedGroup(seed=16)
    cluster.create_all_replicas()
    node = cluster.nodes[1]
    node.driver.retire_group(GROUP)
    if restarted:
        cluster.world.run_for(0.1)
        node.lose_power()
        node.start()
    cluster.world.run_for(1.1)
    sent_messages = cluster.watch(ReplicaRetired)
    for _ in range(350):
        for peer in (2, 3):
            node.driver.received(peer, RaftMessage(GROUP, 9, ReplicaCreated()))
        cluster.world.run_for(0.01)

    assert sorted((source, target) for source, target, _ in sent_messages) == [(1, 2)] * 4 + [(1, 3)] * 4


def test_replica_retired_messages_are_not_answered() -> None:
    """Otherwise two retired replicas would answer each other for ever."""
    cluster = ContinuedGroup(seed=17)
    cluster.create_all_replicas()
    for number in (1, 3):
        cluster.nodes[number].driver.retire_group(GROUP)
    cluster.world.run_for(0.1)
    cluster.nodes[2].kill()
    sent_messages = cluster.watch(ReplicaRetired)
    cluster.nodes[1].driver.received(3, RaftMessage(GROUP, 0, ReplicaRetired()))
    cluster.world.run_for(5.0)

    assert sent_messages == []


def test_a_retired_replica_never_votes_again() -> None:
    """Not even after a power loss of all nodes, so the remaining replica leads no group."""
    cluster = ContinuedGroup(seed=18)
    cluster.create_all_replicas()
    for number in (1, 3):
        cluster.nodes[number].driver.retire_group(GROUP)
    cluster.world.run_for(0.1)
    cluster.restart_all()
    votes = cluster.watch(Vote, VoteReply)
    cluster.world.run_for(5.0)

    assert all(cluster.nodes[number].driver.known_groups() == [] for number in (1, 3))
    assert votes == []
    assert cluster.leader(GROUP) is None


def test_replica_retired_is_sent_only_once_the_tombstone_is_durable() -> None:
    """The receiver may act on it."""
    cluster = ContinuedGroup(seed=19)
    cluster.create_all_replicas()
    node = cluster.nodes[1]
    node.seconds["wal"] = (0.05, 0.05)
    sent_messages = cluster.watch(ReplicaRetired)
    node.driver.retire_group(GROUP)
    node.driver.received(2, RaftMessage(GROUP, 9, ReplicaCreated()))
    cluster.world.run_for(0.04)
    assert sent_messages == []

    cluster.world.run_for(0.2)

    assert sent_messages != []


def test_a_replica_may_be_retired_in_the_call_that_applies_an_entry() -> None:
    """There the owner learns that it is no longer needed."""
    cluster = ContinuedGroup(seed=20)
    cluster.create_all_replicas()
    leader = cluster.elect(GROUP)
    tape = leader.machines[GROUP]
    apply = tape.apply

    def apply_and_retire(index: int, term: int, data: bytes, context: object | None) -> object:
        result = apply(index, term, data, context)
        leader.driver.retire_group(GROUP)
        return result

    tape.apply = apply_and_retire
    out = cluster.propose(leader, b"last", GROUP)

    assert cluster.world.run_until(lambda: bool(out), 1.0)
    assert out[0].result == 2
    cluster.world.run_for(1.0)
    assert leader.died is None


def test_a_group_that_was_never_here_cannot_be_retired() -> None:
    """It is a mistake of the caller."""
    cluster = ContinuedGroup(seed=21)

    with pytest.raises(ValueError, match="unknown on this node"):
        cluster.nodes[1].driver.retire_group(GROUP)
    assert not cluster.nodes[1].driver.retired(GROUP)


def test_a_missing_snapshot_that_the_log_needs_stops_the_start() -> None:
    """The state between the replica's creation and the log's base is nowhere else on this node."""
    cluster = ContinuedGroup(seed=22, log_limits=LogLimits(snapshot_after_bytes=20, trailing_bytes=0))
    cluster.create_all_replicas()
    for n in range(10):
        cluster.write(b"value%d" % n, GROUP)
    cluster.world.run_for(1.0)
    node = cluster.nodes[1]
    node.kill()
    node.disk.power_on()
    for name in node.disk.names("snapshots/7"):
        node.disk.unlink(f"snapshots/7/{name}")

    with pytest.raises(LogShortened, match="is missing"):
        node.start()


# ---- data between nodes -----------------------------------------------------------------------------------


def test_data_for_another_node_arrives_in_order() -> None:
    """On both lanes. Outside a turn too, without waiting for the next heartbeat."""
    cluster = Cluster(seed=23, groups=())
    cluster.world.run_for(1.0)
    heard: list[tuple[int, bytes]] = []
    cluster.nodes[2].driver.on_data = lambda node, data: heard.append((node, data))
    for n in range(20):
        assert cluster.nodes[1].driver.send_data(2, b"word %d" % n)
        assert cluster.nodes[3].driver.send_data(2, b"much %d" % n, bulk=True)
        cluster.world.run_for(0.005)
        assert len(heard) == 2 * n + 2
        cluster.world.run_for(0.004)

    assert [data for node, data in heard if node == 1] == [b"word %d" % n for n in range(20)]
    assert [data for node, data in heard if node == 3] == [b"much %d" % n for n in range(20)]


def test_data_for_a_disconnected_node_is_refused() -> None:
    """Nothing is queued for it."""
    cluster = Cluster(seed=24, groups=())
    cluster.world.run_for(0.1)
    cluster.network.cut(1, 2)
    cluster.world.run_for(0.01)

    assert not cluster.nodes[1].driver.send_data(2, b"word")


def test_an_error_in_the_receivers_callback_does_not_end_the_turn(caplog: pytest.LogCaptureFixture) -> None:
    """The node's groups continue, also if no callback is set."""
    cluster = Cluster(seed=25)
    cluster.elect()

    def failing(node: int, data: bytes) -> None:
        raise RuntimeError("planted")

    cluster.nodes[2].driver.on_data = failing
    for node in (2, 3):
        cluster.nodes[1].driver.send_data(node, b"word")
    cluster.world.run_for(0.1)

    assert "planted" in caplog.text
    cluster.write(b"v")


def test_the_size_of_one_message_is_bounded() -> None:
    """A map with the most shards and the longest keys fits. The caller must split anything larger."""
    with pytest.raises(AssertionError, match="in one message"):
        Cluster(seed=26, groups=()).nodes[1].driver.send_data(2, bytes(DATA_BYTES_MAX + 1))
