"""Caches values computed from a replica for as long as its group is idle (sleep.py)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from holdfast_raft.node.sleep import IdlePeriod


class IdleCache[T]:
    """Caches a value for each sleeping group. `derive` computes a group's current value."""

    def __init__(self, derive: Callable[[int], T]) -> None:
        self._derive = derive
        self._idle_periods: Mapping[int, IdlePeriod] = {}
        self._values: dict[int, T] = {}

    def values(self, groups: Iterable[int], idle_periods: Mapping[int, IdlePeriod]) -> list[T]:
        """Returns each group's value, cached if the group has been asleep ever since the last call."""
        before, known, derive = self._idle_periods, self._values, self._derive
        self._values = {
            group: known[group]
            if group in known and group in idle_periods and idle_periods[group] is before.get(group)
            else derive(group)
            for group in groups
        }
        self._idle_periods = idle_periods
        return list(self._values.values())

    def forget(self, group: int) -> None:
        """Drops a group's cached value, which may have changed although the group is asleep."""
        self._values.pop(group, None)
