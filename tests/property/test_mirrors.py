"""A mirror never goes back and has what it claims, however late its pages come and whatever its shards do.

A seeded schedule runs a source and a mirror. Pages are taken by workers that freeze, repeat and die.
"""

from __future__ import annotations

import pytest
from holdfast.errors import Reason
from holdfast.keys import KeyRange
from holdfast.types import Level
from holdfast.units import EVERYWHERE
from holdfast.v1 import cache_pb2 as pb
from holdfast_node import limits
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.keyspace.history import CompactedError
from holdfast_node.cache.op import MIRROR_STEP, PUT, SCAN, MirroredChange, MirrorStep, Op
from holdfast_node.cache.policy import Eviction, Mirror, Policy, Role
from holdfast_node.cache.state import State

from tests.entries import STAMP
from tests.property.test_change_queues import KEYS, MIRROR, World

Step = pb.MirrorStep
FOLLOWING = Mirror(Role.FOLLOWING, "eu", 1, MIRROR.id)
SKEW_MS = 3_600_000
"""The source's clock is so far ahead."""


def policy(mirror, epoch, budget_bytes=10**6):
    return Policy(budget_bytes, Eviction.NOEVICT, epoch=epoch, mirror=mirror)


class Target(World):
    """The shards of the mirror. They start with keys that the source does not have."""

    def __init__(self, seed):
        super().__init__(seed)
        self.shards = [(EVERYWHERE, State())]
        for key in KEYS[::2]:
            self.apply(self.shards[0][1], Op(0, PUT, key, value=b"own"))
        self.shards[0][1].apply(commands.encode_policy(STAMP, policy(FOLLOWING, 1)))

    def step(self, span, step):
        """Sends a step to the first shard of the range. Returns the rest; None: there is none."""
        whole, state = next(each for each in self.shards if span.start in each[0])
        part = span.intersect(whole)
        step = step._replace(changes=tuple(each for each in step.changes if each.key in part))
        result = self.apply(state, Op(0, MIRROR_STEP, b"", range=part, step=step))
        assert not result.error, result
        following = pb.MirrorStepResult.FromString(result.value).next or part.end
        return None if following == span.end else KeyRange(following, span.end)

    def learn_role(self, shards, role, epoch):
        for _, state in shards:
            state.apply(commands.encode_policy(self.stamp, policy(FOLLOWING._replace(role=role), epoch)))


def records(world):
    return {item.key: item for _, state in world.shards for item in state.scan().items}


class Regions:
    """Both sides, the pages on their way, and every value that each key has had at the source."""

    def __init__(self, seed):
        self.source, self.target = World(seed), Target(seed)
        self.random = self.source.random
        self.source.shards = [(EVERYWHERE, State(Policy(1000, epoch=1, consumers=(MIRROR,))))]
        self.source.stamp += SKEW_MS
        self.versions = {key: [(0, None)] for key in KEYS}
        self.reached = dict.fromkeys(KEYS, 0)
        self.under_way = []

    def write(self):
        span, state = self.random.choice(self.source.shards)
        step = self.source.step_on(self.random.choice([key for key in KEYS if key in span]))
        self.source.apply(state, step._replace(meaning=0))

    def take(self, start=None):
        start = self.random.choice([b"", *KEYS]) if start is None else start
        span, state = next(each for each in self.source.shards if start in each[0])
        take = Op(0, SCAN, b"", range=KeyRange(start, span.end), limit=4, consumer=MIRROR.id)
        page = state.read(take).changes
        changes = tuple(MirroredChange(c.kind, c.key, c.value or b"", c.ttl_ms) for c in page.changes)
        times = self.source.stamp, self.target.stamp
        step = MirrorStep(Step.ACTION_APPLY, FOLLOWING, changes, page.is_copy, page.revision, *times)
        self.under_way.append((page, step, page.span))

    def go_on(self, at=None):
        """Any page reaches one more shard, or is confirmed. It may then do the same once more."""
        if not self.under_way:
            return
        at = self.random.randrange(len(self.under_way)) if at is None else at
        page, step, rest = self.under_way[at] if self.random.random() < 0.1 else self.under_way.pop(at)
        if rest is None:
            self.source.confirm_page(MIRROR, page)
        else:
            self.under_way.append((page, step, self.target.step(rest, step)))

    def tick(self):
        self.source.stamp += 1
        self.target.stamp = self.source.stamp - SKEW_MS
        found = records(self.source)
        for key, versions in self.versions.items():
            if (value := found[key].value if key in found else None) != versions[-1][1]:
                versions.append((self.source.stamp, value))

    def check(self):
        """No copied key has a version before its last one, or before the time that it claims."""
        found = records(self.target)
        for span, state in self.target.shards:
            for key in (key for key in KEYS if key in span):
                if (progress := state.mirrored.least(KeyRange(key, key + b"\0"))) is None:
                    continue
                versions, value = self.versions[key], found[key].value if key in found else None
                claimed = sum(time_ms <= progress.complete_ms for time_ms, _ in versions) - 1
                first = max(claimed, self.reached[key])
                self.reached[key] = [each for _, each in versions].index(value, first)
                assert progress.asked_ms <= progress.complete_ms - SKEW_MS
            served = state.served_as(span, self.target.stamp, Level.LINEARIZABLE, 0)
            if (least := state.mirrored.least(span)) is None:
                assert served.reason is Reason.LAGGING
            else:
                oldest_ms = min(each.progress.complete_ms for each in state.mirrored.ranges)
                assert least.complete_ms == oldest_ms
                assert served[1] >= self.source.stamp - oldest_ms

    def run(self):
        source, target = self.source, self.target
        acts = {
            self.write: 20, self.take: 10, self.go_on: 22, source.expire: 2, source.split: 1, source.merge: 1,
            target.split: 1.5, target.merge: 1, target.snapshot: 1, self.expire_in_mirror: 1,
        }  # fmt: skip
        for act in self.random.choices(list(acts), list(acts.values()), k=300):
            act()
            self.tick()
            self.check()

    def expire_in_mirror(self):
        for _, state in self.target.shards:
            assert state.next_deadline() is None
            state.apply(commands.encode_expire(self.target.stamp))

    def drain(self):
        """One more round, and only then the pages of the frozen workers."""
        frozen, start = self.under_way, b""
        while True:
            self.under_way = []
            self.take(start)
            start = self.under_way[0][0].span.end
            while self.under_way:
                self.go_on(0)
            if not start:
                break
        self.under_way = frozen
        while self.under_way:
            self.go_on(0)


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(limits, "DELETE_VISITS_MAX", 5)


