"""Retries the steps of a backup or restore that fail during elections or shard changes."""

from __future__ import annotations

import asyncio
import math
import random
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace

from holdfast._admin.connection import Connection
from holdfast._admin.failures import UnansweredError
from holdfast._admin.methods import Method, Request, Response
from holdfast._shared import retry
from holdfast._shared.text import seconds_text
from holdfast.errors import HoldfastError, Reason, error

from holdfast_cli.commands import note

RETRY_TIMEOUT_FACTOR = 6
"""How long a step is retried, as a multiple of --timeout."""
ELECTION_S = 3.0
"""How long a step may keep failing before the user is told that it is being retried."""
POLICY = replace(
    retry.PERSISTENT, disk_full_timeout_ms=retry.DEFAULT.disk_full_timeout_ms, pause_ms_max=500.0
)


async def with_retries[T](
    admin: Connection, step: Callable[[int], Awaitable[T]], *, is_first: bool = False
) -> T:
    """Calls `step` with the attempt number, and retries while its failure may be transient.

    Set `is_first` for a command's first call, which fails immediately if no endpoint responds. In later calls
    the endpoints have responded before, so they may do so again.
    """
    attempts: retry.Attempts | None = None  # the timeout starts at the first failure
    explain_at, timeout_s = math.inf, RETRY_TIMEOUT_FACTOR * admin.timeout_s
    while True:
        try:
            return await step(attempts.count if attempts else 0)
        except UnansweredError as silence:
            if is_first:
                raise
            failure = error(Reason.STOPPED, silence.message)
        except HoldfastError as refusal:
            failure = refusal
        now = time.monotonic()
        if attempts is None:
            attempts = retry.Attempts(POLICY, began=now, deadline=now + timeout_s, is_write=True)
            explain_at = now + min(admin.timeout_s, ELECTION_S)
        decision = attempts.failed(failure, now, random.random())
        if isinstance(decision, retry.GiveUp):
            raise attempts.error()
        if now >= explain_at:
            explain_at = math.inf
            note(f"still trying, for {seconds_text(timeout_s)} in all: {attempts.error().message}")
        await asyncio.sleep(decision.after_ms / 1000)


async def call_idempotent(admin: Connection, method: Method[Request, Response], request: Request) -> Response:
    """Sends an idempotent request, retrying transient failures."""
    return await with_retries(admin, lambda _: admin.call(method, request, timeout_s=3 * admin.timeout_s))
