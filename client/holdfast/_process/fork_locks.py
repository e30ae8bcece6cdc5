"""Locks that a fork waits for, so that no SDK thread is inside a C library when it happens.

OpenSSL and the system's resolver have locks of their own. If a thread of the parent holds one at the fork,
the child hangs in its first handshake or lookup. That is likely: a client makes both in the background right
after its first call, which is when a server that has loaded the program forks its workers.
"""

from __future__ import annotations

import os
import threading
import time
import weakref
from typing import Final

WAIT_S: Final = 1.0
"""The total time that a fork waits for the locks. A thread that takes longer is waiting for the network."""

_locks: Final[set[weakref.ref[threading.RLock]]] = set()
_held: Final[dict[int, list[threading.RLock]]] = {}  # keyed by the forking thread


def new_lock() -> threading.RLock:
    """Returns a lock that is acquired before every fork and released in the parent afterwards."""
    lock = threading.RLock()
    _locks.add(weakref.ref(lock, _locks.discard))
    return lock


def _acquire_all() -> None:
    held = _held[threading.get_ident()] = []
    deadline, seen = time.monotonic() + WAIT_S, set[object]()
    while new := _locks - seen:  # other threads may create more locks while this one waits
        seen |= new
        for reference in new:
            lock = reference()
            if lock is not None and lock.acquire(timeout=max(0.0, deadline - time.monotonic())):
                held.append(lock)


def _release_all() -> None:
    for lock in _held.pop(threading.get_ident(), ()):
        lock.release()


def _forget_all() -> None:
    _locks.clear()
    _held.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_acquire_all, after_in_parent=_release_all, after_in_child=_forget_all)
