"""Session tokens: what a session has seen, so that later reads do not go back in time.

Invariant: entries are ordered by start and do not overlap. Each position has the greatest (group, index) ever
merged there. Nothing is lost by this, because group ids only grow over the life of a key: a session that has
seen a later group has seen everything of the earlier ones.

A token has at most `ENTRIES_MAX` entries. If there is no room, `raise_to` changes nothing and returns False.
The session must then read LINEARIZABLE instead of SESSION, which is stronger.

The encoding is in `_shared/protocol/wire.py`; `_session/router.py` chooses the replica to ask.
See docs/internals/clients.md#the-token.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from enum import Enum
from typing import NamedTuple

__all__ = [
    "ENTRIES_MAX",
    "FIRST_INCARNATION",
    "BadTokenError",
    "Standing",
    "Token",
    "TokenEntry",
    "other_origin",
]

ENTRIES_MAX = 1024  # a frame carries the token; 1024 entries of two short keys are about 64 KiB

FIRST_INCARNATION = 1
"""The incarnation of a cluster that was created without one. Upgrades keep it, so its tokens stay valid."""


class BadTokenError(ValueError):
    """A token has too many entries, has an invalid entry, or belongs to another cluster."""


class TokenEntry(NamedTuple):
    """A record that the session has seen `group`'s log up to `index` for the positions [start, end)."""

    start: bytes
    end: bytes
    group: int
    index: int  # type: ignore[assignment]  # hides tuple.index, which is of no use for an entry


class Standing(Enum):
    """Whether a replica has everything that a token requires."""

    SATISFIED = "satisfied"
    BEHIND = "behind"  # wait until the replica has applied the index, or ask another one
    SUPERSEDED = "superseded"  # a later group serves the key: answer WRONG_SHARD, never a value


def other_origin(cluster_id: str, incarnation: int, own_id: str, own_incarnation: int) -> str:
    """Describes the origin of a foreign token or watch point, or returns "" if it is from this cluster.

    An empty id or a zero incarnation is unknown, and matches anything.
    """
    if cluster_id and own_id and cluster_id != own_id:
        return f"cluster {cluster_id[:80]!r}, this is {own_id!r}"
    if incarnation and own_incarnation and incarnation != own_incarnation:
        return f"incarnation {incarnation} of the cluster, which was created again as {own_incarnation}"
    return ""


