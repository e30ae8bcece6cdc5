"""The state and settings that the connections of one port share."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from holdfast_node import limits
from holdfast_node.monitoring.expiry import ExpiringClients
from holdfast_node.network.backlog import Backlog
from holdfast_node.network.certificates import NodeCertificates
from holdfast_node.network.memory import Received, UnreadResponses
from holdfast_node.network.pacer import Pacer
from holdfast_node.network.pauses import Pauses
from holdfast_node.requests.caller import Caller, Credentials
from holdfast_node.requests.methods import Handler, Methods
from holdfast_node.requests.stages import SEND, Stages
from holdfast_node.web.site import Site


class Socket(Protocol):
    """The connection underneath a protocol, implemented in connection.py."""

    credentials: Credentials
    node_secret: str | None
    is_full: bool
    backlog: Backlog

    def write(self, data: bytes, /) -> None: ...
    def unwritten_bytes(self) -> int: ...
    def may_have_old_requests(self) -> bool: ...
    def close(self) -> None: ...
    def abort(self) -> None: ...


class Flushable(Protocol):
    """A connection whose buffered output can be flushed."""

    def flush(self) -> None: ...


class Calls:
    """Counts the open calls of all ports, and flushes each connection once per pass of the loop."""

    __slots__ = ("_stages", "_unflushed", "open", "share", "streaming")

    def __init__(self, stages: Stages) -> None:
        self.open = self.streaming = 0
        self.share = 1.0  # the fraction of the streaming limit that applies; lower if memory is short
        self._stages = stages
        self._unflushed: list[Flushable] = []

    def flush_soon(self, connection: Flushable) -> None:
        """Schedules a flush of the connection. Do not call this again until it has been flushed."""
        if not self._unflushed:
            self._stages.soon(SEND, self._flush)
        self._unflushed.append(connection)

    def _flush(self) -> None:
        connections, self._unflushed = self._unflushed, []
        for connection in connections:
            connection.flush()


@dataclass(frozen=True, slots=True, kw_only=True)
class Port:
    """The settings and shared state of a port. The defaults are for the main port.

    Attributes:
        certificates: The node's certificates, or None if the node does not use TLS.
        direct: The handler for streams of the direct path, or None if the port has no direct path.
        site: Answers requests that are not gRPC, while it is on. If it is None, the port refuses them.
        pacer: The pacer for requests.
        handshake_pacer: The pacer for TLS handshakes.
        window_bytes: How much of a stream a client may send ahead. A node cannot refuse what it has not read,
            so with a large window an overloaded node would spend its time on requests that have already
            expired.
        ping_after_checks: After how many intervals of `limits.CHECK_S` a silent connection is pinged.
        close_after_checks: After how many intervals a silent connection that reads no output is closed.
        limits_streaming: Whether `limits.NODE_STREAMING_CALLS_MAX` applies.
        is_local: Whether every caller is an administrator.
        trusts_nodes: Whether a node may call on behalf of another user.
    """

    now: Callable[[], float]
    caller_of: Callable[[Credentials], Caller]
    calls: Calls
    pauses: Pauses
    received: Received
    untaken: UnreadResponses
    methods: Methods
    pacer: Pacer
    handshake_pacer: Pacer
    certificates: NodeCertificates | None = None
    expiring_clients: ExpiringClients = field(default_factory=ExpiringClients)
    direct: Handler | None = None
    site: Site | None = None
    message_bytes_max: int = limits.MESSAGE_BYTES_MAX
    window_bytes: int = 256 * limits.KIB
    ping_after_checks: int = 2
    close_after_checks: int = 4
    limits_streaming: bool = True
    is_local: bool = False
    trusts_nodes: bool = True

    @property
    def serves_web(self) -> bool:
        return self.site is not None and self.site.is_on
