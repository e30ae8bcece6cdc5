"""Unary calls have the same memory limit as streams."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from holdfast.errors import HoldfastError, Reason
from holdfast.v1 import cache_pb2 as pb
from holdfast_node import limits
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.requests.unsent import Unsent
from holdfast_node.rpc.unary.answer_room import hold_answer, read_one, set_aside
from holdfast_node.shard.reads import ReadAnswer

from tests.unit.holdfast_node.scripted import WALL_MS, Replica1

LARGE = 200 * limits.KIB


class Call:
    """The context of a unary call that lasts until `end`."""

    def __init__(self) -> None:
        self._callbacks: list[Callable[[Any], None]] = []

    def add_done_callback(self, callback: Callable[[Any], None]) -> None:
        self._callbacks.append(callback)

    def end(self) -> None:
        for callback in self._callbacks:
            callback(self)


def holder() -> Replica1:
    replica = Replica1()
    for name in (b"large", b"other"):
        replica.put(name, b"x" * LARGE)
    replica.put(b"small", b"y")
    return replica


async def get(replica: Replica1, unsent: Unsent, key: bytes, call: Call, seconds: float = 5.0) -> ReadAnswer:
    op = decode_operation(pb.Operation(sequence=1, key=key, get=pb.Get(level=4)).SerializeToString())
    now = replica.clock.now
    return await read_one(replica.shard, op, None, now + seconds, now, call, unsent)


def test_only_large_values_wait_for_memory() -> None:
    """A call counts from the moment its value is read until it ends."""

    async def main() -> None:
        replica, unsent, first = holder(), Unsent(1), Call()
        await get(replica, unsent, b"large", first)
        waiting = asyncio.create_task(get(replica, unsent, b"large", Call()))
        small = await get(replica, unsent, b"small", Call())
        assert small.results[0].value == b"y"  # type: ignore[union-attr]
        assert not waiting.done()

        first.end()

        assert len((await waiting).results[0].value or b"") == LARGE  # type: ignore[union-attr]

    asyncio.run(main())


def test_a_call_that_waits_too_long_is_refused() -> None:
    """It gets BUSY and leaves the queue."""

    async def main() -> None:
        replica, unsent, first = holder(), Unsent(1), Call()
        await get(replica, unsent, b"large", first)
        with pytest.raises(HoldfastError) as refused:
            await get(replica, unsent, b"large", Call(), seconds=0.001)
        assert (refused.value.reason, refused.value.retry_after_ms > 0) == (Reason.BUSY, True)
        first.end()
        assert unsent.has_room

    asyncio.run(main())


def test_memory_for_results_is_reserved_before_a_write_is_proposed() -> None:
    """Without memory:

    BUSY. If no message could hold the result: INVALID. In both cases nothing has happened.
    """
    replica, unsent, call = holder(), Unsent(), Call()

    def write(**fields: Any) -> Any:
        operation = pb.Operation(sequence=1, not_after_ms=WALL_MS, **fields)
        return decode_operation(operation.SerializeToString())

    swap = write(key=b"large", put=pb.Put(return_previous=True))
    set_aside(replica.shard, swap, call, unsent)
    assert unsent.set_aside == LARGE
    call.end()
    assert unsent.set_aside == 0

    unsent.set_aside_for(limits.NODE_WRITES_ANSWER_BYTES_MAX)
    with pytest.raises(HoldfastError) as busy:
        set_aside(replica.shard, swap, call, unsent)
    steps = [pb.TxnOperation(key=b"large", get=pb.Get())] * 128
    with pytest.raises(HoldfastError) as invalid:
        set_aside(replica.shard, write(txn=pb.Txn(then=steps)), call, unsent)

    assert (busy.value.reason, invalid.value.reason) == (Reason.BUSY, Reason.INVALID)


def test_a_large_answer_of_another_node_counts_until_the_call_ends() -> None:
    """Small ones always pass. Without memory, a large one is dropped and the caller gets BUSY."""
    unsent, first = Unsent(1), Call()
    hold_answer(LARGE, 0.0, first, unsent)

    hold_answer(100, 0.0, Call(), unsent)
    with pytest.raises(HoldfastError) as refused:
        hold_answer(LARGE, 0.0, Call(), unsent)
    first.end()

    assert refused.value.reason is Reason.BUSY
    assert unsent.has_room