def content(world):
    return {key: (item.value, bool(item.ttl_ms)) for key, item in records(world).items()}


@pytest.mark.parametrize("first", range(0, 40, 20))
def test_a_mirror_never_goes_back_and_ends_like_its_source(first):
    """Its clock is an hour behind, and it had other keys."""
    for seed in range(first, first + 20):
        regions = Regions(seed)
        regions.run()
        regions.drain()
        regions.check()
        assert content(regions.target) == content(regions.source), seed


@pytest.mark.parametrize("seed", range(5))
def test_a_promotion_renumbers_all_keys_and_ends_all_watches(seed):
    """Also if shards are split and merged meanwhile, and some learn of its end only by a merge."""
    regions = Regions(seed)
    regions.run()
    regions.drain()
    target, before = regions.target, content(regions.target)
    target.learn_role(target.shards, Role.PROMOTING, 2)
    regions.take()
    late = Op(0, MIRROR_STEP, b"", range=target.shards[0][0], step=regions.under_way[0][1])
    assert target.apply(target.shards[0][1], late).error == Reason.BUSY
    rest, step = EVERYWHERE, MirrorStep(Step.ACTION_RENUMBER, FOLLOWING._replace(role=Role.PROMOTING))
    while rest := target.step(rest, step._replace(revision=2**40)):
        target.random.choice((target.split, target.merge, target.snapshot))()
    assert target.apply(target.shards[0][1], Op(0, PUT, KEYS[0])).error == Reason.READ_ONLY
    target.split()
    target.learn_role(target.shards[:1], Role.PROMOTED, 3)
    while target.shards[1:]:
        target.merge()

    ((_, state),) = target.shards
    assert content(target) == before
    assert {item.revision for item in records(target).values()} == {2**40}
    assert state.mirrored.least(EVERYWHERE) is not None
    with pytest.raises(CompactedError):
        state.resume(target.group, 2**40, own_group=0)
    assert target.apply(state, Op(0, PUT, KEYS[0])).revision > 2**40


def page(*changes, **fields):
    step = MirrorStep(Step.ACTION_APPLY, FOLLOWING, changes, True, 1, 1, 1)._replace(**fields)
    return Op(0, MIRROR_STEP, b"", range=EVERYWHERE, step=step)


def test_a_full_mirror_refuses_a_page_whole_and_takes_one_that_shrinks_it():
    """It evicts nothing, and does not count the refused page as applied."""
    target, state = Target(0), State(policy(FOLLOWING, 1, budget_bytes=200))
    small, large = MirroredChange(1, b"a", b"", 0), MirroredChange(1, b"b", bytes(200), 0)
    assert target.apply(state, page(small, large)).error == Reason.OUT_OF_SPACE
    assert (state.key_count, state.mirrored.ranges) == (0, ())
    assert not target.apply(state, page(small)).error
    state.apply(commands.encode_policy(STAMP, policy(FOLLOWING, 1, budget_bytes=1)))
    assert (target.apply(state, page(revision=2)).error, state.key_count) == (0, 0)


def test_another_source_starts_without_the_revisions_of_the_last():
    """Its revisions may be lower. A recovery keeps how far the keys have come."""
    target, state = Target(0), State(policy(FOLLOWING, 1))
    target.apply(state, page(MirroredChange(1, b"a", b"first", 0), revision=100))
    recovered, steps = state.recovered(b"", b"", 1000)
    list(steps)
    assert recovered.mirrored == state.mirrored
    other = FOLLOWING._replace(incarnation=2)
    state.apply(commands.encode_policy(STAMP, policy(other, 2)))
    assert state.mirrored.least(EVERYWHERE) is None
    target.apply(state, page(MirroredChange(1, b"a", b"second", 0), mirror=other))
    assert state.get(b"a").value == b"second"


def test_a_write_that_took_effect_before_the_successor_is_not_refused_when_repeated():
    """READ_ONLY would tell its client that it had no effect."""
    world, state = World(0), State()
    first = world.apply(state, Op(0, PUT, b"a"))
    state.apply(commands.encode_policy(STAMP, policy(Mirror(Role.SUPERSEDED, "us"), 1)))
    world.sequence -= 1
    assert world.apply(state, Op(0, PUT, b"a")) == first
    assert world.apply(state, Op(0, PUT, b"a")).error == Reason.READ_ONLY
