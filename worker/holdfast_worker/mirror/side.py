"""One side of a mirror, which is a namespace in one cluster. The job and the command line share it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from holdfast import Client
from holdfast._admin.clients import admin_of, client_of, cluster_of
from holdfast.changes import ChangePage, Consumer
from holdfast.v1 import mirrors_pb2, placement_pb2, types_pb2

KIND: Final = "mirror"
"""The kind of the job and also its name, because a namespace has only one source."""
PEER_BYTES_MAX: Final = 256
STATUS_S: Final = 15.0
"""The timeout of a status call, which waits for every shard."""
APPLY_S: Final = 10.0
Role: Final = types_pb2.Mirror.Role


@dataclass(frozen=True)
class Settings:
    """The settings of a mirror job.

    Attributes:
        source: The context or the endpoints through which the command line reached the source.
        cluster_id: The source's cluster id.
        consumer: The name of the mirror's consumer at the source.
        consumer_id: The id of that consumer.
        incarnation: The source's incarnation when the consumer was created.
        successor: How the source names this cluster to the writers that it refuses.
        fence_after_ms: How long the mirror may be silent before the source refuses writes, or 0 for no limit.
        drained: Whether the mirror was promoted with all of the source's writes.
        source_home: The source's `Namespace.home`, or None if 0.3.0 wrote the job.
        positions: If `drained`, the term of each of the source's write-behind jobs, and the position at which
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
        """The consumer, pinned so that calls fail if the source is no longer the one that was copied."""
        return Consumer(self.consumer, self.consumer_id, self.incarnation)


class Side:
    """Mirror operations on a client's namespace. Its methods raise HoldfastError."""

    def __init__(self, client: Client) -> None:
        self.client, self.namespace = client, client.namespace
        self.admin = admin_of(client)

    def of(self, namespace: str) -> Side:
        """Returns a side for another namespace that shares the same connections."""
        return Side(client_of(self.client, namespace))

    def at_least(self, seconds: float) -> float:
        """Returns the timeout for a slow step. The user's timeout can extend it, but not shorten it."""
        return max(seconds, self.client.timeout_s)

    def is_same_cluster(self, other: Side) -> bool:
        """Returns whether both sides of a mirror are in the same cluster.

        It compares the incarnation as well as the cluster id, because two clusters may have the same name.
        """
        return (self.cluster_id, self.incarnation) == (other.cluster_id, other.incarnation)

    @property
    def cluster_id(self) -> str:
        return cluster_of(self.client).id

    @property
    def incarnation(self) -> int:
        return cluster_of(self.client).incarnation

    @property
    def peer(self) -> str:
        """The cluster id and addresses by which the other side refers to this cluster."""
        addresses = ",".join(cluster_of(self.client).addresses)
        return f"{self.cluster_id} at {addresses}".encode()[:PEER_BYTES_MAX].decode(errors="ignore")

    async def cuts(self) -> list[bytes]:
        """Returns the boundaries between the namespace's shards, in ascending order."""
        response = await self.admin.get_map(placement_pb2.GetMapRequest(namespace=self.namespace))
        return sorted(shard.start for shard in response.map.shards if shard.start)

    async def describe(self) -> placement_pb2.Namespace | None:
        """Returns the namespace's settings, size and consumers, or None if it is missing or hidden."""
        response = await self.admin.list_namespaces(placement_pb2.ListNamespacesRequest())
        return next((each for each in response.namespaces if each.name == self.namespace), None)

    async def status(self) -> mirrors_pb2.MirrorsStatusResponse:
        """Returns the namespace's mirror role, and how complete each of its shards is."""
        request = mirrors_pb2.MirrorsStatusRequest(namespace=self.namespace)
        return await self.admin.mirrors_status(request, timeout_s=self.at_least(STATUS_S))

    async def set_successor(self, peer: str, *, silence_ms: int = 0, timeout_s: float | None = None) -> None:
        """Makes the namespace refuse writes in favour of `peer`, now or after `silence_ms` of silence.

        An empty `peer` lifts the fence.
        """
        request = mirrors_pb2.MirrorsSetSuccessorRequest(
            namespace=self.namespace, peer=peer, silence_ms=silence_ms
        )
        await self.admin.mirrors_set_successor(request, timeout_s=timeout_s)

    async def apply(self, page: ChangePage, requested_ms: int) -> int:
        """Applies a page of the source's changes to the mirror, and returns the mirror's time in ms."""
        request = mirrors_pb2.MirrorsApplyRequest(
            namespace=self.namespace, page=page.message, asked_ms=requested_ms
        )
        setattr(request, "from", page.start)  # `from` is a Python keyword
        at_leader = admin_of(self.client, place=page.places.start)
        return (await at_leader.mirrors_apply(request, timeout_s=APPLY_S)).clock_ms


def lag_s(status: mirrors_pb2.MirrorsStatusResponse) -> float | None:
    """Returns the lag of the mirror's stalest key range, or None until the first copy is complete."""
    if not status.ranges or not all(each.is_copied for each in status.ranges):
        return None
    return max(each.age_ms for each in status.ranges) / 1000


def consumer_in(namespace: placement_pb2.Namespace | None, settings: Settings) -> types_pb2.Consumer | None:
    """Returns the job's consumer, or None if this namespace does not have it."""
    wanted = settings.consumer, settings.consumer_id
    consumers = namespace.consumers if namespace else ()
    return next((each for each in consumers if (each.name, each.id) == wanted), None)
