"""Lets a node's other work run during a loop over many groups or rollouts."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from typing import Final

IN_A_TURN: Final = 10


async def paced[T](items: Iterable[T]) -> AsyncIterator[T]:
    for number, item in enumerate(items, 1):
        yield item
        if number % IN_A_TURN == 0:
            await asyncio.sleep(0)
