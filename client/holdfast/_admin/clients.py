"""What the worker and the command line need of a `Client` beyond its public names."""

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
from holdfast._shared.documents.home import Home, home_of
from holdfast._shared.following import Origin
from holdfast._shared.protocol import wire
from holdfast._shared.system import elapsed_ms
from holdfast.client import Client
from holdfast.errors import Reason, error
from holdfast.shardmap import Shard, ShardMap
from holdfast.types import Level
from holdfast.v1.cache_pb2 import CompareAndSet, Get, Increment, Operation

MAP_POLL_S: Final = 0.1


class KnownCluster(NamedTuple):
    """What a client knows of its cluster now.

    Attributes:
        id: the cluster's name. Two clusters may have the same.
        incarnation: distinguishes such clusters, also one before and after a recovery.
        feature_level: the active one; 0 without a connection.
        addresses: of all nodes, sorted.
        is_connected: whether any node has a connection that works.
    """

    id: str
    incarnation: int
    feature_level: int
    addresses: list[str]
    is_connected: bool


def is_fake(client: Client) -> bool:
    """Whether it is one of `holdfast.testing`, which has no nodes."""
    return not isinstance(client._backend, Session)


def cluster_of(client: Client) -> KnownCluster:
    """Not for a fake."""
    session = cast("Session", client._backend)
    streams = session.streams.ready()
    return KnownCluster(
        session.token.cluster_id,
        session.token.incarnation,
        max((stream.feature_level for stream in streams), default=0),
        sorted(session.router.nodes().values()),
        bool(streams),
    )


def pin_of(client: Client) -> Pin:
    """Returns a pin for the client's present cluster. That of a fake is empty."""
    if is_fake(client):
        return Pin()
    known = cluster_of(client)
    return Pin(Identity(Origin(known.id, known.incarnation), addresses=frozenset(known.addresses)))


@asynccontextmanager
async def pinned(connecting: AbstractAsyncContextManager[Client], pin: Pin) -> AsyncIterator[Client]:
    """Opens a client. Raises ConditionFailedError if it has reached another cluster than the pinned one."""
    async with connecting as client:
        if (found := pin_of(client).cluster) and not pin.accepts(found):
            raise error(
                Reason.CONDITION_FAILED,
                f"the work began in {pin.cluster and pin.cluster.origin}, but the endpoints now lead to"
                f" {found.origin}: check the endpoints, and start again",
            )
        yield client


@contextmanager
def staying(client: Client, *, from_first_answer: bool = False) -> Iterator[None]:
    """Keeps all calls of the client in its present cluster, or in the first that answers one of them."""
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
    """The shards of all namespaces, as the client knows them."""
    return client._backend.map


async def present_shard(client: Client, key: bytes, *, timeout_s: float) -> Shard | None:
    """Reads the key, and returns the shard that has answered. None: the client's map is outdated."""
    await client.get(key, level=Level.LINEARIZABLE, timeout_s=timeout_s)
    session = cast("Session", client._backend)
    shard = session.map.locate(client.namespace, key)
    return shard if shard and session.token.needed(*shard.span(), shard.group) else None


def clock_ms(client: Client) -> float:
    """The clock by which the client's leases end."""
    return client._backend.clock_ms()


def home_and_time(client: Client, drawn: int, key: bytes) -> tuple[Home, int]:
    """With which a node would read the key's document now. drawn: `Namespace.home`."""
    if not isinstance(session := client._backend, Session):
        return Home(0), cast("Any", session).now_ms
    shard = session.map.locate(client.namespace, key)
    now_ms = int(session._group_clocks.stamp_at(shard.group if shard else 0, elapsed_ms()))
    return home_of(client.namespace, drawn, session.token.incarnation, True), now_ms


def client_of(
    client: Client, namespace: str, *, level: Level = Level.LINEARIZABLE, timeout_s: float | None = None
) -> Client:
    """A client of another namespace on the same connections. Do not close it."""
    timeout_s = timeout_s or client.timeout_s
    return Client(client._backend, client._watches, namespace=namespace, level=level, timeout_s=timeout_s)


async def put_rows(client: Client, rows: Sequence[tuple[bytes, tuple[bytes, int]]]) -> None:
    """As `put_many` for checked rows (key, (value, ttl_ms)), which each have their own time to live."""
    await put_all(client._backend, client.namespace, rows, client.timeout_s)


def compare_and_set(client: Client, key: str, swap: CompareAndSet) -> Awaitable[wire.Result]:
    """As the client's method, with all fields of the message. Raises ConditionFailedError."""
    return client._write(key, wire._kind(wire.TAG_CAS, swap.SerializeToString()), None)


def increment(client: Client, key: bytes, summand: Increment) -> Awaitable[wire.Result]:
    """As the client's method, with all fields of the message. Raises ConditionFailedError."""
    return client._write(key, wire._kind(wire.TAG_INCREMENT, summand.SerializeToString()), None)


async def has_tombstone(client: Client, key: bytes) -> bool:
    """Whether the key is that of a deleted device. Needs feature level 7. Not for a fake."""
    # The columns of a GetMany lack `deleted`. A get that begins with its key is never packed into them.
    kind, level = Operation(key=key, get=Get()).SerializeToString(), Level.LINEARIZABLE
    result, _ = await client._backend.submit(client.namespace, key, key, kind, level, client.timeout_s)
    return bool(result.deleted)


def call_devices(client: Client, request: Any, timeout_s: float | None = None) -> Awaitable[Any]:
    """Sends any request of the service Devices, in the client's namespace. Returns the response message."""
    return client.devices._call(request, timeout_s)


async def learn_namespace(client: Client, namespace: str) -> None:
    """Waits, at most for the client's timeout, until its map has a namespace that was just created."""
    session = cast("Session", client._backend)
    for _ in range(int(client.timeout_s / MAP_POLL_S)):
        if namespace in session.map.namespaces():
            return
        session.refresh_map()
        await asyncio.sleep(MAP_POLL_S)


def admin_of(client: Client, *, place: bytes | None = None) -> Admin:
    """Calls any node that the client knows. It never repeats a change that may take effect twice.

    place: in the client's namespace; the leader of its shard is asked first.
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
