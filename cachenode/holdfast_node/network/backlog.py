"""The input that has accumulated on one connection during a pause of the node.

The end of a backlog may cancel a request at its start, so the connection's requests do not start until the
whole backlog has been read. If it has filled the receive buffer, more of it waits in the sender's kernel, and
it lasts until the socket falls silent.

Input carries a *mark*: the total seconds for which the node had paused before the input arrived (see
pauses.py).
"""

from __future__ import annotations

import asyncio
import math
import socket
from collections.abc import Callable
from typing import Final

from holdfast_raft.platform import operating_system

from holdfast_node import limits
from holdfast_node.network.pacer import Pacer

HUNG_UP: Final = -math.inf
"""The mark of input whose sender has hung up during a pause. No timeout is long enough for it."""
FULL_BYTES: Final = 32 * limits.KIB
"""The amount of unread input that may have filled the receive buffer.

The buffer also counts the overhead of packets.
"""
SILENCE_S: Final = 0.05
CHECKS_MAX: Final = 10
"""A sender that never falls silent holds up its requests for only this many intervals of SILENCE_S."""


class Backlog:
    """Tracks the input that arrived during a pause of the node, and defers work until it is read.

    Attributes:
        mark: The mark of the input that is being handled.
        is_unread: Whether part of the backlog may still be unread.
    """

    __slots__ = (
        "_checks", "_has_read", "_held", "_left_bytes", "_pacer", "_socket", "_timer", "_waits_for_silence",
        "is_unread", "mark",
    )  # fmt: skip

    def __init__(self, accepted: socket.socket, pacer: Pacer) -> None:
        self.mark = 0.0
        self.is_unread = self._has_read = self._waits_for_silence = False
        self._socket = accepted
        self._pacer = pacer
        self._left_bytes = self._checks = 0
        self._held: list[Callable[[], None]] = []
        self._timer: asyncio.TimerHandle | None = None

    def begin(self, mark: float, buffered_bytes: int) -> None:
        """Starts a backlog with the input that is waiting after a pause of the node.

        `mark` is the node's total pause time before this pause. `buffered_bytes` counts the input that has
        been read but not yet handled.
        """
        is_marked = self.is_unread or self._left_bytes or buffered_bytes
        self._left_bytes = buffered_bytes + operating_system.unread_bytes(self._socket)
        has_hung_up = operating_system.is_closed_by_peer(self._socket)
        if has_hung_up:
            self.mark = HUNG_UP
        elif not self._left_bytes:
            return
        elif not is_marked:
            self.mark = mark
        self.is_unread, self._checks = True, 0
        self._waits_for_silence |= has_hung_up or self._left_bytes >= FULL_BYTES
        self._check_later()

    def mark_next_input(self, mark: float) -> None:
        """Sets the pause mark (see pauses.py) for the next input, unless it belongs to the backlog."""
        if not (self.is_unread or self._left_bytes):
            self.mark = mark

    def consume(self, size_bytes: int) -> None:
        """Deducts input that is about to be handled from the backlog. Call `end_if_read` afterwards."""
        if self._left_bytes:
            self._left_bytes = max(0, self._left_bytes - size_bytes)
        self._has_read = True

    def end_if_read(self) -> None:
        """Ends a backlog that was completely in the receive buffer, once it has been handled."""
        if self.is_unread and not (self._left_bytes or self._waits_for_silence):
            self.end()

    def has_input(self) -> bool:
        """Returns whether the socket has unread data or has been closed by the peer."""
        has_data = operating_system.unread_bytes(self._socket) > 0
        return has_data or operating_system.is_closed_by_peer(self._socket)

    def hold(self, work: Callable[[], None]) -> None:
        """Runs `work` once the backlog has been read. Call it while `is_unread` is true."""
        self._held.append(work)

    async def wait(self) -> None:
        """Waits until the backlog has been read."""
        if self.is_unread:
            is_read = asyncio.Event()
            self.hold(is_read.set)
            await is_read.wait()

    def _check_later(self) -> None:
        self._stop_timer()
        self._has_read = False
        self._timer = asyncio.get_running_loop().call_later(SILENCE_S, self._check)

    def _check(self) -> None:
        self._checks += 1
        if self._checks < CHECKS_MAX and (self._has_read or self._left_bytes or self.has_input()):
            self._check_later()
        else:
            self.end()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def end(self) -> None:
        """Ends the backlog, and schedules the work that was held back."""
        self.is_unread = self._waits_for_silence = False
        for work in self._held:
            self._pacer.defer(work)
        self.close()

    def close(self) -> None:
        """Stops the timer, and discards the work that was waiting for the backlog to be read."""
        self._stop_timer()
        self._held = []
