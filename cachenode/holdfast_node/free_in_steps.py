"""Frees the memory of a large state in steps.

Freeing a million keys takes about 0.2 s, and the node's event loop would do nothing else. A retired replica,
its group and its services also refer to each other in cycles, so their memory is only freed by a full garbage
collection, which is rare. Emptied first, what remains is small.

A state may share keys with another one. Each gives up only its own references.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Protocol

from holdfast_node.run_in_slices import run_in_slices

STEP_ITEMS = 1000
"""Takes about 0.25 ms."""


class Freeable(Protocol):
    """A state that is no longer used."""

    def free(self, count: int) -> bool:
        """Drops about `count` keys, events or session records. True: some are left."""
        ...


def free_in_steps(
    state: Freeable, monotonic: Callable[[], float], call_later: Callable[[float, Callable[[], None]], None]
) -> None:
    """Empties a state: the first slice runs now, the others by timer."""
    run_in_slices(_steps(state), monotonic, call_later)


def _steps(state: Freeable) -> Iterator[None]:
    while state.free(STEP_ITEMS):
        yield
