"""Read rounds, which prove that a read is linearizable."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

import pytest
from holdfast_raft.consensus.reads.read_index import LATE_AFTER, Member, ReadRounds
from holdfast_raft.errors import DeadlinePassed, NotLeader, RaftError
from holdfast_raft.transport.messages import ReadRound, ReadRoundReply

ME = 1
FIVE = (2, 3, 4, 5)
RETRY_S = 0.05
NEVER = float("inf")


@dataclass
class Engine:
    is_leader: bool
    term: int = 5
    commit_index: int = 10
    applied_index: int = 10


class Replica:
    """A group on this node."""

    def __init__(self, group: int = 2, others: tuple[int, ...] = (2, 3), leader: int | None = ME) -> None:
        self.id = group
        self.leader = leader
        self.is_leader = leader == ME
        self.engine = Engine(self.is_leader)
        self.confirmed_at: list[float] = []
        self._others = others
        self.member = Member(self)

    def others(self) -> tuple[int, ...]:
        return self._others

    def advance(self) -> None:
        self.engine.applied_index = self.engine.commit_index

    def round_confirmed(self, sent_at: float) -> None:
        self.confirmed_at.append(sent_at)


class Waiter(NamedTuple):
    deadline: float
    done: Callable[[int | RaftError], None]


class Node(ReadRounds):
    """Notes the outcome of each read: an index or the type of an error, with the read's name."""

    def __init__(self, nonce: int = 700) -> None:
        super().__init__(ME, nonce, lambda peer: peer not in self.down, self._note_wake, RETRY_S)
        self.down: set[int] = set()
        self.out: list[object] = []
        self.wakes = 0

    def _note_wake(self) -> None:
        self.wakes += 1

    def read(self, replica: Replica, name: str = "", deadline: float = 9.0) -> None:
        def done(outcome: int | RaftError) -> None:
            seen = outcome if isinstance(outcome, int) else type(outcome)
            self.out.append((name, seen) if name else seen)

        self.join(replica.member, Waiter(deadline, done))

    def turn(self, now: float) -> dict[int, ReadRound]:
        """As the driver: only if something is due. Nothing may be due again at the same time."""
        sent = self.requests(now) if now >= self.due_at else {}
        assert self.due_at > now
        return sent

    def confirm(self, peer: int, asked: ReadRound) -> None:
        self.replied(peer, ReadRoundReply(asked.nonce, asked.led[::2], [], []))

    def tell(self, peer: int, asked: ReadRound, index: int) -> None:
        group, term = asked.followed
        self.replied(peer, ReadRoundReply(asked.nonce, [], [], [group, term, index]))


# ---- which reads a round proves ----


def test_one_message_to_each_peer_covers_all_groups_with_reads() -> None:
    """Those that are led here, and those that the peer leads."""
    node, a, b, followed = Node(), Replica(2), Replica(3), Replica(4, leader=2)
    for replica in (a, b, followed):
        node.read(replica)

    sent = node.turn(1.0)

    assert sent == {2: ReadRound(701, [2, 5, 3, 5], [4, 5])}
    node.replied(2, ReadRoundReply(701, [2, 3], [], [4, 5, 8]))
    assert node.out == [10, 10, 8]
    assert (a.confirmed_at, followed.confirmed_at) == ([1.0], [])


def test_reads_of_one_group_share_a_round() -> None:
    """All of them are answered, in the order in which they came."""
    node, leader = Node(), Replica()
    for name in ("first", "second", "third"):
        node.read(leader, name)

    sent = node.turn(1.0)

    assert sent[2].led == [2, 5]
    node.confirm(2, sent[2])
    assert node.out == [("first", 10), ("second", 10), ("third", 10)]


def test_a_read_that_comes_during_a_round_waits_for_the_next() -> None:
    """A round that started before a read proves nothing for it."""
    node, leader = Node(), Replica()
    node.read(leader, "first")
    sent = node.turn(1.0)
    node.read(leader, "second")
    assert node.turn(1.0) == {}

    leader.engine.commit_index = 20
    node.confirm(2, sent[2])

    assert node.out == [("first", 10)]
    again = node.turn(1.001)
    assert again[2].nonce > sent[2].nonce
    node.confirm(2, again[2])
    assert node.out == [("first", 10), ("second", 20)]


