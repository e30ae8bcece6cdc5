"""Fetches the shard map in the background, one request at a time.

A failed request changes nothing. The next operation that needs a newer map starts another one.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Coroutine
from typing import Any, Final, Protocol

from holdfast._session.streams.stream_pool import StreamPool
from holdfast._shared.network.channels import Channels
from holdfast._shared.network.transport_error import TransportError, describe
from holdfast.shardmap import ShardMap

GET_MAP_S: Final = 1.0  # doubles after each request without an answer, up to the maximum
GET_MAP_S_MAX: Final = 8.0
DISCOVER_S: Final = 0.05  # between two requests for a map that has a newly seen group


class MapListener(Protocol):
    """Receives the result of a request: the session."""

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs `work` in the background."""

    def learn_map(self, newer: ShardMap) -> None:
        """A node has sent its shard map."""

    def note_connection_failure(self, what: str) -> None:
        """The request failed."""


class MapRefresh:
    """Requests of one session for the shard map."""

    def __init__(self, streams: StreamPool, channels: Channels, listener: MapListener) -> None:
        self._streams = streams
        self._channels = channels
        self._listener = listener
        self._loop = asyncio.get_running_loop()
        self._is_asking = False
        self._discover_at = 0.0
        self._timeout_s = GET_MAP_S
        self.answered_at = -math.inf
        """When a node last sent its map, or refused to."""

    def ask(self, address: str = "") -> None:
        """Asks the node at `address`, or any connected one, unless a request is in progress."""
        if not self._is_asking:
            self._is_asking = True
            self._listener.spawn(self._ask(address))

    def ask_for_new_group(self, address: str) -> None:
        """The node at `address` answered for a group that the known map does not have: its map is newer."""
        now = self._loop.time()
        if now >= self._discover_at:
            self._discover_at = now + DISCOVER_S
            self.ask(address)

    async def _ask(self, address: str) -> None:
        try:
            ready = self._streams.ready()
            if not ready:
                self._streams.retry_endpoints()  # a node's welcome has the map too
                return
            timeout_s = self._timeout_s + self._streams.connect_s()
            _, newer = await self._channels.get_map(address or random.choice(ready).address, timeout_s)
            self._timeout_s = GET_MAP_S
            self._listener.learn_map(newer)
        except Exception as exc:  # noqa: BLE001 - a failed request changes nothing
            if isinstance(exc, TransportError) and exc.node_error is not None:
                self.answered_at = self._loop.time()
            else:
                self._timeout_s = min(2 * self._timeout_s, GET_MAP_S_MAX)
            self._listener.note_connection_failure(f"map: {describe(exc)}")
        finally:
            self._is_asking = False

    def __repr__(self) -> str:
        return f"<MapRefresh, {'asking' if self._is_asking else 'idle'}>"
