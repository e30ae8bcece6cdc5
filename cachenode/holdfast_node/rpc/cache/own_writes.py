"""Remembers what a stream has written, so that its SESSION reads see those writes.

The token of a frame cannot cover the writes that were still unanswered when the frame was sent.
"""

from __future__ import annotations

from holdfast.token import Token, TokenEntry


class OwnWrites:
    """The session token of the successful writes of one stream."""

    def __init__(self) -> None:
        self._token = Token()
        self._is_complete = True

    def add(self, entry: TokenEntry) -> None:
        """Records the shard and the log index of a write."""
        self._is_complete &= self._token.raise_to(entry)

    def are_covered_by(self, token: Token, start: bytes, end: bytes) -> bool:
        """Returns whether a read of the positions [start, end) with this token sees all the writes."""
        relevant = [
            entry._replace(start=max(start, entry.start), end=min(end, entry.end))
            for entry in self._token.overlapping(start, end)
        ]
        return self._is_complete and (not relevant or token.covers(Token(entries=relevant)))
