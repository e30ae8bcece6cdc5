"""A node's channels to other nodes, and the calls that it forwards on them.

A forwarded call carries `holdfast-forwarded: 1` and is not forwarded again, so nodes with outdated maps
cannot send it back and forth. Operations on keys do not come here: see requests/peer_links.py.
"""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import grpc
from google.protobuf.message import DecodeError
from holdfast._shared.network.api_token import ApiToken, Metadata
from holdfast._shared.network.channel_pool import ChannelFactory
from holdfast._shared.network.channels import Channels, refusal_of
from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.direct import OPENING
from holdfast._shared.protocol.rpcs import rpc_of
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

from holdfast_node.access.gate import NODE
from holdfast_node.node.grpcio_channels import GrpcioChannel

NODE_KEY: Final = "holdfast-node"
"""The header with a node's secret. On the direct path it replaces the word Bearer."""
FOR_KEY: Final = "holdfast-for"
WITH_KEY: Final = "holdfast-with"
FORWARDED_KEY: Final = "holdfast-forwarded"
HEALTH: Final = "/grpc.health.v1.Health/Check"
HEALTH_TIMEOUT_S: Final = 0.5


class _Secret(ApiToken):
    """Takes the place of a client's API token."""

    def __init__(self) -> None:
        super().__init__()
        self.text = secrets.token_hex(24)
        self._metadata = ((NODE_KEY, self.text), (FOR_KEY, NODE))


class Forwarder(Channels):
    """See the module docstring."""

    def __init__(
        self, credentials: Callable[[], Credentials] | None = None, channels: ChannelFactory | None = None
    ) -> None:
        """credentials: returns the node's present ones; None: it dials in plaintext.

        channels: makes the channel to an address; by default one of grpcio.
        """
        self._secret = _Secret()
        super().__init__(credentials, self._secret, factory=channels or GrpcioChannel)
        self.proof = hashlib.sha256(self._secret.text.encode()).digest()
        """For the hello: other nodes recognise the calls of this one by it."""

    def direct_opening(self, _: str) -> bytes:
        return OPENING + f"{NODE_KEY} {self._secret.text}".encode()

    def metadata(self) -> Metadata:
        """The headers of a call that this node makes for itself."""
        return self._secret.metadata()

    def forwarding(self, caller: str) -> Metadata:
        """The headers of a call that this node forwards. caller: see `Caller.forwarded`."""
        who, _, evidence = caller.partition(" ")
        return (FORWARDED_KEY, "1"), (NODE_KEY, self._secret.text), (FOR_KEY, who), (WITH_KEY, evidence)

    async def ask(
        self,
        address: str,
        request: Any,
        timeout_s: float,
        *,
        metadata: Metadata | None = None,
        is_write: bool = False,
        server_name: str | None = None,
    ) -> Any:
        """One attempt at the unary method that takes this request. Raises HoldfastError.

        metadata: by default, the node calls for itself. server_name: see `channel`.
        """
        rpc = rpc_of(request)
        call = self.channel(address, server_name).unary_unary(rpc.path)
        headers = self.metadata() if metadata is None else metadata
        try:
            response = await call(request.SerializeToString(), timeout=timeout_s, metadata=headers)
        except grpc.aio.AioRpcError as failure:
            raise error_of(failure, is_write=is_write) from None
        return rpc.response.FromString(response)

    async def forward(
        self, address: str, request: Any, timeout_s: float, *, caller: str, is_write: bool = False
    ) -> Any:
        """Forwards a call, and follows one refusal that names a leader. Raises HoldfastError."""
        ask = partial(self.ask, request=request, metadata=self.forwarding(caller), is_write=is_write)
        try:
            return await ask(address, timeout_s=timeout_s)
        except HoldfastError as refusal:
            if refusal.reason is not Reason.NOT_LEADER or refusal.leader in ("", address):
                raise
            return await ask(refusal.leader, timeout_s=timeout_s)

    async def lives(self, address: str, timeout_s: float = HEALTH_TIMEOUT_S) -> bool:
        """Whether the node at this address answers a health check, if only by a refusal.

        Callers check this before they send a change that must not be sent twice. A suspended process could
        apply the change much later.
        """
        try:
            await self.call(address, HEALTH, b"", timeout_s)
        except grpc.aio.AioRpcError as failure:
            is_silent = failure.code() in {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED}
            return not is_silent or refusal_of(failure) is not None
        return True


def error_of(failure: grpc.aio.AioRpcError, *, is_write: bool) -> HoldfastError:
    """The error of a call to another node.

    If its trailers hold no HoldfastError, the connection failed, and a write may have taken effect.
    """
    try:
        found = refusal_of(failure)
    except (DecodeError, ValueError):
        found = None
    if found is not None:
        return found
    if failure.code() is grpc.StatusCode.UNIMPLEMENTED:
        message = "the node that was asked runs a version without this method"
        return error(Reason.INVALID, message, field="method")
    outcome = Outcome.UNKNOWN if is_write else Outcome.REFUSED
    if failure.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
        return error(Reason.DEADLINE, "the deadline passed before the other node answered", outcome=outcome)
    reason = Reason.LEADERSHIP_LOST if is_write else Reason.STOPPED
    return error(reason, f"the node that was asked did not answer: {failure.details()}", outcome=outcome)
