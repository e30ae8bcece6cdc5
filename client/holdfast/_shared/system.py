"""The clocks, random ids and ports that the SDK and nodes get from the operating system.

A cluster in virtual time (docs/internals/testing.md) replaces this module's variables, so that a seed
replays. So call them as `system.monotonic()`, and do not import them by name. Each holds the standard
library's own function, which makes the indirection free. Code that waits for real threads, and code that
makes secrets, uses the standard library directly.

The module is also the `Clock` that a node gives to `holdfast_raft`.
"""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Callable
from functools import partial

monotonic: Callable[[], float] = time.monotonic
"""The clock for deadlines, in seconds. On Linux and macOS it stops while the machine is suspended."""

elapsed: Callable[[], float]
"""Monotonic seconds that include the time in which the machine was suspended."""

if hasattr(time, "clock_gettime"):
    # On macOS the raw clock is mach_continuous_time. On Linux the raw clock stops during a suspension.
    _NAMES = ("CLOCK_BOOTTIME", "CLOCK_MONOTONIC_RAW", "CLOCK_MONOTONIC")
    elapsed = partial(time.clock_gettime, next(getattr(time, name) for name in _NAMES if hasattr(time, name)))
else:  # Windows
    elapsed = time.perf_counter

wall: Callable[[], float] = time.time
"""The wall clock, in seconds since 1970. It may jump."""

process_cpu: Callable[[], float] = time.process_time
"""The CPU seconds that this process has used."""

thread_cpu: Callable[[], float] = time.thread_time
"""The CPU seconds that this thread has used."""

random_bytes: Callable[[int], bytes] = os.urandom
"""The source of bytes for unique identifiers. Jitter and random choices use the `random` module."""

process_id: Callable[[], int] = os.getpid
"""The id of this process. Nodes send it to each other, so its length affects how long a message takes."""

create_server: Callable[..., socket.socket] = socket.create_server
"""Makes a listening socket. All other network calls go through the event loop."""


def wall_ms() -> int:
    """Returns the wall clock in whole milliseconds."""
    return int(1000 * wall())


def elapsed_ms() -> float:
    """Returns `elapsed` in milliseconds.

    Leases and caches use this clock, because the cluster keeps running while this machine is suspended.
    """
    return 1000 * elapsed()


def wall_ahead_ms() -> float:
    """Returns how far the wall clock is ahead of `elapsed_ms`.

    Until a Raft group has answered, this offset is used to estimate the group's clock.
    """
    return 1000 * wall() - elapsed_ms()
