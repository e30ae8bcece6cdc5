"""How followers learn a commit index that no append has carried. On the simulated network."""

from __future__ import annotations

import pytest
from holdfast_raft.node.commit_notices import COMMIT_DELAY, CommitNotices
from holdfast_raft.simulation import SimClock, World
from holdfast_raft.transport.messages import Append, Appends, Commits, Heartbeats, PeerMessage, RaftMessage

from tests.sim.cluster import Cluster, SimNode


def settled() -> tuple[Cluster, SimNode, SimNode]:
    """A quiet cluster, its leader and a follower."""
    cluster = Cluster(seed=7)
    leader = cluster.elect()
    cluster.world.run_for(0.3)
    return cluster, leader, cluster.others(leader)[0]


def watch(cluster: Cluster) -> list[tuple[int, int, PeerMessage]]:
    """The list will contain each message sent, after its source and target."""
    sent: list[tuple[int, int, PeerMessage]] = []
    cluster.network.observe = lambda *message: sent.append(message)
    return sent


def lose_commit_indexes(cluster: Cluster) -> None:
    """From now on only appends carry them."""
    cluster.network.tamper = lambda _, __, sent: None if isinstance(sent, Commits | Heartbeats) else sent


def take(node: SimNode, sender: int, message: PeerMessage) -> None:
    assert node.driver is not None
    node.driver.received(sender, message)
    node.driver.turn()


def test_a_steady_writer_causes_a_notice_only_after_its_last_write() -> None:
    """Each append carries the commit index of the write before."""
    cluster, leader, _ = settled()
    sent = watch(cluster)

    for n in range(30):
        cluster.write(b"v%d" % n)
        cluster.world.run_for(COMMIT_DELAY / 2)
    cluster.world.run_for(0.2)

    last = ((2, leader.group().term, leader.group().commit_index),)
    notices = sorted((target, m.groups) for _, target, m in sent if isinstance(m, Commits))
    assert notices == [(node.number, last) for node in cluster.others(leader)]


def test_all_waiting_groups_share_one_message_to_a_peer_when_the_first_is_due() -> None:
    """A cancelled group is left out."""
    world, sent = World(1), []
    clock = SimClock(world, 1)
    notices = CommitNotices(clock, lambda peer, message, lsn: sent.append((peer, message.groups, lsn)))
    due_at = clock.monotonic() + COMMIT_DELAY
    for group in (5, 6, 7):
        notices.notices.add(
            group, lambda g=group: [notices.tell(peer, g, 1, 10 * g) for peer in (2, 3)], clock.monotonic()
        )
        world.run_for(COMMIT_DELAY / 5)
    notices.notices.cancel(6)
    notices.run(clock.monotonic())
    notices.send()
    assert (sent, notices.notices.due_at) == ([], due_at)

    notices.run(due_at)
    notices.send()

    assert sorted(sent) == [(peer, ((5, 1, 50), (7, 1, 70)), 0) for peer in (2, 3)]
    assert notices.notices.due_at == float("inf")


@pytest.mark.parametrize(
    ("from_leader", "terms_ahead", "applied"),
    [(True, 0, [b"v"]), (True, -1, []), (True, 1, []), (False, 0, [])],
)
def test_a_notice_counts_only_from_the_leader_in_its_term_and_gets_no_reply(
    from_leader: bool, terms_ahead: int, applied: list[bytes]
) -> None:
    """It does not change the follower's term or leader either."""
    cluster, leader, follower = settled()
    lose_commit_indexes(cluster)
    cluster.write(b"v")
    cluster.world.run_for(0.05)
    term, sent = leader.group().term, watch(cluster)
    sender = leader if from_leader else cluster.others(leader, follower)[0]
    index = leader.group().commit_index

    take(follower, sender.number, Commits(0, ((99, term, index), (2, term + terms_ahead, index))))

    assert (follower.tape(), sent) == (applied, [])
    assert (follower.group().term, follower.group().leader) == (term, leader.number)


def test_a_notice_commits_no_entry_that_its_leader_has_not_matched() -> None:
    """The follower's last entry is from the earlier leader, and the notice is ahead of its replacement."""
    cluster, old, follower = settled()
    group, new = follower.group(), cluster.others(old, follower)[0]
    term, last = group.term, group.journal.last_index
    take(follower, old.number, RaftMessage(2, term, Append(last, term, last, ((term, b"\0old"),))))
    take(follower, new.number, RaftMessage(2, term + 1, Append(last, term, last, ())))

    take(follower, new.number, Commits(0, ((2, term + 1, last + 1),)))

    assert (group.journal.last_index, group.commit_index) == (last + 1, last)


def test_a_spare_for_whose_state_somebody_waits_gets_each_entry_at_once() -> None:
    cluster, leader, _ = settled()
    cluster.write(b"first")
    sent = watch(cluster)

    cluster.propose(leader, b"second")
    leader.driver.turn()

    targets = sorted(target for _, target, message in sent if isinstance(message, Appends))
    assert targets == [node.number for node in cluster.others(leader)]
