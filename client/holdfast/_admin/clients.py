"""Gives the worker and the command line access to the private parts of a `Client`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from typing import Any, Final, NamedTuple, cast

from holdfast._admin.identity import Identity, Pin
from holdfast._admin.methods import Admin, DeduplicatedChange, Method, Request, Response
from holdfast._bulk.many import put_all
from holdfast._session import unary
from holdfast._session.binding import Binding
from holdfast._session.session import Session
from holdfast._shared.device_prefixes import DELETED_PREFIX
from holdfast._shared.documents.home import Home, home_of
from holdfast._shared.documents.store import adopt_version
from holdfast._shared.following import Origin
from holdfast._shared.protocol import wire
from holdfast._shared.system import elapsed_ms
from holdfast.client import Client
from holdfast.errors import Reason, error
from holdfast.shardmap import Shard, ShardMap
from holdfast.types import Level
from holdfast.v1.cache_pb2 import Get, Increment, Operation

MAP_POLL_S: Final = 0.1


class KnownCluster(NamedTuple):
    """What a client currently knows about its cluster.

    Attributes:
        id: The cluster's name, which need not be unique.
        incarnation: Tells apart clusters with the same name, including one cluster before and after a
            recovery.
        addresses: The addresses of all nodes, sorted.
        is_connected: Whether the client has a working connection to any node.
    """

    id: str
    incarnation: int
    addresses: list[str]
    is_connected: bool


def is_fake(client: Client) -> bool:
    """Returns whether the client is a fake from `holdfast.testing`, which has no nodes."""
    return not isinstance(client._backend, Session)


def cluster_of(client: Client) -> KnownCluster:
    """Returns what the client knows about its cluster. The client must not be a fake."""
    session = cast("Session", client._backend)
    return KnownCluster(
        session.token.cluster_id,
        session.token.incarnation,
        sorted(session.router.nodes().values()),
        bool(session.streams.ready()),
    )


async def connected_cluster(client: Client) -> KnownCluster:
    """Like `cluster_of`, but it first waits for a connection. Raises HoldfastError."""
    await cast("Session", client._backend).wait_for_cluster(client.timeout_s)
    return cluster_of(client)


def pin_of(client: Client) -> Pin:
    """Returns a `Pin` that restricts admin calls to the client's cluster, or an empty one for a fake."""
    if is_fake(client):
        return Pin()
    known = cluster_of(client)
    return Pin(Identity(Origin(known.id, known.incarnation), addresses=frozenset(known.addresses)))


@asynccontextmanager
async def pinned(connecting: AbstractAsyncContextManager[Client], pin: Pin) -> AsyncIterator[Client]:
    """Opens a client. Raises ConditionFailedError if it has reached another cluster than the pinned one."""
    async with connecting as client:
        if (identity := pin_of(client).cluster) and not pin.accepts(identity):
            raise error(
                Reason.CONDITION_FAILED,
                f"the work began in {pin.cluster and pin.cluster.origin}, but the endpoints now lead to"
                f" {identity.origin}: check the endpoints, and start again",
            )
        yield client


@contextmanager
def bound_to_cluster(client: Client, *, from_first_answer: bool = False) -> Iterator[None]:
    """Binds the client's calls to its current cluster, or to the first cluster that answers one."""
    session = client._backend
    if not isinstance(session, Session) or session.binding is not None:
        yield
        return
    session.binding = Binding(None if from_first_answer or not session.has_connected else session.origin)
    try:
        yield
    finally:
        session.binding = None


def map_of(client: Client) -> ShardMap:
    """Returns the client's copy of the shard map, which covers all namespaces."""
    return client._backend.map


async def present_shard(client: Client, key: bytes, *, timeout_s: float) -> Shard | None:
    """Reads the key and returns the shard that answered, or None if the client's map is outdated."""
    await client.get(key, level=Level.LINEARIZABLE, timeout_s=timeout_s)
    session = cast("Session", client._backend)
    shard = session.map.locate(client.namespace, key)
    return shard if shard and session.token.needed(*shard.span(), shard.group) else None


def clock_ms(client: Client) -> float:
    """Reads the clock that determines when the client's leases expire."""
    return client._backend.clock_ms()


