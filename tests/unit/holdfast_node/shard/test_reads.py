"""The four read levels."""

from __future__ import annotations

from typing import Any

import pytest
from holdfast.errors import HoldfastError, Reason
from holdfast.keys import KeyRange
from holdfast.token import Token, TokenEntry
from holdfast.types import Level
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.policy import Policy
from holdfast_raft.errors import DeadlinePassed, NotLeader

from tests.shard_reads import read_at
from tests.unit.holdfast_node.scripted import ENTRY, Replica1, get, put, scan
from tests.unit.holdfast_node.shard.reading import answer_of, error_of, follower, read, token_at

# ---- LINEARIZABLE ----------------------------------------------------------------------------------


def test_a_linearizable_read_waits_for_the_round_that_begins_after_it() -> None:
    """No value is read until a majority has confirmed the leader after the read arrived."""
    replica = Replica1()
    replica.put(b"a", b"x")
    told = read(replica, Level.LINEARIZABLE, get(b"a"))
    replica.turn()
    assert told == []

    replica.group.confirm()

    answer = answer_of(told)
    assert answer.results[0].value == b"x"  # type: ignore[union-attr]
    assert (answer.level, answer.applied_index, answer.age_ms) == (Level.LINEARIZABLE, 1, 0)


def test_a_read_is_not_served_by_the_barrier_of_an_earlier_one() -> None:
    """Each asks for its own. The group decides which of them share a round."""
    replica = Replica1()
    first, second = (read(replica, Level.LINEARIZABLE, get(b"a")) for _ in range(2))
    _, confirm_first = replica.group.barriers.pop(0)

    confirm_first(0)
    assert answer_of(first)
    assert second == []

    replica.group.confirm()

    assert answer_of(second)


def test_a_follower_reads_once_it_has_applied_the_barrier() -> None:
    """It requests the barrier from the leader and waits until its own state has reached the index."""
    leader, replica = Replica1(), follower(b"a")
    leader.put(b"a")
    leader.put(b"a", b"newer")
    told = read(replica, Level.LINEARIZABLE, get(b"a"))
    replica.turn()
    replica.group.confirm(index=2)
    assert told == []

    replica.group.follow(leader.group.log[1])

    assert answer_of(told).results[0].value == b"newer"  # type: ignore[union-attr]


def test_a_failed_round_refuses_its_reads_with_the_leaders_address() -> None:
    """Another leader has ended the barrier."""
    replica = Replica1()
    told = read(replica, Level.LINEARIZABLE, get(b"a"))
    replica.turn()

    replica.group.depose(leader=2)

    assert error_of(told).reason is Reason.NOT_LEADER
    assert error_of(told).leader == "127.0.0.1:7401"


def test_a_disconnected_replica_refuses_without_waiting() -> None:
    """Without a confirmed leader, linearizable reads and writes are refused immediately, after a while with
    NO_QUORUM.
    """
    replica = Replica1(leading=False)
    replica.group.quorum, replica.group.leader = False, None
    assert error_of(read(replica, Level.LINEARIZABLE, get(b"a"))).reason is Reason.NOT_LEADER
    replica.turn(1.5)

    assert error_of(read(replica, Level.LINEARIZABLE, get(b"a"))).reason is Reason.NO_QUORUM
    assert replica.write(put(b"a"))[0][0].reason is Reason.NO_QUORUM


def test_the_circuit_closes_when_a_majority_answers_again() -> None:
    """The replica serves again, and a later loss is counted from its own start."""
    replica = Replica1(leading=False)
    replica.group.quorum, replica.group.leader = False, None
    read(replica, Level.LINEARIZABLE, get(b"a"))
    replica.turn(1.5)
    replica.group.quorum, replica.group.leader = True, 2
    told = read(replica, Level.LINEARIZABLE, get(b"a"))
    replica.turn()
    replica.group.confirm()
    assert answer_of(told)
    replica.group.quorum, replica.group.leader = False, None

    assert error_of(read(replica, Level.LINEARIZABLE, get(b"a"))).reason is Reason.NOT_LEADER