class Token:
    """The log positions that a session has seen. Entries are added or advanced, but never removed."""

    __slots__ = ("_ends", "_entries", "_starts", "cluster_id", "incarnation")

    def __init__(
        self, cluster_id: str = "", entries: Iterable[TokenEntry] = (), incarnation: int = 0
    ) -> None:
        """Builds a token. Raises `BadTokenError` for an invalid entry or more than `ENTRIES_MAX` entries."""
        self.cluster_id = cluster_id
        self.incarnation = incarnation
        self._entries: list[TokenEntry] = []
        self._starts: list[bytes] = []
        self._ends: list[bytes] = []
        for entry in entries:
            if not self.raise_to(entry):
                raise BadTokenError(f"a token holds at most {ENTRIES_MAX} entries")

    @property
    def entries(self) -> tuple[TokenEntry, ...]:
        """The entries, ordered by start and not overlapping."""
        return tuple(self._entries)

    def raise_to(self, entry: TokenEntry) -> bool:
        """Advances the token to the entry's log position for its key range.

        If the token is full, it changes nothing and returns False.

        Raises:
            BadTokenError: The entry's range is empty, or its group or index is invalid.
        """
        at = bisect_left(self._starts, entry[0])
        if at < len(self._entries):  # the usual case: the same shard again
            known = self._entries[at]
            if known[0] == entry[0] and known[1] == entry[1] and known[2] == entry[2]:
                if entry[3] > known[3]:
                    self._entries[at] = entry
                return True
        elif self._follows_all(entry):  # when decoding a token, splicing would take quadratic time
            self._entries.append(entry)
            self._starts.append(entry[0])
            self._ends.append(entry[1])
            return True
        return self._splice(entry)

    def _follows_all(self, entry: TokenEntry) -> bool:
        """Returns whether the entry can simply be appended to the token.

        It must be valid, fit within the size limit, come after all other entries, and not be mergeable with
        the last one.
        """
        start, end, group, index = entry
        if not (start < end and group > 0 and index >= 0 and 0 < len(self._entries) < ENTRIES_MAX):
            return False
        return self._ends[-1] <= start and self._entries[-1][2] != group

    def merge(self, other: Token) -> bool:
        """Adds all entries of `other`. If they do not all fit, it changes nothing and returns False.

        Raises:
            BadTokenError: The tokens belong to different clusters or incarnations.
        """
        if origin := other_origin(other.cluster_id, other.incarnation, self.cluster_id, self.incarnation):
            raise BadTokenError(f"the token is from {origin}")
        before = list(self._entries)
        for entry in other._entries:
            if not self.raise_to(entry):
                self._replace(before)
                return False
        self.cluster_id = self.cluster_id or other.cluster_id
        self.incarnation = self.incarnation or other.incarnation
        return True

    def covers(self, other: Token) -> bool:
        """Returns whether this token includes everything that `other` has seen."""
        return all(_covered(entry, self.overlapping(entry.start, entry.end)) for entry in other._entries)

    def standing(self, position: bytes, group: int, index: int) -> Standing:
        """Decides whether a replica of `group` at log index `index` may serve this session at `position`."""
        at = bisect_right(self._starts, position) - 1
        if at < 0:
            return Standing.SATISFIED
        entry = self._entries[at]
        if position >= entry.end or entry.group < group:
            return Standing.SATISFIED
        if entry.group > group:
            return Standing.SUPERSEDED
        return Standing.SATISFIED if index >= entry.index else Standing.BEHIND

    def needed(self, start: bytes, end: bytes, group: int) -> int | None:
        """Returns the log index that `group` must have applied to serve a key range, or 0 if any will do.

        Returns None if a later group has served part of the range, so that this group must not serve it.
        """
        need = 0
        for entry in self.overlapping(start, end):
            if entry.group > group:
                return None
            if entry.group == group and entry.index > need:
                need = entry.index
        return need

    def overlapping(self, start: bytes, end: bytes) -> list[TokenEntry]:
        """Returns the entries that overlap the half-open range from `start` to `end`."""
        return self._entries[bisect_right(self._ends, start) : bisect_left(self._starts, end)]

    def _splice(self, entry: TokenEntry) -> bool:
        """Inserts `entry` and keeps the greater (group, index) wherever it overlaps existing entries."""
        start, end, group, index = entry
        if not start < end or group < 1 or index < 0:
            raise BadTokenError(f"invalid token entry: shard {group} index {index}")
        low, high = bisect_right(self._ends, start), bisect_left(self._starts, end)
        chunks: list[TokenEntry] = []
        at = start
        for known in self._entries[low:high]:
            if known.start < start:
                chunks.append(known._replace(end=start))
            if at < known.start:
                chunks.append(TokenEntry(at, known.start, group, index))
            inner = max(known.start, start), min(known.end, end)
            winner = max((known.group, known.index), (group, index))
            chunks.append(TokenEntry(*inner, *winner))
            if known.end > end:
                chunks.append(known._replace(start=end))
            at = inner[1]
        if at < end:
            chunks.append(TokenEntry(at, end, group, index))
        left, right = max(low - 1, 0), high + 1  # the neighbours may have the same group and index
        chunks = _joined(self._entries[left:low] + chunks + self._entries[high:right])
        entries = self._entries[:left] + chunks + self._entries[right:]
        if len(entries) > ENTRIES_MAX:
            return False
        self._replace(entries)
        return True

    def _replace(self, entries: list[TokenEntry]) -> None:
        self._entries = entries
        self._starts = [entry.start for entry in entries]
        self._ends = [entry.end for entry in entries]

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Token):
            return NotImplemented
        is_same_cluster = self.cluster_id == other.cluster_id and self.incarnation == other.incarnation
        return is_same_cluster and self._entries == other._entries

    __hash__ = None  # type: ignore[assignment]  # mutable

    def __repr__(self) -> str:
        return f"<Token {self.cluster_id or '?'}, {len(self._entries)} entries>"


def _joined(chunks: list[TokenEntry]) -> list[TokenEntry]:
    """Merges adjacent token entries that have the same Raft group and log index."""
    joined: list[TokenEntry] = []
    for chunk in chunks:
        if joined and joined[-1].end == chunk.start and joined[-1][2:] == chunk[2:]:
            joined[-1] = joined[-1]._replace(end=chunk.end)
        else:
            joined.append(chunk)
    return joined


def _covered(entry: TokenEntry, known: list[TokenEntry]) -> bool:
    at = entry.start
    for chunk in known:
        if chunk.start > at or (chunk.group, chunk.index) < (entry.group, entry.index):
            return False
        at = chunk.end
    return at >= entry.end