def test_one_round_is_in_flight_for_each_peer() -> None:
    """Other groups of that peer wait for its reply. Those of another peer do not."""
    node = Node()
    node.read(Replica(2))
    first = node.turn(1.0)

    node.read(Replica(3))
    node.read(Replica(4, leader=2))
    node.read(Replica(5, leader=3))

    assert node.turn(1.001) == {3: ReadRound(702, [], [5, 5])}
    node.confirm(2, first[2])
    assert node.turn(1.002) == {2: ReadRound(703, [3, 5], [4, 5])}


def test_a_reply_to_an_earlier_round_confirms_nothing() -> None:
    """Not for a later read, and it does not end the round in flight (etcd 20418)."""
    node, leader = Node(), Replica()
    node.read(leader, "first")
    first = node.turn(1.0)
    node.confirm(2, first[2])
    node.read(leader, "second")
    node.confirm(2, first[2])
    second = node.turn(1.001)
    node.read(Replica(3), "other")

    node.confirm(2, first[2])
    assert node.out == [("first", 10)]
    assert node.turn(1.002) == {}
    node.confirm(2, second[2])
    assert node.out == [("first", 10), ("second", 10)]


def test_an_index_for_an_earlier_round_is_not_used() -> None:
    """Its read has ended at its deadline."""
    node, follower = Node(), Replica(leader=2)
    node.read(follower, deadline=1.02)
    first = node.turn(1.0)
    node.turn(1.02)
    node.read(follower)
    node.tell(2, first[2], 7)
    second = node.turn(1.03)

    node.tell(2, first[2], 7)
    node.tell(2, second[2], 8)

    assert node.out == [DeadlinePassed, 8]


@pytest.mark.parametrize("nonce", [1, 700, 702, 2**64 + 701])
def test_a_reply_to_an_earlier_process_of_this_node_confirms_nothing(nonce: int) -> None:
    """Its nonces may be lower or higher."""
    node = Node()
    node.read(Replica(2))
    node.read(Replica(3, leader=2))
    node.turn(1.0)

    node.replied(2, ReadRoundReply(nonce, [2], [], [3, 5, 8]))
    assert node.out == []
    node.replied(2, ReadRoundReply(701, [2], [], [3, 5, 8]))
    assert node.out == [10, 8]


def test_the_commit_index_is_that_of_the_rounds_start() -> None:
    """It covers what was committed while the read waited for the round, applied or not, and nothing later."""
    node, leader = Node(), Replica()
    node.read(leader)
    leader.engine.commit_index = 12
    sent = node.turn(1.0)

    leader.engine.commit_index = 99
    node.confirm(2, sent[2])

    assert node.out == [12]


def test_one_peer_counts_once() -> None:
    """A leader of five members needs two others. Two replies of one peer are not enough."""
    node, leader = Node(), Replica(others=FIVE)
    node.read(leader)
    sent = node.turn(1.0)
    again = node.turn(1.0 + LATE_AFTER)

    node.confirm(2, sent[2])
    node.confirm(2, again[2])
    assert node.out == []
    node.confirm(3, sent[3])
    assert node.out == [10]


def test_the_confirmations_of_one_attempt_do_not_count_for_the_next() -> None:
    """Each needs its own majority."""
    node, leader = Node(), Replica(others=FIVE)
    node.read(leader)
    for peer, asked in node.turn(1.0).items():
        node.confirm(peer, asked)
    node.read(leader)

    node.confirm(2, node.turn(1.001)[2])

    assert node.out == [10]


def test_a_peer_confirms_only_the_groups_in_its_reply() -> None:
    """A group that is missing is not confirmed, and groups without reads are ignored."""
    node = Node()
    node.read(Replica(2), "refused")
    node.read(Replica(3), "confirmed")
    sent = node.turn(1.0)

    node.replied(2, ReadRoundReply(sent[2].nonce, [3, 99], [2, 6], [98, 5, 8]))

    assert node.out == [("confirmed", 10)]


def test_a_peer_may_answer_a_round_in_parts() -> None:
    """A part still counts when the next round has left."""
    node = Node()
    node.read(Replica(2), "led")
    node.read(Replica(3, leader=2), "followed")
    first = node.turn(1.0)
    node.confirm(2, first[2])
    node.read(Replica(4))
    assert node.turn(1.001)

    node.tell(2, first[2], 8)

    assert node.out == [("led", 10), ("followed", 8)]


