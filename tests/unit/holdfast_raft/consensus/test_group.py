"""A replica among other members: reads, snapshots, stops. On the simulated network."""

from __future__ import annotations

import copy
import errno

import pytest
from holdfast_raft.consensus.log import LogLimits
from holdfast_raft.consensus.proposals import Applied
from holdfast_raft.errors import DiskFull, NotLeader, RaftError, Stopped, StoppedMidway
from holdfast_raft.simulation import SimDisk
from holdfast_raft.transport.messages import Append, Heartbeats, PeerMessage, RaftMessage, SnapshotChunk
from holdfast_raft.wal.wal import WalOptions

from tests.sim.cluster import Cluster, SimNode
from tests.sim.tape import Tape

SMALL = LogLimits(snapshot_after_bytes=300, trailing_bytes=100)


def barrier(cluster: Cluster, node: SimNode, within: float = 1.0) -> list[object]:
    out: list[object] = []
    node.group().barrier(cluster.world.now + within, out.append)
    return out


def isolate(cluster: Cluster, node: SimNode) -> None:
    for other in cluster.nodes:
        if other != node.number:
            cluster.network.cut(node.number, other)


def rejoin(cluster: Cluster, node: SimNode) -> None:
    for other in cluster.nodes:
        if other != node.number:
            cluster.network.heal(node.number, other)


def test_a_barrier_covers_every_write_acknowledged_before_it() -> None:
    """On the leader and on followers the barrier's index is at least that of the last acknowledged entry."""
    cluster = Cluster(seed=41)
    for n in range(10):
        done = cluster.write(b"v%d" % n)
        assert isinstance(done, Applied)
        for node in cluster.nodes.values():
            out = barrier(cluster, node)
            assert cluster.world.run_until(lambda out=out: bool(out), 2)
            assert isinstance(out[0], int)
            assert out[0] >= done.index


def test_a_leader_that_is_cut_off_confirms_no_read() -> None:
    """Reads wait until it learns that it was deposed, and then fail."""
    cluster = Cluster(seed=42)
    old = cluster.elect()
    cluster.write(b"v")
    isolate(cluster, old)

    out = barrier(cluster, old, within=5)
    assert cluster.world.run_until(lambda: bool(out), 6)

    assert isinstance(out[0], RaftError)


def test_a_paused_leader_confirms_no_read_without_a_majority() -> None:
    """A read from before the pause gets an index that other members have confirmed, or an error."""
    cluster = Cluster(seed=43)
    old = cluster.elect()
    cluster.settle()
    out = barrier(cluster, old, within=20)
    cluster.world.pause(old.number)
    assert cluster.world.run_until(lambda: cluster.leader() not in (None, old), 5)
    cluster.write(b"newer")
    late = barrier(cluster, old, within=20)
    cluster.world.resume(old.number)
    assert cluster.world.run_until(lambda: bool(out) and bool(late), 5)

    assert isinstance(late[0], NotLeader)


def test_a_read_never_joins_a_round_of_a_deposed_leader() -> None:
    """The round would ask for the new term, which the others confirm, and return an old commit index."""
    cluster = Cluster(seed=59)
    leader = cluster.elect()
    cluster.settle()
    follower = next(n for n in cluster.nodes.values() if n is not leader)
    group = leader.group()
    group.engine.become_follower(follower.number, group.term + 1)  # a message that then fails stops here
    assert group.is_leader

    barrier(cluster, leader)

    assert leader.driver is not None
    rounds = leader.driver.rounds.requests(leader.monotonic())
    assert not any(asked.led for asked in rounds.values())


def test_a_follower_without_a_leader_refuses_reads_immediately() -> None:
    cluster = Cluster(seed=44)
    leader = cluster.elect()
    cluster.settle()
    node = next(n for n in cluster.nodes.values() if n is not leader)
    isolate(cluster, node)
    cluster.world.run_for(0.01)

    out = barrier(cluster, node)

    assert isinstance(out[0], NotLeader)


def test_a_new_leaders_reads_wait_for_its_first_entry() -> None:
    """Only then are all entries of earlier terms applied. The reads are held, not refused."""
    cluster = Cluster(seed=45)
    assert cluster.world.run_until(lambda: any(n.group().engine.is_leader for n in cluster.nodes.values()), 5)
    leader = next(n for n in cluster.nodes.values() if n.group().engine.is_leader)
    assert not leader.group().is_leader

    out = barrier(cluster, leader)
    assert out == []
    assert cluster.world.run_until(lambda: bool(out), 2)

    assert out[0] >= leader.group().engine.noop_index


