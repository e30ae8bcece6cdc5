"""Nodes whose disks are slow or hang, in simulated time."""

from __future__ import annotations

import pytest
from holdfast_raft.consensus.proposals import Applied
from holdfast_raft.errors import Busy, NotLeader
from holdfast_raft.node import disk_supervisor, outbox
from holdfast_raft.node.disk_supervisor import STALLED_AFTER, TRUSTED_AFTER, DiskSupervisor

from tests.sim.cluster import Cluster, SimNode

BOTH = ("wal", "files")


def hang(node: SimNode, seconds: float, threads: tuple[str, ...] = BOTH) -> None:
    world = node.cluster.world
    world.hangs_until.update({(node.number, thread): world.now + seconds for thread in threads})


def slow_down(node: SimNode, seconds: float) -> None:
    node.seconds.update(dict.fromkeys(BOTH, (seconds, 1.2 * seconds)))


def disk(node: SimNode) -> DiskSupervisor:
    assert node.driver is not None
    return node.driver.disk


def led(nodes: int = 3) -> tuple[Cluster, SimNode]:
    cluster = Cluster(nodes=nodes)
    cluster.write(b"first")
    cluster.settle()
    return cluster, cluster.elect()


def write_for(cluster: Cluster, seconds: float, data: bytes = b"x", every: float = 0.25) -> list[object]:
    """The outcomes so far of proposals at whichever node leads."""
    outcomes = []
    for _ in range(round(seconds / every)):
        if (leader := cluster.leader()) is not None:
            outcomes.append(cluster.propose(leader, data, timeout=60))
        cluster.world.run_for(every)
    return [each[0] for each in outcomes if each]


@pytest.mark.slow
@pytest.mark.parametrize("threads", [BOTH, ("wal",), ("files",)])
def test_a_leader_whose_disk_hangs_hands_over_reports_it_and_recovers(threads, caplog):
    """Whichever of its threads waits for the disk."""
    cluster, first = led()
    hang(first, 15, threads)

    write_for(cluster, 5)
    assert cluster.leader() not in (first, None)
    assert all(isinstance(outcome, Applied) for outcome in write_for(cluster, 5))
    assert "the disk hangs" in disk(first).fault
    assert caplog.text.count("node.disk_fault") == 1

    cluster.world.run_for(6)
    cluster.settle()
    assert not disk(first).fault
    assert first.tape() == cluster.elect().tape()


def test_an_idle_node_detects_a_hung_disk():
    """It needs no client's write for that."""
    cluster, first = led()
    hang(first, 60)

    cluster.world.run_for(STALLED_AFTER + 2)

    assert disk(first).fault
    assert cluster.leader() not in (first, None)


def test_a_node_declines_leaderships_until_its_disk_has_been_prompt_for_a_while():
    """Otherwise the planner would hand them back at once."""
    cluster, leader = led()
    other, term = cluster.others(leader)[0], leader.group().term
    hang(other, 3)

    cluster.world.run_for(4)
    leader.group().transfer(other.number, leader.monotonic() + 1, lambda _: None)
    cluster.world.run_for(TRUSTED_AFTER)
    assert (cluster.leader(), leader.group().term) == (leader, term)

    leader.group().transfer(other.number, leader.monotonic() + 1, lambda _: None)
    cluster.world.run_for(1)
    assert cluster.leader() is other


@pytest.mark.parametrize("slow", [0, 1])
def test_a_node_with_a_slow_disk_lets_another_win_the_election(slow):
    """Only its snapshots hang, so its vote counts, and it could win."""
    cluster, leader = led()
    others = cluster.others(leader)
    hang(others[slow], 60, ("files",))
    cluster.world.run_for(5)

    leader.kill()

    assert cluster.elect() is others[1 - slow]


@pytest.mark.parametrize("lagging", [0, 1])
def test_an_offer_that_is_declined_goes_to_the_next_member_at_once(lagging):
    """It does not wait for the next round of offers."""
    cluster, leader = led()
    others = cluster.others(leader)
    hang(others[lagging], 3)
    cluster.world.run_for(4)

    disk(leader).suspend("it is gone")
    cluster.world.run_for(0.5)

    assert cluster.leader() is others[1 - lagging]


def test_a_follower_whose_disk_lags_sends_linearizable_reads_to_the_leader():
    """They would wait for entries that it cannot take."""
    cluster, leader = led()
    follower = cluster.others(leader)[0]
    hang(follower, 60)
    write_for(cluster, 2, every=0.02)
    outcomes: list[object] = []

    follower.group().barrier(follower.monotonic() + 5, outcomes.append)

    assert [(type(each), each.leader) for each in outcomes] == [(NotLeader, leader.number)]


