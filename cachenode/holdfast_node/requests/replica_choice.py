"""Chooses the node for each attempt of a request, as `holdfast/_session/router.py` does in the SDK.

The attempts of a request go in rounds, and a round tries each replica once. The request remembers what its
refusals have revealed in `tried`, `hint` and `moved_to`.

Invariant: a node that has just failed to respond is skipped, unless there is no other. An unreachable node is
always skipped.

The choice is only a hint: a wrong one costs a redirect, but never gives a wrong result. This module sends
nothing and reads no clock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from holdfast.errors import HoldfastError, Reason
from holdfast.shardmap import Shard as MapEntry

from holdfast_node.cache.op import SCAN, Op
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.request import Request
from holdfast_node.shard.shard import Shard

LOCAL: Final = ""
"""The address that stands for this node."""


def ranked(context: NodeContext, nodes: Iterable[int], leader: int | None) -> list[int]:
    """Sorts a group's replicas in the order to try them: reachable first, and among equals the leader."""

    def rank(node: int) -> tuple[bool, bool]:
        is_reachable = node == context.node or context.is_connected(node)
        return not is_reachable, node != leader

    return sorted(nodes, key=rank)


class ReplicaChoice:
    """Chooses the node to which the gateway sends a request.

    In all methods, `shard` is the local replica, if there is one.
    """

    def __init__(self, context: NodeContext, is_unresponsive: Callable[[str], bool]) -> None:
        """Stores `is_unresponsive`, which tells whether the node at an address has just failed to respond."""
        self._context = context
        self._is_unresponsive = is_unresponsive

    def next_address(self, request: Request, shard: Shard | None, leaders: dict[int | None, str]) -> str:
        """Returns the address for the next attempt. Starts a new round if all replicas have been tried.

        `leaders` caches the address of each leader for requests that are routed together.
        """
        if request.attempts is None and shard is not None:
            # The leaders are spread over the nodes, so they can search several shards at the same time.
            is_search = request.op.kind == SCAN and request.op.feature is not None
            if not (request.is_write or is_search) or shard.moved is not None:
                return LOCAL
            if (leader := shard.leader) not in leaders:
                leaders[leader] = self._address_of_leader(leader)
            return leaders[leader]
        untried = self.untried(request, shard)
        if not untried:
            request.tried = ()
            untried = self.untried(request, shard)
        return next(iter(untried), LOCAL)

    def _address_of_leader(self, leader: int | None) -> str:
        """Returns the leader's address if it is another node that seems alive, and otherwise LOCAL.

        The local replica would name the same address in its refusal.
        """
        context = self._context
        if not leader or leader == context.node or not context.is_connected(leader):
            return LOCAL
        address = context.address_of(leader)
        return LOCAL if leader in context.unreachable or self._is_unresponsive(address) else address

    def untried(self, request: Request, shard: Shard | None) -> list[str]:
        """Returns the addresses that have not been tried in this round, best first."""
        addresses = self._addresses(request.entry, shard, request.hint)
        return [address for address in addresses if address not in request.tried]

    def _addresses(self, entry: MapEntry, shard: Shard | None, hint: str) -> Iterable[str]:
        context = self._context
        known = [hint] if hint else []
        if shard is not None:
            known.append(LOCAL)
        leader = entry.leader if shard is None else shard.leader
        others = [
            node for node, _ in entry.replicas if node != context.node and node not in context.unreachable
        ]
        addresses = [context.address_of(n) or entry.address_of(n) for n in ranked(context, others, leader)]
        known += filter(None, addresses)
        alive = [address for address in known if not self._is_unresponsive(address)]
        return dict.fromkeys(alive or known)

    def learn_from_failure(self, request: Request, address: str, failure: HoldfastError) -> bool:
        """Records that the attempt at `address` has failed.

        Returns whether the failure names a leader or a newer shard that can be asked next.
        """
        request.tried += (address,)
        request.hint = ""
        if failure.reason is Reason.WRONG_SHARD:
            place = _first_place(request.op)
            for entry in failure.shards:
                if entry.group > request.entry.group and place in entry.range:
                    request.moved_to = entry
                    request.tried = ()
                    return True
        elif failure.leader == self._context.address_of(self._context.node):
            return bool(failure.leader) and LOCAL not in request.tried
        elif failure.leader not in request.tried and not self._is_unresponsive(failure.leader):
            request.hint = failure.leader
        return bool(request.hint)


def _first_place(op: Op) -> bytes:
    """Returns the place of an operation's first key."""
    if op.range is not None:
        return op.range.start
    return op.key or next(iter(op.keys()))