def test_a_follower_behind_the_log_catches_up_with_a_snapshot() -> None:
    """It receives the entries behind the snapshot too."""
    cluster = Cluster(seed=46, log_limits=SMALL)
    leader = cluster.elect()
    away = next(n for n in cluster.nodes.values() if n is not leader)
    away.kill()
    for n in range(60):
        cluster.write(b"value%03d" % n)
    chunks: list[int] = []

    def count(_: int, __: int, message: PeerMessage) -> PeerMessage:
        if isinstance(message, RaftMessage) and isinstance(message.body, SnapshotChunk):
            chunks.append(message.body.number)
        return message

    cluster.network.tamper = count
    away.start()
    cluster.settle()
    for n in range(60, 70):
        cluster.write(b"value%03d" % n)
    cluster.settle()

    assert away.tape() == [b"value%03d" % n for n in range(70)]
    assert max(chunks) > 3


def test_an_interrupted_snapshot_starts_over() -> None:
    """The connection breaks between two chunks, and the next connection carries the whole snapshot."""
    cluster = Cluster(seed=47, log_limits=SMALL)
    leader = cluster.elect()
    away = next(n for n in cluster.nodes.values() if n is not leader)
    away.kill()
    for n in range(60):
        cluster.write(b"value%03d" % n)
    broken: list[bool] = []

    def cut_once(source: int, target: int, message: PeerMessage) -> PeerMessage | None:
        chunk = isinstance(message, RaftMessage) and isinstance(message.body, SnapshotChunk)
        if chunk and message.body.number == 3 and not broken:
            broken.append(True)
            cluster.world.at(cluster.world.now, lambda: cluster.network.cut(source, target))
            cluster.world.at(cluster.world.now + 0.1, lambda: cluster.network.heal(source, target))
            return None
        return message

    cluster.network.tamper = cut_once
    away.start()
    cluster.settle()

    assert broken
    assert away.tape() == [b"value%03d" % n for n in range(60)]


def test_a_restarted_node_has_the_state_of_its_snapshot_and_log() -> None:
    """Also after a power loss of all nodes."""
    cluster = Cluster(seed=48, log_limits=SMALL)
    for n in range(40):
        cluster.write(b"value%03d" % n)
    cluster.settle()
    for node in cluster.nodes.values():
        node.lose_power()
    for node in cluster.nodes.values():
        node.start()
    cluster.elect()
    cluster.settle()

    assert all(node.tape() == [b"value%03d" % n for n in range(40)] for node in cluster.nodes.values())
    assert cluster.elect().group().status().snapshot_index > 1


def test_a_replica_whose_disk_lost_synced_entries_stops() -> None:
    """Only the leader can notice it, by what this replica has confirmed. The others continue."""
    cluster = Cluster(seed=49)
    leader = cluster.elect()
    follower = next(node for node in cluster.nodes.values() if node is not leader)
    cluster.write(b"before")
    cluster.settle()
    follower.lose_power()
    earlier = copy.deepcopy(follower.disk)
    follower.start()
    cluster.settle()
    for n in range(5):
        cluster.write(b"v%d" % n)
    cluster.settle()
    assert cluster.elect() is leader
    follower.lose_power()
    follower.disk = earlier
    follower.start()
    cluster.world.run_until(lambda: bool(follower.group().stopped), 5)

    assert "its log ends at" in follower.group().stopped
    assert "holdfast node reset" in follower.group().stopped
    assert isinstance(cluster.write(b"after"), Applied)


@pytest.mark.slow
def test_the_wal_stays_short_while_groups_snapshot() -> None:
    """Unneeded segments are freed, also those with entries of an idle group."""
    options = WalOptions(segment_bytes=8 << 10, segments_max=3)
    cluster = Cluster(seed=49, groups=(2, 3), wal_options=options, log_limits=LogLimits(10_000, 1000))
    cluster.write(b"idle", group=3)
    for n in range(150):
        cluster.write(b"value%03d" % n + b"." * 500)
        cluster.world.run_for(0.05)
    cluster.world.run_for(5)

    for node in cluster.nodes.values():
        assert len(node.disk.names("wal")) <= 8
    assert cluster.nodes[1].tape(3) == [b"idle"]


