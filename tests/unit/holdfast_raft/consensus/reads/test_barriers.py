"""How replicas join and answer read rounds. On the simulated network."""

from __future__ import annotations

import pytest
from holdfast_raft.errors import DeadlinePassed, NotLeader
from holdfast_raft.transport.messages import Appends, Commits, PeerMessage, ReadRound, ReadRoundReply

from tests.sim.cluster import Cluster, SimNode


def settled(nodes: int = 3) -> tuple[Cluster, SimNode, SimNode, list[PeerMessage]]:
    """A quiet cluster, its leader, a follower, and the messages that are sent from now on."""
    cluster, sent = Cluster(seed=5, nodes=nodes), []
    leader = cluster.elect()
    cluster.world.run_for(0.2)
    cluster.network.observe = lambda _, __, message: sent.append(message)
    return cluster, leader, cluster.others(leader)[0], sent


def indexes_in(sent: list[PeerMessage]) -> list[list[int]]:
    return [message.indexes for message in sent if isinstance(message, ReadRoundReply) and message.indexes]


def make_patient(cluster: Cluster, leader: SimNode) -> None:
    """The followers learn of commits only with the next heartbeat, or when they ask."""
    for node in cluster.others(leader):
        node.group().want_commits(0)
    cluster.write(b"its replies tell the leader")
    cluster.world.run_for(0.1)


@pytest.mark.parametrize(("nodes", "needs_round"), [(2, False), (3, False), (4, True), (5, True)])
def test_a_request_needs_no_round_if_the_two_are_a_majority(nodes: int, needs_round: bool) -> None:
    """The answer is the leader's commit index."""
    cluster, leader, follower, sent = settled(nodes)
    answers: list[object] = []

    follower.group().barrier(follower.monotonic() + 1, answers.append)
    cluster.world.run_for(0.05)

    assert answers == [leader.group().commit_index]
    assert any(isinstance(message, ReadRound) and message.led for message in sent) == needs_round


@pytest.mark.parametrize(("terms_behind", "replies"), [(0, 1), (1, 0)])
def test_a_late_request_confirms_nothing_else(terms_behind: int, replies: int) -> None:
    """Neither a waiting round, the age of the state nor a lease. One of another term not even itself."""
    cluster, leader, follower, sent = settled()
    group, answers = leader.group(), []
    group.want_lease(is_wanted=True)
    cluster.network.tamper = lambda *_: None
    cluster.world.run_for(0.1)
    group.barrier(leader.monotonic() + 1, answers.append)
    cluster.world.run_for(0.02)
    assert leader.driver is not None

    leader.driver.received(follower.number, ReadRound(7, [], [2, group.term - terms_behind]))
    cluster.world.run_for(0.02)

    assert len(indexes_in(sent)) == replies
    assert (answers, group.has_lease()) == ([], False)
    assert group.staleness_ms() >= 140


def test_a_new_leader_answers_a_request_only_after_the_first_entry_of_its_term() -> None:
    """Until then its commit index may be lower than that of the leader before."""
    cluster, old, heir, _ = settled()
    asker, answers = cluster.others(old, heir)[0], []
    old.group().transfer(heir.number, old.monotonic() + 1, lambda _: None)
    assert cluster.world.run_until(lambda: heir.group().engine.is_leader, 1)
    old.seconds["wal"] = asker.seconds["wal"] = (0.05, 0.05)
    assert cluster.world.run_until(lambda: asker.group().leader == heir.number, 1)

    asker.group().barrier(asker.monotonic() + 1, answers.append)

    assert cluster.world.run_until(lambda: bool(answers), 1)
    assert answers == [heir.group().journal.last_index]


@pytest.mark.parametrize("nodes", [2, 3, 4, 5])
def test_a_patient_follower_has_applied_the_index_when_it_is_told(nodes: int) -> None:
    """The entries and the commit index come before the reply, also to a spare."""
    cluster, leader, _, _ = settled(nodes)
    make_patient(cluster, leader)
    answers: list[tuple[object, int]] = []

    for node in cluster.others(leader):
        cluster.write(b"entry")
        group, committed = node.group(), leader.group().commit_index
        group.barrier(node.monotonic() + 1, lambda index, it=group: answers.append((index, it.applied_index)))
        assert cluster.world.run_until(lambda: bool(answers), 1)
        assert answers.pop() == (committed, committed)


