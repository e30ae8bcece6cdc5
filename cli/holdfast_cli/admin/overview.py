"""Formats nodes, shards and replicas as JSON fields and as text.

A value is None if only a node that did not respond would know it.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from holdfast._shared.status.overview import (
    NodeReplica,
    Overview,
    best_replica,
    has_report,
    has_settings,
    is_placed,
    node_state,
    scheduling_state,
)
from holdfast.errors import HoldfastError

from holdfast_cli.calls import call_admin
from holdfast_cli.commands import CommandError, Options, note
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.lazy import survey
from holdfast_cli.output import Fields, age_text, json_fields, print_notes, range_text, shard_fields, warn

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection
    from holdfast.shardmap import Shard
    from holdfast.v1.placement_pb2 import GetSuccessorsResponse, Node

REPLICA_FIELDS = (
    "role term commit_index applied_index last_index durable_index snapshot_index has_quorum revision keys"
    " bytes digest? stopped_because?"
)
_NOT_IN_BRIEF = ("last_index", "durable_index", "snapshot_index")


def read_overview(options: Options, *, with_disks: bool = False) -> Overview:
    """Fetches an overview of the cluster from all nodes, and prints their warnings."""
    overview = call_admin(options, lambda admin: survey.overview(admin, with_disks=with_disks))
    warn(options, *overview.warnings)
    return overview


def find_group(options: Options, overview: Overview, number: int) -> Shard:
    """Returns the shard or placement group that has or had this id, following it through moves.

    Raises CommandError with its successors if it was split or merged.
    """
    if group := overview.group(number):
        return group
    successors = call_admin(options, partial(_successors, number=number))
    was_only_moved = all(plan.kind == plan.KIND_MOVE for plan in successors.plans)
    if was_only_moved and successors.shards and (group := overview.group(successors.shards[0].group)):
        note(successors.explanation)
        return group
    raise CommandError(successors.explanation or f"shard {number} has only just been created: try again")


async def _successors(admin: Connection, number: int) -> GetSuccessorsResponse:
    try:
        return await admin.get_successors(pb.GetSuccessorsRequest(group=number))
    except HoldfastError as error:
        if error.field == "group":
            raise CommandError(error.message) from None
        raise CommandError(f"no shard {number}, and its successors are not known: {error.message}") from None


def print_unanswered(options: Options, overview: Overview) -> None:
    """Prints a line for each node that did not respond."""
    addresses = {node.id: node.address for node in overview.nodes}
    for node, why in overview.unanswered.items():
        print_notes(options, f"node {node} ({addresses[node]}) {why}")


def with_leader(shard: Shard, best: NodeReplica | None) -> Shard:
    """Returns the shard with the leader that its replicas report, as the map may be stale."""
    if best is None:
        return shard
    heard = best.status.shard.leader if best.status.has_quorum else 0
    return shard._replace(leader=best.node if best.role == "leader" else heard)


def shard_row_fields(overview: Overview, shard: Shard) -> Fields:
    """Returns a shard's JSON fields for `shard list`, with None for what no replica reported."""
    best, current = overview.best.get(shard.group), overview.current(shard)
    unanswered = overview.unanswered_of(shard)
    if best is None and unanswered:
        shard = shard._replace(leader=0)  # the map may name a leader that is gone
    return {
        **shard_fields(with_leader(shard, best)),
        "keys": current.keys if current else None,
        "bytes": current.bytes if current else None,
        "unanswered": unanswered,
    }


def placement_fields(overview: Overview) -> Fields | None:
    """Returns the placement group's JSON fields, or None if the node that was asked does not know it."""
    if overview.placement is None:
        return None
    own = overview.replicas_of(overview.placement)
    group = with_leader(overview.placement, best_replica(overview.placement, own))
    return {**shard_fields(group), "replica_status": [replica_fields(entry) for entry in own]}


def placement_text(group: Shard, replicas: list[NodeReplica]) -> str:
    """Describes the placement group's nodes and leader in one line."""
    nodes = ",".join(str(replica.node) for replica in group.replicas)
    leader = with_leader(group, best_replica(group, replicas)).leader
    return f"placement group {group.group} on nodes {nodes}, " + (
        f"leader {leader}" if leader else "no leader"
    )


def unknown_replica_fields(node: int) -> Fields:
    """Returns placeholder JSON fields for a replica whose node did not respond."""
    return {"node": node, **dict.fromkeys(REPLICA_FIELDS.replace("?", "").split())}


def replica_fields(replica: NodeReplica) -> Fields:
    fields = {"node": replica.node, **json_fields(replica.status, REPLICA_FIELDS)}
    return fields | dict.fromkeys(_NOT_IN_BRIEF if replica.is_brief else ())


def node_fields(node: Node) -> Fields:
    """Returns a node's JSON fields, with None for any value that the responding node lacks."""
    known = has_settings(node)
    reports = is_placed(node) and has_report(node)
    return {
        **json_fields(node, "id address http zone"),
        "state": node_state(node),
        **json_fields(node, "disk? pid? version tls?"),
        "insecure": node.insecure if node.tls or node.insecure else None,
        "standing": scheduling_state(node) if known else None,
        "incarnation": f"{node.incarnation:016x}" if node.incarnation else None,
        **json_fields(node, "labels" if known else "labels?"),
        "weight": node.weight if known else None,
        **json_fields(node, "cordoned_until_ms?"),
        "draining": node.draining if known else None,
        "expected": node.expected,
        "replicas": node.replicas if known else None,
        "leaders": node.leaders if reports else None,
        "bytes": node.bytes if known and not node.uncounted_shards else None,
        "busy_percent": node.busy_percent if reports else None,
        **json_fields(node, "heard_ms_ago? memory_used_bytes? memory_limit_bytes?"),
        "memory_full": node.memory_full if node.memory_limit_bytes else None,
        **{name: value if node.HasField("runs") else None for name, value in json_fields(node.runs).items()},
    }


def state_text(node: Node) -> str:
    """Returns "up" or "down", followed by the state of the disk if it has a problem."""
    return node_state(node) + (f",disk-{node.disk}" if node.disk not in ("", "ok") else "")


def uptime_text(node: Node) -> str | None:
    """Formats the node's uptime, or returns None if it is unknown."""
    return age_text(node.runs.uptime_ms / 1000) if node.HasField("runs") else None


def restarts_text(node: Node) -> str | None:
    """Formats the node's restart and crash counts, or returns None if they are unknown."""
    crashes = f" ({node.runs.crashes} crashed)" if node.runs.crashes else ""
    return f"{node.runs.restarts}{crashes}" if node.HasField("runs") else None


def keys_text(shard: Shard) -> str | None:
    """Formats a shard's key range, or returns None for the placement group."""
    return range_text(shard) if shard.namespace else None


def offset_text(offset_ms: int | None) -> str | None:
    """Formats a clock offset, or returns None if it is unknown."""
    return None if offset_ms is None else f"{offset_ms:+d} ms"


def memory_text(node: Node) -> str | None:
    """Formats the node's memory use as a percentage of its limit, or returns None if unknown."""
    if not node.memory_limit_bytes:
        return None
    text = f"{100 * node.memory_used_bytes // node.memory_limit_bytes}%"
    if node.memory_full:
        text += ",full"
    return text