def test_a_node_with_a_full_disk_refuses_writes_transfers_its_leadership_and_still_votes() -> None:
    """docs/internals/replication.md#commit-and-durability"""
    options = WalOptions(segment_bytes=8 << 10, segments_max=3)
    cluster = Cluster(seed=50, wal_options=options)
    full = cluster.elect()

    def no_room(what: str, _: str) -> None:
        if what == "create":
            raise OSError(errno.ENOSPC, "planted")

    full.disk.fail = no_room
    for n in range(40):
        assert isinstance(cluster.write(b"v%02d" % n + b"." * 300), Applied | RaftError)
        if cluster.leader() is not full:
            break
        cluster.world.run_for(0.1)
    assert cluster.world.run_until(lambda: cluster.leader() not in (None, full), 10)

    refused = cluster.propose(full, b"v")
    assert isinstance(refused[0], NotLeader | DiskFull)
    assert full.died is None


def test_a_stopped_replica_answers_every_caller() -> None:
    """They receive the reason immediately."""
    cluster = Cluster(seed=51)
    leader = cluster.elect()
    waiting: list[object] = []
    leader.group().wait_applied(99, cluster.world.now + 60, waiting.append)

    leader.group().stop("stopped by the test")

    assert isinstance(waiting[0], Stopped)
    assert isinstance(cluster.propose(leader, b"v")[0], Stopped)
    assert isinstance(barrier(cluster, leader)[0], Stopped)


def test_a_defect_in_a_state_machine_stops_only_its_replica() -> None:
    """The proposer receives an error, and the node's other groups continue."""
    cluster = Cluster(seed=56, groups=(2, 3))
    leader = cluster.elect(2)
    cluster.elect(3)

    def failing() -> None:
        raise RuntimeError("planted")

    leader.machines[2].turn = failing  # type: ignore[method-assign]
    cluster.propose(leader, b"v", group=2)
    leader.driver.mark(leader.group(2))
    cluster.world.run_for(0.1)

    assert leader.group(2).stopped.endswith("please report it: RuntimeError")
    assert isinstance(cluster.write(b"w", group=3), Applied)


def test_a_replica_that_cannot_apply_an_entry_stops_before_the_proposer_is_answered() -> None:
    """The callback may read the state: it must find a stopped replica, not a half-applied entry."""
    cluster = Cluster(seed=57)
    leader = cluster.elect()
    machine, group = leader.machines[2], leader.group()
    assert isinstance(machine, Tape)
    machine.poison = b"poison"
    happened: list[object] = []
    machine.close = lambda: happened.append("closed")  # type: ignore[method-assign]

    def answered(outcome: object) -> None:
        group.barrier(cluster.world.now + 1, happened.append)
        happened.append(outcome)

    group.propose(b"poison", None, cluster.world.now + 5, answered)
    assert cluster.world.run_until(lambda: len(happened) == 3, 1)

    assert [type(each) for each in happened] == [str, Stopped, StoppedMidway]
    assert "cannot be applied: ValueError" in group.stopped


def test_a_replica_that_stops_closes_its_machine_before_any_callback() -> None:
    """Callbacks of later entries could read the state too."""
    cluster = Cluster(seed=58)
    leader = cluster.elect()
    machine, group = leader.machines[2], leader.group()
    assert isinstance(machine, Tape)
    machine.poison = b"poison"
    happened: list[str] = []
    machine.close = lambda: happened.append("closed")  # type: ignore[method-assign]
    for data in (b"poison", b"behind it"):
        group.propose(data, None, cluster.world.now + 5, lambda _, data=data: happened.append(data.decode()))
    assert cluster.world.run_until(lambda: len(happened) == 3, 1)

    assert happened == ["closed", "behind it", "poison"]


def test_no_message_creates_a_replica() -> None:
    """A node without a creation record for a group drops all messages for it."""
    cluster = Cluster(seed=52, groups=(2,))
    leader = cluster.elect()
    node = cluster.nodes[1 if leader.number != 1 else 2]
    assert node.driver is not None

    node.driver.received(leader.number, RaftMessage(77, 1, Append(1, 0, 1, ((1, b"\0x"),))))
    cluster.world.run_for(0.1)

    assert list(node.driver.groups) == [2]
    assert 77 not in node.wal.recovered


def test_the_first_member_of_a_new_group_leads_it_even_if_it_starts_last() -> None:
    """So the leaders are spread over the nodes, whatever order the nodes start in."""
    cluster = Cluster(seed=53)
    fresh = Cluster(seed=53, groups=(2,))
    late = fresh.nodes[1]
    late.lose_power()
    late.disk = SimDisk(fresh.world.rng)
    late.creates = True
    fresh.world.at(fresh.world.now + 1.0, late.start)

    assert cluster.elect().number == 1
    assert fresh.elect().number == 1


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_a_killed_leader_is_replaced_as_soon_as_its_connection_closes(nodes: int) -> None:
    """The others do not wait for the election timeout. A group of one leads again after its restart."""
    cluster = Cluster(seed=54, nodes=nodes)
    leader = cluster.elect()
    cluster.settle()
    leader.kill()
    if nodes == 1:
        leader.start()

    assert cluster.world.run_until(lambda: cluster.leader() is not None, 0.25)


