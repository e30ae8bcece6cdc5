"""When a follower's request for an index confirms its leader. On the simulated network."""

from __future__ import annotations

import pytest
from holdfast_raft.transport.messages import Confirm, IndexReply, IndexRequest, PeerMessage, RaftMessage

from tests.sim.cluster import Cluster, SimNode


def settled(nodes: int = 3) -> tuple[Cluster, SimNode, SimNode, list[PeerMessage]]:
    """A quiet cluster, its leader, a follower, and the messages that are sent from now on."""
    cluster, sent = Cluster(seed=5, nodes=nodes), []
    leader = cluster.elect()
    cluster.world.run_for(0.2)
    cluster.network.observe = lambda _, __, message: sent.append(message)
    return cluster, leader, cluster.others(leader)[0], sent


@pytest.mark.parametrize(("nodes", "needs_round"), [(2, False), (3, False), (4, True), (5, True)])
def test_a_request_needs_no_round_if_the_two_are_a_majority(nodes: int, needs_round: bool) -> None:
    """The answer is the leader's commit index."""
    cluster, leader, follower, sent = settled(nodes)
    answers: list[object] = []

    follower.group().barrier(follower.monotonic() + 1, answers.append)
    cluster.world.run_for(0.05)

    assert answers == [leader.group().commit_index]
    assert any(isinstance(message, Confirm) for message in sent) == needs_round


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

    leader.driver.received(follower.number, RaftMessage(2, group.term - terms_behind, IndexRequest(7)))
    cluster.world.run_for(0.02)

    assert sum(isinstance(getattr(message, "body", None), IndexReply) for message in sent) == replies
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
