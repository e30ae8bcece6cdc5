"""holdfast_cli.namespace.simulation: predictions from samples agree with replays at the other sizes."""

from __future__ import annotations

from zlib import crc32

import pytest
from holdfast_cli.namespace.simulation import FACTORS, predict
from holdfast_node.monitoring import read_sample
from holdfast_node.monitoring.read_sample import MODULUS
from holdfast_node.rpc.placement.usage import sample_message

from tests.unit.holdfast_cli.namespace.sampled_cache import KEY_BYTES, SampledCache, zipf

pytestmark = pytest.mark.slow

TRACE = zipf(1500, 5000)
CAPACITY = 150 * KEY_BYTES


def fills(cache, trace=TRACE):
    for keys in trace:
        cache.put(cache.get(keys))


def mixed_sizes(cache):
    for keys in TRACE:
        cache.put(cache.get(keys), lambda key: 900 if crc32(key[::-1]) % 8 == 0 else 0)


def expires(cache):
    for keys in TRACE:
        cache.put(cache.get(keys), ttl_ms=30)


def deletes(cache):
    for keys in TRACE:
        cache.put(cache.get(keys))
        for key in keys[:3]:
            cache.delete(key)


def asks_for_absent_keys(cache):
    for keys in TRACE:
        cache.put([key for key in cache.get(keys) if key[-1] % 3])


def never_fills(cache):
    for step, keys in enumerate(TRACE):
        cache.get(keys)
        cache.put([b"%010d" % ((3 * step + n) % 750) for n in range(3)])


def replayed(load, capacity, **options):
    cache = SampledCache(capacity, **options)
    load(cache)
    return cache


def assert_agrees(found, load, capacity, **options):
    replays = {factor: replayed(load, factor * capacity, **options) for factor in FACTORS}
    expected = {factor: cache.hits / cache.reads for factor, cache in replays.items()}
    assert found.ratios == pytest.approx(expected, abs=0.03)


@pytest.mark.parametrize("load", [fills, mixed_sizes, expires, deletes, asks_for_absent_keys, never_fills])
def test_predictions_agree_with_replays(load):
    """Within 3 points, with reads spread over three nodes and writes at one."""
    assert_agrees(replayed(load, CAPACITY, nodes=3).predict(), load, CAPACITY)


def test_the_policy_of_the_namespace_is_simulated():
    """In a loop that is larger than the cache, LRU hits nothing and the default policy much."""
    loop = [[b"%010d" % (n % 200) for n in range(at, at + 10)] for at in range(0, 5000, 10)]

    def load(cache):
        fills(cache, loop)

    found = replayed(load, CAPACITY, policy="adaptive").predict()

    assert found.ratios[0.5] > 0.2
    assert_agrees(found, load, CAPACITY, policy="adaptive")


@pytest.mark.parametrize("hot_key", [b"hot-3", b"hot-5"])
def test_a_part_of_the_keys_stands_for_all(monkeypatch, hot_key):
    """Also if one key has half of the reads, whether it is sampled or not."""
    monkeypatch.setattr(read_sample, "KEYS", 250)
    trace = [[*keys, *[hot_key] * 10] for keys in zipf(8000, 12_000)]

    def load(cache):
        fills(cache, trace)

    cache = replayed(load, 750 * KEY_BYTES)
    threshold = cache.samples[0].chunks[0].shards[2].threshold

    assert (2 * threshold < MODULUS, crc32(hot_key) % MODULUS < threshold) == (True, hot_key == b"hot-3")
    assert_agrees(cache.predict(), load, 750 * KEY_BYTES)


def test_each_shard_has_its_own_budget():
    """The room in a quiet shard does not help a busy one."""
    busy, quiet = replayed(fills, CAPACITY), SampledCache(CAPACITY, group=3)
    quiet.samples = busy.samples
    quiet.put([b"%010d" % n for n in range(50)])

    assert_agrees(busy.predict(), fills, CAPACITY)


def test_a_shard_may_grow_into_the_unused_part_of_a_limit():
    """With half of the limit used, it has twice the room of its slice."""
    cache = replayed(fills, CAPACITY)

    found = predict([sample_message(cache.samples[0])], "lru", 10 * CAPACITY, 0.5)

    assert found.ratios[0.5] == pytest.approx(found.measured, abs=0.01)


def test_a_sample_that_begins_in_a_warm_cache_has_a_warm_up():
    """Otherwise the first read of each key would count as a miss at four times the size."""
    trace = zipf(400, 7000, skew=0.2)
    cache = replayed(lambda cache: fills(cache, trace[:300]), CAPACITY)
    cache.samples = [read_sample.ReadSample()]
    fills(cache, trace[300:])

    assert cache.predict().ratios[4] == pytest.approx(1, abs=0.03)


def test_a_shard_with_much_room_has_the_same_ratio_at_all_sizes():
    """It is not even sampled."""
    found = replayed(fills, 100 * CAPACITY).predict()

    assert set(found.ratios.values()) == {found.measured}


def test_too_few_reads_give_no_prediction():
    """Neither do none."""
    found = replayed(lambda cache: fills(cache, TRACE[:50]), CAPACITY).predict()

    assert (found.ratios, found.reads, found.reads_needed) == ({}, 500, 1000)
    assert predict([sample_message(read_sample.ReadSample())], "lru").ratios == {}
