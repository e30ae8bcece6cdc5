"""Tracks claims: state that a session must not fall behind, but that is not in its own token.

There are two kinds of claim:

- An entry imported from another token may be false, so it is kept separately. SESSION reads send it along
  with the session's token.
- A range may have been seen without a token, as in a unary call. SESSION reads of that range become
  LINEARIZABLE.

A claim ends when the session's token covers it, or when a linearizable read of its range, sent after the
claim was made, succeeds. Such a read has seen everything that the claim can stand for, so a false claim costs
only one slow read.

This module does no I/O. Its ranges consist of positions, as in `token.py`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from holdfast.token import Token, TokenEntry

UNKNOWN_GROUP: Final = 1 << 64
"""The group id for a range that was seen without a token. It is higher than any real id."""


class Span(NamedTuple):
    """A half-open key range [start, end), in the cluster-wide positions that session tokens use."""

    start: bytes
    end: bytes


class _Claim(NamedTuple):
    entry: TokenEntry
    number: int


class Claims:
    """Tracks the state that a session's reads must see but that its own token does not cover.

    Attributes:
        count: The number of claims ever made. A read records it when it is sent.
    """

    def __init__(self) -> None:
        self.count = 0
        # For each range and group, this holds the claim with the highest index, and possibly a later claim
        # with a lower index. If the two were merged, a false index would survive for as long as true ones
        # kept coming.
        self._claims: dict[tuple[bytes, bytes, int], list[_Claim]] = {}

    def __len__(self) -> int:
        return len(self._claims)

    def add(self, entry: TokenEntry) -> None:
        """Records an entry of another session's token as a claim, which later SESSION reads must satisfy."""
        self.count += 1
        self._keep(_Claim(entry, self.count))

    def add_unknown(self, span: Span) -> None:
        """Records that the session has read this key range without receiving a session token for it."""
        self.add(TokenEntry(*span, UNKNOWN_GROUP, 0))

    def _keep(self, claim: _Claim) -> None:
        entry = claim.entry
        name = entry.start, entry.end, entry.group
        alike = sorted([*self._claims.get(name, ()), claim], key=lambda each: (each.entry.index, each.number))
        highest = alike.pop()
        later = [each for each in alike if each.number > highest.number]
        self._claims[name] = [highest]
        if later:
            self._claims[name].append(_Claim(later[-1].entry, max(each.number for each in later)))

    def _overlapping(self, span: Span) -> list[tuple[bytes, bytes, int]]:
        return [name for name in self._claims if name[0] < span.end and span.start < name[1]]

    def within(self, span: Span, seen: Token) -> list[TokenEntry]:
        """Returns the claims that overlap `span`, clipped to it.

        Claims that the token `seen` already covers are dropped.
        """
        clipped = []
        for name in self._overlapping(span):
            entry = self._claims[name][0].entry
            if seen.covers(Token(entries=(entry,))):
                del self._claims[name]
            else:
                clipped.append(
                    entry._replace(start=max(entry.start, span.start), end=min(entry.end, span.end))
                )
        return clipped

    def imported(self) -> Iterator[TokenEntry]:
        """Returns the entries imported from other sessions' tokens. A token can express no other claims."""
        entries = (claims[0].entry for claims in self._claims.values())
        return (entry for entry in entries if entry.group != UNKNOWN_GROUP)

    def settle(self, span: Span, count: int) -> None:
        """Drops the claims on `span` that a successful linearizable read has made unnecessary.

        `count` is the value of `Claims.count` when the read was sent. Later claims are kept.
        """
        for name in self._overlapping(span):
            for claim in self._claims.pop(name):
                entry = claim.entry
                if claim.number > count:
                    self._keep(claim)
                    continue
                if entry.start < span.start:
                    self._keep(claim._replace(entry=entry._replace(end=span.start)))
                if entry.end > span.end:
                    self._keep(claim._replace(entry=entry._replace(start=span.end)))
