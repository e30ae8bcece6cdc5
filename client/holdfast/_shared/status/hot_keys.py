"""Adds up the hot keys that nodes report, for Cluster.GetStatus and `holdfast shard top`."""

from __future__ import annotations

import copy
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from holdfast.v1.placement_pb2 import HotKey

LISTED_PER_S: Final = 50
"""The operations per second, on all nodes together, from which a key is listed."""


def summed(reported: Iterable[HotKey]) -> list[HotKey]:
    """Returns the keys that stand out with their total rates, busiest first.

    Keys that the caller may not read are empty, so those of one shard add up to a single entry.
    """
    sums: dict[tuple[int, bytes], HotKey] = {}
    for hot in reported:
        if (total := sums.get((hot.group, hot.key))) is None:
            sums[hot.group, hot.key] = copy.copy(hot)
        else:
            total.reads_per_s += hot.reads_per_s
            total.writes_per_s += hot.writes_per_s
    listed = [hot for hot in sums.values() if _operations_per_s(hot) >= LISTED_PER_S]
    return sorted(listed, key=_operations_per_s, reverse=True)


def _operations_per_s(hot: HotKey) -> int:
    return hot.reads_per_s + hot.writes_per_s
