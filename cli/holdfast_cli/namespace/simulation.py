"""Predicts the hit ratio of a namespace at other sizes, from the samples of its nodes.

The sampled keys of each shard are replayed in caches that use the shard's own policy and are scaled down by
the sampling rate. A prediction is the measured number of misses, plus the difference between the simulated
and the real misses of the sampled keys, scaled up. A hot key behaves the same in both, so it does not matter
whether the sample includes it.

The samples are taken in holdfast_node/monitoring/read_sample.py. The method is from Waldspurger et al.,
"Cache modeling and optimization using miniature simulations" (2017).
"""

from __future__ import annotations

import heapq
import math
from collections import defaultdict
from collections.abc import Sequence
from itertools import pairwise
from typing import Any, Final, NamedTuple

from holdfast_node.eviction.policies import POLICIES, Lru
from holdfast_node.monitoring.read_sample import EVENT, HIT, MISS, MODULUS, REMOVAL, WRITE

FACTORS: Final = (0.5, 1, 2, 4)
READS_MIN: Final = 1000
READS_A_KEY_MIN: Final = 3
"""The minimum number of reads per sampled key.

With fewer, most reads are the first of their key, and a larger cache shows no effect.
"""
WARM_UP_SHARE: Final = 1 / 3
"""The fraction of a sample that is used only for warm-up, if the real cache was already warm."""
FILLED_SHARE_MIN: Final = 2 / 3
"""Clients are assumed to refill the cache if at least this fraction of missed keys is then stored."""
# Event kinds that are inferred here, in addition to the sampled ones.
_FILL: Final = 4  # a write that a miss has caused
_REPEAT: Final = 5  # a miss of a key that the same request has missed before: the client loads it only once
_UNSEEN: Final = 6  # a hit whose write is not in the sample
_READS: Final = frozenset((HIT, MISS, _REPEAT, _UNSEEN))


class Event(NamedTuple):
    """One use of a sampled key.

    Attributes:
        moment: The shard's revision, and the time in ms.
        size: The entry's size, or 0 if it has none or it is unknown.
        ttl_ms: The entry's TTL, or 0 if it has none or it is unknown.
    """

    moment: tuple[int, int]
    kind: int
    key: bytes
    size: int
    ttl_ms: float


class Prediction(NamedTuple):
    """The measured and predicted hit ratios of a namespace.

    Attributes:
        reads: The number of reads in the period that the samples cover.
        seconds: The length of that period.
        measured: The real hit ratio in that period.
        sampled_reads: How many reads the prediction is based on.
        reads_needed: How many sampled reads a prediction needs.
        ratios: The hit ratio for each of FACTORS, or empty if there are too few reads.
    """

    reads: int
    seconds: float
    measured: float | None
    sampled_reads: int
    reads_needed: int
    ratios: dict[float, float]


class _Shard(NamedTuple):
    """The sampled key accesses of one shard, with its size scaled down for simulation.

    Attributes:
        rate: The fraction of the shard's keys that is sampled.
        keys: The number of keys, scaled by `rate`.
        capacity: The capacity in bytes, scaled by `rate`.
        start: The index of the first event after the warm-up.
    """

    events: list[Event]
    rate: float
    keys: float
    capacity: float
    start: int


def predict(
    samples: Sequence[Any], policy: str, limit_bytes: float = math.inf, used: float = 1.0
) -> Prediction:
    """Predicts the hit ratio at each multiple of the current size in FACTORS.

    Args:
        samples: A GetReadSampleResponse from each node.
        policy: The name of the eviction policy. CLOCK is approximated by LRU.
        limit_bytes: The limit that bounds the namespace, if any.
        used: The fraction of that limit that is in use. Shards claim their slices as they grow, so they have
            more capacity than they report.
    """
    nodes = _complete_chunks(samples)
    chunks = [chunk for node in nodes for chunk in node]
    misses: int = sum(chunk.misses for chunk in chunks)
    reads: int = misses + sum(chunk.hits for chunk in chunks)
    if not reads:
        return Prediction(0, 0.0, None, 0, READS_MIN, {})
    seconds = (max(chunk.ended_ms for chunk in chunks) - min(chunk.began_ms for chunk in chunks)) / 1000
    shards = _shards(nodes, limit_bytes, used)
    sampled = sum(_reads(shard.events[shard.start :]) for shard in shards) if shards else reads
    needed = max(READS_MIN, round(READS_A_KEY_MIN * sum(shard.keys for shard in shards)))
    refills = _refills(shards)
    shards = [shard._replace(events=_explained(shard.events, refills=refills)) for shard in shards]
    repeats = sum(sum(event.kind == _REPEAT for event in shard.events) / shard.rate for shard in shards)

    def ratio(more_misses: float) -> float:
        return min(1.0, max(0.0, 1 - (misses - repeats + more_misses) / reads))

    ratios = {
        factor: ratio(
            sum(_more_misses(shard, POLICIES.get(policy, Lru), factor, refills) for shard in shards)
        )
        for factor in (FACTORS if sampled >= needed else ())
    }
    return Prediction(reads, seconds, ratio(0), sampled, needed, ratios)


