"""Recognises nodes of another cluster, a cluster that was replaced by another, and a new incarnation.

A new cluster at the same addresses has none of the data that the session has seen and written. So its nodes
are rejected one by one. Once a majority of the nodes belongs to another cluster, the old one cannot return by
itself. Calls then fail immediately with an explanation, instead of retrying until their deadline.

A cluster that was created again under its old name is a new incarnation. The session follows it.

Behind a tunnel or a load balancer, the addresses of the map may always have led to another cluster. So what
answers there counts only if an endpoint leads to another cluster too.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from holdfast.errors import ClientUnusableError, Reason, error
from holdfast.token import FIRST_INCARNATION, Token, other_origin


class ClusterIdentity:
    """Which cluster a session belongs to, and which addresses belong to another one now."""

    def __init__(self) -> None:
        self.endpoints: Sequence[str] = ()
        # By address, of rejected nodes. Cleared when a node of ours answers.
        self._others: dict[str, str] = {}
        self._incarnations: dict[str, int] = {}

    def check(self, token: Token, cluster_id: str, address: str, incarnation: int = 0) -> None:
        """Raises HoldfastError (refused) if the node at `address` does not fit the token."""
        if token.cluster_id and token.cluster_id != cluster_id:
            self._others[address] = cluster_id
            message = (
                f"the node at {address} belongs to cluster {cluster_id!r},"
                f" but the session's token to cluster {token.cluster_id!r}"
            )
            raise error(Reason.BAD_TOKEN, message)
        incarnation = incarnation or FIRST_INCARNATION  # release 0.1.0 names none
        if origin := other_origin(token.cluster_id, token.incarnation, cluster_id, incarnation):
            self._incarnations[address] = incarnation
            raise error(Reason.BAD_TOKEN, f"the session's token is from {origin}")
        token.cluster_id, token.incarnation = cluster_id, incarnation
        self._others.clear()
        self._incarnations.clear()

    def is_behind_proxy(self, nodes: Mapping[int, str]) -> bool:
        """Whether no endpoint is the address of a node."""
        return bool(self.endpoints) and set(self.endpoints).isdisjoint(nodes.values())

    def _may_be_replaced(self, nodes: Mapping[int, str]) -> bool:
        rejected = self._others.keys() | self._incarnations.keys()
        return not (self.is_behind_proxy(nodes) and rejected.isdisjoint(self.endpoints))

    def is_successor(self, token: Token, address: str, nodes: Mapping[int, str]) -> bool:
        """Whether the rejected node at `address` is of an incarnation that has replaced the token's.

        Incarnations are numbered by the wall clock. So a lower one counts only if most nodes have it: the
        clock was wrong. Otherwise it is a node that was left running.
        """
        found = self._incarnations.get(address)
        if found is None or address in self._others or not self._may_be_replaced(nodes):
            return False
        alike = sum(self._incarnations.get(other) == found for other in nodes.values())
        return found > token.incarnation or 2 * alike > len(nodes)

    def replacement_error(
        self, token: Token, nodes: Callable[[], Mapping[int, str]]
    ) -> ClientUnusableError | None:
        """The error for all calls if another cluster answers at the addresses of most nodes; otherwise
        None.
        """
        if not self._others or not self._may_be_replaced(nodes()):
            return None
        addresses = set(nodes().values())
        others = sorted(addresses & self._others.keys())
        if 2 * len(others) <= len(addresses):
            return None
        message = (
            f"cluster {token.cluster_id!r} was replaced by {self._others[others[0]]!r}"
            f" at {', '.join(others)}: make a new client to use that one"
        )
        return ClientUnusableError(Reason.STOPPED, message)
