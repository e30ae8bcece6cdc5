"""Shards with change queues, and the two consumers that read them."""

from __future__ import annotations

import random

from holdfast.keys import KeyRange
from holdfast.types import EventKind
from holdfast.units import EVERYWHERE
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.op import (
    CACHED,
    CONFIRM,
    DELETE,
    PUT,
    REMOVAL,
    TAKE,
    TOUCH,
    TXN,
    Confirm,
    Op,
    Take,
    Transaction,
)
from holdfast_node.cache.policy import Consumer, Policy
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.cache.state import State
from msgspec.structs import replace

from tests.entries import STAMP, apply_decoded, copy_of

KEYS = [b"%c%d" % (letter, number) for letter in b"abc" for number in range(8)]
DATABASE = Consumer(1, "database", b"b", stores=True, copies=False, bytes_max=400)
MIRROR = Consumer(2, "mirror", bytes_max=600, starts_over=True)


class World:
    """Shards in key order, and what the two consumers have made of their pages."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.stamp, self.sequence, self.group = STAMP, 0, 0
        self.shards = [(EVERYWHERE, State(Policy(1000, epoch=1, consumers=(DATABASE,))))]
        self.written, self.rows, self.mirrored = {}, {}, {}
        self.unconfirmed = []
        self.refusals = set()

    def apply(self, state, op):
        self.sequence += 1
        op = replace(op, sequence=self.sequence, not_after=self.stamp + 1000)
        result = apply_decoded(state, op, self.stamp)
        self.refusals.add(result.error)
        return result

    def step_on(self, key):
        value = b"%d" % self.random.getrandbits(32)
        return self.random.choice(
            (
                Op(0, PUT, key, value=value),
                Op(0, PUT, key, value=value, ttl_ms=30),
                Op(0, PUT, key, value=value, meaning=CACHED),
                Op(0, DELETE, key),
                Op(0, DELETE, key, meaning=REMOVAL),
                Op(0, TOUCH, key, ttl_ms=self.random.choice((0, 50))),
            )
        )

    def write(self):
        span, state = self.random.choice(self.shards)
        keys = [key for key in KEYS if key in span]
        steps = tuple(
            map(self.step_on, self.random.sample(keys, min(len(keys), self.random.choice((1, 1, 3)))))
        )
        meaning = max(step.meaning for step in steps)
        op = Op(0, TXN, b"", txn=Transaction((), steps, ()), meaning=meaning) if steps[1:] else steps[0]
        if self.apply(state, op).error:
            return
        for step in (step for step in steps if DATABASE.wants(step.key)):
            if step.meaning == CACHED:
                assert self.rows.get(step.key) == self.written.get(step.key), "it was loaded from an old row"
            elif step.meaning == REMOVAL:
                self.written.pop(step.key, None)
            elif step.kind == PUT:
                self.written[step.key] = step.value

    def expire(self):
        self.stamp += 20
        self.random.choice(self.shards)[1].apply(commands.encode_expire(self.stamp))

    def add_mirror(self):
        """Each shard learns of it at its own time."""
        for _, state in self.random.sample(self.shards, 1):
            self.learn(state)

    def learn(self, state):
        state.apply(commands.encode_policy(self.stamp, Policy(1000, epoch=2, consumers=(DATABASE, MIRROR))))

    def take(self):
        span, state = self.random.choice(self.shards)
        start = self.random.choice([span.start, *(key for key in KEYS if key in span)])
        self.take_page(state, self.random.choice((DATABASE, MIRROR)), KeyRange(start, span.end))

    def take_page(self, state, consumer, span):
        page = state.read(Op(0, TAKE, b"", range=span, limit=3, feature=Take(consumer.id))).changes
        if page is None:
            return None
        table = self.rows if consumer.stores else self.mirrored
        for key in [key for key in table if page.is_copy and key in page.span]:
            del table[key]
        for change in page.changes:
            if change.kind == EventKind.PUT:
                table[change.key] = change.value if consumer.stores else (change.value, change.ttl_ms > 0)
            else:
                table.pop(change.key, None)
        self.unconfirmed.append((consumer, page))
        return page

    def confirm(self):
        """Of any earlier page, perhaps not for the first time."""
        if self.unconfirmed:
            self.confirm_page(*self.random.choice(self.unconfirmed[-6:]))

    def confirm_page(self, consumer, page):
        for span, state in self.shards:
            if not (part := span.intersect(page.span)).is_empty():
                op = Op(0, CONFIRM, b"", range=part, feature=Confirm(consumer.id, page.revision))
                assert not self.apply(state, op).error

    def sealed(self, state):
        self.group += 1
        state.apply(commands.encode_seal(self.stamp, Seal(self.group, True, (Target(99, b"", b"", (1,)),))))
        return state

    def split(self):
        at = self.random.randrange(len(self.shards))
        span, state = self.shards[at]
        if cuts := [key for key in KEYS[1:] if key in span and key != span.start]:
            cut, source = self.random.choice(cuts), self.sealed(state)
            parts = KeyRange(span.start, cut), KeyRange(cut, span.end)
            self.shards[at : at + 1] = [(part, source.cut(*part, self.group)) for part in parts]

    def merge(self):
        if len(self.shards) > 1:
            at = self.random.randrange(len(self.shards) - 1)
            (lower, first), (upper, second) = self.shards[at : at + 2]
            sources = [self.sealed(first), self.sealed(second)]
            whole = State.joined(sources, [self.group - 1, self.group], first.policy)
            self.shards[at : at + 2] = [(KeyRange(lower.start, upper.end), whole)]

    def snapshot(self):
        at = self.random.randrange(len(self.shards))
        span, state = self.shards[at]
        self.shards[at] = span, copy_of(state)
        assert self.shards[at][1].digest() == state.digest()

    def run(self):
        acts = {
            self.write: 30, self.take: 8, self.confirm: 8, self.expire: 4, self.split: 1, self.merge: 1,
            self.snapshot: 1, self.add_mirror: 0.5,
        }  # fmt: skip
        for act in self.random.choices(list(acts), list(acts.values()), k=400):
            act()

    def drain(self):
        for span, state in self.shards:
            self.learn(state)
            for consumer in (DATABASE, MIRROR):
                rest = span
                while (page := self.take_page(state, consumer, rest)).span.end != span.end:
                    self.confirm_page(consumer, page)
                    rest = KeyRange(page.span.end, span.end)
                self.confirm_page(consumer, page)
