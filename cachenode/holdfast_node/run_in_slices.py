"""Runs long work of the node in short slices, between which the event loop serves calls.

The work is an iterator, and each item ends a step. Callback code uses `run_in_slices`, and coroutines use
`collect_in_slices`. Snapshots have a pace of their own (holdfast_raft/snapshots/pace.py).

Invariants:
- A slice for which the loop was late may be longer. So however slow the loop's turns are, the work ends
  within one turn and about seven times its own duration, unless it asks for longer rests.
- Where work takes no time, as in the simulator, all of it is done immediately.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from holdfast._shared import system

SLICE_S: Final = 0.0005
"""The target duration of a slice, which ends with the step that reaches it."""
PAUSE_S: Final = 0.001
CATCH_UP_SHARE: Final = 0.25
"""The share of its delay for which a late slice may run."""


class Slices:
    """Paces long work by dividing it into time slices. Consecutive short jobs share a slice.

    Attributes:
        worked_s: the seconds that all slices have taken together.
    """

    def __init__(
        self, monotonic: Callable[[], float], *, slice_s: float = SLICE_S, rest_factor: float = 0
    ) -> None:
        """Creates the pacer. A pause lasts at least `rest_factor` times as long as the slice before it."""
        self.worked_s = 0.0
        self._monotonic = monotonic
        self._slice_s = slice_s
        self._rest_factor = rest_factor
        self._allowed_s = slice_s
        self._used_s = 0.0  # time spent in the current slice
        self._due_at = 0.0  # the end of the last pause

    def work(self, steps: Iterator[object]) -> float | None:
        """Runs steps of the work until the current time slice is used up.

        Returns the pause to take before `resume`, or None if all steps are done.
        """
        began = self._monotonic()
        ends_at = began + self._allowed_s - self._used_s
        is_used_up = any(self._monotonic() >= ends_at for _ in steps)
        ended = self._monotonic()
        self._used_s += ended - began
        self.worked_s += ended - began
        if not is_used_up:
            return None
        pause_s = max(PAUSE_S, self._rest_factor * self._used_s)
        self._due_at = ended + pause_s
        return pause_s

    def resume(self) -> None:
        """Begins the next time slice, which may be longer if the pause ended late."""
        late_s = self._monotonic() - self._due_at
        self._allowed_s = max(self._slice_s, CATCH_UP_SHARE * late_s)
        self._used_s = 0.0

    async def collect[T](self, items: Iterable[T]) -> list[T]:
        """Collects the items into a list, yielding to the event loop after each time slice."""
        collected: list[T] = []
        steps = map(collected.append, items)
        while (pause_s := self.work(steps)) is not None:
            await asyncio.sleep(pause_s)
            self.resume()
        return collected


async def collect_in_slices[T](items: Iterable[T]) -> list[T]:
    """Collects the items into a list, letting other tasks and callbacks run between them."""
    return await Slices(system.monotonic).collect(items)


def run_in_slices(
    steps: Iterator[None],
    monotonic: Callable[[], float],
    call_later: Callable[[float, Callable[[], None]], None],
    done: Callable[[float], None] = lambda _seconds: None,
) -> None:
    """Runs long work in short time slices, the first immediately and the rest from timers.

    At the end, `done` receives the seconds that all slices took together.
    """
    _run_slice(Slices(monotonic), steps, call_later, done)


def _run_slice(
    slices: Slices,
    steps: Iterator[None],
    call_later: Callable[[float, Callable[[], None]], None],
    done: Callable[[float], None],
) -> None:
    def resume() -> None:
        slices.resume()
        _run_slice(slices, steps, call_later, done)

    pause_s = slices.work(steps)
    if pause_s is None:
        done(slices.worked_s)
    else:
        call_later(pause_s, resume)
