"""Detects CPU starvation: the event loop often has work but does not run, as on an overloaded host.

Its load looks low then, because that counts only the CPU time that the node has got.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

WINDOW_S: Final = 10.0
SHARE_MAX: Final = 0.5
STALL_S_MAX: Final = 1.0
"""The most that one stall counts for, so that a single pause does not raise a finding."""


class Starvation:
    """Tracks recent event loop stalls that the loop's own CPU use does not explain."""

    def __init__(self, monotonic: Callable[[], float], cpu_seconds: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._cpu_seconds = cpu_seconds
        self._cpu = cpu_seconds()
        self._waits: deque[tuple[float, float]] = deque()  # (end time, duration in seconds)

    def record_stall(self, seconds: float) -> None:
        """Records that a timer fired `seconds` late."""
        before, self._cpu = self._cpu, self._cpu_seconds()
        if (waited_s := seconds - (self._cpu - before)) > 0:
            self._waits.append((self._monotonic(), min(waited_s, STALL_S_MAX)))
        self._forget_old()

    def _forget_old(self) -> None:
        while self._waits and self._waits[0][0] < self._monotonic() - WINDOW_S:
            self._waits.popleft()

    def problems(self) -> list[str]:
        self._forget_old()
        share = min(1.0, sum(seconds for _, seconds in self._waits) / WINDOW_S)
        text = f"it has waited for a CPU for {100 * share:.0f} % of the last {WINDOW_S:g} s"
        return [text] if share > SHARE_MAX else []
