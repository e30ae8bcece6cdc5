"""A consumer that obeys the marks ends with the table that plain statements give, or has refused the counter.

The schedule is that of test_change_queues.py, with refusals, retries and transactions of one key.
"""

from __future__ import annotations

from collections import Counter

import pytest
from holdfast.units import EVERYWHERE
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.op import (
    CONFIRM,
    DELETE,
    INCREMENT,
    PUT,
    REMOVAL,
    TAKE,
    TXN,
    Confirm,
    Op,
    Sum,
    Take,
    Transaction,
)
from holdfast_node.cache.policy import Consumer, Policy
from holdfast_node.cache.state import State
from holdfast_node.feature_levels import MARKS_LEVEL

from tests.property.queue_world import KEYS, World

pytestmark = pytest.mark.slow

DATABASE = Consumer(1, "database", stores=True, copies=False)
USED = KEYS[::5]


class Marked(World):
    """A row is its number, and the revision of the removal after which it was inserted."""

    def __init__(self, seed, seen):
        super().__init__(seed)
        state = State(Policy(300, consumers=(DATABASE,)))
        state.apply(commands.encode_level(self.stamp, MARKS_LEVEL))
        self.shards, self.seen = [(EVERYWHERE, state)], seen
        self.rows = dict.fromkeys(USED[:2], (500, 0))
        self.written = dict(self.rows)
        self.history = {}  # by key and revision: the row that statements give
        self.applied = set()

    def step_on(self, key):
        count = Op(0, INCREMENT, key, sum=Sum(1, 0, 0, 10**9), ttl_ms=self.random.choice((0, 30)))
        put = Op(0, PUT, key, value=b"%d" % self.random.randrange(1000))
        return self.random.choice(
            (count, count, count, put, Op(0, DELETE, key), Op(0, DELETE, key, meaning=REMOVAL))
        )

    def write(self):
        key = self.random.choice(USED)
        steps = tuple(self.step_on(key) for _ in range(self.random.choice((1, 1, 2, 3))))
        txn = Op(0, TXN, b"", txn=Transaction((), steps, ()), meaning=max(step.meaning for step in steps))
        state = next(state for span, state in self.shards if key in span)
        if (result := self.apply(state, txn if steps[1:] else steps[0])).error:
            return
        number, removed_at = self.written.get(key, (None, 0))
        for step in steps:
            if step.meaning == REMOVAL:
                number, removed_at = None, result.revision
            elif step.kind != DELETE:
                number = int(step.value) if step.kind == PUT else (number or 0) + 1
        self.written[key] = self.history[key, result.revision] = number, removed_at

    def take(self):
        span, state = self.random.choice(self.shards)
        self.store(state, span, is_retry=self.random.random() < 0.3, refused_share=0.3)

    def store(self, state, span, is_retry, refused_share):
        page = state.read(Op(0, TAKE, b"", range=span, limit=99, feature=Take(DATABASE.id, is_retry))).changes
        refusals = tuple(
            (each.key, "no")
            for each in page.changes
            if self.random.random() < refused_share or not self.stores(each)
        )
        self.unconfirmed.append((Confirm(DATABASE.id, page.revision, is_retry, refusals), page))

    def stores(self, change):
        key, (removed_at, counted_from, counted_at, *_) = change.key, change.marks or (0, 0, 0, False)
        number, inserted = self.rows.get(key, (None, 0))
        value, expected = change.value and int(change.value), self.history[key, change.revision]
        if counted_at and (key, counted_at) not in self.applied and number not in (None, counted_from):
            assert value != expected[0], "a right number is refused"
            self.seen["restart refused"] += 1
            return False
        self.applied.add((key, counted_at))
        self.rows[key] = value, change.revision if value is None else removed_at or inserted
        assert self.rows[key] == expected
        self.seen.update(removed=bool(removed_at), counted=bool(counted_at))
        return True

    def confirm_page(self, receipt, page):
        for span, state in self.shards:
            if not (part := span.intersect(page.span)).is_empty():
                assert not self.apply(state, Op(0, CONFIRM, b"", range=part, feature=receipt)).error

    def add_mirror(self):
        """There is only the database."""

    def drain(self):
        for span, state in self.shards:
            for is_retry in (False, True):
                self.store(state, span, is_retry, refused_share=0)
                self.confirm_page(*self.unconfirmed[-1])
            queue = state.queues[DATABASE.id]
            assert queue.byte_count == queue.refused.byte_count
            for key in (key for key in self.written if key in span):
                is_stored = state.verdicts(key, state.revision) == {"database": ""}
                assert is_stored == (self.rows.get(key, (None, 0)) == self.written[key])


@pytest.mark.parametrize("seeds", [range(15), pytest.param(range(15, 150), marks=pytest.mark.slow)])
def test_each_stored_row_is_that_of_plain_statements(seeds):
    """No removal is swallowed, no counter restarts over its row, and no right one is refused."""
    seen = Counter()
    for seed in seeds:
        world = Marked(seed, seen)
        world.run()
        world.drain()
    assert set(+seen) == {"removed", "counted", "restart refused"}
