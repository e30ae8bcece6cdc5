"""One side of a mirror: a namespace in one cluster. For the job and the command line."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from holdfast import Client
from holdfast.changes import Consumer
from holdfast.v1 import mirrors_pb2, placement_pb2, types_pb2

from holdfast_worker import calls

KIND: Final = "mirror"
"""Also the name of the job: a namespace has one source."""
PEER_BYTES_MAX: Final = 256
STATUS_S: Final = 15.0
"""It waits for every shard."""
Role: Final = types_pb2.Mirror.Role


@dataclass(frozen=True)
class Settings:
    """The settings of the job.

    Attributes:
        source: the context or the endpoints by which the command line has reached the source.
        cluster_id: of the source.
        consumer: the name of the mirror's consumer at the source.
        consumer_id: its id.
        incarnation: of the source when the consumer was created.
        successor: how the source names this cluster to the writers that it refuses.
        fence_after_ms: the source refuses writes while the mirror is silent for so long. 0: never.
        drained: the mirror was promoted with all writes of the source.
    """

    source: str
    cluster_id: str
    consumer: str
    consumer_id: int
    incarnation: int
    successor: str
    fence_after_ms: int = 0
    drained: bool = False

    @property
    def pinned(self) -> Consumer:
        """For calls that fail if the source is no longer the one that was copied."""
        return Consumer(self.consumer, self.consumer_id, self.incarnation)


class Side:
    """The namespace of a client. Methods raise HoldfastError."""

    def __init__(self, client: Client) -> None:
        self.client, self.namespace = client, client.namespace
        self._session: Any = client._backend

    def of(self, namespace: str) -> Side:
        """Another namespace, over the same connections."""
        return Side(calls.client_of(self.client, namespace))

    def is_same_cluster(self, other: Side) -> bool:
        """Two clusters may have the same name."""
        return (self.cluster_id, self.incarnation) == (other.cluster_id, other.incarnation)

    @property
    def cluster_id(self) -> str:
        return str(self._session.token.cluster_id)

    @property
    def incarnation(self) -> int:
        return int(self._session.token.incarnation)

    @property
    def level(self) -> int:
        """The active feature level."""
        return max((int(stream.feature_level) for stream in self._session.streams.ready()), default=0)

    @property
    def peer(self) -> str:
        """How the other side names this cluster."""
        addresses = ",".join(sorted(self._session.router.nodes().values()))
        return f"{self.cluster_id} at {addresses}".encode()[:PEER_BYTES_MAX].decode(errors="ignore")

    async def cuts(self) -> list[bytes]:
        """Where its shards begin, but for the first."""
        answer = await self.call("Placement/GetMap", namespace=self.namespace)
        return sorted(shard.start for shard in answer.map.shards if shard.start)

    async def describe(self) -> placement_pb2.Namespace | None:
        """Its settings, size and consumers. None: it does not exist, or the caller has no right to it."""
        answer = await self.call("Placement/ListNamespaces")
        return next((each for each in answer.namespaces if each.name == self.namespace), None)

    async def status(self) -> mirrors_pb2.MirrorsStatusResponse:
        """Its role, and how complete each of its shards is."""
        answer: mirrors_pb2.MirrorsStatusResponse = await self.mirrors("Status", timeout_s=STATUS_S)
        return answer

    async def mirrors(self, method: str, **fields: Any) -> Any:
        """Calls a method of holdfast.v1.Mirrors for the namespace. The arguments are those of `call`."""
        return await self.call(f"Mirrors/{method}", namespace=self.namespace, **fields)

    async def call(self, method: str, **arguments: Any) -> Any:
        """As `calls.call`."""
        return await calls.call(self.client, method, **arguments)


def lag_s(status: mirrors_pb2.MirrorsStatusResponse) -> float | None:
    """The greatest age of any range. None: the first copy is not complete."""
    if not status.ranges or not all(each.is_copied for each in status.ranges):
        return None
    return max(each.age_ms for each in status.ranges) / 1000


def consumer_in(namespace: placement_pb2.Namespace | None, settings: Settings) -> types_pb2.Consumer | None:
    """The job's consumer, if this namespace has it."""
    wanted = settings.consumer, settings.consumer_id
    consumers = namespace.consumers if namespace else ()
    return next((each for each in consumers if (each.name, each.id) == wanted), None)
