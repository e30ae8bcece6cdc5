"""A monotonic clock that includes the time in which the machine was suspended.

Leases, the near cache and the clocks of groups (group_clocks.py) need it: the cluster continues meanwhile.
`time.monotonic`, used for deadlines, stops during a suspension on Linux and macOS.
"""

from __future__ import annotations

import time

if not hasattr(time, "clock_gettime"):  # Windows

    def elapsed_ms() -> float:
        """QueryPerformanceCounter, in ms. Before Python 3.13, `time.monotonic` moves in steps of 16 ms."""
        return 1000 * time.perf_counter()

else:
    # The raw clock of macOS is mach_continuous_time. That of Linux stops.
    _CLOCK = next(
        getattr(time, name)
        for name in ("CLOCK_BOOTTIME", "CLOCK_MONOTONIC_RAW", "CLOCK_MONOTONIC")
        if hasattr(time, name)
    )

    def elapsed_ms() -> float:
        """Monotonic time in ms, including suspended time."""
        return 1000 * time.clock_gettime(_CLOCK)


def wall_ahead_ms() -> float:
    """The wall clock minus `elapsed_ms`: the first estimate of a group's clock, until the group has
    answered.
    """
    return 1000 * time.time() - elapsed_ms()
