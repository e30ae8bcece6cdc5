"""Per-namespace traffic counters, kept since the node started or the namespace was created.

Every event is counted on one node, so the sum over all nodes is the cluster's total:
- an operation, with its bytes, its latency and its hit or miss, where a shard has answered it;
- a refusal where the client receives it, which for a forwarded call is the node that the client asked;
- an eviction or expiry on the leader that has proposed its entry.

Invariants:
- Counters belong to the node, not to a replica. So they do not fall at a split, a move or an election.
- Only namespaces of the cluster's metadata have counters. A request cannot create any.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from holdfast.errors import Reason
from holdfast.shardmap import ShardMap

from holdfast_node.limits import MIB
from holdfast_node.monitoring.histogram import Histogram
from holdfast_node.monitoring.read_sample import ReadSample
from holdfast_node.namespace_limits import Limits

ANSWERS: Final = frozenset((Reason.CONDITION_FAILED, Reason.PREVIOUS_NOT_KEPT))
"""The error reasons that mean the operation was executed, and so are not refusals."""
_NO_REFUSALS: Final = ANSWERS | {Reason.NOT_LEADER, Reason.WRONG_SHARD}  # these name another node to ask
# A refusal by a limit of the namespace names it in the `field` of its error.
_LIMIT_BY_FIELD: Final = {f"limits.{name}": name for name in Limits._fields}
MARK_S: Final = 5.0
_MARKS: Final = 3
SAMPLES_BYTES_MAX: Final = 32 * MIB
"""The maximum total size of the samples of all namespaces."""


@dataclass(slots=True)
class Counts:
    """The counters of one namespace.

    Attributes:
        reads, writes: Latency histograms, which also give the number of operations.
        read_bytes, write_bytes: The total size of read results, and of write requests.
        refusals: Refused operations by reason and limit. The limit is '' unless a namespace limit was the
            cause.
        evictions_by_cause: Evicted keys by their `cache.policy.eviction_cause`.
        lease_reads: The number of reads served under a lease.
    """

    reads: Histogram = field(default_factory=Histogram)
    writes: Histogram = field(default_factory=Histogram)
    read_bytes: int = 0
    write_bytes: int = 0
    hits: int = 0
    misses: int = 0
    evictions: int = 0
    expiries: int = 0
    refusals: dict[tuple[str, str], int] = field(default_factory=dict)
    evictions_by_cause: dict[str, int] = field(default_factory=dict)
    lease_reads: int = 0

    def copy(self) -> Counts:
        return Counts(
            self.reads.copy(), self.writes.copy(), self.read_bytes, self.write_bytes, self.hits, self.misses,
            self.evictions, self.expiries, self.refusals.copy(), self.evictions_by_cause.copy(),
            self.lease_reads,
        )  # fmt: skip


class NamespaceTraffic(Counts):
    """The traffic counters of one namespace, and its sample of key accesses.

    Attributes:
        marks: The counts at the last few calls of `Namespaces.mark`, each with its monotonic time.
        settings: The namespace settings under which the sample was taken.
        sample_free_at: The monotonic time from which the sample may be copied again.
    """

    __slots__ = ("marks", "sample", "sample_free_at", "settings")

    def __init__(self, now: float = 0.0) -> None:
        super().__init__()
        self.marks = deque([(now, Counts())], maxlen=_MARKS)
        self.sample = ReadSample()
        self.sample_free_at = 0.0
        self.settings: object = None

    def evicted(self, cause: str, count: int) -> None:
        """Counts keys that were evicted."""
        self.evictions += count
        self.evictions_by_cause[cause] = self.evictions_by_cause.get(cause, 0) + count

    def refused(self, reason: int, field: str, count: int = 1) -> None:
        """Counts refused operations, ignoring redirects and errors of executed operations (`ANSWERS`)."""
        if reason not in _NO_REFUSALS:
            labels = Reason(reason).name, _LIMIT_BY_FIELD.get(field, "")
            self.refusals[labels] = self.refusals.get(labels, 0) + count


class Namespaces:
    """The counters of all namespaces."""

    def __init__(self) -> None:
        self.by_name: dict[str, NamespaceTraffic] = {}
        self._unknown = NamespaceTraffic()
        self._map = ShardMap(0, ())

    def of(self, name: str) -> NamespaceTraffic:
        """Returns a namespace's counters, or dummy counters that are never shown if it is unknown."""
        return self.by_name.get(name, self._unknown)

    def forget_replaced(self, shard_map: ShardMap) -> None:
        """Forgets namespaces that may have been deleted and recreated in epochs that this node missed.

        Such a namespace has none of its former groups. Call this before `follow`.
        """
        earlier, self._map = self._map, shard_map
        if shard_map.epoch > earlier.epoch + 1:
            kept = {shard.namespace for shard in shard_map.shards if earlier.group(shard.group)}
            self.by_name = {name: traffic for name, traffic in self.by_name.items() if name in kept}

    def follow(self, settings: Mapping[str, object], now: float) -> None:
        """Adds counters for new namespaces, and forgets namespaces that are not in `settings`.

        `settings` holds whatever affects each namespace's hit ratio. A change restarts the namespace's
        sample.
        """
        self.by_name = {name: self.by_name.get(name) or NamespaceTraffic(now) for name in settings}
        for name, traffic in self.by_name.items():
            if traffic.settings != settings[name]:
                traffic.settings, traffic.sample = settings[name], ReadSample()

    def mark(self, now: float) -> None:
        """Records the current counts for computing rates, and trims the samples, oldest first.

        Call this every `MARK_S` seconds.
        """
        for traffic in self.by_name.values():
            traffic.marks.append((now, traffic.copy()))
        samples = [traffic.sample for traffic in self.by_name.values() if traffic.sample.size_bytes]
        excess = sum(sample.size_bytes for sample in samples) - SAMPLES_BYTES_MAX
        oldest = [(sample.chunks[0].ended_ms, at) for at, sample in enumerate(samples)]
        heapq.heapify(oldest)
        while excess > 0:
            sample = samples[at := heapq.heappop(oldest)[1]]
            excess -= sample.drop_oldest()
            if sample.size_bytes:
                heapq.heappush(oldest, (sample.chunks[0].ended_ms, at))
