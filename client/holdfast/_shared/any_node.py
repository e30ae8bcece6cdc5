"""Makes a call that any node can serve, and retries it according to the rules in `retry.py`."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence

from holdfast._shared import retry
from holdfast.errors import HoldfastError, Reason, error


async def call_any[T](
    addresses: Sequence[str] | Callable[[], Sequence[str]],
    send: Callable[[str, float], Awaitable[T]],
    policy: retry.Policy,
    timeout_s: float,
    *,
    is_write: bool = False,
) -> T:
    """Tries the nodes until one succeeds, and returns its response.

    The nodes are tried in rounds, once per round. If a refusal names a leader, that leader is tried next.

    Args:
        addresses: The nodes, best first, or a function that returns them before each attempt. The call ends
            if there are none.
        send: Makes one attempt, given the address and the seconds left. It must enforce its own timeout. A
            HoldfastError counts as a failed attempt, and any other exception ends the call.
        policy: Decides which failures are retried, and for how long.
        timeout_s: The time after which no attempt is started.
        is_write: Whether the call can have an effect.

    Raises:
        HoldfastError: No attempt succeeded. This is the most informative error, and its outcome covers all
            attempts.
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
        except HoldfastError as exc:
            failure = exc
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