def test_a_group_of_one_is_its_own_majority() -> None:
    """No message is needed."""
    node, leader = Node(), Replica(others=())

    node.read(leader)
    node.read(leader)

    assert node.out == [10, 10]
    assert node.turn(1.0) == {}


def test_only_attempts_with_reads_are_counted() -> None:
    """There is none without reads, or while one of the group is running."""
    node, leader = Node(), Replica()
    node.requests(1.0)
    assert leader.member.attempts == 0

    node.read(leader)
    node.requests(1.0)
    node.read(leader)
    node.requests(1.0)

    assert leader.member.attempts == 1


# ---- roles ----


def test_a_follower_applies_what_it_can_before_its_reads_get_the_index() -> None:
    """It does not commit by that index: its log may differ from the leader's."""
    node, follower, seen = Node(), Replica(leader=3), []
    follower.engine.commit_index = 12
    node.join(follower.member, Waiter(9.0, lambda index: seen.append((index, follower.engine.applied_index))))

    node.tell(3, node.turn(1.0)[3], 15)

    assert seen == [(15, 12)]


def test_a_read_fails_if_the_asked_peer_does_not_lead() -> None:
    """The peer says so with index 0."""
    node = Node()
    node.read(Replica(leader=2))

    node.tell(2, node.turn(1.0)[2], 0)

    assert node.out == [NotLeader]


def test_a_replica_without_a_leader_sends_no_request() -> None:
    """Its reads fail immediately."""
    node = Node()

    node.read(Replica(leader=None))

    assert node.out == [NotLeader]
    assert node.turn(1.0) == {}


def test_a_new_leader_holds_reads_until_it_has_applied_an_entry_of_its_term() -> None:
    """Or until their deadline."""
    node, leader = Node(), Replica()
    leader.is_leader = False
    node.read(leader, "early", deadline=1.5)
    node.read(leader, "patient")
    assert node.turn(1.0) == node.turn(1.5) == {}

    leader.is_leader, leader.engine.commit_index = True, 20
    node.schedule(leader.member)
    node.confirm(2, node.turn(1.6)[2])

    assert node.out == [("early", DeadlinePassed), ("patient", 20)]


def test_a_leader_that_is_deposed_before_its_round_starts_asks_for_no_confirmation() -> None:
    """The peer would confirm the new term, and the read would get an old commit index."""
    node, leader = Node(), Replica()
    node.read(leader)

    leader.engine.is_leader, leader.engine.term = False, 6

    assert not any(asked.led for asked in node.turn(1.0).values())


def test_a_follower_that_is_elected_ends_its_attempt_and_keeps_the_other_reads() -> None:
    """Those get the index of the new term. The answer of the earlier leader is ignored."""
    node, replica = Node(), Replica(leader=2)
    node.read(replica, "asked")
    first = node.turn(1.0)
    node.read(replica, "waiting")

    replica.leader, replica.engine = ME, Engine(is_leader=True, term=7, commit_index=30)
    node.fail_attempt(replica.member, NotLeader(None))
    node.tell(2, first[2], 8)
    assert node.turn(1.001) == {}
    replica.is_leader = True
    node.schedule(replica.member)
    again = node.turn(1.002)
    node.confirm(2, again[2])

    assert again[2].led == [2, 7]
    assert node.out == [("asked", NotLeader), ("waiting", 30)]


def test_a_group_that_stops_leading_answers_its_reads() -> None:
    """Those of the running round and of the next, each once. A later confirmation has no effect."""
    node, leader = Node(), Replica()
    node.read(leader, "first")
    sent = node.turn(1.0)
    node.read(leader, "second")

    node.fail_all(leader.member, NotLeader(3))
    node.confirm(2, sent[2])

    assert node.turn(9.0) == {}
    assert node.out == [("first", NotLeader), ("second", NotLeader)]
    assert not leader.member
    assert not leader.confirmed_at


def test_reads_before_their_first_round_end_with_the_leadership_too() -> None:
    """That affects no other group, and is allowed without any read."""
    node, gone, stays = Node(), Replica(2), Replica(3)
    node.read(gone, "gone")
    node.read(stays, "stays")

    node.fail_all(gone.member, NotLeader(3))
    node.fail_all(gone.member, NotLeader(3))
    assert node.out == [("gone", NotLeader)]
    sent = node.turn(1.0)
    assert sent[2].led == [3, 5]
    node.confirm(2, sent[2])

    assert node.out[1:] == [("stays", 10)]


