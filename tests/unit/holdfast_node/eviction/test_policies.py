"""The policies on generated traces, beside their textbook versions."""

from __future__ import annotations

import gc
import random
import sys
from itertools import accumulate

import pytest
from holdfast_node.eviction.policies import POLICIES

from bench import textbook, written_first
from bench.written_first import READ, READ_THROUGH, WRITE

pytestmark = pytest.mark.slow

CAPACITY, LENGTH = 400, 10_000


def zipf(length, keys=4000, first=0):
    weights = list(accumulate(1 / rank**0.9 for rank in range(1, keys + 1)))
    return random.Random(first).choices(range(first, first + keys), cum_weights=weights, k=length)


def recent(length):
    """Most reads repeat a recent one."""
    chance, trace = random.Random(1), [0]
    for number in range(1, length):
        back = int(chance.expovariate(1 / CAPACITY))
        trace.append(number if chance.random() < 0.3 or back >= number else trace[-1 - back])
    return trace


def keys_of(numbers):
    return [b"%d" % number for number in numbers]


TRACES = {
    "zipf": keys_of(zipf(LENGTH)),
    "recent": keys_of(recent(LENGTH)),
    "shifting": keys_of(zipf(LENGTH // 2) + zipf(LENGTH // 2, first=10_000)),
    "scans": keys_of(n for at in range(1, 6) for n in (*zipf(1200, 500), *range(at * 1000, at * 1000 + 800))),
    "loop": keys_of(number % 500 for number in range(LENGTH)),
    "long loop": keys_of(number % 1000 for number in range(LENGTH)),
    "new loop": keys_of(number * 2 // LENGTH * 1000 + number % 360 for number in range(LENGTH)),
}


def hit_ratio(name, trace):
    policy, held = POLICIES[name](), set()

    def missing_of(keys):
        policy.miss([key for key in keys if key not in held])
        policy.read([key for key in keys if key in held])
        return [key for key in keys if key not in held]

    def store(keys):
        for together in [[key] for key in keys] if policy.evicts_new_keys else [keys]:
            while len(held) + len(together) > CAPACITY:
                if (victim := policy.step()) is not None:
                    held.remove(victim)
            held.update(together)
            for key in together:
                policy.add(key, 100)

    return 100 * (1 - textbook.replay(trace, missing_of, store) / len(trace))


@pytest.mark.parametrize("name", sorted(POLICIES.keys() - {"adaptive"}))
@pytest.mark.parametrize("trace", ["recent", "scans"])
def test_a_policy_hits_as_its_textbook_version_does(name, trace):
    """Within 2 points, although it orders keys lazily and by a coarse time."""
    assert hit_ratio(name, TRACES[trace]) == pytest.approx(
        textbook.hit_ratio(name, TRACES[trace], CAPACITY), abs=2
    )


@pytest.mark.parametrize(
    ("trace", "gain"),
    [
        ("zipf", 3),
        ("recent", -1),
        ("shifting", 2),
        ("scans", 5),
        ("loop", 65),
        ("long loop", 25),
        ("new loop", -7.2),  # two more passes are missed
    ],
)
def test_the_default_beats_lru_unless_only_recency_counts(trace, gain):
    """And there it loses less than a point."""
    assert hit_ratio("adaptive", TRACES[trace]) > textbook.hit_ratio("lru", TRACES[trace], CAPACITY) + gain


@pytest.mark.parametrize("load", written_first.LOADS)
@pytest.mark.parametrize("trace", ["", "recent"])
def test_the_default_keeps_keys_that_are_written_first_as_lru_does(load, trace):
    """Within 2 points, alone and beside keys that are loaded after a miss."""
    reads = TRACES.get(trace, [])[:5000]
    batches = list(written_first.batches_of(written_first.LOADS[load], CAPACITY, reads, calls=40))
    ours, lru = (written_first.hit_ratio(name, batches, CAPACITY) for name in ("adaptive", None))

    assert ours > lru - 2


def test_a_large_probation_does_not_cost_newer_protected_keys():
    """Sessions that had been read left while older keys waited on probation."""
    life = written_first.LOADS["checked sessions"]
    batches = list(written_first.batches_of(life, CAPACITY, TRACES["recent"], calls=40))
    ours, lru = (written_first.hit_ratio(name, batches, CAPACITY) for name in ("adaptive", None))

    assert ours > lru - 0.5


def calls(kind, first, count):
    return [[(kind, key)] for key in keys_of(range(first, first + count))]


@pytest.mark.parametrize("kind", [WRITE, READ_THROUGH])
def test_a_new_key_outlives_older_ones_that_were_never_read(kind):
    """At once, and whether the older ones were loaded or only written."""
    batches = calls(kind, 0, 450) + calls(WRITE, 1000, 380) + calls(READ, 1000, 380)
    counted = 380 + (450 if kind == READ_THROUGH else 0)

    assert written_first.hit_ratio("adaptive", batches, CAPACITY) == pytest.approx(100 * 380 / counted)


def test_writes_that_nobody_reads_do_not_displace_keys_in_use():
    """Under LRU a bulk load empties the cache."""
    batches = calls(WRITE, 0, 300) + calls(READ, 0, 300) + calls(WRITE, 1000, 4000) + calls(READ, 0, 300)

    assert written_first.hit_ratio("adaptive", batches, CAPACITY) == 100


@pytest.mark.parametrize("name", POLICIES)
def test_every_key_is_a_victim_once_unless_it_was_removed(name):
    """In a random series of all calls, with keys that return."""
    chance, policy, held = random.Random(1), POLICIES[name](), set()
    for _ in range(10_000):
        key, call = b"%d" % chance.randrange(1500), chance.randrange(8)
        if call < 3:
            held.add(key)
            policy.add(key, chance.choice((70, 5000)))
        elif call == 3:
            chance.choice((policy.read, policy.overwrite, policy.miss))([key])
            policy.resize(key, 300)
        elif call < 7:
            held.discard(key)
            policy.remove(key)
        elif (victim := policy.step()) is not None:
            held.remove(victim)
        assert len(policy) == len(held)

    victims = [policy.step() for _ in range(20_000)]
    assert sorted(filter(None, victims)) == sorted(held)


def size_of(thing):
    """The bytes of an object and all that it refers to."""
    found, waiting = {}, [thing]
    while waiting:
        each = waiting.pop()
        if id(each) not in found and not isinstance(each, type):
            found[id(each)] = sys.getsizeof(each)
            waiting += gc.get_referents(each)
    return sum(found.values())


def test_the_default_takes_at_most_32_bytes_a_key():
    """Without the keys, which the shard holds anyway. A fixed 64 KiB are allowed for."""
    policy, keys = POLICIES["adaptive"](), keys_of(range(100_000, 135_000))
    for key in keys:
        while len(policy) >= 30_000:
            policy.step()
        policy.add(key, 100)

    assert size_of(policy) - 30_000 * sys.getsizeof(keys[0]) < 32 * 30_000 + 65_536


def test_removed_keys_are_not_kept():
    """A shard whose keys expire before it is full never asks for a victim."""
    policy = POLICIES["lru"]()
    for number in range(20_000):
        policy.add(b"%01000d" % number, 100)
        policy.remove(b"%01000d" % (number - 100))

    assert size_of(policy) < 1000 * 1000
