"""The metadata about a replica and its state that accompanies its results."""

from __future__ import annotations

from holdfast.token import TokenEntry
from msgspec import Struct

Span = tuple[bytes, bytes]


class Origin(Struct, frozen=True, gc=False):
    """The replica and state that some results come from, with the fields of holdfast.v1.Answers.

    Attributes:
        span, group: Identify the shard for the session token. The group is 0 if no state was read or written.
        age_ms: The age of the state, or None if it is unknown.
    """

    node: int
    leader: int = 0
    stamp_ms: int = 0
    span: Span = (b"", b"")
    group: int = 0
    applied_index: int = 0
    level: int = 0
    by_lease: bool = False
    age_ms: int | None = None

    @property
    def token_entry(self) -> TokenEntry:
        """The token entry that records what a session has seen after these results."""
        return TokenEntry(*self.span, self.group, self.applied_index)
