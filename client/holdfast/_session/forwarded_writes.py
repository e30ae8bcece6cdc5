"""Keeps the order of a key's writes while a node forwards them.

Forwarded frames have no order, and a write that goes straight to the leader would overtake them. So the
forwarded writes of a key take turns. A turn has those that queue at one stream before the first of them is
sent. Later writes of the key, on whichever route, wait until all of the turn have their outcome.

A node orders the writes of a device only within a frame, even at the leader. Each of them has its own turn.

Invariant: a write waits only for earlier ones, as in `retry_queue.py`. So the two cannot block each other.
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

    def has_room_for(self, call: Call) -> bool:
        """Whether the call would follow the others in the same queue."""
        if type(self.first) is DeviceCall:
            return False
        is_queued = self.first.frame is None and not self.first.done()
        return is_queued and call.is_forwarded and call.node == self.node and not self.waiting


class ForwardedWrites:
    """The turns of one session. `send` receives the writes that have waited, ordered by sequence."""

    def __init__(self, send: Callable[[list[Call]], None]) -> None:
        self.turns: dict[tuple[str, bytes], _Turn] = {}  # by namespace and key
        self._send = send

    def may_send(self, call: Call) -> bool:
        """Takes a write of one key whose route is chosen. False: it waits, and is given to `send` later."""
        name = call.namespace, call.key
        turn = self.turns.get(name)
        if turn is None:
            if not call.is_forwarded and type(call) is not DeviceCall:
                return True
            turn = self.turns[name] = _Turn(call)
        elif call.sequence > turn.last_sequence and not turn.has_room_for(call):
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
