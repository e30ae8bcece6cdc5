"""Makes this machine slow on purpose: `python -m bench.slow SHARE COMMAND...`. Needs root.

While the command runs, a real-time process on each core takes SHARE of every millisecond and overwrites the
caches, as the neighbours of a virtual machine do. A side with more threads does not get more of the rest.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time

from bench.quiet import wait

PERIOD_S = 0.001
BLOCK, BLOCKS = 256 << 10, 256


def take(core: int, share: float, parent: int) -> None:
    os.sched_setaffinity(0, {core})
    os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    memory, block, at = bytearray(BLOCK * BLOCKS), bytes(BLOCK), 0
    while os.getppid() == parent:
        end = time.perf_counter() + share * PERIOD_S
        while time.perf_counter() < end:
            at = (at + BLOCK) % len(memory)
            memory[at : at + BLOCK] = block
        wait((1 - share) * PERIOD_S)


if __name__ == "__main__":
    taken = min(float(sys.argv[1]), 0.9)
    program = f"from bench.slow import take; take(%d, {taken}, {os.getpid()})"
    takers = [subprocess.Popen([sys.executable, "-c", program % core]) for core in os.sched_getaffinity(0)]
    status = subprocess.call(sys.argv[2:])
    sys.exit(status if all(taker.poll() is None for taker in takers) else "the machine was not slowed down")
