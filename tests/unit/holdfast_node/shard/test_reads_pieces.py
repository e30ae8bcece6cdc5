"""Reads whose values are taken in pieces, when their owner has room."""

from __future__ import annotations

from typing import Any

from holdfast.errors import HoldfastError, Reason
from holdfast.types import Level
from holdfast_node.cache.encoding.commands import encode_seal
from holdfast_node.cache.op import Op
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.shard.reads import MISSED_BOUND_S, Read

from tests.shard_reads import ReadAnswer, take
from tests.unit.holdfast_node.scripted import WALL_MS, Replica1, get, scan
from tests.unit.holdfast_node.shard.reading import answer_of, error_of, follower
from tests.unit.holdfast_node.shard.reading import read as read_now


def ready(replica: Replica1, *ops: Op, level: Level = Level.ANY, **fields: Any) -> Read:
    """A read whose values can be taken."""
    told: list[Any] = []
    read = Read(None, replica.shard, list(ops), level, replica.clock.now + 4, told.append)
    replica.shard.reads.start(read, fields.get("bound_ms", 0), False, replica.clock.now)
    [found] = told
    assert found.outcome is None
    return found


def values(taken: ReadAnswer | HoldfastError) -> list[bytes | None]:
    assert isinstance(taken, ReadAnswer), taken
    return [result.value for result in taken.results]  # type: ignore[union-attr]


def test_each_piece_shows_the_state_when_it_is_taken() -> None:
    """A piece ends with the value that fills it, and has the applied index."""
    replica = Replica1()
    for key in (b"a", b"b", b"c"):
        replica.put(key, b"old")
    read = ready(replica, get(b"a"), get(b"b"), get(b"c"))

    first = take(read, 4)
    replica.put(b"c", b"new")
    rest = take(read, 100)

    assert (values(first), values(rest)) == ([b"old", b"old"], [b"new"])
    assert (first.applied_index, rest.applied_index) == (3, 4)  # type: ignore[union-attr]


def test_a_piece_within_a_bound_may_be_empty() -> None:
    """With little room only small values are taken. The others remain for later pieces."""
    replica = Replica1()
    replica.put(b"a", b"1")
    replica.put(b"b", b"x" * 11)
    read = ready(replica, get(b"a"), get(b"b"))

    assert [values(take(read, 10, within=True)) for _ in range(2)] == [[b"1"], []]
    assert values(take(read, 10)) == [b"x" * 11]


def test_scans_count_by_their_values() -> None:
    """A page fills a piece as values of gets do."""
    replica = Replica1()
    replica.put(b"a", b"x" * 11)
    read = ready(replica, scan(), scan())

    taken = take(read, 10)

    assert isinstance(taken, ReadAnswer)
    assert len(taken.results) == 1


def test_a_piece_after_a_seal_a_close_or_the_deadline_is_refused() -> None:
    """The conditions are checked again for each piece."""
    sealed, closed, late = Replica1(), Replica1(), Replica1()
    reads = [ready(replica, get(b"a"), level=Level.SESSION) for replica in (sealed, closed, late)]
    sealed.group.follow(encode_seal(WALL_MS, Seal(7, True, (Target(10, b"", b"", (1, 2, 3)),))))
    closed.shard.close()
    late.clock.now += 5

    reasons = [error_of([take(read, 100)]).reason for read in reads]

    assert reasons == [Reason.WRONG_SHARD, Reason.STOPPED, Reason.DEADLINE]


def test_a_bounded_read_is_checked_again_when_its_values_are_taken_late() -> None:
    """The state becomes older while the receiver is slow."""
    replica = follower(b"a")
    read = ready(replica, get(b"a"), level=Level.BOUNDED, bound_ms=50)
    replica.clock.now += 1
    replica.group.known_age_ms = 1005

    assert error_of([take(read, 100)]).reason is Reason.LAGGING


def test_a_busy_leader_proves_a_bound_by_a_round_after_an_answer_has_missed_it() -> None:
    """Otherwise every retry would pass the first check and fail the second, until its deadline."""
    replica = Replica1()
    replica.group.known_age_ms = 40
    late = ready(replica, get(b"a"), level=Level.BOUNDED, bound_ms=50)
    replica.clock.now += 0.02
    replica.group.known_age_ms = 60
    assert error_of([take(late, 100)]).reason is Reason.LAGGING
    replica.group.known_age_ms = 40

    def level_of(bound_ms: int) -> Level:
        told = read_now(replica, Level.BOUNDED, get(b"a"), bound_ms=bound_ms)
        replica.turn()
        if not told:
            replica.group.confirm()
        return answer_of(told).level

    assert [level_of(50), level_of(1000)] == [Level.LINEARIZABLE, Level.BOUNDED]
    replica.clock.now += MISSED_BOUND_S
    assert level_of(50) is Level.BOUNDED
