"""Forwards a unary call to the node that can answer it.

A forwarded call carries `holdfast-forwarded: 1` and is not forwarded again, so nodes with outdated maps
cannot send it back and forth. A redirect is followed once, and only if the node has certainly refused the
call (NOT_LEADER) and names the leader. A write that another node may have applied is not retried here
(docs/design/state-machine.md#exactly-once).

There is one channel for each address. All channels are closed with the node.
"""

from __future__ import annotations

import asyncio
import hashlib
import secrets
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

import grpc
from holdfast._shared.network.channel_pool import ChannelPool
from holdfast._shared.network.direct import OPENING, DirectConnection
from holdfast.errors import HoldfastError, Reason

from holdfast_node.access.gate import ANONYMOUS, NODE
from holdfast_node.limits import MESSAGE_BYTES_MAX
from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.network.direct_port import AS_NODE
from holdfast_node.requests.caller import FOR_KEY, SECRET_KEY
from holdfast_node.rpc import errors

FORWARDED_KEY = "holdfast-forwarded"
HEALTH = "/grpc.health.v1.Health/Check"
HEALTH_TIMEOUT_S = 0.5
_OPTIONS = (
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 1000),  # also the timeout of a connection attempt
    ("grpc.max_reconnect_backoff_ms", 1000),
    # A node whose host is gone does not close its connections.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
)

acting_for: ContextVar[str] = ContextVar("acting_for", default=ANONYMOUS)
"""The caller of the call that is being served, see `Caller.vouched`. `Forwarder.call` passes it on."""


def was_forwarded(metadata: Any) -> bool:
    """Whether another node has forwarded this call."""
    return any(key == FORWARDED_KEY for key, _ in metadata or ())


class Forwarder(ChannelPool):
    """Holds the channels to other nodes and forwards calls on them."""

    def __init__(self, tls: NodeCertificates | None = None) -> None:
        super().__init__(_OPTIONS, tls.credentials if tls is not None and tls.dials_tls else None)
        self._secret = secrets.token_hex(24)
        self.proof = hashlib.sha256(self._secret.encode()).digest()
        """For the hello: other nodes recognise the calls of this one by it."""

    def metadata(self, caller: str = NODE) -> tuple[tuple[str, str], ...]:
        """For a call that this node makes for a caller, by default for itself."""
        return ((SECRET_KEY, self._secret), (FOR_KEY, caller))

    async def dial(self, host: str, port: int) -> DirectConnection:
        """Opens the direct path of another node. Raises OSError."""
        found = self._credentials() if self._credentials else None
        context, name = (
            (found.client_context, found.server_name or host.rstrip(".")) if found else (None, None)
        )
        _, connection = await asyncio.get_running_loop().create_connection(
            DirectConnection, host, port, ssl=context, server_hostname=name
        )
        await connection.write(OPENING + f"{AS_NODE} {self._secret}".encode())
        return connection

    async def call(
        self,
        address: str,
        method: str,
        request: Any,
        parse: Callable[[bytes], Any],
        *,
        timeout_s: float,
        is_write: bool,
    ) -> Any:
        """Returns the other node's response. Raises HoldfastError."""
        try:
            return await self._once(address, method, request, parse, timeout_s, is_write)
        except HoldfastError as problem:
            if problem.reason is not Reason.NOT_LEADER or problem.leader in {"", address}:
                raise
            hint = problem.leader
        return await self._once(hint, method, request, parse, timeout_s, is_write)

    async def lives(self, address: str) -> bool:
        """Whether the node at this address answers a health check.

        Callers check this before they send a change that must not be sent twice. A suspended process could
        apply the change much later.
        """
        ask = self.channel(address).unary_unary(HEALTH)
        try:
            await ask(b"", timeout=HEALTH_TIMEOUT_S, metadata=self.metadata())
        except grpc.aio.AioRpcError as failure:
            return failure.code() not in {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED}
        return True

    async def _once(
        self,
        address: str,
        method: str,
        request: Any,
        parse: Callable[[bytes], Any],
        timeout_s: float,
        is_write: bool,
    ) -> Any:
        call = self.channel(address).unary_unary(
            method, request_serializer=type(request).SerializeToString, response_deserializer=parse
        )
        try:
            return await call(
                request, timeout=timeout_s, metadata=((FORWARDED_KEY, "1"), *self.metadata(acting_for.get()))
            )
        except grpc.aio.AioRpcError as failure:
            raise errors.from_peer(failure, is_write=is_write) from None
