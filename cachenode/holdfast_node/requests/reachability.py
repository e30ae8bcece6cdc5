"""Finds the nodes that calls cannot be forwarded to, so that no call waits for them.

A node is *unreachable* if its main port has not answered for a second, although this node has asked it.
It is asked while heartbeats or forwarded calls get no answer. So a node whose peer port alone is blocked
still gets calls.

Invariant: a node stops being unreachable with its first answer on the main port, or its next connection on
the peer port. A shorter silence, such as a restart or an election, is waited out.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from holdfast_raft.node.peers import Peers

from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.peer_links import PeerLinks

CHECK_S: Final = 0.25
UNANSWERED_CHECKS: Final = 4
"""So many checks in a row must find a node silent. Counting them excuses a pause of this process."""


class Reachability:
    """Keeps `NodeContext.unreachable` up to date."""

    def __init__(
        self, context: NodeContext, links: PeerLinks, peers: Peers, others: Callable[[], Mapping[int, str]]
    ) -> None:
        """others: the addresses of the other nodes, by id."""
        self._context = context
        self._links = links
        self._peers = peers
        self._others = others
        self._unanswered: dict[int, int] = {}  # checks, by node
        links.on_welcome = self.forgive

    async def run(self) -> None:
        while True:
            await asyncio.sleep(CHECK_S)
            if self._context.is_formed:
                self._check()

    def forgive(self, node: int) -> None:
        """The node has just connected or answered."""
        self._unanswered.pop(node, None)
        self._context.unreachable.discard(node)

    def _check(self) -> None:
        links, before, self._unanswered = self._links, self._unanswered, {}
        lost = set()
        for node, address in self._others().items():
            is_silent = self._peers.silent_s(node) >= 2 * CHECK_S
            if not address or not (is_silent or links.has_failed(address)):
                continue
            self._unanswered[node] = 0 if links.take_contact(address) else before.get(node, 0) + 1
            links.probe(address)
            if self._unanswered[node] >= UNANSWERED_CHECKS:
                lost.add(node)
        has_grown = not lost <= self._context.unreachable
        self._context.unreachable = lost
        if has_grown:
            self._context.loss_listeners.notify()
