"""Calls Tables.Wait."""

from __future__ import annotations

import asyncio
from typing import Final

from holdfast._session import unary
from holdfast._session.session import Session
from holdfast._shared import system
from holdfast._shared.protocol.rpcs import rpc_of
from holdfast._shared.retry import is_transient
from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1.tables_pb2 import TablesWaitRequest, TablesWaitResponse

FIRST_ATTEMPT_S: Final = 2.5


async def wait_for_table(session: object, namespace: str, name: str, timeout_s: float) -> int:
    """Returns the time up to which the job is current, or raises HoldfastError.

    The first attempt is short, in case its node is frozen. Each further one is twice as long, because it
    begins the wait anew, and a job with a backlog has long rounds.
    """
    if not isinstance(session, Session):
        return system.wall_ms()
    request = TablesWaitRequest(namespace=namespace, name=name).SerializeToString()
    clock, attempt_s = asyncio.get_running_loop().time, FIRST_ATTEMPT_S
    deadline = clock() + timeout_s
    while True:
        is_last = (left_s := deadline - clock()) < 2 * attempt_s
        limit_s = left_s if is_last else attempt_s
        try:
            answer = await unary.call(
                session, rpc_of(TablesWaitRequest).path, request, limit_s, waits_s=limit_s
            )
            return TablesWaitResponse.FromString(answer).current_ms
        except HoldfastError as failure:
            if is_last and failure.reason is Reason.LAGGING:
                raise error(Reason.DEADLINE, failure.message) from None
            if is_last or not is_transient(failure.reason):
                raise
        attempt_s *= 2
