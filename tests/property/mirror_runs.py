"""Seeded runs of a source and its mirror: `python -m tests.property.mirror_runs [FIRST END]`.

Both sides split, merge and restore their shards. Many pages are under way at a time, as those of frozen
workers are: each is applied and confirmed one shard after the other, perhaps very late, twice or never. Then
the mirror is promoted, after it has caught up or after the source is lost.

Rules:
- A key of the mirror goes through values that it had at the source, in their order.
- A range has every change from before the time up to which it says that it is complete.
- A mirror that has caught up equals its source.
- Nothing but pages changes a mirror, and no page does once a promotion has reached its shard.
- After the promotion, all revisions are higher than any of the source.
"""

from __future__ import annotations

import random
import sys
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterator
from operator import itemgetter
from unittest.mock import patch

from holdfast.errors import Reason
from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE
from holdfast.v1 import cache_pb2 as pb
from holdfast_node import limits
from holdfast_node.cache.keyspace import pages
from holdfast_node.cache.policy import Consumer, Eviction, Mirror, Policy, Role
from holdfast_node.cache.results import ChangePage
from holdfast_node.mirror.roles import UNSEEN_REVISIONS

from tests.property.shard_row import KEYS, ShardRow

SEEDS = 20
STEPS = 500
VISITS_MAX = 3
"""Of one step, so that many end before their range does."""
PAGE_KEYS_MAX = 3
"""So that a queue has several pages."""
CONSUMER = Consumer(1, "mirror", bytes_max=550, starts_over=True)
FOLLOWING = Mirror(Role.FOLLOWING, "source", 1, CONSUMER.id)
Content = tuple[bytes, bool] | None
"""The value of a key, and whether it expires."""


