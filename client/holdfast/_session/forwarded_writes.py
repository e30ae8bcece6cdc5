"""Keeps the writes to a key in order while a node forwards them.

Forwarded frames are unordered, and a write that goes straight to the leader would overtake them. The
forwarded writes to a key therefore take turns. A turn consists of the writes that are queued on one stream
before the first of them is sent. Later writes to the key, whatever their route, wait until every write in the
turn has an outcome.

A node orders the writes to a device only within a frame, even on the leader, so each of these writes has its
own turn.

Invariant: a write waits only for earlier writes, as in `retry_queue.py`, so the two cannot deadlock.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from operator import attrgetter

from holdfast._session.call import Call
from holdfast._session.device_call import DeviceCall


class _Turn:
    """The writes of one key that are being forwarded, and those that wait for them."""

    __slots__ = ("first", "last_sequence", "node", "unfinished", "waiting")

    def __init__(self, first: Call) -> None:
        self.first = first
        self.node = first.node
        self.last_sequence = first.sequence
        self.unfinished: set[Call] = set()
        self.waiting: list[Call] = []

    def accepts(self, call: Call) -> bool:
        """Returns whether the write can be sent with this batch of forwarded writes instead of waiting."""
        if type(self.first) is DeviceCall:
            return False
        is_queued = self.first.frame is None and not self.first.done()
        return is_queued and call.is_forwarded and call.node == self.node and not self.waiting


class ForwardedWrites:
    """Makes the forwarded writes to each key wait for earlier ones, so that they stay in order.

    `send` receives the writes that have waited, ordered by sequence.
    """

    def __init__(self, send: Callable[[list[Call]], None]) -> None:
        self.turns: dict[tuple[str, bytes], _Turn] = {}  # by namespace and key
        self._send = send

    def may_send(self, call: Call) -> bool:
        """Registers a routed single-key write, and returns whether it can be sent now.

        Otherwise the write waits for its turn, and is passed to `send` later.
        """
        name = call.namespace, call.key
        turn = self.turns.get(name)
        if turn is None:
            if not call.is_forwarded and type(call) is not DeviceCall:
                return True
            turn = self.turns[name] = _Turn(call)
        elif call.sequence > turn.last_sequence and not turn.accepts(call):
            turn.waiting.append(call)
            return False
        if call not in turn.unfinished:
            turn.unfinished.add(call)
            turn.last_sequence = max(turn.last_sequence, call.sequence)
            call.add_done_callback(partial(self._finish, call))
        return True

    def _finish(self, call: Call, _: object) -> None:
        name = call.namespace, call.key
        turn = self.turns[name]
        turn.unfinished.remove(call)
        if not turn.unfinished:
            del self.turns[name]
            self._send(sorted(turn.waiting, key=attrgetter("sequence")))
