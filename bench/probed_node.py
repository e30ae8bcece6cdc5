"""A node that measures stalls of its event loop every millisecond: `python -m bench.probed_node
--config FILE`.

The node's own metric measures every 50 ms, which costs nothing but misses most stalls. Otherwise the node is
a normal one.

For each delay of `TOLD_MIN_S` or more, it appends a line to the file `stalls` beside the data directory, with
values in seconds: the time (CLOCK_MONOTONIC, which all processes of this machine share), the delay, how long
the loop's thread ran in that time, how long it was ready but had no core (the kernel's schedstat), and how
long garbage collections took on any thread. In the remaining time it waited for something else, such as the
interpreter's lock or a disk.
"""

from __future__ import annotations

import asyncio
import gc
import os
import sys
import threading
import time
from pathlib import Path

import uvloop
from holdfast._shared import logs
from holdfast_node.__main__ import _tune_gc
from holdfast_node.config import load
from holdfast_node.process.server import run

LOOK_S = 0.001
TOLD_MIN_S = 0.003  # timers have a precision of a millisecond, and a busy machine adds some


class Collections:
    """The total time of garbage collections. They stop all threads."""

    def __init__(self) -> None:
        self.seconds = 0.0
        self._began = 0.0
        gc.callbacks.append(self._told)

    def _told(self, phase: str, _facts: dict[str, int]) -> None:
        if phase == "start":
            self._began = time.perf_counter()
        else:
            self.seconds += time.perf_counter() - self._began


async def look(path: Path) -> None:
    """Appends the event loop's stalls to a file until it is cancelled."""
    statistics = os.open(f"/proc/self/task/{threading.get_native_id()}/schedstat", os.O_RDONLY)
    collections = Collections()
    with path.open("a", buffering=1) as log:
        while True:
            ran, waited = scheduled(statistics)
            collected = collections.seconds
            before = time.monotonic()
            await asyncio.sleep(LOOK_S)
            now = time.monotonic()
            if now - before - LOOK_S >= TOLD_MIN_S:
                ran_since, waited_since = scheduled(statistics)
                log.write(
                    f"{now} {now - before - LOOK_S} {ran_since - ran} {waited_since - waited}"
                    f" {collections.seconds - collected}\n"
                )


def scheduled(statistics: int) -> tuple[float, float]:
    """Returns how many seconds this thread has run, and how many it has waited for a core."""
    ran_ns, waited_ns, _ = os.pread(statistics, 64, 0).split()
    return int(ran_ns) / 1e9, int(waited_ns) / 1e9


async def probed() -> None:
    config_file = Path(sys.argv[sys.argv.index("--config") + 1])
    config = load(config_file, os.environ, {"init": True} if "--init" in sys.argv else {})
    logs.set_up(config.log_level, config.log_format)
    looking = asyncio.get_running_loop().create_task(look(config.data_dir.with_name("stalls")))
    try:
        await run(config, ready=_tune_gc)
    finally:
        looking.cancel()


if __name__ == "__main__":
    uvloop.run(probed())
