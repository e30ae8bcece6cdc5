"""Counts a benchmark's operations by outcome, for each second and summed over processes."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping
from typing import Any, NamedTuple

from holdfast_cli.tools.bench.latencies import Latencies


class Failure(NamedTuple):
    """A kind of failure: the operation, the reason, and whether it may have been applied."""

    operation: str
    reason: str
    outcome: str  # refused | unknown | done (applied, but its previous value is lost)


class Counts:
    """The operation counts for a period of time.

    Attributes:
        seconds: The length of the period.
        latencies: The latencies of answered operations, by kind of operation.
        failed: The number of failures of each kind.
        served: The number of reads that were answered, by node and read level.
        found: The number of reads that found their key.
        not_begun: The number of operations that were due, but never got a free caller.
    """

    def __init__(self) -> None:
        self.seconds = 0.0
        self.latencies: defaultdict[str, Latencies] = defaultdict(Latencies)
        self.failed: Counter[Failure] = Counter()
        self.served: defaultdict[tuple[int, int], int] = defaultdict(int)
        self.found = 0
        self.not_begun = 0

    def merge(self, other: Counts) -> None:
        """Adds the counts of `other` to these counts.

        The duration is not added, because processes run concurrently.
        """
        for kind, latencies in other.latencies.items():
            self.latencies[kind].merge(latencies)
        self.failed.update(other.failed)
        for whom, count in other.served.items():
            self.served[whom] += count
        self.found += other.found
        self.not_begun += other.not_begun

    def all_latencies(self) -> Latencies:
        """Returns one histogram for all kinds of operations."""
        whole = Latencies()
        for latencies in self.latencies.values():
            whole.merge(latencies)
        return whole

    def error_count(self) -> int:
        return sum(self.failed.values())

    def by_reason(self) -> dict[str, int]:
        """Returns the number of failures for each reason, the most frequent first."""
        reasons: Counter[str] = Counter()
        for failed, count in self.failed.items():
            reasons[failed.reason] += count
        return dict(reasons.most_common())

    def wire(self) -> dict[str, Any]:
        """Returns the counts in a JSON-serializable form."""
        return {
            "seconds": self.seconds,
            "latencies": {kind: latencies.wire() for kind, latencies in self.latencies.items()},
            "failed": [[*failed, count] for failed, count in self.failed.items()],
            "served": [[*whom, count] for whom, count in self.served.items()],
            "found": self.found,
            "not_begun": self.not_begun,
        }

    @classmethod
    def from_wire(cls, wire: Mapping[str, Any]) -> Counts:
        """Rebuilds the counts from the result of `wire`."""
        counts = cls()
        counts.seconds, counts.found, counts.not_begun = wire["seconds"], wire["found"], wire["not_begun"]
        counts.latencies.update(
            (kind, Latencies.from_wire(received)) for kind, received in wire["latencies"].items()
        )
        counts.failed = Counter({Failure(*failed): count for *failed, count in wire["failed"]})
        counts.served.update(((node, level), count) for node, level, count in wire["served"])
        return counts

    def __repr__(self) -> str:
        answered = {kind: latencies.count for kind, latencies in self.latencies.items()}
        return f"<Counts {answered}, {self.error_count()} errors, {self.seconds:.1f} s>"
