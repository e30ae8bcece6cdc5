"""The clock interface, so that tests can replace the clocks of a node.

The packages above use this interface instead of the operating system's time. The simulator has its own clock,
and a test can let the wall clock of a node drift. Timeouts use monotonic time. Wall time is only sent to
peers and used for the time stamps of a group.
"""

from __future__ import annotations

from typing import Protocol


class Clock(Protocol):
    """The interface to a node's time sources: two monotonic clocks and a wall clock."""

    def monotonic(self) -> float:
        """Returns a time in seconds that never decreases and is not comparable between nodes."""
        ...

    def elapsed(self) -> float:
        """Returns monotonic seconds, including the time during which the machine was suspended."""
        ...

    def wall_ms(self) -> int:
        """Returns the operating system's milliseconds since 1970, which may jump."""
        ...
