"""Runs periodic work of the node in short slices, between which the event loop serves calls.

A slice for which the loop was late may be longer. So on an overloaded node the work takes few turns.
Where work takes no time, as in the simulator, all of it is done at once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

SLICE_S: Final = 0.0005
"""A slice ends with the step that completes this much work."""
PAUSE_S: Final = 0.001
CATCH_UP_SHARE: Final = 0.25
"""A late slice may last for this share of its delay."""


def run_in_slices(
    steps: Iterator[None],
    monotonic: Callable[[], float],
    call_later: Callable[[float, Callable[[], None]], None],
    done: Callable[[float], None] = lambda _seconds: None,
) -> None:
    """Runs the first slice now. done: is given the seconds that all slices took together."""

    def run_slice(due_at: float, worked_s: float) -> None:
        began = monotonic()
        allowed_s = max(SLICE_S, CATCH_UP_SHARE * (began - due_at))
        for _ in steps:
            took_s = monotonic() - began
            if took_s >= allowed_s:
                call_later(PAUSE_S, partial(run_slice, began + took_s + PAUSE_S, worked_s + took_s))
                return
        done(worked_s + monotonic() - began)

    run_slice(monotonic(), 0.0)
