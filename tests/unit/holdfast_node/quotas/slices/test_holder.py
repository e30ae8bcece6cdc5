"""Limits on bytes and keys in whole nodes in virtual time: shards ask, and the placement leader divides."""

from __future__ import annotations

from collections import Counter

import pytest
from holdfast_node.placement.commands import SetNamespace
from holdfast_node.placement.plan import Kind
from holdfast_node.quotas.slices.holder import FULL_FOR, IDLE_AFTER

from tests.unit.holdfast_node.quotas.slices.limited import BUSY, FULL, OK, SIZE, Limited

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("limit", [{"max_bytes": 400 * SIZE}, {"max_keys": 400}])
@pytest.mark.parametrize("letters", ["aaaaaaaa", "abcdefgh"])
def test_a_bulk_load_fills_the_limit_exactly_and_is_refused_only_then(limit, letters):
    """Into one shard of eight, or into all. The refusal names the use of the whole namespace."""
    cluster = Limited(eviction="noevict", **limit)

    outcomes = sum((cluster.load(letters, 20) for _ in range(4)), Counter())

    assert outcomes == {OK: 400, FULL: 240}
    assert sum(cluster.counts()) == 400
    cluster.rest(2 * FULL_FOR)
    assert cluster.load("h", 1) == {FULL: 1}
    ((name, most),) = limit.items()
    unit = name.removeprefix("max_")
    assert f"holds {most} {unit} and its limit is {most} {unit}" in cluster.results[0].message


@pytest.mark.parametrize("limit", [{"max_bytes": 400 * SIZE}, {"max_keys": 400}])
@pytest.mark.parametrize("eviction", ["clock", "adaptive"])
def test_nothing_is_evicted_before_the_namespace_is_full_and_then_it_stays_at_its_limit(limit, eviction):
    """A shard that fills up takes the room of the others, and later that of keys that nobody uses."""
    cluster = Limited(eviction=eviction, **limit)
    for _ in range(13):
        assert cluster.load("a", 30) == {OK: 30}
    assert cluster.counts()[0] == 390

    cluster.rest(2 * IDLE_AFTER)
    for _ in range(40):
        assert cluster.load("h", 20) == {OK: 20}
        assert sum(cluster.counts()) <= 400
        cluster.rest(0.1)

    assert cluster.counts()[-1] >= 360


@pytest.mark.parametrize("limit", [{"max_bytes": 3 * SIZE + 500}, {"max_keys": 3}])
@pytest.mark.parametrize(("eviction", "accepted"), [("clock", 8), ("adaptive", 8), ("noevict", 3)])
def test_a_limit_with_room_for_fewer_values_than_there_are_shards_is_used(limit, eviction, accepted):
    """Equal slices would be too small for any value."""
    cluster = Limited(eviction=eviction, **limit)

    assert cluster.load("abcdefgh", 1) == +Counter({OK: accepted, FULL: 8 - accepted})
    assert 2 <= sum(cluster.counts()) <= 3


def test_splits_and_merges_neither_add_room_nor_lose_it():
    """Also in the moment before the placement leader has seen the new shards."""
    cluster = Limited((), eviction="noevict", max_bytes=100 * SIZE)
    assert cluster.load("az", 20) == {OK: 40}

    cluster.reshape(Kind.SPLIT, cluster.rows(), [b"m"])
    assert sum(state.policy.slice.bytes for state in cluster.states()) <= 100 * SIZE
    cluster.reshape(Kind.SPLIT, cluster.rows()[1:], [b"t"])
    assert cluster.load("n", 20) == {OK: 20}
    cluster.reshape(Kind.MERGE, cluster.rows()[:2], [])

    assert cluster.load("az", 50) == {OK: 40, FULL: 60}


def test_slices_outlast_every_process():
    """They are in the shards' logs, so new leaders and a new placement leader continue with them."""
    cluster = Limited(eviction="noevict", max_keys=100)
    assert cluster.load("a", 90) == {OK: 90}

    for node in cluster.on():
        node.restart()
    cluster.until(lambda: all(node.core.epoch for node in cluster.on()))

    assert cluster.load("bc", 20) == {OK: 10, FULL: 30}


