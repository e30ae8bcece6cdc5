"""Makes many device calls where they cannot be sent as a list of operations."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from holdfast._shared.retry import is_transient
from holdfast.errors import HoldfastError
from holdfast.types import Outcome

AT_ONCE: Final = 64


async def one_by_one(
    call: Callable[[Any, float], Awaitable[Any]], namespace: str, requests: Sequence[Any], timeout_s: float
) -> list[Any]:
    """Returns the response or the HoldfastError of each request. No call starts after an outage."""
    outcomes: list[Any] = [None] * len(requests)
    waiting = iter(enumerate(requests))
    outage = list[HoldfastError]()

    async def work() -> None:
        for at, request in waiting:
            if outage:
                outcomes[at] = outage[0].under(Outcome.REFUSED)
                continue
            request.namespace = namespace
            try:
                outcomes[at] = await call(request, timeout_s)
            except HoldfastError as failure:
                outcomes[at] = failure
                if is_transient(failure.reason):
                    outage.append(failure)

    await asyncio.gather(*(work() for _ in requests[:AT_ONCE]))
    return outcomes
