"""Idle devices: `python -m tests.bench.connections ADDRESS COUNT`.

Each device has its own connection (a channel with the SDK's options, including keepalive) and an open stream
that the node has accepted. Prints `warm` when all are connected, and ends at a line on stdin.
"""

from __future__ import annotations

import asyncio
import os
import sys

import uvloop
from grpc import aio
from holdfast._network.channels import OPTIONS
from holdfast._protocol import wire

from tests.bench.generator import say, settle, wait_for_start

AT_ONCE = 50
SESSION_BYTES = 16


async def run(address: str, count: int) -> None:
    kept = []
    opening = asyncio.Semaphore(AT_ONCE)
    failed: list[str] = []

    async def connect() -> None:
        async with opening:
            channel = aio.insecure_channel(address, options=OPTIONS)
            call = channel.stream_stream(wire.STREAM)()
            kept.append((channel, call))
            try:
                await call.write(wire.hello(os.urandom(SESSION_BYTES), "bench device"))
                await call.read()
            except aio.AioRpcError as problem:
                failed.append(f"{problem.code().name}: {problem.details()}")

    await asyncio.gather(*(connect() for _ in range(count)))
    settle()
    say({"event": "warm", "open": count - len(failed), "failed": failed[:3]})
    await wait_for_start()
    os._exit(0)  # closing ten thousand channels would take longer than the measurement


if __name__ == "__main__":
    uvloop.run(run(sys.argv[1], int(sys.argv[2])))
