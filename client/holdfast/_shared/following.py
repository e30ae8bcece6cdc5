"""Decides when a client leaves its cluster for the one that has replaced it.

The clients of all languages share this rule, and client/vectors.json has its test vectors. See
docs/internals/clients.md#cluster-identity.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

GONE_AFTER_S: Final = 60.0
"""How long a silent cluster is assumed to be merely restarting."""


class Origin(NamedTuple):
    """A cluster's name and incarnation, which identify it. Incarnation numbers come from the wall clock."""

    cluster_id: str
    incarnation: int

    def __str__(self) -> str:
        return f"cluster {self.cluster_id!r}, incarnation {self.incarnation}"


def cluster_to_follow(
    own: Origin, endpoints: Sequence[Origin | None], learned: Sequence[Origin | None], silent_s: float
) -> Origin | None:
    """Returns the cluster that has replaced `own`, or None if the client stays.

    Args:
        own: The cluster that the client belongs to.
        endpoints: For each endpoint, the cluster that the latest attempt to connect found there, or None if
            that attempt failed. An address that has not been tried yet counts as `own`.
        learned: The same for each address in the shard map.
        silent_s: How long the client has had no connection to `own`.
    """
    others = Counter(origin for origin in endpoints if origin is not None and origin != own)
    remaining = max(endpoints.count(own), learned.count(own))

    def has_replaced_own(other: Origin) -> bool:
        if others[other] <= remaining:
            return False
        has_most_endpoints = 2 * others[other] > len(endpoints)
        if other.cluster_id != own.cluster_id:
            return has_most_endpoints or (len(others) == 1 and silent_s >= GONE_AFTER_S)
        if other.incarnation > own.incarnation:
            return True
        return has_most_endpoints and 2 * learned.count(other) > len(learned)

    candidates = filter(has_replaced_own, others)
    return max(candidates, key=lambda other: (others[other], other.incarnation), default=None)
