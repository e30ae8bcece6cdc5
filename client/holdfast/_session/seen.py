"""Tracks what a session has seen, which determines what its SESSION reads must see.

Invariant: every result is recorded here, with or without a token, before the program receives it.
"""

from __future__ import annotations

from collections.abc import Iterable

from holdfast._session.claims import UNKNOWN_GROUP, Claims, Span
from holdfast._shared.following import Origin
from holdfast._shared.protocol import wire
from holdfast.keys import KeyRange, namespace_span, position
from holdfast.token import ENTRIES_MAX, BadTokenError, Token, TokenEntry


def span_of(namespace: str, places: KeyRange) -> Span:
    """Converts a range within a namespace to the cluster-wide positions that session tokens use."""
    end = position(namespace, places.end) if places.end else namespace_span(namespace)[1]
    return Span(position(namespace, places.start), end)


class Seen:
    """The state that a session has seen: its own token, and claims for what that token does not cover.

    Attributes:
        token: The token built from the answers that the session itself has received.
        is_full: Whether an entry did not fit, in which case all SESSION reads must be LINEARIZABLE.
    """

    def __init__(self, token: Token) -> None:
        self.token = token
        self.claims = Claims()
        self.is_full = False

    @property
    def origin(self) -> Origin:
        """The cluster that the token belongs to."""
        return Origin(self.token.cluster_id, self.token.incarnation)

    def add(self, entry: TokenEntry) -> None:
        """Merges a response's token entry into the session's token, or sets `is_full` if that fails."""
        try:
            if not self.token.raise_to(entry):
                self.is_full = True
        except BadTokenError:
            self.is_full = True  # a defect of the node: later reads become stronger, never weaker

    def add_encoded(self, data: bytes, span: Span) -> None:
        """Merges the encoded token from a unary or streaming response into the session's token.

        If there is no usable token, it records a claim on `span`, the key range that the response covered.
        """
        try:
            token = wire.token_from_bytes(data)
            if token.entries and self.token.merge(token):
                return
        except BadTokenError:
            pass  # the token is from an incarnation that the session does not follow yet
        self.claims.add_unknown(span)

    def add_imported(self, other: Token) -> None:
        """Adds the token of another session. Raises BadTokenError if it is from another cluster."""
        self.token.merge(Token(other.cluster_id, incarnation=other.incarnation))
        for entry in other.entries:
            if len(self.claims) > 2 * ENTRIES_MAX:
                self.is_full = True
            elif not self.token.covers(Token(entries=(entry,))):
                self.claims.add(entry)

    def exported(self) -> Token | None:
        """Returns a session token to pass to another session, or None if there are too many entries."""
        if self.is_full:
            return None
        try:
            return self._token_of((*self.token.entries, *self.claims.imported()))
        except BadTokenError:
            return None

    def is_claimed(self, span: Span) -> bool:
        """Returns whether a read of this key range must see state that the session's own token lacks."""
        return bool(self.claims.within(span, self.token))

    def needs_leader(self, span: Span) -> bool:
        """Returns whether no token covers this key range, so that a SESSION read must be linearizable."""
        claimed = self.claims.within(span, self.token)
        return self.is_full or any(entry.group == UNKNOWN_GROUP for entry in claimed)

    def latest_group(self, span: Span) -> int:
        """Returns the newest Raft group that the session has seen or imported for this key range, or 0."""
        entries = (*self.token.overlapping(*span), *self.claims.within(span, self.token))
        return max((entry.group for entry in entries if entry.group != UNKNOWN_GROUP), default=0)

    def token_for(self, spans: Iterable[Span]) -> Token:
        """Returns the session token to send with SESSION reads of these key ranges."""
        entries: list[TokenEntry] = []
        for span in spans:
            entries += self.token.overlapping(*span)
            if self.claims:
                entries += (e for e in self.claims.within(span, self.token) if e.group != UNKNOWN_GROUP)
        try:
            return self._token_of(entries)
        except BadTokenError:  # too many entries, so use one that is at least as strict as all of them
            self.is_full = True
            group, index = max((entry.group, entry.index) for entry in entries)
            start, end = min(entry.start for entry in entries), max(entry.end for entry in entries)
            return self._token_of([TokenEntry(start, end, group, index)])

    def _token_of(self, entries: Iterable[TokenEntry]) -> Token:
        return Token(self.token.cluster_id, sorted(entries), self.token.incarnation)