@pytest.mark.parametrize(("nodes", "silent_max"), [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2)])
def test_a_leader_needs_a_majority_and_no_more(nodes: int, silent_max: int) -> None:
    """The peers that it asks first are paused."""
    cluster, answers = Cluster(seed=5, nodes=nodes), []
    leader = cluster.elect()
    cluster.world.run_for(0.2)

    for paused in range(min(silent_max + 2, nodes)):
        for node in cluster.others(leader)[:paused]:
            cluster.world.pause(node.number)
        leader.group().barrier(leader.monotonic() + 0.03, answers.append)
        cluster.world.run_for(0.04)
        assert type(answers.pop()) is (int if paused <= silent_max else DeadlinePassed)


def test_a_peer_compares_the_term_of_each_row() -> None:
    """It refuses earlier and later terms, and groups that it lacks. It gives no index where it follows."""
    cluster, sent = Cluster(seed=5, groups=(2, 3, 4)), []
    leader = cluster.elect()
    cluster.world.run_for(0.2)
    follower = cluster.others(leader)[0]
    two, three, four = (follower.group(number).term for number in (2, 3, 4))
    cluster.network.observe = lambda _, __, message: sent.append(message)

    led = [2, two - 1, 3, three, 4, four + 1, 9, 1]
    follower.driver.received(leader.number, ReadRound(7, led, [2, two, 9, 1]))
    cluster.world.run_for(0.01)

    replies = [message for message in sent if isinstance(message, ReadRoundReply)]
    assert replies == [ReadRoundReply(7, [3], [2, two, 4, four, 9, 0], [2, two, 0, 9, 0, 0])]


def test_a_term_is_confirmed_only_once_it_is_durable() -> None:
    """The other groups of the round do not wait for that."""
    cluster, sent = Cluster(seed=5, groups=(2, 3)), []
    leader = cluster.elect()
    cluster.world.run_for(0.2)
    follower = cluster.others(leader)[0]
    term = follower.group(2).term + 1
    follower.seconds["wal"] = (0.05, 0.05)
    cluster.network.observe = lambda _, __, message: sent.append(message)

    def confirmed() -> list[list[int]]:
        return [message.confirmed for message in sent if isinstance(message, ReadRoundReply)]

    follower.group(2).handle_term(leader.number, term)
    follower.driver.received(leader.number, ReadRound(7, [2, term, 3, follower.group(3).term], []))

    cluster.world.run_for(0.04)
    assert confirmed() == [[3]]
    cluster.world.run_for(0.1)
    assert confirmed() == [[3], [2]]


def test_the_reads_of_a_round_end_with_the_leadership() -> None:
    """A confirmation of the old term that arrives afterwards answers nothing."""
    _, leader, follower, _ = settled()
    group, answers = leader.group(), []
    group.barrier(leader.monotonic() + 1, answers.append)
    [(peer, asked)] = leader.driver.rounds.requests(leader.monotonic()).items()

    group.handle_term(follower.number, group.term + 1)
    leader.driver.rounds.replied(peer, ReadRoundReply(asked.nonce, [2], [], []))

    assert [type(answer) for answer in answers] == [NotLeader]


def test_a_leader_that_stops_refuses_a_request_and_sends_nothing_else() -> None:
    """The follower lacks the commit index, but a stopped replica takes no part in replication."""
    cluster, leader, follower, sent = settled(nodes=5)
    make_patient(cluster, leader)
    cluster.write(b"entry")
    cluster.network.tamper = lambda *_: None
    leader.driver.received(follower.number, ReadRound(7, [], [2, leader.group().term]))
    cluster.world.run_for(0.001)
    sent.clear()

    leader.group().stop("a test")
    cluster.world.run_for(0.001)

    assert indexes_in(sent) == [[2, leader.group().term, 0]]
    assert not [message for message in sent if isinstance(message, Appends | Commits)]
