"""Divides a limit of a namespace among those that enforce it: shards or nodes.

Pure. Source: max-min fairness, Bertsekas and Gallager, "Data Networks" (1992), 6.5.2.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeVar

K = TypeVar("K")


def divide(limit: int, demands: Mapping[K, int]) -> dict[K, int]:
    """Shares that add up to exactly `limit`, if there is any demand, even one of 0.

    If the limit covers all demands, each gets its demand and an equal part of the rest. Otherwise the small
    demands are met, and the large ones get equal shares. A share may be 0.
    """
    shares: dict[K, int] = {}
    spare = max(0, limit - sum(demands.values()))
    for key in sorted(demands, key=demands.__getitem__):
        waiting = len(demands) - len(shares)
        extra = spare // waiting
        shares[key] = demands[key] + extra if spare else min(demands[key], limit // waiting)
        spare -= extra
        limit -= shares[key]
    return shares
