"""A shard remembers the keys that were deleted on purpose."""

from __future__ import annotations

from holdfast_node import limits
from holdfast_node.cache.policy import Policy
from holdfast_node.cache.state import State

from tests.entries import STAMP, apply, copy_of, keys_of, operation, put
from tests.property.watched_shards import seal

KEYS = (b"z", b"a", b"m")


def after_deleting(keys, *, leaves_tombstone=True):
    state = State()
    for stamp, key in enumerate(keys, STAMP):
        put(state, key, stamp=stamp)
        apply(state, operation("delete", key, leaves_tombstone=leaves_tombstone), stamp=stamp)
    return state


def remembered(state):
    return [key for key in KEYS if state.tombstone(key).is_deleted]


def test_tombstones_are_no_keys_but_outlive_a_snapshot_a_split_and_a_merge():
    state = seal(copy_of(after_deleting(KEYS)))
    halves = [seal(state.cut(b"", b"m", 2)), seal(state.cut(b"m", b"", 2))]

    assert (keys_of(state), state.used()) == ([], (0, 0))
    assert list(map(remembered, halves)) == [[b"a"], [b"z", b"m"]]
    assert remembered(State.joined(halves, [3, 4], Policy())) == list(KEYS)
    assert after_deleting(KEYS).digest() != after_deleting(KEYS, leaves_tombstone=False).digest()


def test_a_key_that_was_written_again_and_then_dropped_is_unknown():
    state = after_deleting(KEYS)

    put(state, b"a")
    apply(state, operation("delete", b"a"))

    assert remembered(state) == [b"z", b"m"]


def test_the_oldest_tombstone_makes_way_also_on_a_restored_replica(monkeypatch):
    monkeypatch.setattr(limits, "TOMBSTONES_BYTES_MAX", 2 * (limits.KEY_OVERHEAD_BYTES + 1))
    original = after_deleting(KEYS[:2])

    for state in (copy_of(original), original):
        put(state, b"m")
        apply(state, operation("delete", b"m", leaves_tombstone=True))

        assert remembered(state) == [b"a", b"m"]
