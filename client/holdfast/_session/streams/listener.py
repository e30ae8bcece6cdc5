"""The events that a stream reports to its session."""

from __future__ import annotations

from typing import Any, Protocol, TypeVar

from holdfast._session.call import Call, HedgedRead
from holdfast.errors import HoldfastError
from holdfast.types import Served

Stream_contra = TypeVar("Stream_contra", contravariant=True)


class StreamListener(Protocol[Stream_contra]):
    """Receives the events of a stream: the session. All methods run on the event loop and do not block."""

    def on_welcome(self, stream: Stream_contra, welcome: Any) -> None:
        """The node has sent its first message. An exception rejects the node."""

    def on_stored(self, stored: Any) -> None:
        """The node has told which prefixes consumers store now."""

    def on_answers(self, stream: Stream_contra, answers: Any) -> Served:
        """The node has sent answers of one group, with the token, the group's time and its leader."""

    def on_failure(self, call: Call | HedgedRead, stream: Stream_contra, failure: HoldfastError) -> None:
        """The node has answered an operation with an error."""

    def on_rows(self, answered: int, left: list[Call | HedgedRead]) -> None:
        """The node has answered columns. The calls that are left had no effect, and must be sent alone."""

    def next_sequence(self) -> int:
        """A sequence for columns."""

    def on_response_end(self) -> None:
        """All answers of a message have been handled."""

    def on_unresponsive(self, stream: Stream_contra, reads: list[Call]) -> list[Call]:
        """The node owes answers and sends none. Returns the reads that are now sent to other nodes too."""

    def on_responsive(self, stream: Stream_contra) -> None:
        """An unresponsive node sends answers again."""

    def on_slow_welcome(self, stream: Stream_contra, unsent: list[Call]) -> None:
        """The node has not sent its welcome for a while. These calls are not sent to it."""

    def on_goodbye(self, stream: Stream_contra, unsent: list[Call]) -> None:
        """The node is shutting down. Nothing more may be sent to it, but answers still arrive."""

    def on_end(
        self, stream: Stream_contra, why: str, sent: list[Call | HedgedRead], unsent: list[Call]
    ) -> None:
        """The stream has ended."""

    def frame_header(self, with_token: bool) -> tuple[bytes, int]:
        """The session's token (empty unless requested) and answered_below, for the next frame."""
