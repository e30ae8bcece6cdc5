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
    """Receives the results of map requests. The session implements it."""

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs `work` in the background."""

    def learn_map(self, newer: ShardMap) -> None:
        """Handles a shard map that a node has sent."""

    def record_connection_failure(self, what: str) -> None:
        """Records why a map request failed."""


class MapRefresh:
    """Fetches the shard map for one session."""

    def __init__(self, streams: StreamPool, channels: Channels, listener: MapListener) -> None:
        self._streams = streams
        self._channels = channels
        self._listener = listener
        self._loop = asyncio.get_running_loop()
        self._is_fetching = False
        self._discover_at = 0.0
        self._timeout_s = GET_MAP_S
        self.answered_at = -math.inf
        """When a node last sent its map, or refused to."""

    def fetch(self, address: str = "") -> None:
        """Requests the map from `address` or any connected node, unless a request is in progress."""
        if not self._is_fetching:
            self._is_fetching = True
            self._listener.spawn(self._fetch(address))

    def fetch_for_new_group(self, address: str) -> None:
        """Requests the map from a node that answered for an unknown group, since its map is newer."""
        now = self._loop.time()
        if now >= self._discover_at:
            self._discover_at = now + DISCOVER_S
            self.fetch(address)

    async def _fetch(self, address: str) -> None:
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
            self._listener.record_connection_failure(f"map: {describe(exc)}")
        finally:
            self._is_fetching = False

    def __repr__(self) -> str:
        return f"<MapRefresh, {'asking' if self._is_fetching else 'idle'}>"
