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
from holdfast._shared.network.api_token import ApiToken, Metadata
from holdfast._shared.network.channel_pool import ChannelFactory
from holdfast._shared.network.channels import Channels
from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.direct import OPENING
from holdfast._shared.network.transport_error import TransportError, error_of
from holdfast._shared.protocol.rpcs import rpc_of
from holdfast.errors import HoldfastError, Reason

from holdfast_node.access.authorizer import NODE
from holdfast_node.node.grpcio_channels import HEALTH, GrpcioChannel

NODE_KEY: Final = "holdfast-node"
"""The header with a node's secret. On the direct path it replaces the word Bearer."""
FOR_KEY: Final = "holdfast-for"
WITH_KEY: Final = "holdfast-with"
FORWARDED_KEY: Final = "holdfast-forwarded"
HEALTH_TIMEOUT_S: Final = 0.5


class _Secret(ApiToken):
    """The secret with which a node authenticates, in place of a client's API token."""

    def __init__(self) -> None:
        super().__init__()
        self.text = secrets.token_hex(24)
        self._metadata = ((NODE_KEY, self.text), (FOR_KEY, NODE))


class Forwarder(Channels):
    """A pool of channels on which this node calls other nodes, for itself or for a client."""

    def __init__(
        self, credentials: Callable[[], Credentials] | None = None, channels: ChannelFactory | None = None
    ) -> None:
        """Creates the pool, with a new secret.

        Args:
            credentials: Returns the node's current TLS credentials. If None, the node connects in plaintext.
            channels: Creates the channel to an address. The default uses grpcio.
        """
        self._secret = _Secret()
        super().__init__(credentials, self._secret, factory=channels or GrpcioChannel)
        self.proof = hashlib.sha256(self._secret.text.encode()).digest()
        """The hash of the secret, sent in the hello so that peers can recognise this node's calls."""

    def direct_opening(self, _: str) -> bytes:
        return OPENING + f"{NODE_KEY} {self._secret.text}".encode()

    def metadata(self) -> Metadata:
        """Returns the headers for a call that this node makes on its own behalf."""
        return self._secret.metadata()

    def forwarding(self, caller: str) -> Metadata:
        """Returns the headers for a call forwarded on behalf of `caller` (see `Caller.forwarded`)."""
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
        """Calls the unary method that takes this request, without retrying. Raises HoldfastError.

        Without `metadata`, the node calls on its own behalf. `server_name` is passed to `channel`.
        """
        rpc = rpc_of(request)
        channel = self.channel(address, server_name)
        headers = self.metadata() if metadata is None else metadata
        try:
            response = await channel.call(rpc.path, request.SerializeToString(), timeout_s, headers)
        except TransportError as failure:
            raise error_of(failure, address, is_write=is_write, if_lost=Reason.LEADERSHIP_LOST) from None
        return rpc.response.FromString(response)

    async def forward(
        self, address: str, request: Any, timeout_s: float, *, caller: str, is_write: bool = False
    ) -> Any:
        """Forwards a call, and retries once at the leader if a NOT_LEADER error names one.

        Raises HoldfastError.
        """
        ask = partial(self.ask, request=request, metadata=self.forwarding(caller), is_write=is_write)
        try:
            return await ask(address, timeout_s=timeout_s)
        except HoldfastError as refusal:
            if refusal.reason is not Reason.NOT_LEADER or refusal.leader in ("", address):
                raise
            return await ask(refusal.leader, timeout_s=timeout_s)

    async def is_alive(self, address: str, timeout_s: float = HEALTH_TIMEOUT_S) -> bool:
        """Returns whether the node at this address answers a health check, even with a refusal.

        Callers check this before they send a change that must not be sent twice. A suspended process could
        apply the change much later.
        """
        try:
            await self.call(address, HEALTH, b"", timeout_s)
        except TransportError as failure:
            is_silent = failure.status in {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED}
            return not is_silent or failure.node_error is not None
        return True
