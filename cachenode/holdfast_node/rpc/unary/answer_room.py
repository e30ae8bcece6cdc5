"""Applies the memory limit for unsent responses to unary calls (stream/unsent.py).

Invariant: the memory reserved for a call is released when the call ends, in every case.
"""

from __future__ import annotations

import asyncio
from typing import Any, TypeVar

from holdfast.errors import HoldfastError, Reason, error
from holdfast.token import Token
from holdfast.types import Level

from holdfast_node import limits
from holdfast_node.cache.op import Op
from holdfast_node.requests.answers import WAIT_SHARE
from holdfast_node.requests.unsent import SHARED, Unsent
from holdfast_node.shard.answer_size import answer_bytes, answers_values, too_large
from holdfast_node.shard.reads import EVERYTHING, Read, ReadAnswer
from holdfast_node.shard.shard import Shard

T = TypeVar("T")


async def read_one(
    shard: Shard, op: Op, token: Token | None, deadline: float, now: float, context: Any,
    unsent: Unsent = SHARED,
) -> ReadAnswer:  # fmt: skip
    """Serves a unary Get or Scan. A large response waits for memory, which it holds until the call ends.

    Args:
        shard: serves it.
        op: the decoded operation.
        token: the session token of the caller.
        deadline: monotonic seconds.
        now: the present time on the same clock.
        context: the context of the gRPC call.
        unsent: the memory limit to apply.

    Raises:
        HoldfastError: the read was refused; BUSY if no memory became available in time.
    """
    told: asyncio.Future[Read | HoldfastError] | None
    told = asyncio.get_running_loop().create_future()

    def tell(outcome: Read | HoldfastError) -> None:
        if told is not None and not told.done():
            told.set_result(outcome)

    shard.read(Level(op.level), op.bound_ms, op.or_linearizable, [op], token, deadline, tell, ready=tell)
    read = _served(await told)
    told = None  # the read refers to `tell`, so the old future would close a cycle
    answer = _served(read.take(limits.RESPONSE_FREE_BYTES, within=True))
    if answer.results:
        return answer
    free = asyncio.Event()
    place = unsent.queue(free.set)
    unsent.skip_stalled(now)
    try:
        async with asyncio.timeout(WAIT_SHARE * max(0.0, deadline - now)):
            await free.wait()
        answer = _served(read.take(EVERYTHING))
        unsent.hold(context, limits.RESPONSE_BYTES, now)
        context.add_done_callback(lambda _: unsent.release(context))
    except TimeoutError:
        raise unsent.refusal() from None
    finally:
        unsent.leave(place)
    return answer


def set_aside(shard: Shard, op: Op, context: Any, unsent: Unsent = SHARED) -> None:
    """Reserves memory for the values that a unary write will return, until the call ends.

    Call this before proposing the write. Raises INVALID if no message could hold the values, and BUSY if no
    memory is available now.
    """
    if not answers_values(op) or not shard.is_leader:
        return
    size = answer_bytes(shard.state, op)
    if size > limits.ANSWER_BYTES_MAX:
        raise error(Reason.INVALID, f"the transaction cannot be answered: {too_large(size)}", field="txn")
    if size and not unsent.set_aside_for(size):
        raise unsent.refusal()
    context.add_done_callback(lambda _: unsent.settle(size))


def hold_answer(size_bytes: int, now: float, context: Any, unsent: Unsent = SHARED) -> None:
    """Counts the response of another node to a read, until the call ends. Raises BUSY if memory is short."""
    if size_bytes <= limits.RESPONSE_FREE_BYTES:
        return
    if not unsent.has_room:
        raise unsent.refusal()
    unsent.hold(context, size_bytes, now)
    context.add_done_callback(lambda _: unsent.release(context))


def _served(outcome: T | HoldfastError) -> T:
    if isinstance(outcome, HoldfastError):
        raise outcome
    return outcome
