"""What a session must not fall behind, although no answer has put it into the session's token.

    an imported entry            may be false, so it is kept apart. SESSION reads send it too.
    a range seen without token   from a node of release 0.4.0, or a unary call. SESSION reads of it are
                                 LINEARIZABLE.

A claim ends when the session's token covers it, or when a linearizable read of its range has succeeded that
was sent after the claim was made. That read has seen all that the claim can stand for. So a false claim costs
one slow read.

Pure. Ranges are of positions, as in `token.py`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from holdfast.token import Token, TokenEntry

UNKNOWN_GROUP: Final = 1 << 64
"""In the entry of a range that was seen without a token. No real group is as late."""


class Span(NamedTuple):
    """The positions [start, end)."""

    start: bytes
    end: bytes


class _Claim(NamedTuple):
    entry: TokenEntry
    number: int


class Claims:
    """The claims of one session.

    Attributes:
        count: how many were ever made. A read notes it when it is sent.
    """

    def __init__(self) -> None:
        self.count = 0
        # By range and group: the claim with the highest index, and perhaps a later one with a lower index.
        # If these two were one, a false index would live for as long as true ones keep coming.
        self._claims: dict[tuple[bytes, bytes, int], list[_Claim]] = {}

    def __len__(self) -> int:
        return len(self._claims)

    def add(self, entry: TokenEntry) -> None:
        """Claims an entry of another session's token."""
        self.count += 1
        self._keep(_Claim(entry, self.count))

    def add_unknown(self, span: Span) -> None:
        """Claims that the session has seen some state of these positions."""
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
        """The claims on these positions, cut to them. Drops those that the session's token covers by now."""
        found = []
        for name in self._overlapping(span):
            entry = self._claims[name][0].entry
            if seen.covers(Token(entries=(entry,))):
                del self._claims[name]
            else:
                found.append(entry._replace(start=max(entry.start, span.start), end=min(entry.end, span.end)))
        return found

    def imported(self) -> Iterator[TokenEntry]:
        """The claims that a token can express."""
        entries = (claims[0].entry for claims in self._claims.values())
        return (entry for entry in entries if entry.group != UNKNOWN_GROUP)

    def settle(self, span: Span, count: int) -> None:
        """A linearizable read of this range has succeeded. count: the attribute when it was sent."""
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
