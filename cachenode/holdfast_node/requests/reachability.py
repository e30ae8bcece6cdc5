"""Finds the nodes that calls cannot be forwarded to, so that no call waits for them.

A node is *unreachable* if its main port has not answered for longer than an election takes.
The port is asked while heartbeats or forwarded calls get no answer. So a node whose peer port alone is
blocked still gets calls.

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
WAIT_ELECTION_TIMEOUTS, WAIT_ROUND_TRIPS = 1.5, 8
"""How long to wait for a node: this many election timeouts, plus this many round trips to reconnect."""


class Reachability:
    """Keeps `NodeContext.unreachable` up to date."""

    def __init__(
        self, context: NodeContext, links: PeerLinks, peers: Peers, others: Callable[[], Mapping[int, str]]
    ) -> None:
        """Arranges for a node to be marked reachable when its link receives a welcome message.

        `others` returns the addresses of the other nodes by ID.
        """
        self._context = context
        self._links = links
        self._peers = peers
        self._others = others
        # The number of unanswered checks for each node. Unlike seconds, checks do not count a local pause.
        self._unanswered: dict[int, int] = {}
        links.on_welcome = self.mark_reachable

    async def run(self) -> None:
        while True:
            await asyncio.sleep(CHECK_S)
            if self._context.is_formed:
                self._check()

    def mark_reachable(self, node: int) -> None:
        """Marks a node as reachable, because it has just connected or responded."""
        self._unanswered.pop(node, None)
        self._context.unreachable.discard(node)

    def _check(self) -> None:
        links, before, self._unanswered = self._links, self._unanswered, {}
        peers, timeout_s = self._peers, self._peers.timing.timeout_max
        lost = set()
        for node, address in self._others().items():
            is_silent = peers.silent_s(node) >= timeout_s
            if not address or not (is_silent or links.has_failed(address)):
                continue
            self._unanswered[node] = 0 if links.pop_contact(address) else before.get(node, 0) + 1
            links.probe(address)
            silence_s_max = WAIT_ELECTION_TIMEOUTS * timeout_s + WAIT_ROUND_TRIPS * peers.round_trip_s(node)
            if CHECK_S * self._unanswered[node] >= silence_s_max:
                lost.add(node)
        has_grown = not lost <= self._context.unreachable
        self._context.unreachable = lost
        if has_grown:
            self._context.loss_listeners.notify()