class Regions:
    """One run. Its methods raise AssertionError."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(seed)
        self.source = ShardRow(rng, Policy(rng.choice((500, 10_000)), epoch=1))
        self.mirror = ShardRow(rng, Policy(eviction=Eviction.NOEVICT, epoch=1))
        self.versions: dict[bytes, list[tuple[int, Content]]] = {key: [(0, None)] for key in KEYS}
        self.reached = dict.fromkeys(KEYS, 0)  # the mirror has this one of the versions, or a later one
        self.deliveries: list[Iterator[None]] = []
        self.counts: Counter[str] = Counter()

    # ---- the source ----

    def write(self) -> None:
        key, ttl_ms = self.rng.choice(KEYS), self.rng.choice((0, 0, 15))
        put = {"put": pb.Put(value=b"%d" % self.source.stamp, ttl_ms=ttl_ms)}
        others = {"delete": pb.Delete()}, {"touch": pb.Touch(ttl_ms=ttl_ms)}
        self.source.execute(key, key=key, **self.rng.choice((put, put, put, *others)))

    def copy_again(self) -> None:
        consumers = self.source.policy.consumers
        self.source.change_policy(
            consumers=tuple(c._replace(copy_number=c.copy_number + 1) for c in consumers)
        )

    def take(self, start: bytes | None = None) -> ChangePage | None:
        if start is None:
            start = self.rng.choice((b"", b"", *KEYS))
        places = pb.Places(start=start, end=self.source.at(start)[0].end)
        take = pb.Take(consumer=CONSUMER.id, places=places, limit=self.rng.choice((2, 4, 0)))
        if (page := self.source.execute(start, take=take).changes) is not None:
            copies = self.rng.choice((1, 1, 2))
            self.deliveries += [self._deliver(page, self.source.stamp) for _ in range(copies)]
        return page

    # ---- pages ----

    def deliver(self) -> None:
        """One step of a recent page, or rarely of an old one."""
        if self.deliveries:
            delivery = self.rng.choice(self.deliveries if self.rng.random() < 0.2 else self.deliveries[-2:])
            if next(delivery, "ended") == "ended":
                self.deliveries.remove(delivery)

    def _deliver(self, page: ChangePage, taken_ms: int) -> Iterator[None]:
        is_skipped = not (page.changes or page.is_copy) and self.rng.random() < 0.5  # so it has no revision
        step = pb.MirrorStep(
            action=pb.MirrorStep.ACTION_APPLY, mirror=FOLLOWING.message(), is_copy=page.is_copy,
            revision=0 if is_skipped else page.revision, complete_ms=taken_ms, asked_ms=taken_ms,
        )  # fmt: skip
        rest: KeyRange | None = page.span
        while rest is not None:
            part, state = rest.intersect(self.mirror.at(rest.start)[0]), self.mirror.at(rest.start)[1]
            step.places.start, step.places.end = part
            del step.changes[:]
            for change in (each for each in page.changes if each.key in part):
                step.changes.add(kind=change.kind, key=change.key, value=change.value, ttl_ms=change.ttl_ms)
            self.counts["late pages"] += any(
                progress and progress.revision > page.revision for _, progress in state.mirrored.parts(part)
            )
            result = self.mirror.execute(part.start, mirror_step=step)
            if state.policy.mirror != FOLLOWING:
                assert result.error == Reason.BUSY, "a shard that is no mirror has accepted a page"
                self.counts["pages refused"] += 1
                return
            assert not result.error, result
            rest = _after(rest, part, pb.MirrorStepResult.FromString(result.value).next)
            yield
        yield from self._confirm(page) if page.changes or page.is_copy else ()

    def _confirm(self, page: ChangePage) -> Iterator[None]:
        rest: KeyRange | None = page.span
        while rest is not None:
            part = rest.intersect(self.source.at(rest.start)[0])
            places = pb.Places(start=part.start, end=part.end)
            confirm = pb.Confirm(consumer=CONSUMER.id, places=places, revision=page.revision)
            result = self.source.execute(part.start, confirm=confirm)
            assert not result.error, result
            rest = _after(rest, part, result.next)
            yield

    def catch_up(self) -> None:
        """Two rounds of a worker that nothing disturbs, while the old pages stay under way."""
        old, self.deliveries = self.deliveries, []
        for _ in range(2):
            start = b""
            while (page := self.take(start)) is None or (start := page.span.end):
                self._finish_deliveries()
            self._finish_deliveries()
        self.deliveries = old
        assert _contents(self.mirror) == _contents(self.source), "the mirror has caught up, but differs"

    def _finish_deliveries(self) -> None:
        while self.deliveries:
            self.deliver()

    # ---- the mirror ----

    def write_to_mirror(self) -> None:
        key = self.rng.choice(KEYS)
        if self.mirror.at(key)[1].policy.mirror.is_copy:
            result = self.mirror.execute(key, key=key, put=pb.Put(value=b"foreign"))
            assert result.error == Reason.READ_ONLY, "the mirror has accepted a write"

    def check(self) -> None:
        """Notes what has changed at the source, and compares the mirror with it."""
        at_source, at_mirror = _contents(self.source), _contents(self.mirror)
        for key, versions in self.versions.items():
            if versions[-1][1] != at_source.get(key):
                versions.append((self.source.stamp, at_source.get(key)))
            contents, held = [content for _, content in versions], at_mirror.get(key)
            assert held in contents[self.reached[key] :], f"the mirror goes back: {key!r} is {held}"
            self.reached[key] = contents.index(held, self.reached[key])
            if progress := self.mirror.at(key)[1].mirrored.least(KeyRange(key, key + b"\0")):
                needed = bisect_left(versions, progress.complete_ms, key=itemgetter(0)) - 1
                assert held in contents[needed:], f"a complete range lacks a change: {key!r} is {held}"

    def disturb(self, steps: int, *, has_source: bool = True) -> None:
        source, mirror = self.source, self.mirror
        acts: dict[Callable[[], object], float] = {
            self.deliver: 40,
            self.write_to_mirror: 1,
            mirror.expire: 2,
        }
        for side in (source, mirror) if has_source else (mirror,):
            acts |= {side.split: 2, side.merge: 2, side.snapshot: 1, side.learn: 4}
        if has_source:
            acts |= {self.write: 25, self.take: 10, source.expire: 3, self.copy_again: 0.3}
        for act in self.rng.choices(list(acts), list(acts.values()), k=steps):
            source.stamp = mirror.stamp = source.stamp + 1
            act()
            self.check()

    def set_role(self, role: Role, *, has_source: bool) -> None:
        """Returns when all shards have it."""
        self.mirror.change_policy(mirror=FOLLOWING._replace(role=role))
        while any(state.policy.mirror.role != role for _, state in self.mirror.shards):
            self.disturb(1, has_source=has_source)

    def everywhere(self, **fields: int) -> list[pb.MirrorStepResult]:
        """Takes a step to all shards of the mirror, while they change."""
        rest, results = EVERYWHERE, []
        while rest is not None:
            part = rest.intersect(self.mirror.at(rest.start)[0])
            places = pb.Places(start=part.start, end=part.end)
            step = pb.MirrorStep(places=places, mirror=self.mirror.policy.mirror.message(), **fields)
            results.append(
                pb.MirrorStepResult.FromString(self.mirror.execute(part.start, mirror_step=step).value)
            )
            rest = _after(rest, part, results[-1].next)
            self.disturb(10, has_source=False)
        return results

    def promote(self) -> None:
        """As Mirrors.Promote, with a clock that is behind the source's revisions."""
        self.set_role(Role.PROMOTING, has_source=False)
        before = _contents(self.mirror)
        highest = max(result.revision for result in self.everywhere())
        self.everywhere(action=pb.MirrorStep.ACTION_RENUMBER, revision=highest + UNSEEN_REVISIONS)
        assert _contents(self.mirror) == before, "keys have changed during the promotion"
        self.mirror.change_policy(mirror=FOLLOWING._replace(role=Role.PROMOTED))
        while any(state.policy.mirror.is_copy for _, state in self.mirror.shards):
            self.mirror.learn()
        self._finish_deliveries()
        assert _contents(self.mirror) == before, "keys have changed after the promotion"
        revisions = [item.revision for item in self.mirror.items().values()]
        revisions += [self.mirror.execute(key, key=key, put=pb.Put(value=b"new")).revision for key in KEYS]
        issued = max(state.revision for _, state in self.source.shards)
        assert min(revisions) > issued, f"a revision of the source beats one of the promoted side: {issued}"

    def run(self) -> None:
        self.disturb(STEPS // 10)
        self.set_role(Role.FOLLOWING, has_source=True)
        self.source.change_policy(consumers=(CONSUMER,))
        self.disturb(STEPS)
        if self.rng.random() < 0.5:
            while not all(state.queues for _, state in self.source.shards):
                self.source.learn()
            self.catch_up()
        self.promote()


def _after(rest: KeyRange, part: KeyRange, following: bytes) -> KeyRange | None:
    """What is left of a range after a step in its first part, which may have ended before `following`."""
    return None if not following and part.end == rest.end else KeyRange(following or part.end, rest.end)


def _contents(row: ShardRow) -> dict[bytes, Content]:

    return {key: (item.value, item.ttl_ms > 0) for key, item in row.items().items()}


def run(seed: int) -> Counter[str]:
    """Counts what has happened. Raises AssertionError."""
    regions = Regions(seed)
    try:
        with (
            patch.object(limits, "DELETE_VISITS_MAX", VISITS_MAX),
            patch.multiple(pages, PAGE_KEYS_MAX=PAGE_KEYS_MAX),
        ):
            regions.run()
    except AssertionError as error:
        error.add_note(f"repeat with: python -m tests.property.mirror_runs {seed} {seed + 1}")
        raise
    return regions.counts


if __name__ == "__main__":
    seeds = range(*map(int, sys.argv[1:] or [SEEDS]))
    sys.stdout.write(f"{dict(sum(map(run, seeds), Counter()))}\n")
