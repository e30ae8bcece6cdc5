"""Makes a call that any node may take, and retries it by the table of `retry.py`."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from holdfast._shared import retry
from holdfast.errors import HoldfastError, Reason, error

T = TypeVar("T")


async def call_any(
    addresses: Sequence[str] | Callable[[], Sequence[str]],
    send: Callable[[str, float], Awaitable[T]],
    policy: retry.Policy,
    timeout_s: float,
    *,
    is_write: bool = False,
) -> T:
    """Returns the first answer. Raises the most telling HoldfastError; its outcome covers all attempts.

    The nodes are asked in rounds, each once in a round. A leader that a refusal names is asked next.

    Args:
        addresses: the nodes, the best first. A function is asked before each attempt. No nodes: the call
            ends.
        send: makes one attempt, given the address and the seconds left. It must keep to a time limit itself.
            A HoldfastError is a failed attempt; any other exception ends the call.
        policy: which failures are retried, and for how long.
        timeout_s: no attempt starts later.
        is_write: whether the call can have an effect.
    """
    current = addresses if callable(addresses) else lambda: addresses
    clock = asyncio.get_running_loop().time
    deadline = clock() + timeout_s
    attempts = retry.Attempts(policy, began=clock(), deadline=deadline, is_write=is_write)
    tried: set[str] = set()
    chosen = ""
    while known := current():
        address = chosen or next((address for address in known if address not in tried), known[0])
        try:
            return await send(address, max(0.0, deadline - clock()))
        except HoldfastError as problem:
            failure = problem
        tried.add(address)
        hint = failure.leader if failure.leader not in tried else ""
        has_untried = bool(hint) or not tried.issuperset(known)
        decision = attempts.failed(
            failure,
            now=clock(),
            jitter=random.random(),
            has_hint=bool(hint),
            has_untried=has_untried,
            is_changing=failure.reason is Reason.BUSY and bool(failure.shards),
        )
        if isinstance(decision, retry.GiveUp):
            break
        chosen = address if isinstance(decision, retry.RetrySameNode) else hint
        if not has_untried:
            tried.clear()
        await asyncio.sleep(decision.after_ms / 1000)
    raise (
        attempts.error() if attempts.count else error(Reason.NO_QUORUM, "no node is known that could answer")
    )