def test_a_read_that_is_made_by_the_answer_to_another_waits_for_the_next_round() -> None:
    """The callback runs while the reply is handled."""
    node, leader = Node(), Replica()
    node.join(leader.member, Waiter(9.0, lambda _: node.read(leader)))
    first = node.turn(1.0)

    node.replied(2, ReadRoundReply(first[2].nonce, [2, 2], [], []))
    assert node.out == []
    node.confirm(2, node.turn(1.001)[2])
    assert node.out == [10]


# ---- deadlines ----


@pytest.mark.parametrize("leader", [ME, 2])
def test_reads_end_at_their_deadline(leader: int) -> None:
    """Once, with an error. Afterwards no turn is due, and nothing is kept."""
    node, replica = Node(), Replica(leader=leader)
    node.read(replica, deadline=1.5)
    now = 1.0
    while not node.out:
        node.turn(now)
        ended_at, now = now, node.due_at

    assert ended_at == 1.5
    assert node.turn(2.0) == {}
    assert node.out == [DeadlinePassed]
    assert node.due_at == NEVER
    assert not node._active


def test_only_reads_past_their_deadline_end() -> None:
    """Other reads, of the same group too, wait for the next round."""
    node, a, b = Node(), Replica(2), Replica(3)
    node.read(a, "patient")
    node.read(a, "early", deadline=1.5)
    node.read(b, "other")

    sent = node.turn(1.5)
    assert node.out == [("early", DeadlinePassed)]
    node.confirm(2, sent[2])

    assert node.out[1:] == [("patient", 10), ("other", 10)]


def test_the_next_attempt_starts_when_all_reads_of_one_have_passed_their_deadline() -> None:
    """The reply to the first proves nothing for it."""
    node, leader = Node(), Replica(others=(2,))
    node.read(leader, "first", deadline=1.02)
    first = node.turn(1.0)
    node.read(leader, "second")

    second = node.turn(1.02)
    node.confirm(2, first[2])
    assert node.out == [("first", DeadlinePassed)]
    node.confirm(2, second[2])
    assert node.out[1:] == [("second", 10)]


def test_the_driver_is_woken_only_when_a_turn_is_due_earlier() -> None:
    """For a round that can start, and for a deadline before all others."""
    node, leader = Node(), Replica()
    node.read(leader)
    assert (node.due_at, node.wakes > 0) == (0.0, True)
    sent = node.turn(1.0)
    node.wakes = 0

    node.read(leader)
    node.read(Replica(3), deadline=5.0)
    assert node.wakes == 0
    node.read(leader, deadline=1.005)
    assert (node.due_at, node.wakes) == (1.005, 1)
    node.confirm(2, sent[2])
    assert (node.due_at, node.wakes) == (0.0, 2)


# ---- whom a leader asks ----


@pytest.mark.parametrize(
    ("others", "asked"), [((2,), {2}), ((2, 3), {2}), ((2, 3, 4), {2, 3}), (FIVE, {2, 3})]
)
def test_a_round_asks_no_more_peers_than_it_needs(others: tuple[int, ...], asked: set[int]) -> None:
    """And it needs all of them."""
    node = Node()
    node.read(Replica(others=others))

    sent = node.turn(1.0)

    assert set(sent) == asked
    for peer in asked:
        assert node.out == []
        node.confirm(peer, sent[peer])
    assert node.out == [10]


def test_the_remaining_peers_are_asked_when_a_reply_is_late() -> None:
    """With a new nonce. The reply of either peer completes the attempt, which counts from its start."""
    node, leader = Node(), Replica()
    node.read(leader)
    first = node.turn(1.0)
    assert node.due_at == 1.0 + LATE_AFTER

    assert node.requests(1.0 + LATE_AFTER / 2) == {}
    rest = node.turn(1.0 + LATE_AFTER)

    assert rest[3].led == first[2].led
    assert rest[3].nonce > first[2].nonce
    assert node.requests(1.0 + 2 * LATE_AFTER) == {}
    node.confirm(2, first[2])
    node.confirm(3, rest[3])
    assert node.out == [10]
    assert leader.confirmed_at == [1.0]


