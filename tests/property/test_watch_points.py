"""Points of watches through any sequence of splits, merges and moves, compared with a list of the writes."""

from __future__ import annotations

import random
from itertools import pairwise
from typing import NamedTuple
from unittest import mock

import pytest
from holdfast.errors import HoldfastError, Reason
from holdfast.keys import KeyRange
from holdfast_node.cache.encoding import commands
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

    def __init__(self, rng: random.Random, policy: Policy) -> None:
        self.rng, self.policy = rng, policy
        state = State(policy)
        state.apply(commands.encode_level(STAMP, REJOINED_LEVEL))
        self.shards = [WatchedShard(2, KeyRange(b"", b""), state, [])]
        self.last_group = 2
        self.parts = [Part(KeyRange(b"", b""), (2, 0))]
        self.written: dict[bytes, list[bytes]] = {key: [] for key in KEYS}
        self.seen: dict[bytes, list[bytes]] = {key: [] for key in KEYS}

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
            is_known = point[0] in (shard.group, *shard.ancestors[-LINEAGE_GROUPS_MAX:])
            assert not is_known or self.policy != Policy(), "the shard has all changes after the point"
            self.seen |= {key: self.written[key].copy() for key in KEYS if key in keys}  # a snapshot
            return shard.group, shard.state.revision
        return point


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