def test_a_leader_keeps_a_group_that_has_no_majority_without_it():
    """No other member could win an election."""
    cluster, leader = led()
    cluster.others(leader)[0].kill()
    term = leader.group().term
    slow_down(leader, 4)

    assert any(isinstance(outcome, Applied) for outcome in write_for(cluster, 15))
    assert (cluster.leader(), leader.group().term) == (leader, term)


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "seconds"), [(3, 2.7), (3, 5), (3, 12), (1, 5), (1, 12)])
def test_disks_that_are_all_slow_keep_their_leader_and_take_writes(nodes, seconds):
    """A cluster with slow disks is only slow."""
    cluster, leader = led(nodes)
    term = leader.group().term
    for node in cluster.nodes.values():
        slow_down(node, seconds)
    write_for(cluster, 2 * seconds, every=1)

    assert any(isinstance(outcome, Applied) for outcome in write_for(cluster, 6 * seconds, every=1))
    assert (cluster.leader(), leader.group().term) == (leader, term)


@pytest.mark.parametrize("seconds", [1, 5])
def test_disks_that_are_all_slower_than_the_election_timeout_elect_a_leader(seconds):
    """A candidate waits until its term is durable."""
    cluster, leader = led()
    for node in cluster.nodes.values():
        slow_down(node, seconds)
    cluster.world.run_for(2 * seconds)

    leader.kill()

    assert cluster.elect(within=5 + 10 * seconds) is not leader


def test_a_single_node_refuses_writes_with_the_cause_once_too_many_wait(monkeypatch):
    """So its memory stays bounded."""
    monkeypatch.setattr(disk_supervisor, "BUFFERED_BYTES_MAX", 10_000)
    cluster, node = led(nodes=1)
    hang(node, 10)

    early = write_for(cluster, 5, bytes(4000))
    late = write_for(cluster, 4, bytes(4000))

    assert node.wal.buffered_bytes < 15_000
    assert isinstance(early[0], Busy)
    assert "wait for its disk" in str(early[0])
    assert "node 1 refuses writes: the disk hangs: a sync of the WAL" in str(late[-1])
    cluster.world.run_for(2)
    assert isinstance(cluster.write(b"again"), Applied)


@pytest.mark.slow
@pytest.mark.parametrize("threads", [BOTH, ("files",)])
def test_nothing_grows_on_a_node_whose_disk_has_a_fault(monkeypatch, threads):
    """As a former leader its term is not durable, so every reply to a heartbeat would wait."""
    monkeypatch.setattr(outbox, "HELD_MAX", 10)
    cluster, node = led()
    hang(node, 60, threads)
    write_for(cluster, STALLED_AFTER + 2)

    def held() -> tuple[int, ...]:
        jobs = disk(node)._syncs._under_way + disk(node)._files._under_way
        return node.wal.buffered_bytes, node.group().journal.held_bytes, len(node.driver._outbox._held), jobs

    before = held()
    write_for(cluster, 5)
    assert held() == before


@pytest.mark.slow
def test_the_loop_makes_no_call_on_the_disk_for_a_write():
    """It would hang there, and the node could not say why."""
    cluster, _ = led()
    write_for(cluster, 1, every=0.003)
    calls: list[str] = []
    for node in cluster.nodes.values():
        node.disk.fail = node.notes.fail = lambda what, _path: calls.append(what)
        hang(node, 60)

    write_for(cluster, 3)

    assert calls == []


def test_a_pause_of_the_process_does_not_count_against_the_disk():
    """The job may have ended long ago."""
    cluster, node = led(nodes=1)
    cluster.propose(node, b"x")
    assert cluster.world.run_until(lambda: disk(node)._syncs._under_way > 0, 1)
    hang(node, 60.3)
    cluster.world.run_for(0.1)

    for _ in range(2):  # the first late turn only puts the tick off
        cluster.world.pause(node.number)
        cluster.world.run_for(30)
        cluster.world.resume(node.number)
        cluster.world.run_for(0.01)

    assert not cluster.world.run_until(lambda: disk(node).is_lagging, 2)


def test_a_suspended_disk_is_not_written_and_confirms_nothing():
    """Its directory may be another one by now."""
    cluster, leader = led()
    suspended, dead = cluster.others(leader)
    dead.kill()
    disk(suspended).suspend("it is read-only")
    calls: list[str] = []
    suspended.disk.fail = lambda what, _path: calls.append(what)

    outcome = cluster.propose(leader, b"x", timeout=60)
    cluster.world.run_for(3)
    assert (outcome, calls, disk(suspended).fault) == ([], [], "it is read-only")

    disk(suspended).resume()
    cluster.world.run_for(5)
    assert isinstance(outcome[0], Applied)
