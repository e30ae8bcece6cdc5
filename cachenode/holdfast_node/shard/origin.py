"""What a replica tells about itself and its state along with its results."""

from __future__ import annotations

from holdfast.token import TokenEntry
from msgspec import Struct

Span = tuple[bytes, bytes]


class Origin(Struct, frozen=True, gc=False):
    """The replica and the state that some results come from. The fields are those of holdfast.v1.Answers.

    Attributes:
        span, group: of the shard, for the session token. The group is 0 if no state was read or written.
        age_ms: None if it is not known.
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
        """What a session has seen after these results."""
        return TokenEntry(*self.span, self.group, self.applied_index)
