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
"""The states of the replicas that have reported on some keys.

None stands for a replica that has not named its state.
"""
NOTHING_SEEN: Final[Seen] = frozenset()


class Events:
    """The encoded events of complete revisions. Each form in which they are sent is built only once.

    outbox.py uses `holders` and `counted_bytes` to account for their memory.

    Attributes:
        size_bytes: The memory of the events, excluding the derived forms.
        seen: The replica states that the events come from. It is set only for watchers that want tokens.
        json: The events as the items of a JSON array, built by web/connect.py.
        printer: The object that is building `json`.
        rewritten: What devices/fleet_watch.py sends in place of each event that it has converted so far.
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
        """Encodes a message with only the field `events`.

        That field has the same number in the responses of both kinds of watch.
        """
        if not self._field:
            self._field = RawWatchResponse(events=self.encoded).SerializeToString()
        return self._field

    @property
    def memory_bytes(self) -> int:
        return self.size_bytes + len(self._field) + len(self.json)


class Divisible:
    """A `Stream` to a client that can send a message in chunks."""

    __slots__ = ()

    async def framed(self, rest: bytes, events: Sequence[Events]) -> list[bytes]:
        """Returns the bytes to send for a response. `rest` is the message without these events."""
        raise NotImplementedError

    async def write_chunk(self, data: bytes, /, *, is_last: bool) -> None:
        """Sends the next chunk of a framed response, and waits until the connection accepts most of it."""
        raise NotImplementedError

    def write_now(self, data: bytes, /) -> bool:  # noqa: ARG002 - an interface
        """Sends a small response if nothing is queued. Returns False if the caller must use `write`."""
        return False

    def break_off(self, status: StatusError) -> None:
        """Ends the call immediately, even in the middle of a message, and cancels its handler."""
        raise NotImplementedError
