"""Bounds the memory of events that wait for watchers, across all calls of a node.

A call keeps its own queue, and tells its outbox which events are in it. Events count once, however many calls
hold them. A message is sent in chunks, so what the connections hold is bounded too. Large responses to reads
have a limit of their own (unsent.py), and never wait behind watchers.

Invariant: the node exceeds `bytes_max` only by the events of one pass of the event loop, and by one message
for each of its own feeds. To maintain this, slow calls first lose their queues, and then their streams.

See docs/internals/watches.md#memory-and-slow-clients.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from holdfast.errors import HoldfastError, Reason, error

from holdfast_node import limits
from holdfast_node.requests.call import Code, StatusError, Stream
from holdfast_node.requests.events import Divisible, Events
from holdfast_node.requests.turns import Turns
from holdfast_node.requests.unsent import STALLED_S

SMALL_BYTES: Final = 2 * limits.KIB
"""The size up to which a message is sent without waiting for a turn.

The limit on calls bounds their total size.
"""
CHUNK_BYTES_MIN: Final = 16 * limits.KIB
REFERENCE_BYTES: Final = 64
"""The memory that is charged for each reference to shared events."""
CHECK_S: Final = 0.5
RETRY_AFTER_MS: Final = 1000


class Outboxes:
    """The outboxes of a node, and their total memory.

    Attributes:
        share: The share of the usual limits that applies. It is below 1 while memory is short.
    """

    def __init__(self) -> None:
        self.bytes = 0
        self.share = 1.0
        self.busy: dict[Outbox, None] = {}  # The outboxes that are not empty.
        self.turns = Turns(lambda: self._chunks_bytes // CHUNK_BYTES_MIN, STALLED_S)
        self._is_checking = False

    @property
    def bytes_max(self) -> float:
        return limits.NODE_WATCH_BYTES_MAX * self.share

    @property
    def is_short(self) -> bool:
        return self.bytes > self.bytes_max / 2

    @property
    def _chunks_bytes(self) -> int:
        return int(limits.NODE_WATCH_CHUNKS_BYTES * self.share)

    @property
    def chunk_bytes(self) -> int:
        """The number of bytes that a call may pass to its connection at a time."""
        return max(CHUNK_BYTES_MIN, min(limits.WATCH_BATCH_BYTES, self._chunks_bytes // (len(self.busy) + 1)))

    def enter(self, outbox: Outbox) -> None:
        """Starts to track an outbox that is no longer empty."""
        self.busy[outbox] = None
        self._check_soon()

    def make_room(self) -> None:
        """Ends the calls of the slowest watchers if unsent events exceed their memory limit."""
        if self.bytes <= self.bytes_max:
            return
        slowest = sorted(self.busy, key=lambda each: (each.is_stalled, each.held_bytes), reverse=True)
        for end in (Outbox.give_up, Outbox.break_off):
            for outbox in slowest:
                if self.bytes <= self.bytes_max * 3 / 4:
                    return
                end(outbox)

    def _check_soon(self) -> None:
        if self.busy and not self._is_checking:
            self._is_checking = True
            asyncio.get_running_loop().call_later(CHECK_S, self._check)

    def _check(self) -> None:
        """Ends stalled calls that hold too much memory.

        It counts checks rather than seconds, so that no client is blamed for a pause of this process.
        """
        self._is_checking = False
        for outbox in list(self.busy):
            outbox.waited_checks += outbox.is_writing
            if outbox.is_stalled and (self.is_short or outbox.held_bytes > outbox.stalled_bytes_max):
                outbox.give_up()
                if self.is_short:
                    outbox.break_off()
        self.make_room()
        self._check_soon()


class Outbox:
    """Sends the events of one call, and accounts for their memory.

    `held_bytes` counts shared events at their full size.
    """

    __slots__ = (
        "_all", "_drop", "_private_bytes", "_sending", "_stream", "held_bytes", "is_writing",
        "stalled_bytes_max", "waited_checks",
    )  # fmt: skip

    def __init__(
        self,
        outboxes: Outboxes,
        stream: Stream,
        drop: Callable[[HoldfastError], None] | None = None,
        stalled_bytes_max: float = math.inf,
    ) -> None:
        """Creates an empty outbox for a stream.

        `drop` must release the call's queue, and tell the client why after the message in flight.
        `stalled_bytes_max` is the most that the outbox may hold while its client reads nothing, even if the
        node has capacity.
        """
        self._all = outboxes
        self._stream = stream
        self._drop = drop
        self.stalled_bytes_max = stalled_bytes_max
        self._sending: Sequence[Events] = ()
        self.held_bytes = self._private_bytes = self.waited_checks = 0
        self.is_writing = False

    @property
    def is_stalled(self) -> bool:
        return self.waited_checks * CHECK_S > STALLED_S

    def hold(self, events: Events) -> None:
        """Accounts for the memory of newly queued events. Afterwards call `Outboxes.make_room`."""
        if not events.holders:
            self._recount(events)
        events.holders += 1
        self._count(events.size_bytes, REFERENCE_BYTES)

    def release(self, events: Events) -> None:
        """Releases the memory accounted for events that have left the call's queue."""
        events.holders -= 1
        if not events.holders:
            self._all.bytes -= events.counted_bytes
            events.counted_bytes = 0
        self._count(-events.size_bytes, -REFERENCE_BYTES)

    def _recount(self, events: Events) -> None:
        self._all.bytes += events.memory_bytes - events.counted_bytes
        events.counted_bytes = events.memory_bytes

    def _count(self, shared_bytes: int, private_bytes: int) -> None:
        if not self.held_bytes:
            self._all.enter(self)
        self._all.bytes += private_bytes
        self.held_bytes += shared_bytes + private_bytes
        if not self.held_bytes:
            del self._all.busy[self]

    # ---- sending ----

    def send_now(self, data: bytes) -> bool:
        """Sends a response without events if that needs no waiting, and returns whether it did.

        It must not be called during a `send`.
        """
        stream = self._stream
        return len(data) <= SMALL_BYTES and isinstance(stream, Divisible) and stream.write_now(data)

    async def send(self, rest: bytes, events: Sequence[Events] = ()) -> None:
        """Sends one response, and releases its events. `rest` is the message without the events."""
        stream = self._stream
        self._sending, self._private_bytes = events, len(rest)
        self._count(0, len(rest))
        try:
            if isinstance(stream, Divisible) and (events or len(rest) > SMALL_BYTES):
                await self._send_chunks(stream, await stream.framed(rest, events))
            else:
                self.is_writing = True
                await stream.write(b"".join([rest, *map(Events.as_field, events)]) if events else rest)
        finally:
            self.is_writing, self.waited_checks = False, 0
            self._release_message()

    async def _send_chunks(self, stream: Divisible, parts: list[bytes]) -> None:
        for events in self._sending:
            self._recount(events)
        self._all.make_room()
        left = sum(map(len, parts))
        if left <= SMALL_BYTES:
            self.is_writing = True
            await stream.write_chunk(b"".join(parts), is_last=True)
            return
        turns, has_turn, chunks = self._all.turns, asyncio.Event(), self._chunks(parts)
        try:
            while left:
                turns.take(self, has_turn.set)
                await has_turn.wait()
                left -= len(chunk := next(chunks))
                self.is_writing = True
                await stream.write_chunk(chunk, is_last=not left)
                self.is_writing, self.waited_checks = False, 0
                del chunk
                has_turn.clear()
                turns.leave(self)
        finally:
            turns.leave(self)

    def _chunks(self, parts: list[bytes]) -> Iterator[bytes]:
        views = [memoryview(part) for part in reversed(parts) if part]
        while views:
            slices, bytes_left = [], self._all.chunk_bytes
            while views and bytes_left:
                view = views.pop()
                if len(view) > bytes_left:
                    views.append(view[bytes_left:])
                slices.append(view[:bytes_left])
                bytes_left -= len(slices[-1])
            yield b"".join(slices)

    def _release_message(self) -> None:
        for events in self._sending:
            self.release(events)
        if self._private_bytes:
            self._count(0, -self._private_bytes)
        self._sending, self._private_bytes = (), 0

    # ---- the end ----

    def give_up(self) -> None:
        """Drops the queue of a slow client."""
        if self._drop is not None:
            self._drop(self._too_slow())

    def break_off(self) -> None:
        """Ends the stream of a slow client, dropping even the message in flight."""
        if isinstance(self._stream, Divisible) and self.held_bytes:
            why = self._too_slow()
            self._release_message()
            self._stream.break_off(StatusError(Code.UNAVAILABLE, str(why), reason=why.reason))

    def _too_slow(self) -> HoldfastError:
        message = (
            f"the client reads its events too slowly: {self.held_bytes} bytes wait for it, and"
            f" {self._all.bytes} for all watchers of the node; watch again from the last point"
        )
        return error(Reason.BUSY, message, retry_after_ms=RETRY_AFTER_MS)

    def close(self) -> None:
        """Drops the reference to the call, which only the garbage collector could otherwise free."""
        self._drop = None
