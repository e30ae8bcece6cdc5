"""Refused changes, the verdict on a write, and the figures of a queue, through the state that has it."""

from __future__ import annotations

import itertools

import pytest
from holdfast.errors import Reason
from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.op import CACHED, CONFIRM, PUT, TAKE, Confirm, Op, Take
from holdfast_node.cache.policy import Consumer, Policy
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.cache.state import State
from msgspec.structs import replace

from tests.entries import STAMP, apply_decoded, copy_of

DATABASE = Consumer(1, "db", stores=True, copies=False)


class Shard:
    """A state with one consumer."""

    def __init__(self, *consumers):
        self.state, self.stamp = State(Policy(epoch=1, consumers=consumers)), STAMP
        self._sequences = itertools.count(1)

    def apply(self, op):
        op = replace(op, sequence=next(self._sequences), not_after=self.stamp + 1000)
        return apply_decoded(self.state, op, self.stamp)

    def put(self, key, value=b"v", **fields):
        return self.apply(Op(0, PUT, key, value=value, **fields))

    def take(self, span=EVERYWHERE, limit=1000, is_set_aside=False):
        return self.state.read(
            Op(0, TAKE, b"", range=span, limit=limit, feature=Take(1, is_set_aside))
        ).changes

    def confirm(self, page, *refused, is_set_aside=False):
        refusals = tuple((key, "too long") for key in refused)
        op = Op(0, CONFIRM, b"", range=page.span, feature=Confirm(1, page.revision, is_set_aside, refusals))
        return self.apply(op).deleted

    def refused(self):
        return {each.key: each.value for each in self.take(is_set_aside=True).changes}

    def verdict(self, key, revision):
        return self.state.verdicts(key, revision)["db"]

    def figures(self):
        return self.state.queue_stats(now_ms=self.stamp)[0]


def test_a_refused_value_outlives_its_key_a_snapshot_a_split_and_a_merge():
    """Meanwhile no cached value replaces it."""
    shard = Shard(DATABASE)
    revision = shard.put(b"a", ttl_ms=10).revision
    shard.put(b"z")
    shard.confirm(shard.take(), b"a", b"z")
    shard.stamp += 20
    shard.state.apply(commands.encode_expire(shard.stamp))
    restored = copy_of(shard.state)
    assert restored.digest() == shard.state.digest()
    seal = commands.encode_seal(shard.stamp, Seal(1, True, (Target(9, b"", b"", (1,)),)))
    restored.apply(seal)
    halves = [restored.cut(b"", b"m", 1), restored.cut(b"m", b"", 1)]
    for half in halves:
        half.apply(seal)
    shard.state = State.joined(halves, [2, 3], restored.policy)

    assert shard.refused() == {b"a": b"v", b"z": b"v"}
    assert shard.take(is_set_aside=True).changes[0].revision == revision
    message = shard.put(b"a", meaning=CACHED).message
    assert ("has refused it" in message, "too long" in message) == (True, False), "a reason may quote the row"


def test_an_old_receipt_does_not_remove_what_was_refused_later():
    """Neither that of the refused changes, nor a normal one."""
    shard = Shard(DATABASE)
    shard.put(b"k")
    page, earlier = shard.take(), shard.take(is_set_aside=True)
    shard.confirm(page, b"k")

    assert (shard.confirm(earlier, is_set_aside=True), shard.confirm(page)) == (0, 0)
    assert shard.confirm(shard.take(is_set_aside=True), b"k", is_set_aside=True) == 1
    assert list(shard.refused()) == [b"k"]


def test_a_later_write_replaces_a_refused_one_and_is_not_refused_with_it():
    """Also if the refusal comes late, or twice."""
    shard = Shard(DATABASE)
    shard.put(b"k", b"bad")
    page = shard.take()
    shard.confirm(page, b"k")
    shard.put(b"k", b"good")
    shard.confirm(page, b"k")

    assert (shard.refused(), [each.value for each in shard.take().changes]) == ({}, [b"good"])


def test_a_page_that_skipped_a_refused_write_does_not_confirm_it():
    """Although its range and revision cover the write, and the key is queued again."""
    shard = Shard(DATABASE)
    revision = shard.put(b"k", b"bad").revision
    shard.confirm(shard.take(), b"k")
    shard.put(b"other")
    skipping = shard.take()
    shard.put(b"k", b"good")
    shard.confirm(skipping)
    assert shard.verdict(b"k", revision) is None

    page = shard.take()
    latest = shard.put(b"k", b"better").revision
    shard.confirm(page)
    assert (shard.verdict(b"k", revision), shard.verdict(b"k", latest)) == ("", None)


def test_a_copy_counts_down_and_its_refused_keys_are_set_aside():
    """A key is not stored before the copy has reached it."""
    shard = Shard()
    for number in range(2000):
        shard.put(b"%04d" % number)
    policy = Policy(epoch=2, consumers=(DATABASE._replace(copies=True),))
    shard.state.apply(commands.encode_policy(STAMP, policy))
    assert shard.figures().uncopied_keys == 2000

    shard.confirm(shard.take(), b"0007")
    assert 500 <= shard.figures().uncopied_keys <= 1500
    assert [shard.verdict(key, 1) for key in (b"0000", b"0007", b"1999")] == ["", "too long", None]
    assert [each.copied for each in shard.take(is_set_aside=True).changes] == [True]
    shard.confirm(shard.take(KeyRange(b"1000", b"")))
    assert (shard.figures().uncopied_keys, shard.figures().copying_shards) == (0, 0)


def test_a_change_stays_old_until_it_is_confirmed():
    """Also if its key is rewritten, or other keys are confirmed. A consumer that keeps up has young ones."""
    shard = Shard(DATABASE)
    for span in [KeyRange(b"", b"m")] * 5 + [KeyRange(b"m", b""), KeyRange(b"", b"m")] * 5:
        shard.put(b"a")
        shard.put(b"z")
        shard.stamp += 1000
        page = shard.take(span)
        shard.put(b"z")
        shard.confirm(page)
        if shard.stamp == STAMP + 5000:
            assert shard.figures().oldest_ms == 5000

    assert 1000 <= shard.figures().oldest_ms <= 4000


@pytest.mark.slow
def test_many_changes_leave_nothing_behind():
    """They fill several pages, and some have deadlines."""
    shard = Shard(DATABASE)
    for number in range(3000):
        shard.put(b"%d" % (number * 7919 % 3000), ttl_ms=60_000 * (number % 3))
    shard.confirm(shard.take(KeyRange(b"2", b"")))
    assert copy_of(shard.state).queue_stats() == shard.state.queue_stats()
    while (page := shard.take()).changes:
        assert shard.confirm(page) == len(page.changes)

    assert (shard.figures().keys, shard.figures().bytes, shard.state.queues[1].records.deadlines.count) == (
        0,
        0,
        0,
    )


def test_refused_changes_fill_the_queue():
    """The refusal says so."""
    shard = Shard(DATABASE._replace(bytes_max=1000))
    shard.put(b"k", bytes(1000))
    shard.confirm(shard.take(), b"k")
    refusal = shard.put(b"next")

    assert (refusal.error, "1 refused" in refusal.message) == (Reason.OUT_OF_SPACE, True)


def test_long_keys_count_for_the_size_of_a_page():
    """Or a full page would exceed the 4 MiB that a stub receives by default."""
    shard = Shard(DATABASE)
    for number in range(1100):
        shard.put(b"%01000d" % number)
    page = shard.take(limit=4000)
    assert 1000 < len(page.changes) < 1100
    assert page.span.end == b"%01000d" % len(page.changes)
