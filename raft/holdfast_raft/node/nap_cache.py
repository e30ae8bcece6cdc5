"""Remembers what was derived from a replica for as long as its group sleeps (sleep.py)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Generic, TypeVar

from holdfast_raft.node.sleep import Nap

T = TypeVar("T")


class NapCache(Generic[T]):
    """See the module docstring. derive: is given a group, and returns its value of now."""

    def __init__(self, derive: Callable[[int], T]) -> None:
        self._derive = derive
        self._naps: Mapping[int, Nap] = {}
        self._values: dict[int, T] = {}

    def values(self, groups: Iterable[int], naps: Mapping[int, Nap]) -> list[T]:
        """The value of each group. It is derived again unless the group had the same nap at the last call."""
        before, known, derive = self._naps, self._values, self._derive
        self._values = {
            group: known[group]
            if group in known and group in naps and naps[group] is before.get(group)
            else derive(group)
            for group in groups
        }
        self._naps = naps
        return list(self._values.values())

    def forget(self, group: int) -> None:
        """The group's value may change although it sleeps."""
        self._values.pop(group, None)
