"""The clock interface, so that tests can replace the clocks of a node.

The packages above use this interface instead of the operating system's time. The simulator has its own clock,
and a test can let the wall clock of a node drift. Timeouts use monotonic time. Wall time is only sent to
peers and used for the time stamps of a group.
"""

from __future__ import annotations

from typing import Protocol


class Clock(Protocol):
    """Two monotonic clocks and a wall clock."""

    def monotonic(self) -> float:
        """Seconds. Never decreases. Not comparable between nodes."""
        ...

    def elapsed(self) -> float:
        """As `monotonic`, but with the time in which the machine was suspended."""
        ...

    def wall_ms(self) -> int:
        """Milliseconds since 1970, as the operating system reports them. May jump."""
        ...
