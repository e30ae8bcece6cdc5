"""Sends requests at a fixed rate, whether or not the service keeps up. A few devices are asked for most."""

from __future__ import annotations

import asyncio
import json
import random
import time
from typing import NamedTuple

CONNECTIONS = 32
WRITE_SHARE = 0.002


class Second(NamedTuple):
    """What happened in one second. Latencies count from when a request was due."""

    queries: int
    latencies_ms: list[float]


async def measure(port: int, devices: int, rate: int, seconds: int) -> list[Second]:
    """Raises OSError if a request fails."""
    idle: asyncio.LifoQueue[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = asyncio.LifoQueue()
    for _ in range(CONNECTIONS):
        idle.put_nowait(await asyncio.open_connection("127.0.0.1", port))

    async def ask(request: str, body: str = "") -> bytes:
        """A client of a library would take more CPU than the service."""
        reader, writer = connection = await idle.get()
        writer.write(f"{request} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
        head = await reader.readuntil(b"\r\n\r\n")
        if not head.startswith(b"HTTP/1.1 200"):
            raise OSError(f"{request}: {head.splitlines()[0].decode()}")
        answer = await reader.readexactly(int(head.partition(b"Content-Length:")[2].split()[0]))
        idle.put_nowait(connection)
        return answer

    async def timed(due: float, second: int, *request: str) -> None:
        await ask(*request)
        latencies[second].append(1000 * (time.monotonic() - due))

    rng, latencies, counts = random.Random(1), [list[float]() for _ in range(seconds)], []
    chosen = rng.choices(range(devices), [1 / (rank + 1) for rank in range(devices)], k=rate * seconds)
    began = time.monotonic()
    async with asyncio.TaskGroup() as tasks:
        for number, device in enumerate(chosen):
            due = began + number / rate
            await asyncio.sleep(due - time.monotonic())
            write = f"PUT /devices/{device}/settings/setting_0", str(number)
            request = write if rng.random() < WRITE_SHARE else (f"GET /devices/{device}",)
            tasks.create_task(timed(due, number // rate, *request))
            if not (number + 1) % rate:
                counts.append(tasks.create_task(ask("GET /queries")))
    while not idle.empty():
        idle.get_nowait()[1].close()
    totals = [0, *(json.loads(count.result())["queries"] for count in counts)]
    return [Second(totals[at + 1] - totals[at], found) for at, found in enumerate(latencies)]
