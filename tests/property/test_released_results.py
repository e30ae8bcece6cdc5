"""Generated logs give the results, events and digests that they gave in release 0.5.0.

released_results.json has the `fingerprint` of each seed, computed with the source of that release.
"""

from __future__ import annotations

import hashlib
import json
import random
from functools import partial
from pathlib import Path

import pytest
from holdfast._shared.cached_values import LOADING
from holdfast.units import Units
from holdfast.v1 import cache_pb2 as pb
from holdfast_node import limits
from holdfast_node.cache.encoding.commands import Run, encode_batch, encode_expire, encode_level
from holdfast_node.cache.keyspace.dictionary import train
from holdfast_node.cache.policy import Consumer, Eviction, Policy
from holdfast_node.cache.sessions import IDEMPOTENT
from holdfast_node.cache.state import State
from holdfast_node.feature_levels import IDEMPOTENCY_LEVEL

from tests.entries import STAMP

SESSIONS = (b"a" * 16, b"b" * 16, IDEMPOTENT + b"user-one", b"")
DATABASE = Consumer(1, "db", stores=True, copies=False)
SEEDS, ENTRIES = 24, 200
RELEASED = Path(__file__).with_name("released_results.json")


class Entries:
    """Makes the log of a shard. Most writes succeed; the others meet every rule that can refuse one."""

    def __init__(self, seed):
        self.rng = rng = random.Random(seed)
        self.stamp_ms = STAMP
        self.units = rng.choice([None, Units(1, b"/", hashed=True)])
        self.policy = Policy(
            budget_bytes=rng.choice([1500, 1 << 30]),
            eviction=rng.choice([Eviction.CLOCK, Eviction.NOEVICT]),
            history_events=20,
            epoch=1,
            consumers=rng.choice([(), (DATABASE,)]),
        )
        self._sequence = 0
        self._sent = []

    def next(self, revision):
        rng = self.rng
        self.stamp_ms += rng.choice([0, 1, 20])
        if rng.random() < 0.05:
            return encode_expire(self.stamp_ms)
        if self._sent and rng.random() < 0.2:
            run = rng.choice(self._sent[-5:])
        else:
            answered_below = max(0, self._sequence - rng.choice([0, 5, 1000]))
            make = rng.choice([self._plain_put, partial(self._write, revision)])
            operations = [make().SerializeToString() for _ in range(rng.choice([1, 1, 4]))]
            run = Run(rng.choice(SESSIONS), answered_below, operations, rng.choice(["", "", "", "ann"]))
        self._sent.append(run)
        runs = [run] if rng.random() < 0.8 else [rng.choice(self._sent[-3:]), run]
        has_columns = any(
            pb.Operation.FromString(data).HasField("put_many") for run in runs for data in run.operations
        )
        return encode_batch(self.stamp_ms, runs, self.units, has_columns=has_columns)

    def _key(self):
        return b"k/%d" % self.rng.randrange(12)

    def _value(self):
        return self.rng.choice([b"", b"1234", b"5678", b"5678", b"v" * 200, LOADING])

    def _not_after_ms(self):
        ahead_ms = [60_000] * 20 + [
            -1,
            5,
            limits.IDEMPOTENCY_RECORD_MS + 1,
            limits.NOT_AFTER_AHEAD_MS_MAX + 1,
        ]
        return self.stamp_ms + self.rng.choice(ahead_ms)

    def _next_sequence(self):
        self._sequence += 1
        return self._sequence if self.rng.random() < 0.95 else self.rng.randint(1, self._sequence)

    def _write(self, revision):
        rng = self.rng
        if rng.random() < 0.1:
            return self._put_many()
        value, ttl_ms = self._value(), rng.choice([0, 0, 0, 10, 5000])
        condition = rng.choice([0, max(0, revision - rng.randrange(4))])
        option = rng.choice(["if_absent", "if_present", "return_previous", "cached"])
        kinds = [
            *[{"put": {"value": value, "ttl_ms": ttl_ms}}] * 6,
            {"put": {"value": value, option: True}},
            {"put": {"value": value, "if_revision": condition}},
            {"compare_and_set": {"value": value, "revision": condition, "ttl_ms": ttl_ms}},
            {"compare_and_set": {"value": value, "revision": condition, "ends_with_revision": True}},
            {"delete": {}},
        ]
        return pb.Operation(
            sequence=self._next_sequence(),
            key=self._key(),
            not_after_ms=self._not_after_ms(),
            **rng.choice(kinds),
        )

    def _plain_put(self):
        put = {"value": self._value(), "ttl_ms": self.rng.choice([0, 0, 0, 10, 5000])}
        return pb.Operation(
            sequence=self._next_sequence(), key=self._key(), not_after_ms=self._not_after_ms(), put=put
        )

    def _put_many(self):
        rows = range(self.rng.randint(1, 4))
        many = pb.PutMany(
            keys=[self._key() for _ in rows],
            values=[self._value() for _ in rows],
            sequences=[self._next_sequence() for _ in rows],
            not_after_ms=[self._not_after_ms() for _ in rows],
            ttl_ms=self.rng.choice([(), (), [5000 for _ in rows]]),
        )
        return pb.Operation(sequence=many.sequences[0], put_many=many)


