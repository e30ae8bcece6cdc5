"""Holds the connections of idle devices: `python -m bench.connections ADDRESS COUNT`.

Each device has its own connection (on the direct path, unless HOLDFAST_DIRECT is false) and an open stream
that the node has accepted. Prints `warm` when all are connected, and ends at a line on stdin.
"""

from __future__ import annotations

import asyncio
import os
import sys

import uvloop
from holdfast._shared.network.transport_error import TransportError, describe

from bench.frame_stream import FrameStream
from bench.generator import say, settle, wait_for_start

AT_ONCE = 50
SESSION_BYTES = 16


async def run(address: str, count: int) -> None:
    kept = []
    opening = asyncio.Semaphore(AT_ONCE)
    failed: list[str] = []

    async def connect() -> None:
        async with opening:
            kept.append(stream := FrameStream(address, lambda *_: None))
            try:
                await stream.begin(os.urandom(SESSION_BYTES), "bench device")
            except (TransportError, ConnectionError) as error:
                failed.append(describe(error))

    await asyncio.gather(*(connect() for _ in range(count)))
    settle()
    say({"event": "warm", "open": count - len(failed), "failed": failed[:3]})
    await wait_for_start()
    os._exit(0)  # closing ten thousand channels would take longer than the measurement


if __name__ == "__main__":
    uvloop.run(run(sys.argv[1], int(sys.argv[2])))
