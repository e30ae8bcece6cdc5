"""Bounds the memory that clients can fill, over all connections of a node."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from holdfast_node import limits

STALE_S: Final = 3.0
"""A request that has been incomplete for this long may be evicted to make room for newer ones."""


class Holder(Protocol):
    """A call or connection with buffered bytes."""

    held_bytes: int

    def evict(self) -> None:
        """Ends the call or connection, which releases its bytes."""


class Received:
    """The memory budget for requests that are incomplete, unread or being served."""

    def __init__(self, now: Callable[[], float]) -> None:
        self.bytes = 0
        self.share = 1.0  # the fraction of the limit that applies; lower while memory is short
        self._now = now
        self._since: dict[Holder, float] = {}  # evictable holders, oldest first

    def hold(self, holder: Holder, size_bytes: int) -> bool:
        """Records the request bytes that a call or connection buffers, evicting stale ones if needed.

        Returns False if the bytes do not fit, in which case the holder must end.
        """
        grows = size_bytes > holder.held_bytes
        if not size_bytes:
            self._since.pop(holder, None)
        elif not holder.held_bytes:
            self._since[holder] = self._now()
        self.bytes += size_bytes - holder.held_bytes
        holder.held_bytes = size_bytes
        reserve = limits.NODE_RECEIVED_BYTES_RESERVE if size_bytes <= limits.SMALL_REQUEST_BYTES else 0
        while grows and self.bytes > limits.NODE_RECEIVED_BYTES_MAX * self.share + reserve:
            oldest, since = next(iter(self._since.items()), (holder, 0.0))
            if oldest is holder or self._now() - since < STALE_S:
                return False
            self.hold(oldest, 0)
            oldest.evict()
        return True

    def renew(self, holder: Holder) -> None:
        """Resets the holder's age after a complete message, so that it does not count as stale."""
        if self._since.pop(holder, None) is not None:
            self._since[holder] = self._now()

    def protect(self, holder: Holder) -> None:
        """Exempts a call or connection from eviction, because its request is being served."""
        self._since.pop(holder, None)


class UnreadResponses:
    """The memory budget for responses that clients have not read yet.

    Large responses have already waited for capacity (requests/unsent.py). It is too late to refuse many small
    ones, so the connection that holds the most is closed.
    """

    def __init__(self) -> None:
        self.bytes = 0
        self.share = 1.0  # as in Received
        self._holders: dict[Holder, None] = {}

    def hold(self, holder: Holder, size_bytes: int) -> None:
        """Records a connection's unread response bytes, and evicts the largest while over the limit."""
        self.bytes += size_bytes - holder.held_bytes
        holder.held_bytes = size_bytes
        if not size_bytes:
            self._holders.pop(holder, None)
            return
        self._holders[holder] = None
        while self.bytes > limits.NODE_UNREAD_BYTES_MAX * self.share:
            largest = max(self._holders, key=lambda each: each.held_bytes)
            self.hold(largest, 0)
            largest.evict()
