"""Sends one request to several nodes at once, for responses that cover the whole cluster.

Invariant: every node gets one entry in the result, so a node that has not answered cannot be overlooked.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable
from typing import Any, NamedTuple

from holdfast.errors import HoldfastError

from holdfast_node.node.forwarder import Forwarder
from holdfast_node.requests.caller import Caller
from holdfast_node.requests.context import NodeContext


class NodeReply(NamedTuple):
    """The outcome of a request to one node.

    Attributes:
        answer: The node's response, or None if it gave none.
        problem: The error that explains a missing response, or None if the node is down.
        at: When the response arrived, in monotonic seconds.
    """

    node: int
    answer: Any = None
    problem: HoldfastError | None = None
    at: float = 0.0

    def why_missing(self) -> str:
        """Returns why the node gave no response."""
        return "it is down or cut off" if self.problem is None else self.problem.message


def ask_nodes(
    context: NodeContext,
    forwarder: Forwarder,
    nodes: Iterable[int],
    request: Any,
    timeout_s: float,
    *,
    caller: Caller | None,
    tries_unconnected: bool = False,
) -> Awaitable[list[NodeReply]]:
    """Sends the request to the nodes, and returns an awaitable of their replies in the same order.

    The calls are made in the name and with the permissions of `caller`, or of this node if that is None. With
    `tries_unconnected`, nodes without a connection to this one are called too, because their main port may
    still respond.
    """

    async def ask(node: int) -> NodeReply:
        address = context.address_of(node)
        if not address or not (tries_unconnected or context.is_connected(node)):
            return NodeReply(node)
        try:
            if caller is None:
                answer = await forwarder.ask(address, request, timeout_s)
            else:
                answer = await forwarder.forward(address, request, timeout_s, caller=caller.forwarded())
        except HoldfastError as error:
            is_down = tries_unconnected and not context.is_connected(node)
            return NodeReply(node, problem=None if is_down else error.with_traceback(None))
        return NodeReply(node, answer, at=context.now())

    return asyncio.gather(*map(ask, nodes))
