"""Token buckets for this node's slices of a namespace's operations and bytes per second.

A bucket lets a chunk of work pass while its balance is not negative, and is charged afterwards. The cost
therefore need not be known in advance, and a request of any size passes eventually.

Invariant: deletes and lease renewals never wait for bytes. If the operations are used up or have no limit,
each of the two kinds has a bucket of its own.

This module does no I/O, and `now` is in monotonic seconds. placement/policies/shares.py computes the slices.
"""

from __future__ import annotations

import math
import random
from enum import Enum, auto
from typing import Final

from holdfast.errors import HoldfastError, Reason, error

from holdfast_node.limits import KIB

BURST_S: Final = 0.3
"""A bucket saves up unused tokens for this many seconds."""
CHUNK_S: Final = 0.05
"""A chunk of work should use about this many seconds of a slice."""
RATE_MIN: Final = 0.001
UPKEEP_SHARE: Final = 0.05
UPKEEP_PER_S_MIN: Final = 50.0
"""The minimum rate for each kind of `Upkeep` beyond the limit, if UPKEEP_SHARE gives less."""
UPKEEP_PER_S_WITHOUT_LIMIT: Final = 2000.0
"""The rate for each kind of `Upkeep` if the tenant has no limit on operations."""
HEADROOM: Final = 1.1
MEASURE_S_MIN: Final = 0.2
FIRST_READ_BYTES: Final = 64 * KIB
"""The expected size of a read's result, before any read has been answered."""
RETRY_S_MIN, RETRY_S_MAX = 0.1, 3600.0
RESERVED_S_MAX: Final = 30.0
"""How far ahead retry times are handed out. Callers that ignore theirs cannot use up more than this."""


class Upkeep(Enum):
    """Operations that a throttled tenant still needs. A flood of one kind must not stop the other."""

    DELETE = auto()
    RENEWAL = auto()


class Bucket:
    """A token bucket that may run into debt, and measures its demand.

    Attributes:
        name: The name of the limit, as in `Limits`.
        limit: The limit per second for the whole cluster.
        rate: This node's slice of the limit.
    """

    def __init__(self, name: str, limit: float, rate: float, now: float) -> None:
        self.name, self.limit = name, limit
        self.rate = max(rate, RATE_MIN)
        self._equal_part = rate
        self._balance, self._at = BURST_S * rate, now
        self._demand = self._used = self._used_per_s = self._waited_s = 0.0
        self._measured_at = now
        self._waits_since: float | None = None

    def balance(self, now: float) -> float:
        # A small slice saves up as much as an equal share, or its bursts would ask for more than it uses.
        capacity = BURST_S * max(self.rate, self._equal_part)
        self._balance = min(capacity, self._balance + (now - self._at) * self.rate)
        self._at = now
        return self._balance

    def seconds_for(self, amount: float) -> float:
        """Returns how long this node needs to earn `amount` tokens.

        It assumes at least an equal share, because a small slice grows to that when there is demand.
        """
        return amount / max(self.rate, self._equal_part)

    def set_rate(self, rate: float, now: float) -> None:
        self.balance(now)
        self.rate = max(rate, RATE_MIN)

    def take(self, amount: float, now: float) -> None:
        """Takes tokens from the bucket, or puts them back if the amount is negative."""
        self._balance = self.balance(now) - amount
        self._used += amount

    def record_waiting(self, now: float, *, is_waiting: bool) -> None:
        """Records whether requests wait for this bucket from now on."""
        if self._waits_since is not None:
            self._waited_s += now - self._waits_since
        self._waits_since = now if is_waiting else None

    def demand(self, now: float) -> float:
        """Estimates the tenant's demand per second on this node, from its rate while it was not waiting."""
        seconds = now - self._measured_at
        if seconds >= MEASURE_S_MIN:
            self.record_waiting(now, is_waiting=self._waits_since is not None)
            before, self._used_per_s = self._used_per_s, max(0.0, self._used) / seconds
            used = max(self._used_per_s, (before + self._used_per_s) / 2, -self.balance(now))
            free_share = 1 - self._waited_s / seconds
            self._demand = HEADROOM * used / free_share if free_share > 0.05 else self.limit
            self._measured_at, self._used, self._waited_s = now, 0.0, 0.0
        return min(self._demand, self.limit)

    def start_over(self, rate: float, now: float) -> None:
        """Resets the bucket for a newly active tenant, which asks for `rate` until its demand is measured."""
        self._equal_part = rate
        self.set_rate(rate, now)
        self._demand, self._measured_at, self._used, self._waited_s = rate, now, 0.0, 0.0


