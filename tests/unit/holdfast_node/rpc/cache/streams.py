"""Frames, and a stream to a real node that takes them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from holdfast.v1 import cache_pb2 as pb

from tests.one_node import config_of, one_node, opened_stream, results_of
from tests.waiting import waiting_until

Scenario = Callable[[Any, pb.Welcome], Awaitable[Any]]


def on_stream(folder: Path, scenario: Scenario, **raw: Any) -> Any:
    async def main() -> Any:
        async with one_node(config_of(folder, **raw)) as channel, opened_stream(channel) as (call, welcome):
            return await scenario(call, welcome)

    return asyncio.run(main())


async def stamped(call: Any, welcome: pb.Welcome) -> int:
    """Waits until all shards take writes, then returns a `not_after` for writes."""
    until = welcome.stamps[0].stamp_ms + 5000
    for group, probe in enumerate(s.start or b"a" for s in welcome.map.shards):
        sequence = 1000 * (group + 1)
        refused = True
        async with waiting_until("the node takes a write"):
            while refused:
                sequence += 1
                nothing = pb.Operation(sequence=sequence, key=probe, not_after_ms=until, delete=pb.Delete())
                await call.write(frame(nothing))
                refused = (await results_of(call, 1))[sequence].HasField("error")
    return until


def frame(*operations: pb.Operation, **fields: Any) -> bytes:
    return pb.StreamRequest(operations=operations, **fields).SerializeToString()


def get(sequence: int, key: bytes, **fields: Any) -> pb.Operation:
    return pb.Operation(sequence=sequence, key=key, get=pb.Get(**fields))
