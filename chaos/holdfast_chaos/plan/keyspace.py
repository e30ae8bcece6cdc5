"""Divides the key space of a workload into parts, each of which is a shard.

An object is named by its part and its number, as in `k2.17`. Shards are split between parts, never inside an
object. Each client works in all parts concurrently, with a separate task for each. A shard without a leader
therefore blocks only the tasks of its own part.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

PARTS: Final = 3
QUIET_PART: Final = 0
"""The part of the `ttl` workload that gets only the rare writes of `workloads/timed_users.py`."""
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
    """Builds a workload key, such as `k2.17`, from a prefix, a part of the key space and a number."""
    return f"{prefix}{part}.{number}"


def splits(workload: str) -> tuple[str, ...]:
    """Returns the keys at which a workload's key space is split into shards."""
    return tuple(f"{PREFIXES[workload]}{part}" for part in range(1, PARTS))