@pytest.mark.parametrize(("others", "fast"), [((2, 3), {3}), (FIVE, {3, 5})])
def test_the_peers_that_completed_an_attempt_are_asked_first_in_the_next(
    others: tuple[int, ...], fast: set[int]
) -> None:
    """A slow or paused peer delays one round, not every round."""
    node, leader = Node(), Replica(others=others)
    node.read(leader)
    node.turn(1.0)
    rest = node.turn(1.0 + LATE_AFTER)
    for peer in fast:
        node.confirm(peer, rest[peer])

    node.read(leader)

    assert set(node.turn(2.0)) == fast
    assert node.out == [10]


def test_reads_that_waited_behind_a_silent_peer_do_not_wait_for_it_again() -> None:
    """Their attempt asks all peers at once. After a reply of that peer, one is enough again."""
    node, waiting = Node(), Replica(3)
    node.read(Replica(2, leader=2))
    first = node.turn(1.0)
    node.read(waiting)

    sent = node.turn(1.0 + LATE_AFTER)
    assert {peer: asked.led for peer, asked in sent.items()} == {2: [3, 5], 3: [3, 5]}
    node.tell(2, first[2], 8)
    node.confirm(2, sent[2])
    node.read(waiting)

    assert set(node.turn(1.0 + LATE_AFTER)) == {2}


def test_a_group_without_a_majority_does_not_delay_the_others() -> None:
    """They start their next rounds, also with the same peer."""
    node, lost, fine = Node(), Replica(2, (2,)), Replica(3, (2,))
    node.read(lost, "lost")
    node.read(fine, "fine")
    first = node.turn(1.0)
    node.replied(2, ReadRoundReply(first[2].nonce, [3], [2, 0], []))
    node.read(fine, "fine again")

    second = node.turn(1.001)

    assert second[2].led == [3, 5]
    node.confirm(2, second[2])
    assert node.out == [("fine", 10), ("fine again", 10)]


@pytest.mark.parametrize(("leader", "peers"), [(ME, {2, 3}), (3, {3})])
def test_an_attempt_without_a_proof_asks_again(leader: int, peers: set[int]) -> None:
    """With the term of its start and a new nonce each time, for a message may be lost with its connection."""
    node, replica = Node(), Replica(leader=leader)
    node.read(replica)
    node.turn(1.0)
    node.turn(1.0 + LATE_AFTER)
    replica.engine.term = 6
    nonces = set()

    for _ in range(3):
        now = node.due_at
        sent = node.turn(now)
        assert {peer: asked.led + asked.followed for peer, asked in sent.items()} == {
            p: [2, 5] for p in peers
        }
        assert node.due_at == now + RETRY_S
        nonces.add(sent[3].nonce)

    assert len(nonces) == 3


def test_a_reply_that_takes_longer_than_a_retry_still_counts() -> None:
    """Otherwise no read would be served on a slow network."""
    node = Node()
    node.read(Replica())
    first = node.turn(1.0)
    for _ in range(3):
        node.turn(node.due_at)

    node.confirm(2, first[2])

    assert node.out == [10]


def test_no_peer_is_asked_twice_with_one_nonce() -> None:
    """Groups differ in their members, so a peer may have been asked for another group of the round."""
    node = Node()
    node.read(Replica(2, (2, 3)))
    node.read(Replica(3, (3, 4)))
    first = node.turn(1.0)
    assert (first[2].led, first[3].led) == ([2, 5], [3, 5])

    rest = node.turn(1.0 + LATE_AFTER)

    assert rest[3] == ReadRound(702, [2, 5, 3, 5], [])
    node.confirm(3, first[3])
    assert node.out == [10]
    node.confirm(3, rest[3])
    assert node.out == [10, 10]


def test_checking_one_late_round_does_not_forget_another() -> None:
    """Rounds of several peers become late one after the other."""
    node = Node()
    node.read(Replica(2, (2, 3)))
    node.turn(1.0)
    node.read(Replica(3, (4, 5)))
    node.turn(1.0 + LATE_AFTER / 2)

    assert set(node.turn(1.0 + LATE_AFTER)) == {2, 3}
    assert node.due_at == 1.0 + LATE_AFTER / 2 + LATE_AFTER
    assert node.turn(node.due_at)[5].led == [3, 5]


def test_a_peer_that_is_not_connected_is_asked_last() -> None:
    """Its reply would only be waited for."""
    node, leader = Node(), Replica()
    node.read(leader)
    node.confirm(2, node.turn(1.0)[2])

    node.down.add(2)
    node.connections_changed()
    node.read(leader)

    assert set(node.turn(1.001)) == {3}