def test_a_read_ends_at_its_deadline_and_is_answered_once() -> None:
    """A read that is not confirmed in time is refused DEADLINE. The late round has no effect."""
    replica = Replica1()
    told = read(replica, Level.LINEARIZABLE, get(b"a"), timeout=1.0)
    replica.turn()
    replica.turn(1.0)
    assert error_of(told).reason is Reason.DEADLINE

    replica.group.confirm()

    assert len(told) == 1


def test_a_read_after_its_deadline_gets_no_second_refusal() -> None:
    """Even if its round fails later."""
    replica = Replica1()
    told = read(replica, Level.LINEARIZABLE, get(b"a"), timeout=1.0)
    replica.turn()
    replica.turn(1.0)

    replica.group.depose()

    assert error_of(told).reason is Reason.DEADLINE


def test_a_quorum_between_two_losses_closes_the_circuit() -> None:
    """The second loss is counted from its own start."""
    replica = Replica1(leading=False)
    replica.group.quorum, replica.group.leader = False, None
    read(replica, Level.LINEARIZABLE, get(b"a"))
    replica.turn(1.5)
    replica.group.quorum = True
    replica.write(put(b"a"))
    replica.group.quorum = False

    assert error_of(read(replica, Level.LINEARIZABLE, get(b"a"))).reason is Reason.NOT_LEADER


# ---- SESSION ---------------------------------------------------------------------------------------


def test_a_session_read_is_served_where_the_token_is_reached() -> None:
    """A replica that has applied everything in the token answers immediately, leader or not."""
    replica = follower(b"a", b"b")
    replica.group.quorum, replica.group.leader = False, None

    answer = answer_of(read(replica, Level.SESSION, get(b"a"), token=token_at(2)))

    assert (answer.level, answer.applied_index) == (Level.SESSION, 2)


def test_a_session_read_waits_for_its_token() -> None:
    """A replica that is behind the token answers when it has caught up."""
    leader, replica = Replica1(), follower(b"a")
    leader.put(b"a")
    leader.put(b"a", b"mine")
    told = read(replica, Level.SESSION, get(b"a"), token=token_at(2))
    assert told == []

    replica.group.follow(leader.group.log[1])

    assert answer_of(told).results[0].value == b"mine"  # type: ignore[union-attr]


@pytest.mark.parametrize(("timeout", "patience"), [(0.4, 0.1), (4.0, 0.2)])
def test_a_session_read_that_waits_too_long_is_lagging_with_time_left(
    timeout: float, patience: float
) -> None:
    """LAGGING has the applied index and comes early enough to try another replica."""
    replica = follower(b"a")
    told = read(replica, Level.SESSION, get(b"a"), token=token_at(9), timeout=timeout)
    [(index, deadline, done)] = replica.group.waits
    assert index == 9
    assert deadline == pytest.approx(replica.clock.now + patience)

    done(DeadlinePassed())

    assert error_of(told).reason is Reason.LAGGING
    assert error_of(told).applied_index == 1


def test_a_token_of_an_earlier_group_is_satisfied() -> None:
    """Group ids only increase along a key's life, so this group contains everything from earlier ones."""
    assert answer_of(read(follower(b"a"), Level.SESSION, get(b"a"), token=token_at(10**6, group=6)))


def test_a_key_that_a_later_group_has_served_is_never_served() -> None:
    """If the token has a greater group id for a key, the key is refused WRONG_SHARD.

    Other keys are served.
    """
    token = Token("c", [TokenEntry(b"default\0m", b"default\1", 8, 1)])

    answer = answer_of(read(follower(b"a"), Level.SESSION, get(b"a"), get(b"z"), token=token))

    assert answer.results[0].revision == 1  # type: ignore[union-attr]
    assert isinstance(answer.results[1], HoldfastError)
    assert answer.results[1].reason is Reason.WRONG_SHARD


def test_a_session_read_without_a_token_does_not_wait() -> None:
    assert answer_of(read(follower(b"a"), Level.SESSION, get(b"a")))


# ---- BOUNDED ---------------------------------------------------------------------------------------


def test_a_bounded_answer_has_the_age_that_was_checked() -> None:
    """Computed again it could be a millisecond greater, and contradict the bound."""
    replica = follower(b"a")
    ages = iter(range(40, 50))
    replica.group.staleness_ms = lambda: next(ages)  # type: ignore[method-assign]

    assert answer_of(read(replica, Level.BOUNDED, get(b"a"), bound_ms=40)).age_ms == 40


