"""Turns an operator's split, merge or move into a `Shape`, or refuses it with a reason and advice.

Conditions on the replicated state are checked again when the plan starts (`plans.shape_refusal`). Conditions
on reports (a node is down or full, a shard has no majority) are checked only here, because reports are not
replicated. The host rule is also checked only here, so that old logs replay alike. policies/planner.py makes
the automatic proposals.
"""

from __future__ import annotations

from collections.abc import Sequence

from holdfast._shared.text import count_text, group_text, seconds_text
from holdfast.errors import Reason
from holdfast.keys import KeyRange

from holdfast_node.placement.cluster import REPLICAS_DEFAULT, START_OR_RECOVER, Refusal, StoredShard, ids
from holdfast_node.placement.content import Content
from holdfast_node.placement.namespaces import cut_refusal
from holdfast_node.placement.nodes import unknown_node
from holdfast_node.placement.plan import Kind, Part, Shape
from holdfast_node.placement.plans import merge_refusal, shape_refusal, source_refusal, why_cordons_forbid
from holdfast_node.placement.policies.disk_space import disk_obstacle
from holdfast_node.placement.policies.projection import ProjectedCluster
from holdfast_node.placement.policies.reported_loads import Loads, ShardLoad
from holdfast_node.placement.policies.split_and_merge import memory_obstacle


