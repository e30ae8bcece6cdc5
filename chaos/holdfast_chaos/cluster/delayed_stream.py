"""One direction of a proxied connection, which queues chunks until its link delivers them.

Chunks keep their order, and the end of the connection is queued as the last chunk. The queue is bounded:
above the limit, the stream stops reading from its sender.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from typing import Final

from holdfast_chaos.cluster.links import Link

HELD_BYTES_MAX: Final = 4 << 20


class DelayedStream:
    """Forwards one direction of a proxied connection, subject to its link's cuts and delays.

    Attributes:
        source, target: The transports of both sides, once they are connected.
        is_deaf: Whether the stream silently discards the data that it receives.
    """

    def __init__(self, link: Link, rng: random.Random) -> None:
        self._link = link
        self._rng = rng
        self._loop = asyncio.get_running_loop()
        self._chunks: deque[tuple[float, bytes]] = deque()
        self._waiting_bytes = 0
        self._timer: asyncio.TimerHandle | None = None
        self._is_paused = False
        self.source: asyncio.Transport | None = None
        self.target: asyncio.Transport | None = None
        self.is_deaf = False
        link.waiting.add(self.move)

    def push(self, data: bytes) -> None:
        """Accepts data from the sender. Empty data means that the sender has closed its side."""
        if self.is_deaf:
            return
        link = self._link
        if not self._chunks and link.is_plain and self.target is not None and data:
            if not self.target.is_closing():
                link.passed += len(data)
                self.target.write(data)
            return
        if link.is_cut:
            link.held += len(data)
        due = self._loop.time() + link.late_s(len(data), self._rng)
        last = self._chunks[-1][0] if self._chunks else 0.0
        self._chunks.append((max(due, last), data))
        self._waiting_bytes += len(data)
        if self._waiting_bytes > HELD_BYTES_MAX and self.source is not None and not self._is_paused:
            self._is_paused = True
            self.source.pause_reading()
        self.move()

    def move(self) -> None:
        """Delivers all data that is due."""
        if self.target is None or self._link.is_cut:
            return
        if self.target.is_closing():  # the connection learns of this by itself
            self._chunks.clear()
            self._waiting_bytes = 0
            self.is_deaf = True
            return
        now = self._loop.time()
        while self._chunks:
            due, data = self._chunks[0]
            if due > now and not self._link.is_plain:
                if self._timer is None:
                    self._timer = self._loop.call_at(due, self._due)
                return
            self._chunks.popleft()
            if not data:
                self.is_deaf = True
                self.target.close()
                return
            self._waiting_bytes -= len(data)
            self._link.passed += len(data)
            if not self.target.is_closing():
                self.target.write(data)
        if self._is_paused and self.source is not None and not self.source.is_closing():
            self._is_paused = False
            self.source.resume_reading()

    def _due(self) -> None:
        self._timer = None
        self.move()

    def close(self) -> None:
        """Drops the data that is still waiting."""
        self._link.waiting.discard(self.move)
        self._chunks.clear()
        if self._timer is not None:
            self._timer.cancel()

    def __repr__(self) -> str:
        return f"<DelayedStream over {self._link}, {self._waiting_bytes} bytes wait>"
