"""The SDK call for each request of a load, and the initial keys."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Iterator

import holdfast
from holdfast import Level

from bench.load import CALLER_STRIDE, STRIDE, Load
from bench.tally import Call

FILLERS = 384
FILL_BYTES = 1 << 22
FILL_ATTEMPTS = 20


def places(load: Load) -> Iterator[int]:
    """Returns an endless iterator over the numbers of all keys, in scattered order."""
    start = load.first * CALLER_STRIDE
    return itertools.cycle([(start + step * STRIDE) % load.keys for step in range(load.keys)])


def by_place(client: holdfast.Client, load: Load) -> Call:
    """Returns a function that makes the load's call for the key with a given number."""
    value = b"v" * load.value_bytes
    keys = [load.key(place) for place in range(load.keys)]

    async def batch(place: int) -> None:
        await client.put_many((keys[(place + n) % load.keys], value) for n in range(load.batch))

    calls: dict[str, Call] = {
        "put": lambda place: client.put(keys[place], value),
        "lget": lambda place: client.get(keys[place]),
        "sget": lambda place: client.get(keys[place], level=Level.SESSION),
        "batch": batch,
    }
    return calls[load.kind]


async def fill(client: holdfast.Client, load: Load) -> None:
    """Puts every missing key. Refused puts (a full queue, an election) are retried."""
    value = b"v" * load.value_bytes
    left = iter(range(load.keys))

    async def filler() -> None:
        for place in left:
            key = load.key(place)
            for attempt in range(FILL_ATTEMPTS):
                try:
                    await client.put(key, value)
                    break
                except holdfast.HoldfastError:
                    if attempt == FILL_ATTEMPTS - 1:
                        raise
                    await asyncio.sleep(0.1)

    at_once = max(4, min(FILLERS, FILL_BYTES // max(1, load.value_bytes)))
    await asyncio.gather(*(filler() for _ in range(at_once)))
