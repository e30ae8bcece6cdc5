"""The key space of a workload: it has several parts, and each part is a shard.

An object is named by its part and its number, as in `k2.17`. Shards are split between parts, never inside an
object. Each client works in all parts concurrently, with one hand in each. So a shard without a leader only
blocks the hands in its own part.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

PARTS: Final = 3
QUIET_PART: Final = 0
"""Of the workload `ttl`: only `workloads/timed_users.py` writes there, and seldom."""
PREFIXES: Final[Mapping[str, str]] = {
    "register": "k",
    "session": "k",
    "cache": "k",
    "fleet": "k",
    "txn": "u",
    "append": "list/",
    "set": "set/",
    "counter": "counter/",
    "bank": "bank/",
    "watch": "w/",
    "ttl": "ttl/",
    "device": "device/",
}
"""The prefix of a workload's object names."""

assert PARTS < 10, "one digit, so that parts sort like their numbers"


def named(prefix: str, part: int, number: int) -> str:
    """The name of an object."""
    return f"{prefix}{part}.{number}"


def splits(workload: str) -> tuple[str, ...]:
    """The keys at which a workload's key space is split into shards."""
    return tuple(f"{PREFIXES[workload]}{part}" for part in range(1, PARTS))
