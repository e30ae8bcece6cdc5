"""Keeps the addresses of nodes up to date when nodes move.

A node that starts at a new address reports it to the placement group, which distributes it to all nodes and
clients. (Its peers learn the address from the transport.) For peers that it cannot reach, a node asks others,
which may be connected to them.

Invariant: a node reports its address only if the placement group knows its identity. Otherwise the report
would register a new node.

node/addresses.py decides between conflicting addresses. transport/duplicate_identity.py handles copied nodes.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Any

from holdfast.errors import HoldfastError
from holdfast.v1 import placement_pb2 as pb

from holdfast_node.config import Config, local_address, split_address
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.node.addresses import AddressBook
from holdfast_node.node.forwarder import Forwarder

log = logging.getLogger(__name__)

TIMEOUT_S = 5.0
PAUSE_S = 0.5
PAUSE_LAST_S = 10.0
"""The longest interval between checks. The interval doubles while nothing changes."""


class AddressUpdates:
    """Reports the address of this node and looks for unreachable peers."""

    def __init__(
        self,
        config: Config,
        incarnation: int,
        book: AddressBook,
        channels: Forwarder,
        *,
        is_connected: Callable[[int], bool],
        moved: Callable[[int, str], None],
    ) -> None:
        """Creates the updater, which does nothing until `run` is called.

        `incarnation` identifies this node's data directory. `moved` receives a peer's id and its new address.
        """
        self._config = config
        self._incarnation = incarnation
        self._book = book
        self._channels = channels
        self._itself = local_address(config.address)
        self._is_connected = is_connected
        self._moved = moved
        self._last_refusal = ""

    async def run(self) -> None:
        """Announces this node's address and looks for missing peers as needed, until cancelled."""
        pause, before = PAUSE_S, None
        while True:
            await asyncio.sleep(pause)
            missing = self._missing()
            has_moved = self._has_moved()
            pause = PAUSE_S if (missing, has_moved) != before else min(2 * pause, PAUSE_LAST_S)
            before = missing, has_moved
            try:
                if has_moved:
                    await self._announce()
                if missing:
                    await self._look_for(missing)
            except Exception:  # a defect, perhaps in a peer's answer; the next check may succeed
                log.exception("node.whereabouts_failed")

    def _has_moved(self) -> bool:
        """Returns whether the placement group publishes an outdated address or peer port for this node."""
        published = self._book.get(self._config.node)
        has_other_port = published is not None and published.peer_port != self._config.advertised_peer_port
        return has_other_port or self._book.has_moved(self._config.node)

    def _missing(self) -> frozenset[int]:
        """Returns the peers that this node is not connected to."""
        peers = self._book.peers_of(self._config.node)
        return frozenset(peer for peer in peers if not self._is_connected(peer))

    async def _announce(self) -> None:
        """Reports the address of this node to the placement group."""
        config = self._config
        nodes = await self._ask(self._itself, pb.ListNodesRequest())
        if nodes is None or not any(self._is_me(node) for node in nodes.nodes):
            return  # the placement group has no leader yet, or does not know this node
        request = pb.JoinClusterRequest(
            address=config.advertise,
            http=config.advertised_http,
            zone=config.zone,
            incarnation=self._incarnation,
            program_level=LEVEL_MAX,
            peer_port=config.advertised_peer_port,
        )
        if await self._ask(self._itself, request, logs_refusals=True):
            log.info("node.moved node=%d address=%s", config.node, config.advertise)

    def _is_me(self, node: pb.Node) -> bool:
        return node.id == self._config.node and node.incarnation == self._incarnation

    async def _look_for(self, missing: frozenset[int]) -> None:
        """Asks a connected node, and those given in `join` or `seeds`, for the addresses of missing peers."""
        there = [
            address for node, address in self._book.peers_of(self._config.node).items() if node not in missing
        ]
        for address in dict.fromkeys([self._config.join, *there[:1], *self._config.seeds]):
            if address in ("", self._config.advertise):
                continue
            answer = await self._ask(address, pb.ListNodesRequest())
            for node in answer.nodes if answer is not None else ():
                is_there = node.state == pb.Node.STATE_UP
                if is_there and node.id in missing and node.address != self._book.address(node.id):
                    self._moved(node.id, node.address)

    async def _ask(self, address: str, request: Any, *, logs_refusals: bool = False) -> Any:
        """Sends a request and returns the response, or None if the call fails.

        With `logs_refusals`, each new reason for a failure is logged once.
        """
        host = split_address("advertise", self._config.advertise)[0] if address == self._itself else None
        try:
            return await self._channels.ask(address, request, TIMEOUT_S, server_name=host)
        except HoldfastError as failure:
            why = str(failure)
            if logs_refusals and why != self._last_refusal:
                self._last_refusal = why
                log.warning(
                    "node.move_refused: the cluster does not take %s for this node's address: %s",
                    self._config.advertise,
                    why,
                )
            return None
