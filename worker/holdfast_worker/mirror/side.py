"""One side of a mirror: a namespace in one cluster. For the job and the command line."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from holdfast import Client
from holdfast._admin.clients import admin_of, client_of, cluster_of
from holdfast.changes import ChangePage, Consumer
from holdfast.v1 import mirrors_pb2, placement_pb2, types_pb2

COMPRESSION_LEVEL: Final = 7
LEASES_LEVEL: Final = 5
KIND: Final = "mirror"
"""Also the name of the job: a namespace has one source."""
PEER_BYTES_MAX: Final = 256
STATUS_S: Final = 15.0
"""It waits for every shard."""
APPLY_S: Final = 10.0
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
        fence_after_ms: the source refuses writes after this silence of the mirror. 0: never.
        drained: the mirror was promoted with all writes of the source.
        source_home: `Namespace.home` of the source. None: 0.3.0 has written the job.
        positions: with `drained`: the term of each write-behind job of the source, and the position at which
            its table had all writes.
    """

    source: str
    cluster_id: str
    consumer: str
    consumer_id: int
    incarnation: int
    successor: str
    fence_after_ms: int = 0
    drained: bool = False
    source_home: int | None = None
    positions: tuple[tuple[str, int], ...] = ()

    @property
    def pinned(self) -> Consumer:
        """For calls that fail if the source is no longer the one that was copied."""
        return Consumer(self.consumer, self.consumer_id, self.incarnation)


class Side:
    """The namespace of a client. Methods raise HoldfastError."""

    def __init__(self, client: Client) -> None:
        self.client, self.namespace = client, client.namespace
        self.admin = admin_of(client)

    def of(self, namespace: str) -> Side:
        """Another namespace, over the same connections."""
        return Side(client_of(self.client, namespace))

    def at_least(self, seconds: float) -> float:
        """Returns the timeout for a slow step. The user's timeout can extend it, but not shorten it."""
        return max(seconds, self.client.timeout_s)

    def is_same_cluster(self, other: Side) -> bool:
        """Two clusters may have the same name."""
        return (self.cluster_id, self.incarnation) == (other.cluster_id, other.incarnation)

    @property
    def cluster_id(self) -> str:
        return cluster_of(self.client).id

    @property
    def incarnation(self) -> int:
        return cluster_of(self.client).incarnation

    @property
    def peer(self) -> str:
        """How the other side names this cluster."""
        addresses = ",".join(cluster_of(self.client).addresses)
        return f"{self.cluster_id} at {addresses}".encode()[:PEER_BYTES_MAX].decode(errors="ignore")

    def drop_unknown_settings(self, namespace: placement_pb2.Namespace) -> None:
        """Clears the settings that need a higher feature level than this cluster has."""
        level = cluster_of(self.client).feature_level
        namespace.leases &= level >= LEASES_LEVEL
        namespace.uncompressed &= level >= COMPRESSION_LEVEL

    async def cuts(self) -> list[bytes]:
        """Where its shards begin, but for the first."""
        answer = await self.admin.get_map(placement_pb2.GetMapRequest(namespace=self.namespace))
        return sorted(shard.start for shard in answer.map.shards if shard.start)

    async def describe(self) -> placement_pb2.Namespace | None:
        """Its settings, size and consumers. None: it does not exist, or the caller may not see it."""
        answer = await self.admin.list_namespaces(placement_pb2.ListNamespacesRequest())
        return next((each for each in answer.namespaces if each.name == self.namespace), None)

    async def status(self) -> mirrors_pb2.MirrorsStatusResponse:
        """Its role, and how complete each of its shards is."""
        request = mirrors_pb2.MirrorsStatusRequest(namespace=self.namespace)
        return await self.admin.mirrors_status(request, timeout_s=self.at_least(STATUS_S))

    async def set_successor(self, peer: str, *, silence_ms: int = 0, timeout_s: float | None = None) -> None:
        """It refuses writes in favour of `peer`, now or after this silence. No peer lifts that."""
        request = mirrors_pb2.MirrorsSetSuccessorRequest(
            namespace=self.namespace, peer=peer, silence_ms=silence_ms
        )
        await self.admin.mirrors_set_successor(request, timeout_s=timeout_s)

    async def apply(self, page: ChangePage, asked_ms: int) -> int:
        """Applies a page of the source. Returns the mirror's clock."""
        request = mirrors_pb2.MirrorsApplyRequest(
            namespace=self.namespace, page=page.message, asked_ms=asked_ms
        )
        setattr(request, "from", page.start)  # a keyword of Python
        at_leader = admin_of(self.client, place=page.places.start)
        return (await at_leader.mirrors_apply(request, timeout_s=APPLY_S)).clock_ms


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
