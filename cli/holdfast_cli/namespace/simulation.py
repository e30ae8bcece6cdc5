"""Predicts the hit ratio of a namespace at other sizes, from the samples of its nodes.

The sampled keys of each shard are replayed in caches with the shard's own policy, each as much smaller than
the shard as the sample is. A prediction is the measured number of misses, plus the difference between the
simulated and the real misses of the sampled keys, scaled up. A hot key has the same fate in both, so it does
not matter whether the sample has caught it.

The samples: holdfast_node/monitoring/read_sample.py.
Source: Waldspurger et al., "Cache modeling and optimization using miniature simulations" (2017).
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
"""With fewer reads, most are the first of their key, and a larger cache shows no effect."""
WARM_UP_SHARE: Final = 1 / 3
"""Of a sample that began in a warm cache. It only fills the simulated ones."""
FILLED_SHARE_MIN: Final = 2 / 3
"""Clients count as storing what they miss if so many misses are followed by a write."""
# Further kinds of events.
_FILL: Final = 4  # a write that a miss has caused
_REPEAT: Final = 5  # a miss of a key that the same request has missed before: the client loads it only once
_UNSEEN: Final = 6  # a hit whose write is not in the sample
_READS: Final = frozenset((HIT, MISS, _REPEAT, _UNSEEN))


class Event(NamedTuple):
    """One use of a sampled key. moment: revision and ms. size, ttl_ms: 0 for none or unknown."""

    moment: tuple[int, int]
    kind: int
    key: bytes
    size: int
    ttl_ms: float


class Prediction(NamedTuple):
    """What the samples show.

    Attributes:
        reads, seconds, measured: of the time that the samples cover. measured is a hit ratio.
        sampled_reads, reads_needed: how many the prediction rests on, and how many it needs.
        ratios: the hit ratio for each of FACTORS. Empty: there are too few reads.
    """

    reads: int
    seconds: float
    measured: float | None
    sampled_reads: int
    reads_needed: int
    ratios: dict[float, float]


class _Shard(NamedTuple):
    """rate: the sampled share of its keys. keys, capacity: scaled by it. start: the end of the warm-up."""

    events: list[Event]
    rate: float
    keys: float
    capacity: float
    start: int


def predict(
    samples: Sequence[Any], policy: str, limit_bytes: float = math.inf, used: float = 1.0
) -> Prediction:
    """Simulates all sizes.

    Args:
        samples: a GetReadSampleResponse of each node.
        policy: its name. LRU approximates CLOCK.
        limit_bytes: the limit that bounds the namespace, if any.
        used: the share of it that is used. Shards take their slices as they grow, so they have more room
            than they report.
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
    """The chunks of each node, without those from times that another node has not recorded or has dropped."""
    gaps = [(0, sample.chunks[0].began_ms) for sample in samples if sample.is_cut]
    gaps += [(c.began_ms, c.ended_ms) for sample in samples for c in sample.chunks if c.is_paused]

    def is_complete(chunk: Any) -> bool:
        middle = (chunk.began_ms + chunk.ended_ms) / 2
        return not chunk.is_paused and not any(start < middle < end for start, end in gaps)

    return [list(filter(is_complete, sample.chunks)) for sample in samples]


def _shards(nodes: list[list[Any]], limit_bytes: float, used: float) -> list[_Shard]:
    """Also those that a split, merge or move has ended: they had their share of the reads."""
    reports = defaultdict(list)
    for chunk in sorted((chunk for node in nodes for chunk in node), key=lambda chunk: chunk.began_ms):
        for group, report in chunk.shards.items():
            reports[group].append(report)
    # The keys below the lowest threshold are in all samples.
    thresholds = {group: min(report.threshold for report in found) for group, found in reports.items()}
    by_node = [_events(node, thresholds) for node in nodes]
    shards = []
    for group, (first, *_) in reports.items():
        events = list(heapq.merge(*(node[group] for node in by_node), key=_order))
        rate, last = thresholds[group] / MODULUS, reports[group][-1]
        # The sample of a shard that fills up begins at a quarter.
        start = int(WARM_UP_SHARE * len(events)) if 2 * first.bytes > first.capacity_bytes else 0
        capacity = min(limit_bytes, last.capacity_bytes / used)
        shards.append(_Shard(events, rate, rate * last.keys, rate * capacity, start))
    return shards


def _events(chunks: list[Any], thresholds: dict[int, int]) -> dict[int, list[Event]]:
    """The events of one node, by group."""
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
    """The reads at a revision follow the writes that led to it."""
    revision, at_ms = event.moment
    return revision, event.kind in _READS, at_ms


def _reads(events: list[Event]) -> int:
    return sum(event.kind in _READS for event in events)


# ---- what the clients do ----


def _refills(shards: list[_Shard]) -> bool:
    """Whether clients store the keys that they miss. Absent and deleted keys do not tell."""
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
    """The same events, with the kinds _FILL, _REPEAT and _UNSEEN."""
    explained = list(events)
    kinds: dict[bytes, int] = {}
    misses: dict[bytes, list[int]] = defaultdict(list)  # the positions of those since its last other event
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
    """How many more misses the whole shard would have had with this multiple of its capacity."""
    cache = MiniatureCache(policy(), factor * shard.capacity)
    ttls: dict[bytes, float] = {}  # as last written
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
    """Keys with sizes and deadlines, but without values."""

    def __init__(self, policy: Lru, capacity: float) -> None:
        self.sizes: dict[bytes, int] = {}
        self.byte_count = 0
        self._policy = policy
        self._capacity = capacity
        self._deadlines: dict[bytes, float] = {}
        self._due: list[tuple[float, bytes]] = []

    def read(self, key: bytes) -> bool:
        """Whether it is a hit."""
        if is_hit := key in self.sizes:
            self._policy.read((key,))
        else:
            self._policy.miss((key,))
        return is_hit

    def store(self, key: bytes, size: int, now_ms: int, ttl_ms: float) -> None:
        """Stores a key, unless it is larger than the cache, and evicts what that takes."""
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
        """Removes a key, if it is there."""
        self.byte_count -= self.sizes.pop(key, 0)
        self._policy.remove(key)

    def expire(self, now_ms: int) -> None:
        """Removes the keys whose time has come."""
        while self._due and self._due[0][0] <= now_ms:
            deadline, key = heapq.heappop(self._due)
            if self._deadlines[key] == deadline:
                self.remove(key)

    def _evict_to(self, size_bytes: float) -> None:
        while self.byte_count > size_bytes and len(self._policy):
            if (victim := self._policy.step()) is not None:
                self.byte_count -= self.sizes.pop(victim)
