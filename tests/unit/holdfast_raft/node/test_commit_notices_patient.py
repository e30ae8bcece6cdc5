"""Followers for whose state nobody waits. On the simulated network, with heartbeats that come too late."""

from __future__ import annotations

import pytest
from holdfast_raft.consensus.replication import HELD_MAX
from holdfast_raft.node.commit_notices import HEDGE_DELAY, PATIENT_DELAY
from holdfast_raft.transport.messages import Appends, AppendsReply, Commits, PeerMessage

from tests.sim.cluster import Cluster

AT_ONCE = 0.008
"""Seconds for a few messages and syncs. Less than the delay of a hedge."""


class Patients(Cluster):
    """Both followers are patient, and `spare` is the one that the majority does not need.

    The leader has just ticked. sent: the messages since then, after their targets.
    """

    def __init__(self, groups: tuple[int, ...] = (2,)) -> None:
        super().__init__(seed=7, groups=groups)
        self.network.delay_seconds = (0.0002, 0.0002)
        for node in self.nodes.values():
            node.seconds["wal"] = (0.0005, 0.0005)
            for group in groups:
                node.group(group).want_commits(0)
        self.head = head = self.elect()
        for _ in range(3):
            for group in groups:
                self.write(b"before", group)
            self.world.run_for(0.08)
        followers = head.group().leadership.followers
        assert all(progress.is_patient for progress in followers.values())
        self.needed, self.spare = sorted(self.others(head), key=lambda node: followers[node.number].is_spare)
        tick = head.driver._next_tick
        assert self.world.run_until(lambda: head.driver._next_tick > tick, 0.1)
        self.world.run_for(0.002)
        self.sent: list[tuple[int, PeerMessage]] = []
        self.network.observe = lambda _, target, message: self.sent.append((target, message))

    def sent_to(self, node: int, kind: type) -> list[PeerMessage]:
        return [message for target, message in self.sent if target == node and isinstance(message, kind)]


def test_a_patient_spare_gets_the_entries_of_all_groups_in_one_message() -> None:
    """It confirms them in one, too. No patient follower gets a notice."""
    cluster = Patients(groups=(2, 3))
    for group in (2, 3, 2, 3):
        cluster.write(b"v", group)
    assert cluster.sent_to(cluster.spare.number, Appends) == []
    cluster.sent.clear()

    cluster.world.run_for(0.08)

    [rows] = cluster.sent_to(cluster.spare.number, Appends)
    assert (rows.heads[0::6], rows.heads[5::6]) == ([2, 3], [2, 2])
    assert len(cluster.sent_to(cluster.head.number, AppendsReply)) == 1
    assert not any(isinstance(message, Commits) for _, message in cluster.sent)


def test_a_patient_spare_gets_entries_that_are_held_after_their_commit() -> None:
    """No call is planned for it, and no further write comes."""
    cluster = Patients()
    group, spare = cluster.head.group(), cluster.spare.number
    cluster.write(b"v")
    cluster.head.driver.commits.patients.cancel(2)  # as after a call that found the spare's window full
    cluster.head.driver.mark_unsent(group)
    cluster.world.run_for(PATIENT_DELAY + 0.001)
    assert group.leadership.followers[spare].match < group.commit_index

    cluster.head.driver.turn()
    cluster.world.run_for(AT_ONCE)

    assert group.leadership.followers[spare].match == group.commit_index


def test_few_entries_wait_for_a_patient_spare() -> None:
    """It gets them when they are HELD_MAX, however young they are."""
    cluster = Patients()
    for _ in range(HELD_MAX + 1):
        cluster.propose(cluster.head, b"v")

    cluster.world.run_for(0.001)

    assert cluster.sent_to(cluster.spare.number, Appends)


@pytest.mark.parametrize("is_held", [True, False])
def test_a_read_at_a_patient_spare_needs_no_heartbeat(is_held: bool) -> None:
    """The spare lacks the entry. Or it lacks only its commit, and the row with that has a later entry."""
    cluster, done = Patients(), []
    outcome = cluster.propose(cluster.head, b"v")
    if not is_held:
        cluster.world.run_for(0.0001)
        cluster.head.driver.call_in_turn(cluster.head.driver.commits.patients.run_all)
    assert cluster.world.run_until(lambda: bool(outcome), AT_ONCE)
    if not is_held:
        cluster.world.pause(cluster.needed.number)
        cluster.propose(cluster.head, b"later")
    group, deadline = cluster.spare.group(), cluster.spare.monotonic() + 1

    group.barrier(deadline, lambda index: group.wait_applied(index, deadline, done.append))
    cluster.world.run_for(AT_ONCE)

    assert (done, cluster.spare.tape()[-1]) == ([None], b"v")


def test_an_entry_that_all_must_apply_needs_no_heartbeat() -> None:
    """Such as a Seal: both patient followers apply it at once."""
    cluster = Patients()

    cluster.head.group().propose(
        b"seal", None, cluster.head.monotonic() + 1, lambda _: None, notify_followers_now=True
    )
    cluster.world.run_for(AT_ONCE)

    assert [node.tape()[-1] for node in (cluster.needed, cluster.spare)] == [b"seal", b"seal"]


def test_a_follower_that_is_no_longer_patient_catches_up_at_once() -> None:
    """And it gets later commits by notices."""
    cluster = Patients()
    cluster.write(b"held")

    cluster.spare.group().want_commits(1)
    cluster.world.run_for(AT_ONCE)
    assert cluster.spare.tape()[-1] == b"held"
    cluster.write(b"next")
    cluster.world.run_for(AT_ONCE)

    assert cluster.spare.tape()[-1] == b"next"


def test_a_write_is_hedged_when_the_needed_follower_is_silent() -> None:
    """The spare gets the entry after HEDGE_DELAY, and is the needed one for the next write."""
    cluster = Patients()
    cluster.world.pause(cluster.needed.number)

    outcome = cluster.propose(cluster.head, b"v")
    cluster.world.run_for(HEDGE_DELAY * 0.9)
    assert not outcome

    assert cluster.world.run_until(lambda: bool(outcome), AT_ONCE)
    cluster.write(b"next", within=AT_ONCE)
