"""Checks that the nodes have the memory for the result of an operator's change.

It compares the cluster before and after the change, each as it will be once its settings have taken effect:
values unpacked, plans done, missing replicas added and draining nodes empty. So it does not matter which
command makes the change, or whether the reports already show an earlier one.

Only memory that is never evicted counts, because caches shrink to fit and indexes are dropped. A change that
needs no more memory is never refused, even on a full node.
"""

from __future__ import annotations

from collections import Counter

from holdfast._shared.text import size_text
from holdfast.errors import Reason

from holdfast_node.limits import KEPT_SHARE, KEY_MEMORY_BYTES
from holdfast_node.placement.cluster import Namespace, Refusal, names_text
from holdfast_node.placement.content import Content
from holdfast_node.placement.policies.node_choice import filled_up, replicas_permitted
from holdfast_node.placement.policies.projection import SHARD_BYTES, ProjectedCluster, ProjectedShard
from holdfast_node.placement.policies.reported_loads import Loads, ShardLoad

ADVICE = "delete keys, give the nodes more memory, or add nodes"


def memory_refusal(before: Content, after: Content, loads: Loads, now_ms: int) -> Refusal | None:
    """Returns why the nodes' memory cannot hold the cluster as it is in `after`, or None if it can."""
    for group in sorted(before.shards.keys() - loads.shards.keys()):
        name = before.shards[group].namespace
        if _grows(before.namespaces[name], after.namespaces[name]):
            message = (
                f"shard {group} has not reported its size, so it is not known whether namespace {name} would"
                " fit: try again, or see `holdfast cluster health`"
            )
            return Refusal(Reason.NO_QUORUM, message, "memory")
    present, changed = _Outlook(before, loads, now_ms), _Outlook(after, loads, now_ms)
    for node, kept_bytes in sorted(changed.kept.items()):
        if kept_bytes > present.kept[node] + SHARD_BYTES and not changed.has_room(node, 0):
            message = (
                f"node {node} would need {size_text(kept_bytes)} for keys that it cannot evict, and has"
                f" {size_text(changed.kept_bytes_max(node))} for them: {ADVICE}"
            )
            return Refusal(Reason.CONDITION_FAILED, message, "memory")
    if changed.unplaced.total() > present.unplaced.total():
        names = names_text(list(changed.unplaced - present.unplaced))
        message = f"no node has the memory for another replica of {names}: {ADVICE}"
        return Refusal(Reason.CONDITION_FAILED, message, "memory")
    return None


def _grows(before: Namespace, after: Namespace) -> bool:
    """Returns whether the new settings can enlarge the part of a replica that is never evicted."""
    keeps_more = after.eviction is not before.eviction and before.eviction.evicts
    return after.eviction.keeps and (keeps_more or after.uncompressed > before.uncompressed)


class _Outlook:
    """The memory of each node once all settings have taken effect.

    Attributes:
        kept: The bytes that each node cannot evict.
        unplaced: How many replicas of each shard, by name, find no node with enough memory.
    """

    def __init__(self, content: Content, loads: Loads, now_ms: int) -> None:
        self._cluster = cluster = ProjectedCluster(content, loads, now_ms)
        self.kept: Counter[int] = Counter()
        self.unplaced: Counter[str] = Counter()
        for shard in cluster.ordered():
            for node in shard.replicas:
                is_copy = node not in shard.stored.replicas  # nothing is evicted from it until it serves
                self.kept[node] += self._memory_bytes(shard) if is_copy else self._kept_bytes(shard)
        self._takers = [node for _, node in sorted(content.members().items()) if node.keeps_replicas]
        self._held = cluster.held()
        for shard in cluster.ordered():
            self._complete(shard)

    def kept_bytes_max(self, node: int) -> int:
        return int(KEPT_SHARE * self._cluster.loads.node(node).memory.keys_bytes_max)

    def has_room(self, node: int, more_bytes: int) -> bool:
        """Returns whether the node would stay below its limit, or has reported none."""
        limit_bytes = self.kept_bytes_max(node)
        return not limit_bytes or self.kept[node] + more_bytes < limit_bytes

    def _complete(self, shard: ProjectedShard) -> None:
        """Adds the replicas that the planner would add to the shard, or move away from draining nodes."""
        cluster, present = self._cluster, shard.replicas
        stays = [node for node in present if not cluster.content.nodes[node].draining]
        nodes = {node.id for node in self._takers}.union(present)
        namespace = cluster.content.space_of(shard.stored)
        count = replicas_permitted(cluster.hosts, namespace, len(present), nodes)
        if len(stays) >= count or not (size_bytes := self._memory_bytes(shard)):
            return
        roomy = [node for node in self._takers if node.id in stays or self.has_room(node.id, size_bytes)]
        if chosen := filled_up(cluster, stays, roomy, count, self._held, present):
            for node in set(chosen) - set(present):
                self.kept[node] += self._kept_bytes(shard)
                self._held[node] += shard.size
        elif filled_up(cluster, stays, self._takers, count, self._held, present):  # only memory is lacking
            self.unplaced[shard.name] = count - len(stays)

    def _memory_bytes(self, shard: ProjectedShard) -> int:
        if shard.load is None or not shard.load.bytes_with_queues:
            return 0
        if self._cluster.content.space_of(shard.stored).uncompressed:
            return max(shard.memory_bytes, uncompressed_bytes(shard.load))
        return shard.memory_bytes

    def _kept_bytes(self, shard: ProjectedShard) -> int:
        load, eviction = shard.load, self._cluster.content.space_of(shard.stored).eviction
        if load is None or not eviction.evicts:
            return self._memory_bytes(shard)
        kept_share = load.permanent_bytes / max(1, load.bytes) if eviction.keeps else 0
        queues_bytes = min(shard.memory_bytes, sum(queue.bytes for queue in load.queues))
        return max(queues_bytes, round(kept_share * self._memory_bytes(shard)))


def uncompressed_bytes(load: ShardLoad) -> int:
    """Estimates the memory of a replica without compression.

    A page holds fewer large values than small ones, so a key's overhead grows with its size, up to the cap
    in cache/sizes.py. The constants are fitted to real pages, and err on the high side.
    """
    overhead_bytes = min(load.keys * KEY_MEMORY_BYTES, load.bytes // 8 - 32 * load.keys)
    return load.bytes_with_queues + overhead_bytes
