"""A snapshot of the whole cluster: the shard map joined with the state of all nodes and replicas.

Also the JSON fields of nodes, shards and replicas. admin/problems.py decides what is wrong with a cluster.

A node that does not answer leaves a gap: what only it knows is None, and the node is named.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from holdfast_cli.commands import note
from holdfast_cli.lazy import asyncio
from holdfast_cli.output import shard_fields
from holdfast_cli.placement.messages import is_placed, json_fields, node_state, scheduling_state

if TYPE_CHECKING:
    from holdfast.shardmap import Shard
    from holdfast.v1.placement_pb2 import Node

    from holdfast_cli.placement.client import NodeReplica, PlacementClient

# A split, merge or move may end between the answers that make an overview. Then they are read again.
MAP_READS_MAX = 3

REPLICA_FIELDS = (
    "role term commit_index applied_index last_index durable_index snapshot_index has_quorum revision keys"
    " bytes digest? stopped_because?"
)


class Overview(NamedTuple):
    """The cluster at one moment.

    Attributes:
        shards: all shards of the map.
        replicas: the replicas on all nodes that answer, of shards and of the placement group. While a group
            moves, its old replicas are among them, under their old group id.
        placement: the placement group in the form of a shard. None: the server is too old to report it.
        unanswered: the nodes that did not answer, and why: the end of a sentence about the node.
        reported: the problems that nodes have found themselves.
    """

    cluster_id: str
    epoch: int
    shards: list[Shard]
    nodes: list[Node]
    replicas: list[NodeReplica]
    placement: Shard | None
    unanswered: dict[int, str]
    reported: tuple[str, ...] = ()

    @property
    def groups(self) -> list[Shard]:
        """All Raft groups: the shards and the placement group."""
        return [*self.shards, *([self.placement] if self.placement else [])]

    def group(self, number: int) -> Shard | None:
        """The shard or the placement group with this id."""
        return next((entry for entry in self.groups if entry.group == number), None)

    def replicas_of(self, shard: Shard) -> list[NodeReplica]:
        """The replicas of one group."""
        return [entry for entry in self.replicas if entry.group == shard.group]

    def unanswered_of(self, shard: Shard) -> list[int]:
        """The nodes with a replica of the group that did not answer."""
        return sorted({replica.node for replica in shard.replicas} & set(self.unanswered))

    def lacks_replicas(self) -> bool:
        """Whether a group has no replica although all its nodes answered.

        The map was read just before a split, merge or move ended.
        """
        held = {replica.group for replica in self.replicas}
        return any(shard.group not in held and not self.unanswered_of(shard) for shard in self.groups)


async def fetch_overview(placement: PlacementClient) -> Overview:
    """Asks one node for the map and the nodes, then every node for its replicas.

    It also asks nodes that another one reports as down: only the connection between the two may be broken.
    """
    for _ in range(MAP_READS_MAX):
        (cluster_id, shards, group), nodes = await asyncio.gather(placement.map(), placement.nodes())
        replicas, unanswered = await placement.replicas(node for node in nodes if not node.expected)
        overview = Overview(
            cluster_id,
            shards.epoch,
            list(shards.shards),
            nodes,
            replicas,
            group,
            unanswered,
            placement.problems,
        )
        if not overview.lacks_replicas():
            break
    return overview


def note_unanswered(overview: Overview) -> None:
    """Prints a line for each node that did not answer, after a table with what the others know."""
    addresses = {node.id: node.address for node in overview.nodes}
    for node, why in overview.unanswered.items():
        note(f"node {node} ({addresses[node]}) {why}")


def best_replica(shard: Shard, replicas: list[NodeReplica]) -> NodeReplica | None:
    """The replica that represents the shard: the newest leader, or else the most caught-up replica."""
    own = [entry for entry in replicas if entry.group == shard.group]
    return max(own, key=lambda e: (e.role == "leader", e.status.term, e.status.applied_index), default=None)


def with_leader(shard: Shard, best: NodeReplica | None) -> Shard:
    """The shard with the leader that its replicas report. The map may name an older one."""
    if best is None:
        return shard
    return shard._replace(leader=best.node if best.role == "leader" else best.status.shard.leader)


def shard_row_fields(overview: Overview, shard: Shard) -> dict[str, Any]:
    """The JSON fields of a shard in `shard list`. Null: only nodes that did not answer know it."""
    best = best_replica(shard, overview.replicas)
    unanswered = overview.unanswered_of(shard)
    if best is None and unanswered:
        shard = shard._replace(leader=0)  # the map may name one that is gone
    return {
        **shard_fields(with_leader(shard, best)),
        "keys": best.status.keys if best else None,
        "bytes": best.status.bytes if best else None,
        "unanswered": unanswered,
    }


def placement_fields(overview: Overview) -> dict[str, Any] | None:
    """The JSON fields of the placement group. None: the server is too old to report it."""
    if overview.placement is None:
        return None
    own = overview.replicas_of(overview.placement)
    group = with_leader(overview.placement, best_replica(overview.placement, own))
    return {**shard_fields(group), "replica_status": [replica_fields(entry) for entry in own]}


def placement_text(group: Shard, replicas: list[NodeReplica]) -> str:
    """One sentence about the placement group: its nodes and its leader."""
    nodes = ",".join(str(replica.node) for replica in group.replicas)
    leader = with_leader(group, best_replica(group, replicas)).leader
    return f"placement group {group.group} on nodes {nodes}, " + (
        f"leader {leader}" if leader else "no leader"
    )


def unknown_replica_fields(node: int) -> dict[str, Any]:
    """The JSON fields of a replica whose node did not answer."""
    return {"node": node, **dict.fromkeys(REPLICA_FIELDS.replace("?", "").split())}


def replica_fields(replica: NodeReplica) -> dict[str, Any]:
    """The JSON fields of a replica."""
    return {"node": replica.node, **json_fields(replica.status, REPLICA_FIELDS)}


def node_fields(node: Node) -> dict[str, Any]:
    """The JSON fields of a node. Null: the node that answered does not know it."""
    known = is_placed(node)
    reports = known and node.heard_ms_ago > 0
    return {
        **json_fields(node, "id address http zone"),
        "state": node_state(node),
        **json_fields(node, "pid? version tls? insecure"),
        "standing": scheduling_state(node),
        "incarnation": f"{node.incarnation:016x}" if node.incarnation else None,
        **json_fields(node, "labels"),
        "weight": node.weight if known else None,
        **json_fields(node, "cordoned_until_ms? draining expected"),
        "replicas": node.replicas if known else None,
        "leaders": node.leaders if reports else None,
        "bytes": node.bytes if known and not node.uncounted_shards else None,
        "busy_percent": node.busy_percent if reports else None,
        "heard_ms_ago": node.heard_ms_ago if reports else None,
        **json_fields(node, "memory_used_bytes? memory_limit_bytes?"),
        "memory_full": node.memory_full if node.memory_limit_bytes else None,
    }


def memory_text(node: Node) -> str | None:
    """How much of its memory the node uses. None: unknown."""
    if not node.memory_limit_bytes:
        return None
    return f"{100 * node.memory_used_bytes // node.memory_limit_bytes}%" + ",full" * node.memory_full
