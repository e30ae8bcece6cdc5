"""Estimates the clocks of groups from their answers. A write's `not_after` is given in its group's time.

Invariant: a group created by a split, merge or move continues the clock of its sources, and all group clocks
follow wall clocks. Until a group has answered, the latest known clock is used for it.

Reads no clock: the caller passes times in ms; see `system.elapsed_ms`.
"""

from __future__ import annotations

from collections.abc import Container, Iterable


class GroupClocks:
    """For each group, how far its clock is ahead of the local one, in ms."""

    __slots__ = ("_ahead", "_guess")

    def __init__(self, guess: float = 0.0) -> None:
        """Uses `guess`, the wall clock's lead over the local clock, until a group has answered."""
        self._ahead: dict[int, float] = {}
        self._guess = guess

    def learn(self, group: int, stamp_ms: int, now_ms: float) -> None:
        """Records the group's time as an answer has just reported it."""
        self._ahead[group] = stamp_ms - now_ms

    def stamp_at(self, group: int, at_ms: float) -> float:
        """Converts a local time to the group's time."""
        ahead = self._ahead.get(group)
        return at_ms + (max(self._ahead.values(), default=self._guess) if ahead is None else ahead)

    def replace_groups(self, new: Iterable[int], living: Container[int]) -> None:
        """Starts new groups at the latest known clock, and drops the groups that are not in `living`."""
        latest = max(self._ahead.values(), default=None)
        if latest is not None:
            for group in new:
                self._ahead.setdefault(group, latest)
        self._ahead = {group: ahead for group, ahead in self._ahead.items() if group in living}

    def __repr__(self) -> str:
        return f"<GroupClocks of {sorted(self._ahead)}>"
