"""This node's slices of a namespace's limits on operations and bytes a second, as token buckets.

A bucket lets a piece of work pass while its balance is not negative, and is charged afterwards. So the cost
need not be known in advance, and a request of any size passes some time.

Invariant: deletes and lease renewals never wait for bytes. If the operations are used up or have no limit,
each of the two kinds has a bucket of its own.

No I/O: `now` is monotonic seconds. placement/policies/shares.py computes the slices.
"""

from __future__ import annotations

import math
import random
from enum import Enum, auto
from typing import Final

from holdfast.errors import HoldfastError, Reason, error

from holdfast_node.limits import KIB

BURST_S: Final = 0.3
"""An unused slice is saved up for this long."""
PIECE_S: Final = 0.05
"""A piece of work should use about this much of a slice."""
RATE_MIN: Final = 0.001
UPKEEP_SHARE: Final = 0.05
UPKEEP_PER_S_MIN: Final = 50.0
"""The rate of an `Upkeep` beyond the limit: that share of the slice, and at least this."""
UPKEEP_PER_S_WITHOUT_LIMIT: Final = 2000.0
"""The same for a tenant whose operations have no limit."""
HEADROOM: Final = 1.1
MEASURE_S_MIN: Final = 0.2
FIRST_READ_BYTES: Final = 64 * KIB
"""What a read is expected to return before any has been answered."""
RETRY_S_MIN, RETRY_S_MAX = 0.1, 3600.0
RESERVED_S_MAX: Final = 30.0
"""Times to return are given out this far ahead. Callers that ignore theirs use up no more."""


class Upkeep(Enum):
    """Operations that a throttled tenant still needs. A flood of one kind must not stop the other."""

    DELETE = auto()
    RENEWAL = auto()


class Bucket:
    """A token bucket that may run into debt, and measures its demand.

    Attributes:
        name: of the limit, as in `Limits`.
        limit: a second, for the whole cluster.
        rate: this node's slice of it.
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
        # A small slice saves up as much as an equal one. Or its bursts would ask for more than it uses.
        capacity = BURST_S * max(self.rate, self._equal_part)
        self._balance = min(capacity, self._balance + (now - self._at) * self.rate)
        self._at = now
        return self._balance

    def seconds_for(self, amount: float) -> float:
        """How long the node takes for it. A small slice grows to an equal one when there is demand."""
        return amount / max(self.rate, self._equal_part)

    def set_rate(self, rate: float, now: float) -> None:
        self.balance(now)
        self.rate = max(rate, RATE_MIN)

    def take(self, amount: float, now: float) -> None:
        """A negative amount returns tokens."""
        self._balance = self.balance(now) - amount
        self._used += amount

    def note_waiting(self, now: float, *, is_waiting: bool) -> None:
        """Records whether requests wait for this bucket from now on."""
        if self._waits_since is not None:
            self._waited_s += now - self._waits_since
        self._waits_since = now if is_waiting else None

    def demand(self, now: float) -> float:
        """What the tenant would use here in a second: the rate that it had while it did not wait."""
        seconds = now - self._measured_at
        if seconds >= MEASURE_S_MIN:
            self.note_waiting(now, is_waiting=self._waits_since is not None)
            before, self._used_per_s = self._used_per_s, max(0.0, self._used) / seconds
            used = max(self._used_per_s, (before + self._used_per_s) / 2, -self.balance(now))
            free_share = 1 - self._waited_s / seconds
            self._demand = HEADROOM * used / free_share if free_share > 0.05 else self.limit
            self._measured_at, self._used, self._waited_s = now, 0.0, 0.0
        return min(self._demand, self.limit)

    def start_over(self, rate: float, now: float) -> None:
        """For a tenant that has just arrived: it asks for this rate until its demand is measured."""
        self._equal_part = rate
        self.set_rate(rate, now)
        self._demand, self._measured_at, self._used, self._waited_s = rate, now, 0.0, 0.0


class Rates:
    """The buckets of one namespace. `operations` and `bytes` are None without such a limit."""

    def __init__(self, namespace: str) -> None:
        self.namespace = namespace
        self.operations: Bucket | None = None
        self.bytes: Bucket | None = None
        self.buckets: list[Bucket] = []
        self._upkeep: dict[Upkeep, Bucket] = {}
        self._reads, self._read_bytes = 1.0, float(FIRST_READ_BYTES)  # of the latest thousand or so
        self._reserved_until = 0.0

    def set_limits(self, operations_per_s: int, bytes_per_s: int, nodes: int, now: float) -> None:
        """A new or changed limit begins with an equal slice for each node, and without debt."""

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
        """The bucket that must be waited for."""
        return next((bucket for bucket in self.buckets if bucket.balance(now) < 0), None)

    def bucket_for(self, kind: Upkeep | None, now: float) -> Bucket | None:
        """The bucket that has a token for such an operation, which would otherwise wait or be refused."""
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
        """Whether a renewal may pass the requests that wait. If so, it has been charged."""
        if bucket := self.bucket_for(Upkeep.RENEWAL, now):
            bucket.take(1, now)
        return bucket is not None

    def piece_max(self) -> tuple[float, float]:
        """The operations and the bytes of one piece of work."""
        operations = PIECE_S * self.operations.rate if self.operations else math.inf
        size_bytes = PIECE_S * self.bytes.rate if self.bytes else math.inf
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
        """Charges the bytes that an answer returns."""
        if self.bytes is not None:
            self.bytes.take(size_bytes, now)
            self._read_bytes += size_bytes

    def settle(self, reads: int, deposit: float, now: float) -> None:
        """Returns the deposit of reads whose answers have been charged."""
        if self.bytes is not None:
            self.bytes.take(-deposit, now)
            self._reads += reads
            if self._reads > 1000:
                self._reads, self._read_bytes = self._reads / 2, self._read_bytes / 2

    def return_at(self, operations: int, written_bytes: int, reads: int, now: float, latest: float) -> float:
        """When a refused call should come back: after those that were refused before it have been served.

        gRPC adds no jitter to a wait that a server names, so with equal waits a burst would return as one.
        If no time before `latest` is free, it is a random one: others may not come back.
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
        """BUSY, with this wait, or the time that the debt takes at least."""
        wait_s = min(max(RETRY_S_MIN, wait_s, -bucket.balance(now) / bucket.limit), RETRY_S_MAX)
        limit = f"{bucket.limit} {bucket.name.removesuffix('_per_s')} a second"
        return limit_refusal(self.namespace, bucket.name, limit, wait_s)


def limit_refusal(namespace: str, name: str, limit: str, wait_s: float) -> HoldfastError:
    """name: of the limit, as in `Limits`. limit: its value and unit."""
    message = (
        f"namespace {namespace} is at its limit of {limit}: retry in {wait_s:.1f} s, or raise the limit with"
        " `holdfast namespace set`"
    )
    return error(Reason.BUSY, message, field=f"limits.{name}", retry_after_ms=math.ceil(1000 * wait_s))
