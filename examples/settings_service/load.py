"""Sends requests at a fixed rate, whether or not the service keeps up.

A few devices get most of the requests.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import random
import re
import time
from collections.abc import AsyncIterator
from typing import NamedTuple

CONNECTIONS = 32
WRITE_SHARE = 0.002

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Second(NamedTuple):
    """The database queries and request latencies of one second.

    Latencies count from when a request was due.
    """

    queries: int
    latencies_ms: list[float]


async def exchange(connection: Connection, request: str, body: str = "") -> tuple[int, bytes]:
    """Sends an HTTP request and returns the status and body of the response.

    An HTTP client library would use more CPU than the service itself.
    """
    reader, writer = connection
    writer.write(
        f"{request} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
    )
    head = await reader.readuntil(b"\r\n\r\n")
    length = re.search(rb"(?i)content-length: *(\d+)", head)
    return int(head.split()[1]), await reader.readexactly(int(length[1]) if length else 0)


async def arrivals(keys: int, rate: int, write_share: float) -> AsyncIterator[tuple[int, float, int, bool]]:
    """Yields each request when it is due: its number, that time, its key, and whether it writes."""
    rng, began = random.Random(1), time.monotonic()
    weights = list(itertools.accumulate(1 / (rank + 1) for rank in range(keys)))
    for number in itertools.count():
        due = began + number / rate
        await asyncio.sleep(due - time.monotonic())
        yield number, due, rng.choices(range(keys), cum_weights=weights)[0], rng.random() < write_share


async def measure(port: int, devices: int, rate: int, seconds: int) -> list[Second]:
    """Loads the service and returns the measurements for each second. Raises OSError if a request fails."""
    idle: asyncio.LifoQueue[Connection] = asyncio.LifoQueue()
    for _ in range(CONNECTIONS):
        idle.put_nowait(await asyncio.open_connection("127.0.0.1", port))

    async def ask(request: str, body: str = "") -> bytes:
        connection = await idle.get()
        status, response_body = await exchange(connection, request, body)
        if status != 200:
            raise OSError(f"{request}: status {status}")
        idle.put_nowait(connection)
        return response_body

    async def timed(due: float, second: int, *request: str) -> None:
        await ask(*request)
        latencies[second].append(1000 * (time.monotonic() - due))

    latencies, counts = [list[float]() for _ in range(seconds)], []
    async with asyncio.TaskGroup() as tasks:
        async for number, due, device, is_write in arrivals(devices, rate, WRITE_SHARE):
            if number == rate * seconds:
                break
            write = f"PUT /devices/{device}/settings/setting_0", str(number)
            request = write if is_write else (f"GET /devices/{device}",)
            tasks.create_task(timed(due, number // rate, *request))
            if not (number + 1) % rate:
                counts.append(tasks.create_task(ask("GET /queries")))
    while not idle.empty():
        idle.get_nowait()[1].close()
    totals = [0, *(json.loads(count.result())["queries"] for count in counts)]
    return [Second(totals[at + 1] - totals[at], latencies_ms) for at, latencies_ms in enumerate(latencies)]