def test_without_the_placement_group_each_shard_keeps_its_slice():
    """A write beyond it is refused BUSY, as the namespace may have room. Only the first one waits."""
    cluster = Limited(eviction="noevict", max_keys=80)
    cluster.until(lambda: all(state.policy.slice.keys == 10 for state in cluster.states()))
    rows = cluster.rows()
    cluster.rows = lambda: rows  # type: ignore[method-assign]
    for node in cluster.on():
        node.core.controller.stop()  # type: ignore[union-attr]

    assert cluster.load("a", 15) == {OK: 10, BUSY: 5}
    before = cluster.world.now
    assert cluster.load("a", 1) == {BUSY: 1}
    assert cluster.world.now - before < 0.5


@pytest.mark.parametrize(
    ("eviction", "kept", "outcome"), [("clock", 50, OK), ("adaptive", 50, OK), ("noevict", 120, FULL)]
)
def test_a_limit_below_the_use_evicts_or_stops_the_growth(eviction, kept, outcome):
    """A namespace that never evicts keeps every key. Without the limit it grows again."""
    cluster = Limited(eviction=eviction)
    cluster.load("abc", 40)

    cluster.ask(SetNamespace("default", limits={"bytes": 50 * SIZE}))
    cluster.rest(3)
    assert kept - 3 <= sum(cluster.counts()) <= kept
    assert cluster.load("h", 1) == {outcome: 1}

    cluster.ask(SetNamespace("default", limits={"bytes": 0}))
    cluster.rest(1)
    before = sum(cluster.counts())
    assert cluster.load("h", 100) == {OK: 100}
    assert sum(cluster.counts()) == before + 100


@pytest.mark.parametrize("eviction", ["clock", "adaptive", "noevict"])
def test_a_value_larger_than_the_limit_is_refused_and_evicts_nothing(eviction):
    """The message has both sizes."""
    cluster = Limited(eviction=eviction, max_bytes=10 * SIZE)
    cluster.load("a", 5)

    assert cluster.load("a", 1, 11 * SIZE) == {FULL: 1}
    assert "11000 bytes is larger than the namespace's limit of 10000" in cluster.results[0].message
    assert sum(cluster.counts()) == 5


@pytest.mark.parametrize(("eviction", "outcomes"), [("noevict", {OK: 10, FULL: 5}), ("clock", {OK: 15})])
def test_a_first_batch_that_exceeds_the_whole_limit_gets_an_answer(eviction, outcomes):
    cluster = Limited(("b",), eviction=eviction, max_keys=10)

    assert cluster.load("a", 15) == outcomes


def test_a_refusal_below_the_limit_names_what_other_shards_have_reserved():
    cluster = Limited(("b",), eviction="noevict", max_keys=10)

    assert cluster.load("ab", 20) == {OK: 10, FULL: 30}

    below, at_limit = sorted({result.message for result in cluster.results if result.error})
    assert "holds 0 keys" in below
    assert "reserved 10 more keys" in below
    assert "reserved" not in at_limit


HOUR_MS = 3_600_000


def store_with_retries(cluster, letter, count):
    """Stores keys without a TTL, retries after BUSY as a client does, and returns how many have fitted."""
    stored = 0
    for _ in range(100):
        outcomes = cluster.load(letter, min(20, count - stored))
        stored += outcomes[OK]
        if stored == count or outcomes[FULL]:
            return stored
        cluster.rest(0.2)
    raise AssertionError("the writes are neither stored nor refused")


@pytest.mark.parametrize("limit", [{"max_bytes": 400 * SIZE}, {"max_keys": 400}])
def test_keys_without_a_ttl_take_the_room_of_all_others_in_any_shard_and_only_then_are_refused(limit):
    cluster = Limited(eviction="expiring", **limit)
    for _ in range(5):
        assert cluster.load("abcdefgh", 10, ttl_ms=HOUR_MS) == {OK: 80}

    assert store_with_retries(cluster, "a", 300) == 300
    assert store_with_retries(cluster, "h", 200) == 100

    assert cluster.counts() == [300, 0, 0, 0, 0, 0, 0, 100]
    assert "keys without a TTL take" in cluster.results[-1].message


@pytest.mark.parametrize("limit", [{"max_bytes": 400 * SIZE}, {"max_keys": 400}])
def test_a_cache_gets_the_room_that_the_permanent_keys_of_another_shard_leave(limit):
    cluster = Limited(eviction="expiring", **limit)
    assert store_with_retries(cluster, "a", 360) == 360

    for _ in range(20):
        assert cluster.load("h", 10, ttl_ms=HOUR_MS) == {OK: 10}
        cluster.rest(0.1)

    assert cluster.counts() == [360, 0, 0, 0, 0, 0, 0, 40]
