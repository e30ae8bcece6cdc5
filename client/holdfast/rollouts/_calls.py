"""Calls the services Rollouts and Groups."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from holdfast._session import unary
from holdfast._session.session import Session
from holdfast._shared import system
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.protocol.rpcs import rpc_of
from holdfast.errors import MethodNotSupportedError
from holdfast.v1 import rollouts_pb2 as pb
from holdfast.v1.groups_pb2 import GroupsApplyRequest

START_S: Final = 600.0
"""The default timeout of a call that starts rollouts, which is the longest that any call may take."""


async def call(client: Any, request: Any, timeout_s: float | None, *, is_start: bool = False) -> Any:
    """Sends a request to the client's namespace, and returns the response."""
    client._home.check()
    if not isinstance(client._backend, Session):
        raise invalid("client", "a fake has no worker, so it has no rollouts or groups: use `holdfast dev`")
    request.namespace = client.namespace
    rpc = rpc_of(request)
    data = request.SerializeToString()
    limit_s = client._timeout(timeout_s)
    answer = await unary.call(
        client._backend,
        rpc.path,
        data,
        limit_s,
        repeated=(lambda _: data) if is_start else None,
        once=isinstance(request, pb.RolloutsChangeRequest),
        waits_s=limit_s if is_start else 0,
    )
    return rpc.response.FromString(answer)


async def start(client: Any, request: Any, timeout_s: float | None) -> Any:
    """Sends a request that starts rollouts. It examines their devices, which may take minutes."""
    if timeout_s is None:  # without a cluster, the request itself would try for minutes
        if isinstance(request, pb.RolloutsStartRequest) and not request.plan.standing:
            await call(client, pb.RolloutsListRequest(limit=1), None)
        else:
            with suppress(MethodNotSupportedError):  # the same holds until an upgrade is finalized
                await call(client, GroupsApplyRequest(dry_run=True), None)
        timeout_s = START_S
    request.request_id = system.random_bytes(8).hex()
    return await call(client, request, timeout_s, is_start=True)