def test_a_follower_proves_the_age_of_its_state_which_grows_without_a_leader() -> None:
    """It measures the age with its own clock."""
    cluster = Cluster(seed=55)
    leader = cluster.elect()
    cluster.settle()
    cluster.world.run_for(0.3)
    node = next(n for n in cluster.nodes.values() if n is not leader)
    fresh = node.group().staleness_ms()
    assert fresh is not None
    assert fresh < 200
    isolate(cluster, node)
    cluster.world.run_for(2)

    aged = node.group().staleness_ms()

    assert aged is None or aged >= 2000
    rejoin(cluster, node)


def test_a_follower_syncs_before_it_applies_unless_its_disk_is_slow() -> None:
    """The leader waits for that sync. A slow one holds up the follower's state for a heartbeat at most."""
    cluster = Cluster(seed=43)
    assert isinstance(cluster.write(b"warm"), Applied)
    cluster.world.run_until(lambda: False, 1)
    slow = next(node for node in cluster.nodes.values() if node is not cluster.leader())
    slow.seconds["wal"] = (5.0, 5.0)
    group, lagged = slow.group(), []
    for value in (b"a", b"b", b"c"):
        done = cluster.write(value)
        lagged.append(group.commit_index > group.applied_index)
    assert isinstance(done, Applied)
    assert any(lagged)
    assert cluster.world.run_until(lambda: group.applied_index >= done.index, 0.5)
    assert group.journal.durable_index < done.index


def test_both_followers_get_the_same_append_object() -> None:
    """The transport encodes an object once. Entries for the bulk lane travel in no row."""
    cluster = Cluster(seed=60)
    cluster.elect()
    cluster.world.run_for(0.3)
    sent: list[PeerMessage] = []
    cluster.network.observe = lambda _source, _target, message: sent.append(message)

    cluster.write(b"v" * cluster.log_limits.bulk_bytes)

    first, second = (m for m in sent if isinstance(m, RaftMessage) and isinstance(m.body, Append))
    assert first is second


@pytest.mark.parametrize("is_asleep", [False, True])
def test_a_machine_that_a_full_disk_has_refused_gets_turns_until_there_is_room(is_asleep: bool) -> None:
    """The placement replica proposes the first map in its turn, and nothing else would give it another."""
    cluster = Cluster(seed=61, nodes=1)
    node = cluster.elect()
    assert cluster.world.run_until(lambda: (node.group().asleep is not None) == is_asleep, 2)
    outcomes: list[object] = []

    def propose_first() -> None:
        if all(isinstance(outcome, DiskFull) for outcome in outcomes):
            node.group().propose(b"first", None, node.monotonic() + 5, outcomes.append)

    assert node.driver is not None
    node.machines[2].turn = propose_first
    node.driver.wal_is_short = lambda: True
    node.driver.entries_fit = lambda _size, is_vital: False
    node.driver.disk_capacity.refusal_of_all = lambda: DiskFull("planted")
    node.driver.mark(node.group())
    cluster.world.run_for(0.3)
    assert isinstance(outcomes[0], DiskFull)

    del node.driver.wal_is_short

    assert cluster.world.run_until(lambda: node.tape() == [b"first"], 2)


def test_a_read_on_a_follower_waits_neither_for_its_disk_nor_for_a_tick() -> None:
    """The follower has put off applying a committed entry until its sync ends."""
    cluster = Cluster(seed=62)
    leader = cluster.elect()
    cluster.world.run_for(0.3)
    slow = cluster.others(leader)[0]
    slow.seconds["wal"] = (5.0, 5.0)
    group = slow.group()
    group.tick = lambda _now: None
    cluster.network.tamper = lambda _, __, message: None if isinstance(message, Heartbeats) else message
    cluster.write(b"v")
    cluster.world.pause(cluster.others(leader, slow)[0].number)
    cluster.propose(leader, b"carries the commit, and is not committed")
    cluster.world.run_for(0.1)
    assert group.commit_index > group.applied_index
    deadline, out = slow.monotonic() + 1, []

    group.barrier(deadline, lambda index: group.wait_applied(index, deadline, out.append))

    assert cluster.world.run_until(lambda: bool(out), 0.05)
    assert (out, slow.tape()) == ([None], [b"v"])