def test_a_bounded_read_is_served_within_its_proven_age() -> None:
    """The answer has the age: the upper bound that the group has proven."""
    replica = follower(b"a")
    replica.group.known_age_ms = 40

    answer = answer_of(read(replica, Level.BOUNDED, get(b"a"), bound_ms=40))

    assert (answer.level, answer.age_ms) == (Level.BOUNDED, 40)


@pytest.mark.parametrize("age_ms", [41, None])
def test_a_bound_that_cannot_be_proven_is_refused(age_ms: int | None) -> None:
    """If the state is too old, or its age unknown: LAGGING, with the applied index."""
    replica = follower(b"a")
    replica.group.known_age_ms = age_ms

    why = error_of(read(replica, Level.BOUNDED, get(b"a"), bound_ms=40))

    assert (why.reason, why.applied_index) == (Reason.LAGGING, 1)


def test_with_or_linearizable_an_unproven_bound_becomes_linearizable() -> None:
    """The answer has the level LINEARIZABLE."""
    replica = follower(b"a")
    replica.group.known_age_ms = None
    told = read(replica, Level.BOUNDED, get(b"a"), bound_ms=40, or_linearizable=True)
    replica.turn()
    replica.group.confirm()

    assert answer_of(told).level is Level.LINEARIZABLE


def test_a_leader_proves_a_bound_by_a_round() -> None:
    """A barrier round always proves that the leader's state is fresh."""
    replica = Replica1()
    replica.group.known_age_ms = 60
    told = read(replica, Level.BOUNDED, get(b"a"), bound_ms=1)
    replica.turn()
    replica.group.confirm()

    assert answer_of(told).level is Level.LINEARIZABLE


def test_a_bound_is_proven_again_after_waiting_for_a_write() -> None:
    """If the state became too old during the wait, the read is refused."""
    replica = Replica1()
    replica.put(b"k", b"old")
    data = [put(b"k", b"new", sequence=2, stamp_ms=replica.stamp_ms()).SerializeToString()]
    ops = [decode_operation(item) for item in data]
    handle = replica.shard.write(b"", 0, data, ops, replica.clock.now + 5, lambda *_: None)
    replica.turn()
    replica.group.known_age_ms = 10
    told = read(replica, Level.BOUNDED, get(b"k"), bound_ms=100, after=handle)
    assert told == []
    replica.clock.now += 3.0
    replica.group.known_age_ms, replica.group.quorum = 3010, False

    replica.group.depose(None)

    assert error_of(told).reason is Reason.LAGGING


def test_without_a_quorum_an_unproven_bound_is_no_quorum() -> None:
    """The refusal has the same reason as that of writes."""
    replica = follower(b"a")
    replica.group.known_age_ms, replica.group.quorum, replica.group.leader = None, False, None
    assert error_of(read(replica, Level.BOUNDED, get(b"a"), bound_ms=40)).reason is Reason.LAGGING
    replica.turn(1.5)

    assert error_of(read(replica, Level.BOUNDED, get(b"a"), bound_ms=40)).reason is Reason.NO_QUORUM


# ---- ANY -------------------------------------------------------------------------------------------


def test_any_is_served_without_a_quorum() -> None:
    """The answer has the age if it is known."""
    replica = follower(b"a")
    replica.group.quorum, replica.group.leader, replica.group.known_age_ms = False, None, None

    answer = answer_of(read(replica, Level.ANY, get(b"a")))

    assert answer.age_ms is None
    assert answer.results[0].revision == 1  # type: ignore[union-attr]


def test_a_stopped_replica_serves_nothing() -> None:
    replica = follower(b"a")
    replica.group.stopped = "the disk failed"

    assert error_of(read(replica, Level.ANY, get(b"a"))).reason is Reason.STOPPED


# ---- within a frame, ranges, recency ---------------------------------------------------------------------


def after_write(replica: Replica1) -> tuple[Any, list[Any]]:
    told: list[Any] = []
    operation = put(b"a", b"mine")
    data = operation.SerializeToString()
    handle = replica.shard.write(
        b"", 0, [data], [decode_operation(data)], replica.clock.now + 5, lambda *o: told.append(o)
    )
    return handle, told