def comparable(result):
    rows = result.many and (list(result.many.revisions), list(map(comparable, result.many.errors)))
    return (
        int(result.error),
        result.revision,
        result.value,
        result.deleted,
        result.field,
        result.message,
        rows,
    )


def fingerprint(seed, monkeypatch, dictionaries=()):
    """Also checks that an image keeps its digest while the next entry is applied."""
    monkeypatch.setattr("holdfast_node.cache.keyspace.pages.PAGE_KEYS_MAX", 4)
    monkeypatch.setattr("holdfast_node.cache.keyspace.event_log.BLOCK_EVENTS", 3)
    if seed % 4 == 0:
        monkeypatch.setattr(limits, "IDEMPOTENCY_TABLE_BYTES_MAX", 30 * limits.REPEAT_RECORD_BYTES)
    log, seen = Entries(seed), hashlib.sha256()
    state = State(log.policy)
    state.keep_events = True
    state.apply(encode_level(STAMP, IDEMPOTENCY_LEVEL))
    for _ in range(ENTRIES):
        start = b""
        for dictionary in dictionaries:
            start = state.pages.repack(start or b"", dictionary)
        entry = log.next(state.revision)
        digest_before = state.digest() if log.rng.random() < 0.15 else None
        image = digest_before and state.freeze()

        results = [list(map(comparable, run)) for run in state.apply(entry)]

        events = list(map(tuple, state.pop_events()))
        seen.update(repr((results, events, state.stats(), state.next_deadline())).encode())
        if image is not None:
            assert list(image.digest_steps())[-1] == digest_before
            image.release()
    return [seen.hexdigest()[:16], state.digest()[:16]]


@pytest.mark.parametrize("seed", range(SEEDS))
def test_results_events_and_digest_are_those_of_the_release(seed, monkeypatch):
    assert fingerprint(seed, monkeypatch) == json.loads(RELEASED.read_text())[seed]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(0, SEEDS, 3))
def test_compression_changes_no_result_event_or_digest(seed, monkeypatch):
    """Neighbouring pages get different dictionaries, which are used even where they gain nothing."""
    monkeypatch.setattr("holdfast_node.cache.keyspace.page._COMPRESSED_MIN", 1)
    monkeypatch.setattr("holdfast_node.cache.keyspace.page.KEPT_SHARE_MAX", 100)
    dictionaries = [train([b"%b %d" % (word * 20, n) for n in range(500)]) for word in (b"on", b"off")]

    assert all(dictionaries)
    assert fingerprint(seed, monkeypatch, dictionaries * 2) == json.loads(RELEASED.read_text())[seed]


def test_many_new_keys_leave_no_page_too_large():
    """After a PutMany, pages are split several times if necessary."""
    state, count = State(), 5000
    for first in range(0, count, 1000):
        rows = range(first, first + 1000)
        many = pb.PutMany(
            keys=[b"%05d" % row for row in rows],
            values=[b"v" for _ in rows],
            sequences=[row + 1 for row in rows],
            not_after_ms=[STAMP + 9 for _ in rows],
        )
        operation = pb.Operation(sequence=first + 1, put_many=many).SerializeToString()
        state.apply(encode_batch(STAMP, [Run(SESSIONS[0], 0, [operation])], has_columns=True))

    assert state.key_count == count
    assert max(page.key_count for page in state.pages.image()[1]) <= 48
    assert [item.key for item in state.scan(limit=1000).items] == [b"%05d" % n for n in range(1000)]
