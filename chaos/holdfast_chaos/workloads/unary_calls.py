"""Carries the operations of a client as unary calls of the generated stub, each through any node.

The SDK's `Client` only encodes arguments and names results here. Its session, streams and retries are not
used. Every second write has a request id. Such a write, like a read, is sent again if it fails.

Invariant: a write is refused only if a node has refused every attempt. A failure of the transport leaves its
outcome unknown.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any, Final

import grpc
import holdfast
from holdfast._session.claims import Span
from holdfast._session.seen import Seen
from holdfast._shared import system
from holdfast._shared.network.credentials import Credentials
from holdfast._shared.network.endpoints import find_credentials
from holdfast._shared.network.transport_error import TransportError
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.rpcs import rpc_of
from holdfast._shared.retry import is_transient
from holdfast.errors import Reason, error
from holdfast.keys import namespace_span
from holdfast.shardmap import ShardMap
from holdfast.token import Token
from holdfast.types import Level, Outcome, Served, ServedByLease
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.cache_pb2_grpc import CacheStub

ATTEMPTS: Final = 2
"""The number of attempts for a call that may be retried. They share its timeout equally."""
CONNECT_PAUSE_S: Final = 0.02
CHANNEL_OPTIONS: Final = (
    ("grpc.initial_reconnect_backoff_ms", 50),  # the default of 1 s is longer than an election
    ("grpc.min_reconnect_backoff_ms", 1_000),  # in fact the timeout of a connection attempt
    ("grpc.max_reconnect_backoff_ms", 500),
    ("grpc.use_local_subchannel_pool", 1),
)
NewChannel = Callable[[str], grpc.aio.Channel]


async def connect(
    endpoints: str,
    *,
    timeout_s: float,
    session: bytes | None,
    new_channel: NewChannel | None = None,
    **_: Any,
) -> holdfast.Client:
    """Creates a client like `holdfast.connect`, but one that uses unary calls and has no watches.

    `new_channel` opens the channel to an address, and uses grpcio by default.
    """
    backend: Any = UnaryBackend(endpoints, new_channel)
    watches: Any = SimpleNamespace(close=lambda: None)
    client = holdfast.Client(backend, watches, timeout_s=timeout_s)
    if session is not None:
        client.merge_token(session)
    return client


class UnaryBackend:
    """A replacement for the SDK's session that sends each operation to any node, without a shard map."""

    map: Final = ShardMap(0, ())

    def __init__(self, endpoints: str, new_channel: NewChannel | None = None) -> None:
        self.seen = Seen(Token())
        credentials = find_credentials(None, endpoints)
        new_channel = new_channel or partial(grpcio_channel, credentials=credentials and credentials())
        self._channels = [new_channel(address) for address in endpoints.split(",")]
        self._session = system.random_bytes(16)
        self._writes = itertools.count(1)
        self._ahead_ms = 0.0  # how far the cluster's clock is ahead of the wall clock

    def submit(
        self, namespace: str, _: bytes, key: bytes, kind: wire.Kind, level: int, timeout_s: float, **__: bool
    ) -> asyncio.Future[tuple[pb.Result, Served]]:
        """Sends an operation as a unary call and returns a future for its result, like `Session.submit`."""
        operation = pb.Operation.FromString(wire.encoded(kind))
        operation.key = key
        request = request_of(namespace, operation)
        if level == Level.SESSION:
            request.token.ParseFromString(
                wire.token_bytes(self.seen.token_for([Span(*namespace_span(namespace))]))
            )
        elif not level and (sequence := next(self._writes)) % 2:
            not_after_ms = int(1000 * (system.wall() + timeout_s) + self._ahead_ms)
            name = pb.RequestId(session=self._session, sequence=sequence, not_after_ms=not_after_ms)
            request.request_id.CopyFrom(name)
        return asyncio.ensure_future(self._call(request, timeout_s, is_write=not level))

    async def _call(self, request: Any, timeout_s: float, *, is_write: bool) -> tuple[pb.Result, Served]:
        attempts = 1 if is_write and not request.HasField("request_id") else ATTEMPTS
        outcome = Outcome.REFUSED
        for _ in range(attempts):
            deadline = system.monotonic() + timeout_s / attempts
            if (stub := await self._any_node(deadline)) is None:
                last_error = error(Reason.STOPPED, "no node accepts a connection")
                continue
            try:
                response = await getattr(stub, rpc_of(request).name)(
                    request, timeout=deadline - system.monotonic()
                )
            except grpc.aio.AioRpcError as failure:
                failed = TransportError.from_grpcio(failure)
                last_error = failed.node_error or error(Reason.STOPPED, str(failed), outcome=Outcome.UNKNOWN)
            else:
                return result_of(request, response), self._learn(response.header)
            if is_write and last_error.outcome is Outcome.UNKNOWN:
                outcome = Outcome.UNKNOWN
            if not is_transient(last_error.reason):
                break
        raise last_error if last_error.outcome is None else last_error.under(outcome)

    async def _any_node(self, deadline: float) -> Any:
        """Returns the stub of a random connected node, or None if none connects before the deadline.

        Like gRPC's round robin, it skips disconnected nodes. A write to a dead node would only add an unknown
        outcome, which weakens the checkers.
        """
        while system.monotonic() < deadline:
            if ready := [c for c in self._channels if c.get_state(True) is grpc.ChannelConnectivity.READY]:
                return CacheStub(random.choice(ready))
            await asyncio.sleep(CONNECT_PAUSE_S)
        return None

    def _learn(self, header: pb.Header) -> Served:
        self.seen.token.merge(wire.token_from_bytes(header.token.SerializeToString()))
        self._ahead_ms = header.stamp_ms - 1000 * system.wall()
        age_ms = header.age_ms if header.HasField("age_ms") else None
        kind = ServedByLease if header.by_lease else Served
        return kind(Level(header.level or Level.LINEARIZABLE), header.node, header.applied_index, age_ms)

    async def close(self) -> None:
        for channel in self._channels:
            await channel.close(None)


