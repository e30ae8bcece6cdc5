"""What reads return of keys whose time is over."""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast.types import Level
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.encoding.commands import Run, encode_batch
from holdfast_raft.errors import DeadlinePassed

from tests.unit.holdfast_node.scripted import ENTRY, WALL_MS, Replica1, get, scan
from tests.unit.holdfast_node.shard.reading import answer_of, error_of, read


def after(seconds: float, *, strict_ttl: bool = False) -> Replica1:
    """A follower, this long after `a` and `b` were written for a second, and `c` for ever."""
    leader, replica = Replica1(), Replica1(leading=False, strict_ttl=strict_ttl)
    for key, ttl_ms in ((b"a", 1000), (b"b", 1000), (b"c", 0)):
        leader.put(key, ttl_ms=ttl_ms)
    for data in leader.group.log:
        replica.group.follow(data)
    replica.clock.now += seconds
    return replica


def confirmed(replica: Replica1, *ops) -> list:
    told = read(replica, Level.LINEARIZABLE, *ops)
    replica.turn()
    replica.group.confirm()
    return told


def keys_of(told: list) -> list[bytes]:
    return [item.key for item in answer_of(told).results[0].page.items]


@pytest.mark.parametrize("level", list(Level))
def test_a_key_that_a_stamp_has_ended_is_hidden_while_it_waits_for_its_removal(level: Level) -> None:
    """One entry removes only a limited number of keys."""
    replica = after(1.0)
    replica.group.follow(commands.encode_expire(WALL_MS + 1000, keys_max=1))
    told = [read(replica, level, op, bound_ms=1000) for op in (get(b"b"), scan(range=pb.KeyRange()))]
    replica.turn()
    replica.group.confirm()

    assert replica.shard.state.get(b"b") is not None
    assert answer_of(told[0]).results[0].value is None
    assert keys_of(told[1]) == [b"c"]


def test_a_watch_snapshot_hides_an_expired_key() -> None:
    """A watcher does not start with a key that reads miss."""
    replica, batches = after(1.0), []
    replica.group.follow(commands.encode_expire(WALL_MS + 1000, keys_max=1))
    replica.shard.hub.subscribe(ENTRY.range, batches.append, point=None, or_snapshot=True)
    replica.turn()
    replica.group.confirm()
    replica.turn()

    assert [event.split(b"|")[1] for batch in batches for event in batch.events] == [b"c"]


def test_a_linearizable_read_of_an_overdue_key_waits_for_a_stamp_and_others_do_not() -> None:
    """A clock cannot decide, because a touch may be under way."""
    replica = after(1.2)
    overdue, listing, other = (
        confirmed(replica, op) for op in (get(b"b"), scan(range=pb.KeyRange()), get(b"c"))
    )
    replica.group.follow(encode_batch(WALL_MS + 999, []))
    assert (overdue, listing) == ([], [])
    assert answer_of(other).results[0].value == b"v"

    replica.group.follow(commands.encode_expire(WALL_MS + 1200, keys_max=1))

    assert answer_of(overdue).results[0].value is None
    assert keys_of(listing) == [b"c"]


def test_a_linearizable_read_finds_an_overdue_key_if_a_touch_was_in_flight() -> None:
    """A miss by the local clock would be followed by a hit, without a write in between."""
    replica = after(1.2)
    told = confirmed(replica, get(b"b"))
    touch = pb.Operation(sequence=1, key=b"b", not_after_ms=WALL_MS + 5000, touch=pb.Touch(ttl_ms=1000))
    replica.group.follow(encode_batch(WALL_MS + 990, [Run(b"", 0, [touch.SerializeToString()])]))

    assert answer_of(told).results[0].value == b"v"


def test_a_linearizable_read_of_an_overdue_key_is_refused_if_no_stamp_comes() -> None:
    """Neither the key nor its absence is certain. A follower names the leader, which can make a stamp."""
    replica = after(1.2)
    told = confirmed(replica, get(b"b"))
    [(_, _, done)] = replica.group.waits
    done(DeadlinePassed("nothing was applied"))

    assert (error_of(told).reason, error_of(told).leader) == (Reason.NOT_LEADER, ENTRY.address_of(2))


@pytest.mark.parametrize(("strict_ttl", "waits"), [(False, False), (True, True)])
def test_just_after_expiry_a_linearizable_read_waits_only_with_strict_ttl(
    strict_ttl: bool, waits: bool
) -> None:
    """Otherwise the leader gets 100 ms to remove the key."""
    assert (confirmed(after(1.05, strict_ttl=strict_ttl), get(b"b")) == []) is waits


@pytest.mark.parametrize("level", [Level.ANY, Level.BOUNDED, Level.SESSION])
@pytest.mark.parametrize("strict_ttl", [False, True])
def test_the_other_levels_hide_a_key_by_the_clock_only_with_strict_ttl(
    level: Level, strict_ttl: bool
) -> None:
    """They never wait for a stamp."""
    told = read(after(2.0, strict_ttl=strict_ttl), level, get(b"a"), bound_ms=1000)

    assert (answer_of(told).results[0].value is None) is strict_ttl
