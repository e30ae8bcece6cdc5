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
        """Starts with `guess`, the wall clock minus the local clock, as the offset until a group answers."""
        self._ahead: dict[int, float] = {}
        self._guess = guess

    def learn(self, group: int, stamp_ms: int, now_ms: float) -> None:
        """Updates a Raft group's clock offset from the stamp in a response that has just arrived."""
        self._ahead[group] = stamp_ms - now_ms

    def stamp_at(self, group: int, at_ms: float) -> float:
        """Converts a local time to the group's time."""
        ahead = self._ahead.get(group)
        return at_ms + (max(self._ahead.values(), default=self._guess) if ahead is None else ahead)

    def replace_groups(self, new: Iterable[int], living: Container[int]) -> None:
        """Gives new Raft groups the largest known clock offset, and forgets the groups not in `living`."""
        latest = max(self._ahead.values(), default=None)
        if latest is not None:
            for group in new:
                self._ahead.setdefault(group, latest)
        self._ahead = {group: ahead for group, ahead in self._ahead.items() if group in living}

    def __repr__(self) -> str:
        return f"<GroupClocks of {sorted(self._ahead)}>"
