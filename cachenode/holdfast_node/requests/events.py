"""Events that many watchers share, and the streams that send them without a copy for each."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from holdfast.token import TokenEntry

from holdfast_node.requests.call import StatusError
from holdfast_node.v1.frame_pb2 import RawWatchResponse

EVENT_BYTES: Final = 48
"""The memory of an encoded event besides its content."""

Seen = frozenset[TokenEntry | None]
"""The states of the replicas that have told about some keys. None: one of release 0.4.0 has not named its."""
NOTHING_SEEN: Final[Seen] = frozenset()


class Events:
    """Encoded events of complete revisions. Each form in which they are sent is made once.

    Attributes:
        size_bytes: their memory, without the forms.
        seen: where they come from; only for watchers that want tokens.
        json, printer: the items of the JSON array, and what is making them: web/connect.py.
        rewritten: for each event so far, what devices/fleet_watch.py sends instead.
        holders, counted_bytes: see outbox.py.
    """

    __slots__ = (
        "_field",
        "counted_bytes",
        "encoded",
        "holders",
        "json",
        "printer",
        "rewritten",
        "seen",
        "size_bytes",
    )

    def __init__(self, encoded: list[bytes], seen: Seen = NOTHING_SEEN) -> None:
        self.encoded = encoded
        self.seen = seen
        self.size_bytes = sum(map(len, encoded)) + EVENT_BYTES * len(encoded)
        self._field = self.json = b""
        self.printer: Any = None
        self.rewritten: list[bytes] = []
        self.holders = self.counted_bytes = 0

    def as_field(self) -> bytes:
        """A message with only the field `events`. It has the same number in the responses of both watches."""
        if not self._field:
            self._field = RawWatchResponse(events=self.encoded).SerializeToString()
        return self._field

    @property
    def memory_bytes(self) -> int:
        return self.size_bytes + len(self._field) + len(self.json)


class Divisible:
    """A `Stream` to a client, which can send a message in pieces."""

    __slots__ = ()

    async def framed(self, rest: bytes, events: Sequence[Events]) -> list[bytes]:
        """The bytes that the client must get for a response. rest: the message without these events."""
        raise NotImplementedError

    async def write_piece(self, data: bytes, /, *, is_last: bool) -> None:
        """Sends the next of those bytes. Returns when the connection has taken most of them."""
        raise NotImplementedError

    def write_now(self, data: bytes, /) -> bool:  # noqa: ARG002 - an interface
        """Sends a small response if nothing waits before it. False: use `write`."""
        return False

    def break_off(self, status: StatusError) -> None:
        """Ends the call now, also in the middle of a message, and cancels its handler."""
        raise NotImplementedError
