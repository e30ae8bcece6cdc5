"""How a replica becomes leader: by creation records, or by votes of the others. On the simulated network."""

from __future__ import annotations

import pytest
from holdfast_raft.transport.messages import Append, PreVote, RaftMessage, ReplicaCreated, Vote, VoteReply

from tests.unit.holdfast_raft.continued_group import BASE, GROUP, MEMBERS, ContinuedGroup


@pytest.mark.slow
@pytest.mark.parametrize("order", [(2, 1, 3), (1, 2, 3), (3, 1, 2), (1, 3, 2)])
@pytest.mark.parametrize("apart", [0.0, 0.001, 0.02, 0.1])
def test_the_first_member_leads_within_ms_once_a_majority_is_created(
    order: tuple[int, ...], apart: float
) -> None:
    """Clients wait, so the election waits for no timeout."""
    cluster = ContinuedGroup(seed=1)
    now = cluster.world.now
    for position, number in enumerate(order):
        cluster.world.at(now + apart * position, lambda number=number: cluster.create_replica(number))
    possible = max(order.index(2), 1) * apart

    assert cluster.world.run_until(lambda: cluster.leader(GROUP) is not None, possible + 0.03)

    assert cluster.elect(GROUP).number == 2
    assert cluster.elect(GROUP).group(GROUP).term == BASE[1] + 1


def test_each_creation_record_is_a_vote_for_the_first_member() -> None:
    """It leads the term after the base's once its own record is durable, without any vote request."""
    cluster = ContinuedGroup(seed=30)
    cluster.nodes[2].seconds["wal"] = (0.05, 0.05)
    asked = cluster.watch(PreVote, Vote, VoteReply)
    sent_messages = cluster.watch(Append)
    for number in MEMBERS:
        cluster.create_replica(number)
    cluster.world.run_for(0.04)
    assert not sent_messages, "after a restart it could send other entries in the same term"

    assert cluster.world.run_until(lambda: cluster.leader(GROUP) is not None, 0.2)

    assert (cluster.elect(GROUP).number, cluster.elect(GROUP).group(GROUP).term) == (2, BASE[1] + 1)
    assert asked == []


def test_the_vote_in_a_creation_record_survives_a_restart() -> None:
    """No other candidate gets it in that term, and the first member does not lead that term a second time."""
    cluster = ContinuedGroup(seed=31)
    cluster.create_replica(1)
    cluster.create_replica(3)
    cluster.world.run_for(0.05)
    for number in (1, 3):
        cluster.nodes[number].lose_power()
        cluster.nodes[number].start()
        journal = cluster.nodes[number].group(GROUP).journal
        assert (journal.getCurrentTerm(), journal.getVotedForNodeId()) == (BASE[1] + 1, 2)

    cluster.create_replica(2)
    assert cluster.world.run_until(lambda: cluster.leader(GROUP) is not None, 0.2)
    cluster.nodes[2].lose_power()
    cluster.nodes[2].start()
    led = [message.term for _, _, message in cluster.watch(Append) if message.term == BASE[1] + 1]
    cluster.elect(GROUP)

    assert not led
    assert cluster.elect(GROUP).group(GROUP).term > BASE[1] + 1


def test_without_the_first_member_the_others_wait_one_election_timeout() -> None:
    """Not the two seconds of an empty group, for which no client waits yet."""
    cluster = ContinuedGroup(seed=2)
    cluster.nodes[2].kill()
    cluster.create_replica(1)
    cluster.create_replica(3)

    assert cluster.world.run_until(lambda: cluster.leader(GROUP) is not None, 0.7)


def test_a_candidate_without_a_majority_asks_again_when_a_member_is_created() -> None:
    """Two of three members are enough, even if the first member is away."""
    cluster = ContinuedGroup(seed=3)
    cluster.nodes[2].kill()
    cluster.create_replica(1)
    asked = cluster.watch(PreVote)
    assert cluster.world.run_until(lambda: bool(asked), 1.0)
    cluster.world.run_for(0.1)

    cluster.create_replica(3)

    assert cluster.world.run_until(lambda: cluster.leader(GROUP) is not None, 0.02)


def test_repeated_reports_of_a_new_replica_cause_one_request_a_heartbeat() -> None:
    """However often a member reports its creation."""
    cluster = ContinuedGroup(seed=5)
    cluster.create_replica(1)
    asked = cluster.watch(PreVote)
    assert cluster.world.run_until(lambda: bool(asked), 1.0)
    cluster.world.run_for(0.1)
    asked.clear()
    driver = cluster.nodes[1].driver
    assert driver is not None
    for _ in range(50):
        driver.received(3, RaftMessage(GROUP, 3, ReplicaCreated()))
    cluster.world.run_for(0.01)

    assert [target for _, target, _ in asked] == [2, 3]


def test_a_leader_sends_entries_to_a_member_as_soon_as_it_is_created() -> None:
    """Messages sent before its creation were lost, and the leader does not wait for replies to them."""
    cluster = ContinuedGroup(seed=6)
    cluster.create_replica(2)
    cluster.create_replica(1)
    cluster.elect(GROUP)
    cluster.write(b"v", GROUP)

    cluster.create_replica(3)

    assert cluster.world.run_until(lambda: b"v" in cluster.nodes[3].tape(GROUP), 0.1)
