"""Jobs of very different speeds, whose rows need each other's in chains."""

from __future__ import annotations

import random

import pytest
from holdfast import EventKind
from holdfast._shared.retry import NOT_YET
from holdfast.changes import Change, ChangePage
from holdfast.units import EVERYWHERE
from holdfast_worker.write_behind.database.dialect import Refusal
from holdfast_worker.write_behind.order import Order, Tries

pytestmark = pytest.mark.slow


class Jobs:
    """Each step takes 1 ms. parents: the table and the key that each key needs."""

    def __init__(self, names):
        self.now, self.parents, self.stored, self.refused = 1, {}, {b""}, set()
        self.queues, self.told = {name: [] for name in names}, dict.fromkeys(names, Tries())

    def write(self, name, key, parent):
        self.parents[key] = parent
        self.queues[name].append(Change(EventKind.PUT, key, b"", self.now))

    def work(self, name):
        order, aside = Order(), []
        while True:
            taken, self.queues[name] = self.queues[name], []
            aside += self._try(order, taken)
            order.tried_ms = self.now
            yield
            began = self.now
            order.begin_pass(name, {other: each for other, each in self.told.items() if other != name})
            yield
            aside = self._try(order, aside)
            yield
            self.told[name] = order.end_pass(began)

    def _try(self, order, changes):
        stages, refusals = order.stages(changes), {}
        for each in changes:
            table, parent = self.parents[each.key]
            if parent not in self.stored:
                refusals[each.key] = Refusal("no parent", True, frozenset([table]))
        self.stored |= {each.key for each in changes} - refusals.keys()
        page = ChangePage(tuple(changes), EVERYWHERE, False, b"", self.now, 1, 1, b"")
        reasons = order.reasons(page, changes, stages, refusals)
        postponed = {key for key, reason in reasons.items() if reason.startswith(NOT_YET)}
        self.refused |= reasons.keys() - postponed
        return [each._replace(refusal=reasons[each.key]) for each in changes if each.key in postponed]


@pytest.mark.parametrize("seed", range(20))
def test_exactly_the_orphans_are_refused_while_writes_go_on(seed):
    """No row whose parent was written before it, however long the chain is. And no orphan waits for ever."""
    rng, names = random.Random(seed), [("", name) for name in "abcd"]
    jobs, speeds = Jobs(names), [rng.choice((1, 3, 20)) for _ in names]
    workers, last, orphans = [jobs.work(name) for name in names], (names[0], b""), set()
    for jobs.now in range(1, 20_000):
        name, key = rng.choice(names), b"%d" % jobs.now
        if jobs.now in (100, 101, 102):
            orphans.add(key)
            jobs.write(name, key, (rng.choice(names), b"none"))
        elif rng.random() < (0.5 if 70 < jobs.now < 100 else 0.01):
            jobs.write(name, key, last)
            last = name, key
        else:
            next(rng.choices(workers, speeds)[0])
        if orphans and jobs.refused >= orphans:
            break
    assert jobs.refused == orphans