class Rates:
    """The token buckets for a namespace's rate limits.

    `operations` and `bytes` are None if the namespace has no such limit.
    """

    def __init__(self, namespace: str) -> None:
        self.namespace = namespace
        self.operations: Bucket | None = None
        self.bytes: Bucket | None = None
        self.buckets: list[Bucket] = []
        self._upkeep: dict[Upkeep, Bucket] = {}
        self._reads, self._read_bytes = 1.0, float(FIRST_READ_BYTES)  # over roughly the last 1,000 reads
        self._reserved_until = 0.0

    def set_limits(self, operations_per_s: int, bytes_per_s: int, nodes: int, now: float) -> None:
        """Sets the namespace's limits on operations and bytes per second.

        A new or changed limit begins with an equal slice for each node, and without debt.
        """

        def bucket(old: Bucket | None, name: str, limit: int) -> Bucket | None:
            if old is not None and old.limit == limit:
                return old
            return Bucket(name, limit, limit / nodes, now) if limit else None

        self.operations = bucket(self.operations, "operations_per_s", operations_per_s)
        self.bytes = bucket(self.bytes, "bytes_per_s", bytes_per_s)
        buckets = [each for each in (self.operations, self.bytes) if each is not None]
        if buckets != self.buckets:
            self.buckets, self._reserved_until = buckets, 0.0

    def exhausted(self, now: float) -> Bucket | None:
        """Returns a bucket that is in debt, or None if work may pass."""
        return next((bucket for bucket in self.buckets if bucket.balance(now) < 0), None)

    def bucket_for(self, kind: Upkeep | None, now: float) -> Bucket | None:
        """Returns a bucket that lets a delete or renewal pass despite throttling, or None if none does."""
        if kind is None:
            return None
        if self.operations is not None and self.operations.balance(now) >= 0:
            return self.operations
        rate = UPKEEP_PER_S_WITHOUT_LIMIT
        if self.operations is not None:
            rate = max(UPKEEP_PER_S_MIN, UPKEEP_SHARE * self.operations.rate)
        bucket = self._upkeep.setdefault(kind, Bucket(kind.name, rate, rate, now))
        bucket.set_rate(rate, now)
        return bucket if bucket.balance(now) >= 0 else None

    def lets_go_first(self, now: float) -> bool:
        """Returns whether a renewal may overtake the waiting requests, and charges it if so."""
        if bucket := self.bucket_for(Upkeep.RENEWAL, now):
            bucket.take(1, now)
        return bucket is not None

    def chunk_max(self) -> tuple[float, float]:
        """Returns the maximum operations and bytes of one chunk of work."""
        operations = CHUNK_S * self.operations.rate if self.operations else math.inf
        size_bytes = CHUNK_S * self.bytes.rate if self.bytes else math.inf
        return min(operations, size_bytes * self._reads / max(1.0, self._read_bytes)), size_bytes

    def charge(self, operations: int, written_bytes: int, reads: int, now: float) -> float:
        """Charges work that starts. Returns the deposit for the bytes that its reads are expected to return.

        Without a deposit, thousands of large reads could start before the first one is charged.
        """
        if self.operations is not None:
            self.operations.take(operations, now)
        if self.bytes is None:
            return 0.0
        deposit = reads * self._read_bytes / self._reads
        self.bytes.take(written_bytes + deposit, now)
        return deposit

    def charge_answer(self, size_bytes: int, now: float) -> None:
        """Charges the bytes of a response against the namespace's byte rate limit."""
        if self.bytes is not None:
            self.bytes.take(size_bytes, now)
            self._read_bytes += size_bytes

    def settle(self, reads: int, deposit: float, now: float) -> None:
        """Refunds the bytes charged in advance for reads, once their actual responses have been charged."""
        if self.bytes is not None:
            self.bytes.take(-deposit, now)
            self._reads += reads
            if self._reads > 1000:
                self._reads, self._read_bytes = self._reads / 2, self._read_bytes / 2

    def retry_at(self, operations: int, written_bytes: int, reads: int, now: float, latest: float) -> float:
        """Returns when a refused call should retry: after the calls refused before it have been served.

        gRPC adds no jitter to a wait that a server names, so with equal waits a burst would return all at
        once. If no time before `latest` is free, a random one is chosen, because other callers may not come
        back.
        """
        at, latest = max(self._reserved_until, now), min(latest, now + RESERVED_S_MAX)
        if at > latest:
            return now + random.random() * (latest - now) / 2
        size_bytes = written_bytes + reads * self._read_bytes / self._reads
        needs_s = max(
            each.seconds_for(size_bytes if each is self.bytes else operations) for each in self.buckets
        )
        self._reserved_until = at + min(needs_s, RESERVED_S_MAX)
        return at

    def refusal(self, bucket: Bucket, now: float, wait_s: float = 0.0) -> HoldfastError:
        """Returns a BUSY error whose retry delay is `wait_s`, or longer if the bucket's debt needs it."""
        wait_s = min(max(RETRY_S_MIN, wait_s, -bucket.balance(now) / bucket.limit), RETRY_S_MAX)
        limit = f"{bucket.limit} {bucket.name.removesuffix('_per_s')} a second"
        return limit_refusal(self.namespace, bucket.name, limit, wait_s)


def limit_refusal(namespace: str, name: str, limit: str, wait_s: float) -> HoldfastError:
    """Returns the BUSY error for a namespace that is at a limit.

    `name` is the limit's name in `Limits`, and `limit` is its value and unit as text.
    """
    message = (
        f"namespace {namespace} is at its limit of {limit}: retry in {wait_s:.1f} s, or raise the limit with"
        f" `holdfast namespace set {namespace}`"
    )
    return error(Reason.BUSY, message, field=f"limits.{name}", retry_after_ms=math.ceil(1000 * wait_s))
