"""Finds plain generators that were dropped while they held a lock.

Starlette leaves the generator of an aborted download in a reference cycle. Only a full garbage collection
closes it. A quiet process may never make one, and would renew the lease for ever.
"""

from __future__ import annotations

import asyncio
import gc
import math
import threading
import time
from typing import Final

from holdfast.patterns._locks.leases import Lease

PAUSE_S: Final = 10.0  # between two collections, which stop the whole process

_collected_at = -math.inf


def collect_while_held(lease: Lease, after_s: float) -> None:
    """Collects garbage after this time, and then at growing intervals. Call it on the client's event loop."""

    def collect() -> None:
        global _collected_at  # noqa: PLW0603 - a collection serves the whole process
        if time.monotonic() - _collected_at >= PAUSE_S:
            _collected_at = time.monotonic()
            # Not in this thread: the cleanup of a generator may use the client.
            threading.Thread(target=gc.collect, name="holdfast-gc", daemon=True).start()
        collect_while_held(lease, 2 * after_s)

    if lease.is_held:
        timer = asyncio.get_running_loop().call_later(after_s, collect)
        lease._keeper.add_done_callback(lambda _: timer.cancel())
