"""Sends requests to a shard for a service that has checked the caller's permissions itself."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from holdfast.errors import BusyError, Reason, error

from holdfast_node.requests.call import Call, Step
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.request import RequestSpec, Success

PAUSE_S: Final = 0.025
"""The pause between attempts while a shard is busy or not ready, unless it asks for longer."""


async def request_with_retries(
    context: NodeContext,
    gateway: Gateway,
    request: RequestSpec,
    call: Call,
    before_retry: Callable[[], Awaitable[object]],
) -> Success:
    """Sends a request to a shard, retrying while it is busy or has not learned of a setting yet.

    `before_retry` should raise if the setting is gone, since waiting cannot help then. Failures are raised as
    HoldfastError.
    """
    while True:
        step = Step(call, call.caller.cleared(request.namespace, call.clearance), context.now())
        if step.deadline <= step.began:
            raise error(Reason.DEADLINE, "the deadline has passed; the call is safe to retry")
        try:
            return await gateway.ask(request, step)
        except BusyError as busy:
            pause_s = max(PAUSE_S, busy.retry_after_ms / 1000)
            if context.now() + 2 * pause_s >= call.deadline:
                raise
        finally:
            step.end()
        await asyncio.sleep(pause_s)
        await before_retry()
