"""The target of each row, and whether a figure meets it.

Ratios are ours / the peer's in the same run. Figures without a peer have absolute bounds.
"""

from __future__ import annotations

from typing import NamedTuple


class Target(NamedTuple):
    """A bound. of_ratio: it applies to the ratio, not to our figure."""

    bound: float
    at_least: bool
    of_ratio: bool = True
    unit: str = ""

    def met_by(self, ours: float, ratio: float | None) -> bool | None:
        """Whether the figure meets the bound; None: the ratio is missing."""
        judged = ratio if self.of_ratio else ours
        if judged is None:
            return None
        return judged >= self.bound if self.at_least else judged <= self.bound

    def __str__(self) -> str:
        sign = ">=" if self.at_least else "<="
        return f"{sign} {self.bound:g}" + ("x" if self.of_ratio else f" {self.unit}".rstrip())


# (row, measure) -> target. The names are those in the rows' code.
TARGETS: dict[tuple[str, str], Target] = {
    ("unary-get-1", "p50"): Target(1.1, at_least=False),
    ("unary-get-1-leases", "p50"): Target(0.7, at_least=False),
    ("unary-get-any", "p50"): Target(1, at_least=False),
    ("unary-get-any-leases", "p50"): Target(0.85, at_least=False),
    ("unary-get-any-48", "p50"): Target(1, at_least=False),
    ("unary-get-any-48-leases", "p50"): Target(0.85, at_least=False),
    ("unary-get-256", "rate"): Target(2, at_least=True),
    ("unary-get-256", "servers' CPU"): Target(0.4, at_least=False),
    ("unary-get-256-leases", "rate"): Target(2.7, at_least=True),
    ("unary-get-all", "rate"): Target(2, at_least=True),
    ("unary-get-all", "servers' CPU"): Target(0.4, at_least=False),
    ("unary-get-all-leases", "rate"): Target(2.7, at_least=True),
    ("unary-get-shards", "rate"): Target(1, at_least=True),
    ("unary-get-shards-leases", "rate"): Target(2, at_least=True),
    ("unary-get-48", "rate"): Target(1, at_least=True),
    ("unary-get-48-leases", "rate"): Target(1, at_least=True),
    ("unary-mixed", "rate"): Target(1.5, at_least=True),
    ("unary-mixed-leases", "rate"): Target(1.5, at_least=True),
    ("unary-put-1", "p50"): Target(1, at_least=False),
    ("unary-put-any", "p50"): Target(1.25, at_least=False),
    ("unary-put-any-48", "p50"): Target(1.25, at_least=False),
    ("unary-put-1000", "p50"): Target(1.25, at_least=False),
    ("unary-put-1000", "p99"): Target(1.25, at_least=False),
    ("unary-put-256", "rate"): Target(1.7, at_least=True),
    ("unary-put-256", "servers' CPU"): Target(0.75, at_least=False),
    ("unary-put-all", "rate"): Target(1.7, at_least=True),
    ("unary-put-all", "servers' CPU"): Target(0.75, at_least=False),
    ("unary-put-shards", "rate"): Target(1.2, at_least=True),
    ("unary-put-48", "rate"): Target(1, at_least=True),
    ("shards-lget", "rate"): Target(0.5, at_least=True),
    ("shards-put", "rate"): Target(0.5, at_least=True),
    ("nodes-6", "CPU, stubs"): Target(1.3, at_least=False),
    ("nodes-6", "CPU, SDK"): Target(1.3, at_least=False),
    ("nodes-12", "CPU, stubs"): Target(1.3, at_least=False),
    ("nodes-12", "CPU, SDK"): Target(1.3, at_least=False),
    ("secured-get", "rate"): Target(0.75, at_least=True),
    ("secured-put", "rate"): Target(0.75, at_least=True),
    ("put-1", "p50"): Target(1.3, at_least=False),
    ("put-256", "rate"): Target(4, at_least=True),
    ("put-256", "p99 against its p50"): Target(1, at_least=False),
    ("lget-1", "p50"): Target(1.2, at_least=False),
    ("blocking-1", "get, slower by"): Target(0.1, at_least=False, of_ratio=False, unit="ms"),
    ("blocking-1", "put, slower by"): Target(0.1, at_least=False, of_ratio=False, unit="ms"),
    ("lget-256", "rate"): Target(10, at_least=True),
    ("sget-256", "rate against our lget-256"): Target(1, at_least=True),
    ("sget-256", "leader's CPU against our lget-256"): Target(0.333, at_least=False),
    ("batch-put-100", "rate"): Target(1.3, at_least=True),
    ("redis-256", "puts, acknowledged"): Target(1, at_least=True),
    ("mixed-36k", "p99"): Target(5, at_least=False, of_ratio=False, unit="ms"),
    ("mixed-36k", "leader changes"): Target(0, at_least=False, of_ratio=False),
    ("mixed-36k", "rate kept"): Target(0.99, at_least=True),
    ("memory-1m", "bytes a key over key and value"): Target(250, at_least=False, of_ratio=False, unit="B"),
    ("memory-1m", "RSS"): Target(530, at_least=False, of_ratio=False, unit="MB"),
    ("snapshot-stall", "longest stall"): Target(20, at_least=False, of_ratio=False, unit="ms"),
    ("idle-64", "CPU of a node"): Target(3, at_least=False, of_ratio=False, unit="% of a core"),
    ("idle-256", "CPU of a node"): Target(3, at_least=False, of_ratio=False, unit="% of a core"),
}

ROWS = tuple(dict.fromkeys(row for row, _ in TARGETS))
"""In the order in which they are measured."""