class AdminPlanner:
    """Turns an operator's split, merge or move request into a proposed plan, or refuses it."""

    def __init__(self, content: Content, loads: Loads, now_ms: int) -> None:
        self._content = content
        self._loads = loads
        self._now_ms = now_ms

    # ---- split -----------------------------------------------------------------------------------------

    def split_at(self, group: int, key: bytes) -> Shape | Refusal:
        """Plans a split at `key`, which becomes the first key of the right part."""
        if self._is_hashed(group):
            return Refusal(
                Reason.INVALID,
                f"shard {group} cannot be split at a key, because its namespace is hashed: use `--at-hash`,"
                " `--middle` or `--by-load` (in a request: `place`, `middle` or `by_load`)",
                "key",
            )
        return self._split_at(group, key, "key")

    def split_at_position(self, group: int, place: bytes) -> Shape | Refusal:
        """Plans a split of a hashed shard, whose right part starts at the hash position `place`."""
        if group in self._content.shards and not self._is_hashed(group):
            message = f"the namespace of shard {group} is not hashed: split it at a key, with `--at`"
            return Refusal(Reason.INVALID, message, "place")
        return self._split_at(group, place, "place")

    def _is_hashed(self, group: int) -> bool:
        shard = self._content.shards.get(group)
        return shard is not None and self._content.namespaces[shard.namespace].hashed

    def _split_at(self, group: int, cut: bytes, field: str) -> Shape | Refusal:
        shard = self._shard(group, Kind.SPLIT)
        if isinstance(shard, Refusal):
            return shard
        shown = _position(cut) if self._is_hashed(group) else repr(cut)
        if cut not in KeyRange(shard.start, shard.end) or cut == shard.start:
            return Refusal(
                Reason.INVALID,
                f"{shown} is not inside shard {group}, which has the range {self._range(shard)}: choose a"
                " position after its start and before its end",
                field,
            )
        refusal = cut_refusal(self._content.namespaces[shard.namespace], cut)
        if refusal is not None:
            return refusal._replace(field=field)
        cluster = ProjectedCluster(self._content, self._loads, self._now_ms)
        if why := memory_obstacle(cluster, cluster.shards[group]):
            advice = "wait for other plans, delete keys, or give it more memory"
            return Refusal(Reason.CONDITION_FAILED, f"{why}: {advice}", "group")
        left = self._leader_first(shard)
        others = [node for node in shard.replicas if node != left[0] and self._loads.node(node).is_up]
        # Another node leads the right part, which divides the load.
        first = (others or left)[0]
        right = (first, *(node for node in shard.replicas if node != first))
        return self._checked(
            Kind.SPLIT, (group,), (Part(shard.start, cut, left), Part(cut, shard.end, right))
        )

    def split_middle(self, group: int) -> Shape | Refusal:
        """Plans a split into two parts of about the same size."""
        load = self._reported(group, Kind.SPLIT)
        if isinstance(load, Refusal):
            return load
        if not load.middle:
            return Refusal(
                Reason.INVALID,
                f"shard {group} has no middle to split at: its {load.keys} keys ({load.bytes} bytes) are"
                " too few or belong to one unit. Choose a key with `--at`, or a position with `--at-hash`",
                "middle",
            )
        return self._split_at(group, load.middle, "middle")

    def split_by_load(self, group: int) -> Shape | Refusal:
        """Plans a split into two parts with about the same load."""
        load = self._reported(group, Kind.SPLIT)
        if isinstance(load, Refusal):
            return load
        if load.hot_key is not None:
            return Refusal(
                Reason.INVALID,
                f"most of the load of shard {group} is on one key, {load.hot_key!r}, so a split would not"
                " divide it",
                "by_load",
            )
        if not load.middle_by_load:
            return Refusal(
                Reason.INVALID,
                f"shard {group} has too few operations ({load.ops_per_s}/s) to find the middle of its load:"
                " use `--middle`",
                "by_load",
            )
        return self._split_at(group, load.middle_by_load, "by_load")

    # ---- merge -----------------------------------------------------------------------------------------

    def merge(self, group: int, other: int) -> Shape | Refusal:
        """Plans a merge of two adjacent shards, given in any order."""
        shards = []
        for field, number in (("group", group), ("other", other)):
            shard = self._shard(number, Kind.MERGE, field)
            if isinstance(shard, Refusal):
                return shard
            shards.append(shard)
        if group == other:
            return Refusal(Reason.INVALID, f"shard {group} cannot be merged with itself", "other")
        left, right = sorted(shards, key=lambda shard: (shard.namespace, shard.start))
        refusal = merge_refusal(left, right)
        if refusal is not None:
            return refusal
        lost = [node for node in left.replicas if self._loads.node(node).down_ms]
        if lost:
            return Refusal(
                Reason.CONDITION_FAILED,
                f"node {lost[0]} is down, and a merge needs every replica: start the node, or wait until"
                " its replicas are replaced",
                "group",
            )
        part = Part(left.start, right.end, self._leader_first(left))
        return self._checked(Kind.MERGE, (left.group, right.group), (part,))

    # ---- move ------------------------------------------------------------------------------------------

    def move(self, group: int, nodes: Sequence[int]) -> Shape | Refusal:
        """Plans a move of a shard to these nodes, of which the first is the preferred leader."""
        shard = self._shard(group, Kind.MOVE)
        if isinstance(shard, Refusal):
            return shard
        for node in nodes:
            refusal = self._newcomer_refusal(shard, node, "nodes")
            if refusal is not None:
                return refusal
        return self._checked(Kind.MOVE, (group,), (Part(shard.start, shard.end, tuple(nodes)),))

    def shrink_refusal(self, group: int, nodes: Sequence[int]) -> Refusal | None:
        """Returns why a valid move to these nodes would leave too few replicas, or None if it would not."""
        shard = self._content.find_group(group)
        assert shard is not None, "the move is valid"
        wanted = REPLICAS_DEFAULT if shard.is_placement else self._content.space_of(shard).replicas
        least = min(len(shard.replicas), wanted)
        if len(nodes) >= least:
            return None
        newcomer = next((node for node in nodes if node not in shard.replicas), "NODE")
        message = (
            f"the move would leave {group_text(group, shard.namespace)} with"
            f" {count_text(len(nodes), 'replica')} instead of {len(shard.replicas)}. Name at least {least}"
            f" nodes, or move one replica: `holdfast shard move {group} --from NODE --to {newcomer}`"
        )
        if not shard.is_placement:
            command = f"holdfast namespace set {shard.namespace} --replicas {len(nodes)}"
            message += f". To have fewer replicas, run `{command}`"
        return Refusal(Reason.INVALID, message, "nodes")

    def move_one(self, group: int, from_node: int, to_node: int) -> Shape | Refusal:
        """Plans a move of one replica to another node."""
        shard = self._shard(group, Kind.MOVE)
        if isinstance(shard, Refusal):
            return shard
        if from_node not in shard.replicas:
            return Refusal(
                Reason.INVALID,
                f"node {from_node} has no replica of shard {group}, which is on nodes {ids(shard.replicas)}",
                "from_node",
            )
        if to_node in shard.replicas:
            return Refusal(
                Reason.INVALID,
                f"node {to_node} already has a replica of shard {group}, which is on nodes"
                f" {ids(shard.replicas)}",
                "to_node",
            )
        refusal = self._newcomer_refusal(shard, to_node, "to_node")
        if refusal is not None:
            return refusal
        wanted = tuple(to_node if node == from_node else node for node in self._leader_first(shard))
        return self._checked(Kind.MOVE, (group,), (Part(shard.start, shard.end, wanted),))

    def _newcomer_refusal(self, shard: StoredShard, number: int, field: str) -> Refusal | None:
        """Returns why the node cannot take a replica of the shard now, or None if it can."""
        if number in shard.replicas:
            return None
        node = self._content.nodes.get(number)
        if node is None:
            return unknown_node(self._content, number, field)
        load = self._loads.node(number)
        size = self._loads.shards.get(shard.group, ShardLoad()).bytes_with_queues
        why = node.why_no_replica(self._now_ms)
        if not why and load.down_ms is None:
            why = "has sent no report yet: try again in a moment"
        elif not why and load.down_ms:
            why = f"has been down for {seconds_text(load.down_ms / 1000)}: start it, or choose another node"
        elif not why and load.disk_full:
            why = "has a full disk, or one that hangs: repair that, or choose another node"
        elif not why and size and load.memory.disk and not load.memory.disk.fits(size):
            why = "has too little disk space for the shard: enlarge its disk, or choose another node"
        elif not why and load.memory.is_full:
            why = "has no memory for more keys: give it more, or choose another node"
        return Refusal(Reason.CONDITION_FAILED, f"node {number} {why}", field) if why else None

    # ---- shared checks ---------------------------------------------------------------------------------

    def _shard(self, group: int, kind: Kind, field: str = "group") -> StoredShard | Refusal:
        refusal = source_refusal(self._content, group, kind, field)
        shard = self._content.find_group(group)
        if refusal is not None or shard is None:
            assert refusal is not None, "a source without a problem exists"
            return refusal
        load = self._loads.shards.get(group)
        if (load is not None and not load.has_quorum) or self._loads.lacks_majority(shard.replicas):
            return Refusal(
                Reason.NO_QUORUM,
                f"shard {group} has no majority of its nodes {ids(shard.replicas)}. {START_OR_RECOVER}",
                field,
            )
        return shard

    def _reported(self, group: int, kind: Kind) -> ShardLoad | Refusal:
        shard = self._shard(group, kind)
        if isinstance(shard, Refusal):
            return shard
        load = self._loads.shards.get(group)
        if load is None:
            return Refusal(
                Reason.LAGGING,
                f"the leader of shard {group} has sent no report yet: try again in a moment",
                "group",
            )
        return load

    def _range(self, shard: StoredShard) -> str:
        hashed = self._content.namespaces[shard.namespace].hashed
        start, end = (_position(b) if hashed else repr(b) for b in (shard.start, shard.end))
        return f"[{start}, {end})" if shard.end else f"[{start}, to the last key]"

    def _leader_first(self, shard: StoredShard) -> tuple[int, ...]:
        load = self._loads.shards.get(shard.group)
        leader = load.leader if load is not None and load.leader in shard.replicas else shard.replicas[0]
        return (leader, *(node for node in shard.replicas if node != leader))

    def _checked(self, kind: Kind, sources: tuple[int, ...], parts: tuple[Part, ...]) -> Shape | Refusal:
        shape = Shape(kind, sources, parts, self._content.epoch)
        if refusal := shape_refusal(self._content, shape, self._now_ms):
            return refusal
        if kind is Kind.MOVE and (refusal := self._host_refusal(sources[0], parts[0].replicas)):
            return refusal
        if why := why_cordons_forbid(self._content, shape, self._now_ms):
            return Refusal(Reason.CONDITION_FAILED, f"{why}: wait until the cordons have ended", "nodes")
        if why := disk_obstacle(self._content, self._loads, shape):
            advice = "wait for other plans and for nodes that are down, delete keys, or enlarge the disk"
            return Refusal(Reason.CONDITION_FAILED, f"{why}: {advice}", "group")
        return shape

    def _host_refusal(self, group: int, replicas: tuple[int, ...]) -> Refusal | None:
        hosts = self._content.host_rule()
        if hosts.allows(self._content.source(group).replicas, replicas):
            return None
        return Refusal(
            Reason.CONDITION_FAILED,
            f"nodes {ids(replicas)} would put {hosts.majority_text(replicas)}, which would then acknowledge"
            f" writes alone, and stop the shard if it fails: choose at most {hosts.limit(len(replicas))} on"
            " each host (see `holdfast node list`)",
            "nodes",
        )


def _position(cut: bytes) -> str:
    return f"hash position {cut.hex() or '0'}"
