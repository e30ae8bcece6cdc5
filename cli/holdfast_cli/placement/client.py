"""The client of the placement service: the shard map, nodes and replicas.

The modules beside it add requests about plans, nodes, namespaces and the planner. Only this folder of the
command line knows protobuf messages: it returns the named tuples defined here.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

import grpc.aio
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.shard_messages import shard_of
from holdfast.v1 import placement_pb2

from holdfast_cli.placement.connection import ENDPOINT_TIMEOUT_S, PlacementConnection

if TYPE_CHECKING:
    from holdfast.shardmap import Shard, ShardMap

_LIST = placement_pb2.ListReplicasRequest


class NodeFacts(NamedTuple):
    """A node, as the node that answered sees it.

    The fields from `incarnation` on come from the placement group. They are only known if `is_placed`.
    """

    id: int
    address: str
    http: str
    zone: str
    state: str  # up | down
    pid: int
    version: str
    clock_offset_ms: int
    incarnation: int = 0  # 0: not known
    labels: tuple[tuple[str, str], ...] = ()
    weight: int = 100
    cordoned_until_ms: int = 0  # 0: not cordoned
    draining: bool = False
    expected: bool = False
    replicas: int = 0
    leaders: int = 0
    bytes: int = 0
    busy_percent: int = 0
    heard_ms_ago: int = 0  # 0: never
    uncounted_shards: int = 0  # missing in `bytes`
    tls: str = ""  # off | allow | prefer | require; empty: not known
    insecure: bool = False

    @property
    def is_placed(self) -> bool:
        """Whether the placement group knows the node."""
        return bool(self.incarnation) or self.expected


class ReplicaFacts(NamedTuple):
    """The state of one replica, as reported by the node that has it."""

    node: int
    shard: Shard
    role: str  # follower | candidate | leader | stopped
    term: int
    commit_index: int
    applied_index: int
    last_index: int
    durable_index: int
    snapshot_index: int
    has_quorum: bool
    digest: str
    revision: int
    keys: int
    bytes: int
    stopped_because: str
    evicted: int = 0


class MapFacts(NamedTuple):
    """The shard map as the node that answered knows it.

    placement: the placement group in the form of a shard. None: the server is too old to report it.
    """

    cluster_id: str
    map: ShardMap
    placement: Shard | None


class PlacementClient(PlacementConnection):
    """Requests that most commands need. Use as an async context manager."""

    insecure_nodes: tuple[int, ...] = ()
    warnings: tuple[str, ...] = ()
    """Both by the latest answer of `nodes`."""

    async def map(self) -> MapFacts:
        """The shard map, the cluster id and the placement group."""
        answer = await self.query("GetMap", placement_pb2.GetMapRequest())
        group = shard_of(answer.placement) if answer.placement.replicas else None
        return MapFacts(answer.cluster_id, wire.shard_map(answer.map), group)

    async def nodes(self) -> list[NodeFacts]:
        """All nodes, ordered by id."""
        answer = await self.query("ListNodes", placement_pb2.ListNodesRequest())
        self.insecure_nodes = tuple(node.id for node in answer.nodes if node.insecure)
        self.warnings = tuple(answer.warnings)
        return sorted(map(node_facts, answer.nodes))

    async def replicas(
        self, nodes: Iterable[NodeFacts], groups: Iterable[int] = ()
    ) -> tuple[list[ReplicaFacts], dict[int, str]]:
        """The replicas on these nodes, and for each node that does not answer the reason.

        groups: only replicas of these groups. Empty: all.
        """
        request = placement_pb2.ListReplicasRequest(digests=_LIST.DIGESTS_OMITTED, groups=groups)
        found: list[ReplicaFacts] = []
        unanswered: dict[int, str] = {}

        async def ask(node: NodeFacts) -> None:
            if not node.address:
                unanswered[node.id] = "has no known address"
                return
            try:
                answer = await self.stub(node.address).ListReplicas(request, timeout=self.query_timeout_s)
            except grpc.aio.AioRpcError as failure:
                unanswered[node.id] = await self.why_unanswered(node.address, failure)
            else:
                found.extend(_replicas_in(answer, node.id))

        await asyncio.gather(*map(ask, nodes))
        return sorted(found, key=lambda replica: replica.node), dict(sorted(unanswered.items()))

    async def hot_keys(self, node: NodeFacts) -> list[Any] | None:
        """The HotKey messages of a node; None if it does not answer."""
        try:
            request = placement_pb2.ListHotKeysRequest()
            return list(
                (await self.stub(node.address).ListHotKeys(request, timeout=self.query_timeout_s)).keys
            )
        except grpc.aio.AioRpcError:
            return None

    async def digests(self, node: NodeFacts, at: Mapping[int, int]) -> list[ReplicaFacts]:
        """The replicas of these groups on a node, with digests. Empty if the node stops answering.

        at: for each group the log index of its digest. The node uses another one if it cannot use this one.

        Takes as long as the node needs, which depends on its data. Only a node that answers nothing else
        either is given up.
        """
        request = placement_pb2.ListReplicasRequest(
            digests=_LIST.DIGESTS_INCLUDED, groups=at, digest_at=dict(at)
        )
        stub = self.stub(node.address)

        async def ask() -> placement_pb2.ListReplicasResponse:
            answer: placement_pb2.ListReplicasResponse = await stub.ListReplicas(request)
            return answer

        answer = asyncio.ensure_future(ask())
        try:
            while not (await asyncio.wait({answer}, timeout=ENDPOINT_TIMEOUT_S))[0]:
                await stub.GetMap(placement_pb2.GetMapRequest(), timeout=ENDPOINT_TIMEOUT_S)
            return _replicas_in(answer.result(), node.id)
        except grpc.aio.AioRpcError:
            return []
        finally:
            answer.cancel()

    async def transfer_leader(self, group: int, to_node: int) -> int:
        """Transfers the group's leadership to `to_node` and returns the new leader.

        0 chooses the most caught-up follower. Only the leader can do it. Another node's refusal names the
        leader, and the request is repeated there.
        """
        timeout_ms = int(self.timeout_s * 1000)
        request = placement_pb2.TransferLeaderRequest(group=group, to_node=to_node, timeout_ms=timeout_ms)
        answer = await self.change("TransferLeader", request, self.timeout_s + 1)
        return int(answer.leader)


def node_facts(message: Any) -> NodeFacts:
    """Converts a node."""
    is_placed = bool(message.incarnation) or message.expected
    return NodeFacts(
        id=message.id,
        address=message.address,
        http=message.http,
        zone=message.zone,
        state="up" if message.state == placement_pb2.Node.STATE_UP else "down",
        pid=message.pid,
        version=message.version,
        clock_offset_ms=message.clock_offset_ms,
        incarnation=message.incarnation,
        labels=tuple(sorted(message.labels.items())),
        weight=message.weight if is_placed else 100,
        cordoned_until_ms=message.cordoned_until_ms,
        draining=message.draining,
        expected=message.expected,
        replicas=message.replicas,
        leaders=message.leaders,
        bytes=message.bytes,
        busy_percent=message.busy_percent,
        heard_ms_ago=message.heard_ms_ago,
        uncounted_shards=message.uncounted_shards,
        tls=message.tls,
        insecure=message.insecure,
    )


def _replicas_in(answer: placement_pb2.ListReplicasResponse, node: int) -> list[ReplicaFacts]:
    return [_replica_facts(answer.node or node, replica) for replica in (*answer.replicas, *answer.placement)]


def _replica_facts(node: int, message: Any) -> ReplicaFacts:
    role = placement_pb2.ReplicaStatus.Role.Name(message.role).removeprefix("ROLE_").lower()
    return ReplicaFacts(
        node=node,
        shard=shard_of(message.shard),
        role=role,
        term=message.term,
        commit_index=message.commit_index,
        applied_index=message.applied_index,
        last_index=message.last_index,
        durable_index=message.durable_index,
        snapshot_index=message.snapshot_index,
        has_quorum=message.has_quorum,
        digest=message.digest,
        revision=message.revision,
        keys=message.keys,
        bytes=message.bytes,
        stopped_because=message.stopped_because,
        evicted=message.evicted,
    )
