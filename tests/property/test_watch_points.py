"""Points of watches through any sequence of splits, merges and moves, compared with a list of the writes."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import suppress
from itertools import count, pairwise
from typing import NamedTuple
from unittest import mock

import pytest
from holdfast.errors import HoldfastError, Reason
from holdfast.keys import KeyRange
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.keyspace.history import PUT, CompactedError, History, change_of
from holdfast_node.cache.policy import Policy
from holdfast_node.cache.state import State
from holdfast_node.feature_levels import REJOINED_LEVEL
from holdfast_node.limits import LINEAGE_GROUPS_MAX
from holdfast_node.shard import watch_hub

from tests.entries import STAMP, copy_of, put
from tests.property.test_handover import WatchedShard, seal, watch

KEYS = [b"a", b"b", b"c", b"d", b"e"]
ACTS = ("put",) * 6 + ("split", "split", "merge", "merge", "merge", "move", "restart", "watch")


class Part(NamedTuple):
    """Keys that a client watches, and its point for them."""

    keys: KeyRange
    point: tuple[int, int]


class Namespace:
    """Shards, and a client that comes back now and then. written, seen: by key, as `watch` encodes events."""

    def __init__(self, rng: random.Random, policy: Policy, level: int = REJOINED_LEVEL) -> None:
        self.rng, self.policy = rng, policy
        self.keeps_all = policy == Policy() and level >= REJOINED_LEVEL
        self.shards = [WatchedShard(2, KeyRange(b"", b""), State(policy), [])]
        self.upgrade(level)
        self.last_group = 2
        self.parts = [Part(KeyRange(b"", b""), (2, 0))]
        self.written: dict[bytes, list[bytes]] = {key: [] for key in KEYS}
        self.seen: dict[bytes, list[bytes]] = {key: [] for key in KEYS}

    def upgrade(self, level: int = REJOINED_LEVEL) -> None:
        for shard in self.shards:
            shard.state.apply(commands.encode_level(STAMP, level))

    def put(self) -> None:
        key = self.rng.choice(KEYS)
        state = next(shard.state for shard in self.shards if key in shard.keys)
        self.written[key].append(b"%b@%d" % (key, put(state, key).revision))

    def restart(self) -> None:
        self.shards = [shard._replace(state=copy_of(shard.state)) for shard in self.shards]

    def move(self) -> None:
        self.split(cuts_max=0)

    def split(self, cuts_max: int = 2) -> None:
        at = self.rng.randrange(len(self.shards))
        source = self.shards[at]
        inside = [key for key in KEYS[1:] if key in source.keys and key != source.keys.start]
        cuts = sorted(self.rng.sample(inside, min(len(inside), cuts_max, self.rng.randint(1, 2))))
        seal(source.state)
        self.shards[at : at + 1] = [
            self._target([source], KeyRange(*bounds), source.state.cut(*bounds, source.group))
            for bounds in pairwise((source.keys.start, *cuts, source.keys.end))
        ]

    def merge(self) -> None:
        if len(self.shards) > 1:
            at = self.rng.randrange(len(self.shards) - 1)
            left, right = sources = self.shards[at : at + 2]
            state = State.joined(
                [seal(left.state), seal(right.state)], [left.group, right.group], self.policy
            )
            self.shards[at : at + 2] = [
                self._target(sources, KeyRange(left.keys.start, right.keys.end), state)
            ]

    def _target(self, sources: list[WatchedShard], keys: KeyRange, state: State) -> WatchedShard:
        self.last_group += 1
        ancestors = {group for source in sources for group in (*source.ancestors, source.group)}
        return WatchedShard(self.last_group, keys, state, sorted(ancestors))

    def watch(self, batches_max: int = 0) -> None:
        """Resumes each part in the shards that have its keys now, and leaves after a few batches."""
        self.parts = [
            Part(keys, self._resume(shard, keys, part.point, batches_max or self.rng.randint(1, 3)))
            for part in self.parts
            for shard in self.shards
            if not (keys := part.keys.intersect(shard.keys)).is_empty()
        ]

    def _resume(
        self, shard: WatchedShard, keys: KeyRange, point: tuple[int, int], batches_max: int
    ) -> tuple[int, int]:
        try:
            for batch in watch(shard, keys, point, batches_max)[:batches_max]:
                if batch.cancelled is not None:
                    raise batch.cancelled
                assert batch.revision is not None
                assert (batch.group, batch.revision) >= point, "the SDK drops what comes with a lower point"
                point = batch.group, batch.revision
                for event in batch.events:
                    self.seen[event[:1]].append(event)
        except HoldfastError as refusal:
            assert refusal.reason is Reason.COMPACTED  # noqa: PT017
            # A line whose beginning is forgotten looks like one that has lost the point's group.
            is_recent = point[0] in (shard.group, *shard.ancestors[-3:])
            is_known = is_recent or len(shard.ancestors) <= LINEAGE_GROUPS_MAX
            assert not (is_known and self.keeps_all), "the shard has all changes after the point"
            self.seen |= {key: self.written[key].copy() for key in KEYS if key in keys}  # a snapshot
            return shard.group, shard.state.revision
        return point


@pytest.mark.slow
@pytest.mark.parametrize("policy", [Policy(), Policy(history_events=6)], ids=["all are kept", "few are kept"])
def test_a_watch_gets_each_change_once_and_is_compacted_only_for_a_reason(policy: Policy) -> None:
    """The reasons are that events were dropped, or that the point is too many reshapes old."""
    for seed in range(120):
        space = Namespace(random.Random(seed), policy)
        with mock.patch.multiple(watch_hub, BATCH_BYTES=1, REPLAY_EVENTS=2):
            for _ in range(10 + seed % 40):
                getattr(space, space.rng.choice(ACTS))()
            space.watch(batches_max=1000)

        assert space.seen == space.written, f"seed {seed}"


@pytest.mark.slow
@pytest.mark.parametrize("policy", [Policy(), Policy(history_events=6)], ids=["all are kept", "few are kept"])
def test_a_group_that_some_lines_have_forgotten_loses_no_change(policy: Policy) -> None:
    """Merges below level 5 forget it. That still shows in merges after the upgrade."""
    for seed in range(60):
        space = Namespace(random.Random(seed), policy, REJOINED_LEVEL - 1)
        acts = space.rng.choices(ACTS, k=10 + seed % 60)
        acts.insert(space.rng.randrange(2 * len(acts)), "upgrade")
        with mock.patch.multiple(watch_hub, BATCH_BYTES=1, REPLAY_EVENTS=2):
            for act in acts:
                getattr(space, act)()
            space.watch(batches_max=1000)

        assert space.seen == space.written, f"seed {seed}"


def lineage(rng: random.Random) -> Iterator[tuple[History, int, tuple[int, int], list[tuple[bytes, int]]]]:
    """After each merge, for each earlier point of each key: history, group, point, the key's later writes."""
    groups, upgrade_at = count(2), rng.randrange(60)
    ranges = rng.choice([[KEYS], [KEYS[:2], KEYS[2:]]])
    shards = [(keys, History(), next(groups), 0) for keys in ranges]
    points: dict[bytes, list[tuple[int, int]]] = {key: [] for key in KEYS}  # each is followed by a write
    for step in range(rng.randrange(4, 30)):
        at, level = rng.randrange(len(shards)), REJOINED_LEVEL - (step < upgrade_at)
        sources = shards[at : at + rng.choice((1, 2, 2))]
        for keys, history, group, revision in sources:
            for key in keys:
                points[key].append((group, revision))
                history.add(change_of(PUT, key, revision + 1, None, None))
        keys, revision = [key for each in sources for key in each[0]], max(each[3] for each in sources) + 1
        if len(sources) == 1:
            cuts = sorted({0, len(keys), *rng.choices(range(len(keys)), k=rng.randint(1, 2))})
            shards[at : at + 1] = [
                (some, history.cut(some[0], some[-1] + b"\0", group, level), next(groups), revision)
                for some in (keys[low:high] for low, high in pairwise(cuts))
            ]
            continue
        whole = History.joined([(each[1], each[2], each[3] + 1) for each in sources], revision, level)
        shards[at : at + 2] = [(keys, whole, group := next(groups), revision)]
        for key in keys:
            for number, point in enumerate(points[key]):
                yield whole, group, point, [(key, before + 1) for _, before in points[key][number:]]


def check_lineage(seed: int) -> None:
    for history, group, point, written in lineage(random.Random(seed)):
        with suppress(CompactedError):
            seen, rest = [], history.resume(*point, group)
            while not isinstance(rest, int):
                seen += [(event.key, event.revision) for event in rest.events if event.key == written[0][0]]
                rest = history.resume(*rest.then, group)
            assert seen == written, f"seed {seed}, point {point}"


def test_every_old_point_gets_all_changes_or_is_refused() -> None:
    """With bare histories, which reach far more sequences of reshapes in the same time.

    In the last three, one copy of a line is left while others were dropped.
    """
    for seed in (*range(150), 365, 749, 971):
        check_lineage(seed)