# ---- from the chunks of nodes to the events of shards ----


def _complete_chunks(samples: Sequence[Any]) -> list[list[Any]]:
    """Returns each node's read sample chunks, except for periods that any node skipped or dropped."""
    gaps = [(0, sample.chunks[0].began_ms) for sample in samples if sample.is_cut]
    gaps += [(c.began_ms, c.ended_ms) for sample in samples for c in sample.chunks if c.is_paused]

    def is_complete(chunk: Any) -> bool:
        middle = (chunk.began_ms + chunk.ended_ms) / 2
        return not chunk.is_paused and not any(start < middle < end for start, end in gaps)

    return [list(filter(is_complete, sample.chunks)) for sample in samples]


def _shards(nodes: list[list[Any]], limit_bytes: float, used: float) -> list[_Shard]:
    """Merges the nodes' read samples into one sample per shard.

    Shards that a split, merge or move has ended are included, because they served some of the reads.
    """
    reports = defaultdict(list)
    for chunk in sorted((chunk for node in nodes for chunk in node), key=lambda chunk: chunk.began_ms):
        for group, report in chunk.shards.items():
            reports[group].append(report)
    # The keys below the lowest threshold are in all samples.
    thresholds = {group: min(report.threshold for report in each) for group, each in reports.items()}
    by_node = [_events(node, thresholds) for node in nodes]
    shards = []
    for group, (first, *_) in reports.items():
        events = list(heapq.merge(*(node[group] for node in by_node), key=_order))
        rate, last = thresholds[group] / MODULUS, reports[group][-1]
        # A shard that is filling up starts its sample when it is a quarter full.
        start = int(WARM_UP_SHARE * len(events)) if 2 * first.bytes > first.capacity_bytes else 0
        capacity = min(limit_bytes, last.capacity_bytes / used)
        shards.append(_Shard(events, rate, rate * last.keys, rate * capacity, start))
    return shards


def _events(chunks: list[Any], thresholds: dict[int, int]) -> dict[int, list[Event]]:
    """Decodes the chunks of one node's read sample into key access events, by shard."""
    events: dict[int, list[Event]] = defaultdict(list)
    for chunk in chunks:
        groups = {group & 0xFFFF: group for group in chunk.shards}
        for offset, revisions, low_bits, ttl_s, fingerprint, rest in EVENT.iter_unpack(chunk.events):
            if fingerprint % MODULUS < thresholds[group := groups[low_bits]]:
                at_ms = chunk.began_ms + (offset if offset < 2**31 else offset - 2**32)
                moment = chunk.shards[group].revision + revisions, at_ms
                events[group].append(
                    Event(moment, rest & 3, fingerprint.to_bytes(4), rest >> 2, 1000 * ttl_s)
                )
    return events


def _order(event: Event) -> tuple[int, bool, int]:
    """Returns a sort key that puts the reads at a revision after the writes that led to it."""
    revision, at_ms = event.moment
    return revision, event.kind in _READS, at_ms


def _reads(events: list[Event]) -> int:
    return sum(event.kind in _READS for event in events)


# ---- what the clients do ----


def _refills(shards: list[_Shard]) -> bool:
    """Returns whether clients store the keys that they miss, ignoring absent and deleted keys."""
    missed = filled = 0
    for shard in shards:
        last: dict[bytes, Event] = {}
        for event in shard.events:
            before = last.get(event.key)
            if before is not None and before.kind == MISS and event[:2] != before[:2]:
                missed += 1
                filled += event.kind in (WRITE, HIT)
            if event.kind == REMOVAL:
                last.pop(event.key, None)
            elif before is not None or event.kind != MISS:
                last[event.key] = event
    return filled >= FILLED_SHARE_MIN * missed


