"""Frees the memory of a large state in steps.

Freeing a million keys at once would block the event loop for about 0.2 s. A retired replica, its group and
its services also form reference cycles, so only a full garbage collection frees them, and those are rare.
Emptying the state first leaves little memory waiting for that collection.

A state may share keys with another state. Each one drops only its own references.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Protocol

from holdfast_node.run_in_slices import run_in_slices

STEP_ITEMS = 1000
"""The number of items freed in one step, which takes about 0.25 ms."""


class Freeable(Protocol):
    """The interface of a discarded replica state whose memory can be freed in steps."""

    def free(self, count: int) -> bool:
        """Drops about `count` keys, events or session records, and returns whether any are left."""
        ...


def free_in_steps(
    state: Freeable, monotonic: Callable[[], float], call_later: Callable[[float, Callable[[], None]], None]
) -> None:
    """Frees a discarded state's memory in time slices, the first now and the rest from timers."""
    run_in_slices(_steps(state), monotonic, call_later)


def _steps(state: Freeable) -> Iterator[None]:
    while state.free(STEP_ITEMS):
        yield
