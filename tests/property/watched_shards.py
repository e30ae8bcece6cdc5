"""Seals and watches the state of a shard, without Raft."""

from __future__ import annotations

import random
from itertools import pairwise
from typing import Any, NamedTuple

from holdfast.errors import HoldfastError, Reason
from holdfast.keys import KeyRange
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.keyspace.history import (
    RemainingEvents,
)
from holdfast_node.cache.policy import Policy
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.cache.state import State
from holdfast_node.feature_levels import REJOINED_LEVEL
from holdfast_node.limits import LINEAGE_GROUPS_MAX
from holdfast_node.shard.watch_hub import WatchHub
from holdfast_node.shard.watcher import WatchBatch

from tests.entries import STAMP, copy_of, put


def seal(state: State, plan: int = 1000) -> State:
    entry = commands.encode_seal(state.stamp_ms, Seal(plan, True, (Target(99, b"", b"", (1,)),)))
    ((result,),) = state.apply(entry, None, (9, 2))
    assert not result.error
    return state


class Watched:
    """A state as the source of a hub."""

    def __init__(self, state: State, group: int) -> None:
        self.state, self.group = state, group

    def __getattr__(self, name: str) -> Any:
        return getattr(self.state, name)

    def resume(self, group: int, revision: int) -> int | RemainingEvents:
        return self.state.resume(group, revision, self.group)

    def keep_events(self, keep: bool) -> None: ...
    def request_turn(self) -> None: ...


class WatchedShard(NamedTuple):
    """A shard, and the groups whose resume points it should know."""

    group: int
    keys: KeyRange
    state: State
    ancestors: list[int]


def watch(shard: WatchedShard, keys: KeyRange, point: tuple[int, int], batches_max: int) -> list[WatchBatch]:
    """Starts a watch and ends it after `batches_max` batches, or when it is live or over."""
    got: list[WatchBatch] = []
    source = Watched(shard.state, shard.group)
    hub = WatchHub(shard.group, source, lambda event, *_: b"%b@%d" % (event.key, event.revision))
    watcher = hub.subscribe(keys, got.append, point=point)
    while not (watcher.live or watcher.closed) and len(got) < batches_max:
        hub.turn()
    return got


KEYS = [b"a", b"b", b"c", b"d", b"e"]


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
