"""Lets handlers await the core, which answers through callbacks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from holdfast_node.shard.shard import Shard


async def result_of(start: Callable[[Callable[[Any], None]], None]) -> Any:
    """Waits for the result that `start` passes to its callback."""
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    start(lambda result: None if future.done() else future.set_result(result))
    return await future


async def caught_up(shard: Shard) -> None:
    """Waits until a replica has every write that was acknowledged before. Raises HoldfastError."""
    failure = await result_of(shard.prove) or shard.moved
    if failure is not None:
        raise failure