def grpcio_channel(address: str, credentials: Credentials | None) -> grpc.aio.Channel:
    """Opens a grpcio channel, as users of stubs do. The SDK's own channels cannot be told to connect."""
    if credentials is None:
        return grpc.aio.insecure_channel(address, CHANNEL_OPTIONS)
    ca, cert, key, _ = credentials.pem
    return grpc.aio.secure_channel(address, grpc.ssl_channel_credentials(ca, key, cert), CHANNEL_OPTIONS)


def request_of(namespace: str, operation: pb.Operation) -> Any:
    """Builds the unary request that carries an operation."""
    kind = operation.WhichOneof("kind") or ""
    method = kind.title().replace("_", "")
    key = pb.Key(namespace=namespace)
    if operation.key:
        key.key = operation.key
    where = {"namespace": namespace} if kind in {"scan", "txn"} else {"key": key}
    return getattr(pb, f"{method}Request")(**where, **{kind: getattr(operation, kind)})


def result_of(request: Any, response: Any) -> pb.Result:
    """Converts a unary response to the result that a stream would deliver."""
    if isinstance(response, pb.GetResponse):
        item = response.item
        value = item.value if response.found else None
        return pb.Result(revision=item.revision, value=value, ttl_ms=item.ttl_ms)
    if isinstance(response, pb.TxnResponse):
        steps = request.txn.then if response.result.succeeded else request.txn.otherwise
        pairs = zip(steps, response.result.results, strict=True)
        written = [result.revision for step, result in pairs if not step.HasField("get")]
        return pb.Result(revision=max(written, default=0), txn=response.result)
    fields = {field.name: value for field, value in response.ListFields() if field.name != "header"}
    return pb.Result(value=fields.pop("previous", None), **fields)
