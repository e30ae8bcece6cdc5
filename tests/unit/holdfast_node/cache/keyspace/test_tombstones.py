"""A shard remembers the keys that were deleted on purpose."""

from __future__ import annotations

import pytest
from holdfast._shared.device_rules import DELETED_MS
from holdfast_node import limits
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.keyspace.tombstones import FORGOTTEN_VERSION_MAX
from holdfast_node.cache.policy import Policy
from holdfast_node.cache.state import State
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL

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


def after_versions(versions, level=SAFE_DEFAULTS_LEVEL):
    state = State()
    state.apply(commands.encode_level(STAMP, level))
    for stamp, (key, version) in enumerate(zip(KEYS, versions, strict=False), STAMP):
        apply(state, operation("delete", key, leaves_tombstone=True, kept_version=version), stamp=stamp)
    return state


def test_the_highest_forgotten_version_outlives_a_snapshot_a_split_and_a_merge(monkeypatch):
    monkeypatch.setattr(limits, "TOMBSTONES_BYTES_MAX", limits.KEY_OVERHEAD_BYTES + 1)
    assert after_versions([7]).last_version(b"new") == 0

    state = seal(copy_of(after_versions([7, 3, 2])))
    halves = [seal(state.cut(b"", b"m", 2)), seal(state.cut(b"m", b"", 2))]

    whole = State.joined(halves, [3, 4], Policy())
    assert [whole.last_version(key) for key in KEYS] == [7, 7, 2]
    assert after_versions([7, 3, 2]).digest() != after_versions([8, 3, 2]).digest()


@pytest.mark.parametrize(
    ("version", "level"), [(7, SAFE_DEFAULTS_LEVEL - 1), (FORGOTTEN_VERSION_MAX + 1, SAFE_DEFAULTS_LEVEL)]
)
def test_an_old_log_and_a_huge_version_leave_no_trace(monkeypatch, version, level):
    monkeypatch.setattr(limits, "TOMBSTONES_BYTES_MAX", limits.KEY_OVERHEAD_BYTES + 1)

    assert after_versions([version, 1], level).last_version(b"z") == 0


def test_a_late_second_delete_does_not_lose_the_version():
    state = after_versions([7])

    apply(state, operation("delete", b"z", leaves_tombstone=True), stamp=STAMP + DELETED_MS)

    assert state.last_version(b"z") == 7
