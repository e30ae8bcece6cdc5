"""Limits the memory of responses that are encoded but not yet sent, over all calls of a node.

A stream sends one response at a time. Small responses need no permission, so callers of small values never
wait for readers of large ones. For a larger response the stream reserves memory here, or waits in a queue.
Waiting costs no memory, because values are copied from the state only when the response is built
(shard/reads.py).

Invariants:
- The limit is exceeded by at most one response.
- Streams are served in the order of their requests, one response each, so no reader starves another.

A client that has stopped reading would hold its memory for ever; gRPC's server can neither withdraw a
response nor end the call. While others wait, such clients no longer count, up to the same limit once more.

Some writes return values: the previous one, or what a transaction has read. These are produced when the write
is applied, so memory for them is reserved before the write is proposed.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Hashable

from holdfast.errors import HoldfastError, Reason, error

from holdfast_node import limits

# A client that has not read a response for this long counts as stalled. Waiting reads have 5 s by default.
STALLED_S = 3.0
# Refused callers retry after a random time in this range.
RETRY_MS_MIN = 100
RETRY_MS_MAX = 1000


class Ticket:
    """A position in the queue for response memory.

    `wake` is called when memory is available. The holder must then use the memory or call `leave`.
    """

    __slots__ = ("granted", "wake")

    def __init__(self, wake: Callable[[], None]) -> None:
        self.wake = wake
        self.granted = False


class Unsent:
    """Accounts for the memory of a node's unsent responses, and queues the streams that need more."""

    __slots__ = (
        "_granted",
        "_held",
        "_stalled",
        "_tickets",
        "bytes",
        "bytes_max",
        "set_aside",
        "stalled_bytes",
    )

    def __init__(self, bytes_max: int = limits.NODE_UNSENT_BYTES_MAX) -> None:
        self.bytes = 0
        self.bytes_max = bytes_max
        self.set_aside = 0
        self._granted = 0
        self._tickets: deque[Ticket] = deque()
        # Responses being sent, by stream: size and start time, oldest first.
        self._held: dict[Hashable, tuple[int, float]] = {}
        # Responses to stalled clients.
        self.stalled_bytes = 0
        self._stalled: dict[Hashable, int] = {}

    @property
    def has_capacity(self) -> bool:
        """Whether a large response may be built now, without waiting in the queue."""
        return not self._tickets and self._is_open()

    @property
    def waiting(self) -> int:
        """The number of streams that are waiting for memory."""
        return len(self._tickets)

    def _is_open(self) -> bool:
        return self.bytes + self._granted * limits.RESPONSE_BYTES < self.bytes_max

    def hold(self, holder: Hashable, size_bytes: int, now: float) -> None:
        """Accounts for the memory of a response that `holder` has begun to send."""
        self.bytes += size_bytes
        self._held[holder] = (size_bytes, now)

    def release(self, holder: Hashable) -> None:
        """Releases a response that has been sent or abandoned. Idempotent."""
        self.stalled_bytes -= self._stalled.pop(holder, 0)
        held = self._held.pop(holder, None)
        if held is not None:
            self.bytes -= held[0]
            self._grant()

    def queue(self, wake: Callable[[], None]) -> Ticket:
        """Joins the queue of streams that wait for response memory, and returns the ticket."""
        ticket = Ticket(wake)
        self._tickets.append(ticket)
        self._grant()
        return ticket

    def leave(self, ticket: Ticket) -> None:
        """Removes a ticket from the queue for memory, or gives back the memory granted to it."""
        if ticket.granted:
            self._granted -= 1
        elif ticket in self._tickets:
            self._tickets.remove(ticket)
        self._grant()

    def set_aside_for(self, size_bytes: int) -> bool:
        """Reserves memory for the values that a write will return. Returns False if there is not enough."""
        if self.set_aside + size_bytes > limits.NODE_WRITES_ANSWER_BYTES_MAX:
            return False
        self.set_aside += size_bytes
        return True

    @property
    def has_room_aside(self) -> bool:
        """Whether a write may begin whose result is counted only once its size is known."""
        return self.set_aside < limits.NODE_WRITES_ANSWER_BYTES_MAX

    def settle(self, size_bytes: int) -> None:
        """Releases a reservation made by `set_aside_for`, once the values are encoded or dropped."""
        self.set_aside -= size_bytes

    def refusal(self) -> HoldfastError:
        """Returns the error for a reader that has waited in the queue for too long."""
        message = (
            f"the node is sending {self.bytes} bytes to other readers; retry, or request fewer large values"
        )
        # Random, so that callers refused together do not retry together.
        return error(Reason.BUSY, message, retry_after_ms=random.randrange(RETRY_MS_MIN, RETRY_MS_MAX))

    def skip_stalled(self, now: float) -> None:
        """Stops counting clients that have stalled, so that waiting streams can continue."""
        while self._tickets and self._held:
            holder, (size_bytes, since) = next(iter(self._held.items()))
            if now - since < STALLED_S or self.stalled_bytes + size_bytes > self.bytes_max:
                return
            del self._held[holder]
            self._stalled[holder] = size_bytes
            self.stalled_bytes += size_bytes
            self.bytes -= size_bytes
            self._grant()

    def _grant(self) -> None:
        while self._tickets and self._is_open():
            ticket = self._tickets.popleft()
            ticket.granted = True
            self._granted += 1
            ticket.wake()