@pytest.mark.parametrize("level", [Level.LINEARIZABLE, Level.SESSION, Level.ANY])
def test_a_read_sees_the_writes_before_it_in_its_frame(level: Level) -> None:
    """At every level it waits until they are settled."""
    replica = Replica1()
    handle, _ = after_write(replica)
    told = read(replica, level, get(b"a"), after=handle)
    replica.turn()
    replica.group.confirm()
    assert told == []

    replica.group.committed()

    assert answer_of(told).results[0].value == b"mine"  # type: ignore[union-attr]


def test_a_read_after_a_failed_write_is_served() -> None:
    replica = Replica1(leading=False)
    handle, told = after_write(replica)
    assert told[0][0].reason is Reason.NOT_LEADER

    assert answer_of(read(replica, Level.ANY, get(b"a"), after=handle)).results[0].value is None  # type: ignore[union-attr]


def test_a_scan_continues_in_the_next_shard() -> None:
    """A page that reaches the shard's end, but not that of its range, continues there."""
    replica = Replica1(entry=ENTRY._replace(range=KeyRange(b"", b"m")))
    replica.put(b"a")
    beyond = answer_of(read(replica, Level.ANY, scan(range={"start": b"a", "end": b"z"})))
    inside = answer_of(read(replica, Level.ANY, scan(range={"start": b"a", "end": b"m"})))
    cut = answer_of(read(replica, Level.ANY, scan(limit=1)))

    assert beyond.results[0].page.next == b"m"  # type: ignore[union-attr]
    assert inside.results[0].page.next == b""  # type: ignore[union-attr]
    assert cut.results[0].page.next == b"m"  # type: ignore[union-attr]


def test_reads_are_sampled_only_near_the_budget() -> None:
    """Only then does eviction need them."""
    far, near = Replica1(), Replica1(policy=Policy(budget_bytes=300))
    for replica in (far, near):
        replica.turn()
        replica.group.committed()
        for key in (b"a", b"b", b"c", b"d"):
            replica.put(key)
        read(replica, Level.ANY, get(b"b"))
        replica.turn(0.2)

    assert far.group.proposed == []
    assert len(near.group.proposed) == 1


def test_a_callback_that_fails_harms_no_other_read(caplog: pytest.LogCaptureFixture) -> None:
    """An exception in one `done` is logged, and the other reads of the round are answered."""
    replica = Replica1()

    def broken(_: object) -> None:
        raise RuntimeError("a caller's defect")

    read_at(replica.shard, Level.LINEARIZABLE, 0, False, [get(b"a")], None, replica.clock.now + 5, broken)
    told = read(replica, Level.LINEARIZABLE, get(b"a"))
    replica.turn()

    replica.group.confirm()

    assert answer_of(told)
    assert "a caller's defect" in caplog.text


def test_a_follower_that_cannot_reach_its_leader_refuses() -> None:
    """The read does not wait for its deadline."""
    replica = follower(b"a")
    told = read(replica, Level.LINEARIZABLE, get(b"a"))
    replica.turn()
    [(_, done)] = replica.group.barriers

    done(NotLeader(None))

    assert error_of(told).reason is Reason.NOT_LEADER


@pytest.mark.parametrize("is_wanted", [True, False])
def test_a_lease_replaces_the_barrier_of_a_linearizable_read(is_wanted: bool) -> None:
    """Only where leases are wanted."""
    replica = Replica1()
    replica.put(b"a")
    replica.shard.want_leases(is_wanted=is_wanted)

    told = read(replica, Level.LINEARIZABLE, get(b"a"))
    replica.turn()

    assert [answer.results[0].value for answer in told] == [b"v"] * is_wanted
    assert bool(replica.group.barriers) != is_wanted


@pytest.mark.parametrize("level", [Level.LINEARIZABLE, Level.SESSION, Level.BOUNDED, Level.ANY])
def test_a_follower_is_patient_until_it_is_read_without_a_barrier(level: Level) -> None:
    """A barrier brings its commit index along."""
    replica = follower(b"a")
    assert replica.group.eager_s == 0

    read(replica, level, get(b"a"), bound_ms=100)

    assert (replica.group.eager_s > 0) == (level is not Level.LINEARIZABLE)