def _explained(events: list[Event], *, refills: bool) -> list[Event]:
    """Returns the sampled events, with kinds refined from the other events of the same key.

    A write that a miss caused becomes _FILL, a repeated miss in one request becomes _REPEAT, and a hit whose
    write is not in the sample becomes _UNSEEN.
    """
    explained = list(events)
    kinds: dict[bytes, int] = {}
    misses: dict[bytes, list[int]] = defaultdict(list)  # indexes of each key's latest run of misses
    for at, event in enumerate(events):
        before, kinds[event.key] = kinds.get(event.key, REMOVAL), event.kind
        if event.kind == MISS:
            misses[event.key].append(at)
            continue
        missed = misses.pop(event.key, ())
        if event.kind == HIT and before in (MISS, REMOVAL):
            explained[at] = event._replace(kind=_UNSEEN)
        elif event.kind == WRITE and missed and refills:
            explained[at] = event._replace(kind=_FILL)
            for earlier, later in pairwise(missed):
                if events[earlier].moment == events[later].moment:
                    explained[later] = events[later]._replace(kind=_REPEAT)
    return explained


# ---- the miniature cache ----


def _more_misses(shard: _Shard, policy: type[Lru], factor: float, refills: bool) -> float:
    """Estimates how many more misses the shard would have had at `factor` times its capacity."""
    cache = MiniatureCache(policy(), factor * shard.capacity)
    ttls: dict[bytes, float] = {}  # the TTL of each key's latest write
    loading: dict[bytes, Event] = {}  # real hits that miss here; they are stored after their request
    more, now = 0, (0, 0)
    for index, event in enumerate(shard.events):
        moment, kind, key, size, ttl_ms = event
        if moment != now or kind not in _READS:
            for each in loading.values():
                cache.store(each.key, each.size, now[1], ttls.get(each.key, each.ttl_ms))
            loading, now = {}, moment
            cache.expire(now[1])
        if kind == REMOVAL:
            cache.remove(key)
        elif kind in (WRITE, _FILL):
            ttls[key] = ttl_ms
            if kind == WRITE or key not in cache.sizes:  # after a hit there would have been no fill
                cache.store(key, size or cache.sizes.get(key, 0), now[1], ttl_ms)
        else:
            is_hit = cache.read(key) or key in loading
            if not is_hit and (kind == _UNSEEN or (kind == HIT and refills)):
                loading[key] = event
            if index >= shard.start and kind in (HIT, MISS):
                more += (not is_hit) - (kind == MISS)
    return more / shard.rate * _reads(shard.events) / max(1, _reads(shard.events[shard.start :]))


class MiniatureCache:
    """A simulated cache that tracks the sizes and deadlines of keys, but stores no values."""

    def __init__(self, policy: Lru, capacity: float) -> None:
        self.sizes: dict[bytes, int] = {}
        self.byte_count = 0
        self._policy = policy
        self._capacity = capacity
        self._deadlines: dict[bytes, float] = {}
        self._due: list[tuple[float, bytes]] = []

    def read(self, key: bytes) -> bool:
        """Records a read and returns whether it is a hit."""
        if is_hit := key in self.sizes:
            self._policy.read((key,))
        else:
            self._policy.miss((key,))
        return is_hit

    def store(self, key: bytes, size: int, now_ms: int, ttl_ms: float) -> None:
        """Stores a key, unless it is larger than the cache, and evicts others as needed."""
        if not 0 < size <= self._capacity:
            self.remove(key)
            return
        if key in self.sizes:
            self._policy.overwrite((key,))
            self._policy.resize(key, size)
        else:
            if not self._policy.evicts_new_keys:
                self._evict_to(self._capacity - size)
            self._policy.add(key, size)
        self.byte_count += size - self.sizes.get(key, 0)
        self.sizes[key] = size
        self._evict_to(self._capacity)
        self._deadlines[key] = now_ms + ttl_ms if ttl_ms else math.inf
        if ttl_ms:
            heapq.heappush(self._due, (now_ms + ttl_ms, key))

    def remove(self, key: bytes) -> None:
        self.byte_count -= self.sizes.pop(key, 0)
        self._policy.remove(key)

    def expire(self, now_ms: int) -> None:
        """Removes the keys whose deadline has passed."""
        while self._due and self._due[0][0] <= now_ms:
            deadline, key = heapq.heappop(self._due)
            if self._deadlines[key] == deadline:
                self.remove(key)

    def _evict_to(self, size_bytes: float) -> None:
        while self.byte_count > size_bytes and len(self._policy):
            if (victim := self._policy.step()) is not None:
                self.byte_count -= self.sizes.pop(victim)
