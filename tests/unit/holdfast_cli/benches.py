"""Plans and counts for the tests of `holdfast bench`."""

from __future__ import annotations

from typing import Any

from holdfast_cli.tools.bench.counts import Counts, Failure
from holdfast_cli.tools.bench.plan import Plan


def plan(**fields: Any) -> Plan:
    """A plan with two callers, 100 operations and ten keys. `fields` override it."""
    usual: dict[str, Any] = {
        "endpoints": "127.0.0.1:7400", "timeout_s": 5.0, "namespace": "default",
        "weights": {"put": 50, "get": 50}, "callers": 2, "rate": None, "seconds": None, "total": 100,
        "warmup_s": 0.0, "level": None, "bound_ms": None, "or_linearizable": False, "prefixes": (b"bench-",),
        "keys": 10, "value_bytes": 4, "ttl_ms": None, "zipf": 0.0, "seed": 1, "fills": True,
    }  # fmt: skip
    return Plan(**{**usual, **fields})


def counts(seconds: float = 1.0, **micros: list[int]) -> Counts:
    """Counts with these latencies for each kind of operation."""
    made = Counts()
    made.seconds = seconds
    for kind, values in micros.items():
        for value in values:
            made.latencies[kind].add(value)
    return made


BUSY = Failure("put", "BUSY", "refused")
LOST = Failure("put", "DEADLINE", "unknown")
