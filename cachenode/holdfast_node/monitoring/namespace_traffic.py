"""What this node has done for each namespace, since it started or the namespace was created.

Every event is counted on one node, so the sum over all nodes is the figure of the cluster:
- an operation, with its bytes, its latency and its hit or miss, where a shard has answered it;
- a refusal where the client receives it, which for a forwarded call is the node that the client asked;
- an eviction or expiry on the leader that has proposed its entry.

Invariants:
- Counters belong to the node, not to a replica. So they do not fall at a split, a move or an election.
- Only namespaces of the cluster's metadata have counters. A request cannot create any.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from holdfast.errors import Reason

from holdfast_node.monitoring.histogram import Histogram
from holdfast_node.namespace_limits import Limits

ANSWERS: Final = frozenset((Reason.CONDITION_FAILED, Reason.PREVIOUS_NOT_KEPT))
"""Errors of operations that were carried out."""
_NO_REFUSALS: Final = ANSWERS | {Reason.NOT_LEADER, Reason.WRONG_SHARD}  # these name another node to ask
# A refusal by a limit of the namespace names it in the `field` of its error.
_LIMIT_BY_FIELD: Final = {f"limits.{name}": name for name in Limits._fields}


class NamespaceTraffic:
    """The counters of one namespace.

    Attributes:
        reads, writes: the latency of each operation, and thus their number.
        read_bytes, write_bytes: of the results of reads, and of the requests of writes.
        refusals: operations by reason and limit. The limit is '' if none of the namespace was the cause.
    """

    def __init__(self) -> None:
        self.reads, self.writes = Histogram(), Histogram()
        self.read_bytes = self.write_bytes = 0
        self.hits = self.misses = 0
        self.evictions = self.expiries = 0
        self.refusals: dict[tuple[str, str], int] = {}

    def refused(self, reason: int, field: str, count: int = 1) -> None:
        """Counts operations whose client gets an error with this reason and field."""
        if reason not in _NO_REFUSALS:
            labels = Reason(reason).name, _LIMIT_BY_FIELD.get(field, "")
            self.refusals[labels] = self.refusals.get(labels, 0) + count


class Namespaces:
    """The counters of all namespaces."""

    def __init__(self) -> None:
        self.by_name: dict[str, NamespaceTraffic] = {}
        self._unknown = NamespaceTraffic()

    def of(self, name: str) -> NamespaceTraffic:
        """The counters of a namespace. Those of an unknown one are never shown."""
        return self.by_name.get(name, self._unknown)

    def follow(self, names: Iterable[str]) -> None:
        """Adds the namespaces that are new, and forgets those that are not named."""
        self.by_name = {name: self.by_name.get(name) or NamespaceTraffic() for name in names}
