"""Unary calls that any node answers, and that are safe to repeat. Retried until their deadline."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Final

from grpc import StatusCode, aio

from holdfast._session.dispatcher import Dispatcher
from holdfast._shared import retry
from holdfast._shared.network.channels import describe, refusal_of
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

ATTEMPT_SHARE: Final = 0.4  # of the timeout; a frozen node must leave time for another one
ATTEMPT_S_MIN, ATTEMPT_S_MAX = 1.0, 20.0


async def call(
    session: Dispatcher,
    method: str,
    request: bytes,
    timeout_s: float,
    *,
    node: int = 0,
    repeated: Callable[[int], bytes] | None = None,
) -> bytes:
    """Returns the response. Raises HoldfastError.

    node: the one to ask first, if it is alive. repeated: of a write: its request after an attempt with an
    unknown outcome, given the ms since that began.
    """
    loop, attempts, doubt_began = asyncio.get_running_loop(), 0, 0.0
    deadline, tried = loop.time() + timeout_s, set[str]()
    while True:
        session.check_usable()
        address = choose(session, tried, node)
        began = loop.time()
        limit_s = min(deadline - began, ATTEMPT_S_MAX, max(ATTEMPT_S_MIN, ATTEMPT_SHARE * timeout_s))
        if repeated and doubt_began:
            request = repeated(1 + int(1000 * (began - doubt_began)))
        try:
            return await session.channels.call(address, method, request, limit_s)
        except (aio.AioRpcError, asyncio.CancelledError) as problem:
            failure = failure_of(session, address, problem)
        attempts += 1
        if repeated and failure.outcome is Outcome.UNKNOWN:
            doubt_began = doubt_began or began
        pause = (failure.retry_after_ms or retry.backoff_ms(attempts, random.random())) / 1000
        if is_final(failure) or session.closed or loop.time() + pause >= deadline:
            raise failure.under(Outcome.UNKNOWN if doubt_began else Outcome.REFUSED)
        if failure.reason is not Reason.BUSY:
            tried.add(address)
        await asyncio.sleep(pause)


def is_final(failure: HoldfastError) -> bool:
    """Whether another attempt would fail too."""
    return retry.is_final(failure.reason) or failure.reason in {
        Reason.UNKNOWN_NAMESPACE,
        Reason.INTERNAL,
        Reason.TOO_LATE,
    }


def choose(session: Dispatcher, tried: set[str], preferred: int = 0) -> str:
    """The address to ask next. Empties `tried` when it has all."""
    router, now = session.router, asyncio.get_running_loop().time()
    nodes = {address: node for node, address in router.nodes().items()}
    nodes |= {stream.address: stream.node for stream in session.streams.ready()}
    nodes = nodes or dict.fromkeys(session.streams.endpoints, 0)
    if tried >= nodes.keys():
        tried.clear()

    def rank(address: str) -> tuple[bool, ...]:
        node, is_open = nodes[address], address in session.streams.by_address
        return (
            address in tried,
            router.is_suspect(node, now),
            node != preferred,
            node not in router.ready,
            not is_open,
        )

    return min(nodes, key=rank)


def failure_of(session: Dispatcher, address: str, problem: BaseException) -> HoldfastError:
    """The error of an attempt. A call is also cancelled when its channel is closed."""
    task = asyncio.current_task()
    if isinstance(problem, asyncio.CancelledError) and task is not None and task.cancelling():
        raise problem
    if refusal := refusal_of(problem):
        return refusal
    session.refresh_map()
    for node, known in session.router.nodes().items():
        if known == address and node not in session.router.ready:
            session.router.mark_lost(node, asyncio.get_running_loop().time(), was_unresponsive=True)
    if stream := session.streams.by_address.get(address):
        stream.probe()
    is_late = isinstance(problem, aio.AioRpcError) and problem.code() is StatusCode.DEADLINE_EXCEEDED
    outcome = Outcome.REFUSED if "failed to connect to all addresses" in str(problem) else Outcome.UNKNOWN
    return error(
        Reason.DEADLINE if is_late else Reason.STOPPED, f"{address}: {describe(problem)}", outcome=outcome
    )
