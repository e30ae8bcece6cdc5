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
    ("unary-get-256", "rate"): Target(2, at_least=True),
    ("unary-get-256", "servers' CPU"): Target(0.4, at_least=False),
    ("unary-get-all", "rate"): Target(2, at_least=True),
    ("unary-get-all", "servers' CPU"): Target(0.4, at_least=False),
    ("unary-get-1", "p50"): Target(1.1, at_least=False),
    ("unary-put-1", "p50"): Target(1.3, at_least=False),
    ("unary-put-256", "rate"): Target(1.3, at_least=True),
    ("unary-put-256", "servers' CPU"): Target(0.75, at_least=False),
    ("unary-put-all", "rate"): Target(1.3, at_least=True),
    ("unary-put-all", "servers' CPU"): Target(0.75, at_least=False),
    ("unary-get-shards", "rate"): Target(1, at_least=True),
    ("unary-put-shards", "rate"): Target(1, at_least=True),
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

ROWS = (
    "unary-get-256",
    "unary-get-all",
    "unary-get-1",
    "unary-put-1",
    "unary-put-256",
    "unary-put-all",
    "unary-get-shards",
    "unary-put-shards",
    "secured-get",
    "secured-put",
    "put-1",
    "put-256",
    "lget-1",
    "blocking-1",
    "lget-256",
    "sget-256",
    "batch-put-100",
    "mixed-36k",
    "memory-1m",
    "snapshot-stall",
    "idle-64",
    "idle-256",
)