def home_and_time(client: Client, namespace_home: int, key: bytes) -> tuple[Home, int]:
    """Returns the namespace's `Home` and the shard's time, as a node would use them to read a document.

    `namespace_home` is the value of `Namespace.home`.
    """
    if not isinstance(session := client._backend, Session):
        return Home(0), cast("Any", session).now_ms
    shard = session.map.locate(client.namespace, key)
    now_ms = int(session._group_clocks.stamp_at(shard.group if shard else 0, elapsed_ms()))
    return home_of(client.namespace, namespace_home, session.token.incarnation), now_ms


def client_of(
    client: Client, namespace: str, *, level: Level = Level.LINEARIZABLE, timeout_s: float | None = None
) -> Client:
    """Returns a client for another namespace that shares the connections. Do not close it."""
    timeout_s = timeout_s or client.timeout_s
    return Client(client._backend, client._watches, namespace=namespace, level=level, timeout_s=timeout_s)


async def evicts(client: Client) -> bool:
    """Returns whether the client's namespace may evict keys."""
    return await client._backend.evicts(client.namespace, client.timeout_s)


async def put_items(client: Client, items: Sequence[tuple[bytes, tuple[bytes, int]]]) -> None:
    """Writes validated `(key, (value, ttl_ms))` items like `put_many`, but each with its own TTL."""
    await put_all(client._backend, client.namespace, items, client.timeout_s)


async def adopt_versions(client: Client, items: Sequence[tuple[bytes, bytes]]) -> None:
    """Lets deleted devices continue from the versions that a dump has among these keys and values."""

    def send(operation: Operation) -> Awaitable[wire.Result]:
        kind = wire._kind(wire.TAG_DELETE, operation.delete.SerializeToString())
        return client._write(operation.key, kind, None)

    saved = [item for item in items if item[0].startswith(DELETED_PREFIX)]
    await asyncio.gather(*(adopt_version(key, value, send) for key, value in saved))


def increment(client: Client, key: bytes, summand: Increment) -> Awaitable[wire.Result]:
    """Sends a raw `Increment` message, so that any of its fields can be set.

    It may raise ConditionFailedError.
    """
    return client._write(key, wire._kind(wire.TAG_INCREMENT, summand.SerializeToString()), None)


async def has_tombstone(client: Client, key: bytes) -> bool:
    """Returns whether the key belongs to a deleted device.

    This does not work with a fake client.
    """
    # The columns of a GetMany lack `deleted`. A get that begins with its key is never packed into them.
    kind, level = Operation(key=key, get=Get()).SerializeToString(), Level.LINEARIZABLE
    result, _ = await client._backend.submit(client.namespace, key, key, kind, level, client.timeout_s)
    return bool(result.deleted)


def call_devices(client: Client, request: Any, timeout_s: float | None = None) -> Awaitable[Any]:
    """Sends a request to the Devices service in the client's namespace, and returns the response."""
    return client.devices._call(request, timeout_s)


async def learn_namespace(client: Client, namespace: str) -> None:
    """Waits until a new namespace appears in the client's map, or the client's timeout has passed."""
    session = cast("Session", client._backend)
    for _ in range(int(client.timeout_s / MAP_POLL_S)):
        if namespace in session.map.namespaces():
            return
        session.refresh_map()
        await asyncio.sleep(MAP_POLL_S)


def admin_of(client: Client, *, place: bytes | None = None) -> Admin:
    """Returns an `Admin` that sends its calls to any node that the client knows.

    It never retries a change that could take effect twice. If a `place` in the client's namespace is given,
    the leader of its shard is tried first.
    """
    return _SessionAdmin(client, place)


class _SessionAdmin(Admin):
    def __init__(self, client: Client, place: bytes | None) -> None:
        self._session = cast("Session", client._backend)
        self._namespace, self._place = client.namespace, place
        self.timeout_s = client.timeout_s

    async def call(
        self, method: Method[Request, Response], request: Request, *, timeout_s: float | None = None
    ) -> Response:
        shard = None if self._place is None else self._session.map.at(self._namespace, self._place)
        answer = await unary.call(
            self._session,
            method.path,
            request.SerializeToString(),
            timeout_s or self.timeout_s,
            node=shard.leader if shard else 0,
            once=method.changes(request) and not isinstance(method, DeduplicatedChange),
            waits_s=2 * getattr(request, "wait_ms", 0) / 1000,  # a long poll
        )
        return method.response.FromString(answer)
