"""The service holdfast.v1.Placement: the shard map, nodes, local replicas, and transfer of leadership.

Responses contain what this node knows. `ListReplicas` covers only the answering node, so a caller that needs
all replicas asks every node. admin.py contains the methods that the placement leader answers.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Protocol

from holdfast._shared.protocol.shard_messages import map_message, shard_message
from holdfast.errors import HoldfastError, Reason, error
from holdfast.shardmap import Shard as MapEntry
from holdfast.v1 import placement_pb2 as pb
from holdfast_raft.consensus.group import Group
from holdfast_raft.status import GroupStatus, Role

from holdfast_node import limits
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node.node import NodeCore
from holdfast_node.node.replica import is_catching_up
from holdfast_node.quotas.memory import CRITICAL_SHARE, PINNED_SHARE
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Handler, Method, methods_of
from holdfast_node.rpc.placement.access_service import AccessWriter
from holdfast_node.rpc.placement.admin import PlacementAdmin
from holdfast_node.rpc.placement.digests import DigestComputer, set_digest
from holdfast_node.rpc.placement.leader import LeaderCalls
from holdfast_node.rpc.placement.node_view import NodeView
from holdfast_node.rpc.placement.plan_calls import get_successors
from holdfast_node.rpc.placement.upgrade import UpgradeCalls
from holdfast_node.rpc.placement.usage import UsageCalls
from holdfast_node.run_in_slices import collect_in_slices
from holdfast_node.shard.shard import Shard, ShardStats

HOT_KEYS_MAX = 1000
STATUS_HOT_KEYS_MAX = 20  # per namespace
TRANSFER_MS_DEFAULT = 5000
TRANSFER_ANSWER_S = 1.0

_ROLES = {
    Role.FOLLOWER: pb.ReplicaStatus.ROLE_FOLLOWER,
    Role.CANDIDATE: pb.ReplicaStatus.ROLE_CANDIDATE,
    Role.LEADER: pb.ReplicaStatus.ROLE_LEADER,
    Role.STOPPED: pb.ReplicaStatus.ROLE_STOPPED,
}


class Cluster(Protocol):
    """The parts of a node that the Placement service needs, implemented in node_stats.py."""

    def nodes(self) -> Sequence[NodeView]: ...
    def problems(self) -> Sequence[str]: ...
    def own_problems(self) -> Mapping[str, str]: ...
    def disk_free_bytes(self) -> int | None: ...
    def backup_ms(self) -> int: ...
    def runs(self) -> pb.NodeRuns: ...
    def mirror_ages(self) -> Mapping[str, float]: ...
    def fenced_sources(self) -> set[str]: ...

    async def transfer(self, group: int, to_node: int | None, timeout_s: float) -> int:
        """Transfers the leadership; returns the new leader. Raises HoldfastError."""
        ...


class PlacementService:
    """The handlers of the Placement service."""

    def __init__(
        self,
        context: NodeContext,
        cluster: Cluster,
        core: NodeCore,
        forwarder: Forwarder,
        access: AccessWriter,
    ) -> None:
        self._context = context
        self._cluster = cluster
        self._core = core
        self._forwarder = forwarder
        self.leader = leader = LeaderCalls(context, core, forwarder)
        self.admin = PlacementAdmin(context, core, leader, forwarder, access)
        self._upgrade = UpgradeCalls(context, core, leader, cluster.nodes)
        self._usage = UsageCalls(context, core, forwarder)
        self._digests = DigestComputer(self._has_capacity_for_images)
        self._background_digests = DigestComputer(self._has_capacity_for_images, background=True)

    def _has_capacity_for_images(self) -> bool:
        memory = self._core.agent.memory
        if memory.used_bytes <= CRITICAL_SHARE * memory.limit_bytes:
            return True
        shards = self._core.local_replicas.shards.values()
        return sum(shard.state.pinned_bytes for shard in shards) <= PINNED_SHARE * memory.limit_bytes

    def methods(self) -> list[Method]:
        """Returns the gRPC methods of the Placement service. Features add rules through rpc/guards.py."""
        own: dict[str, Handler] = {
            "GetMap": self.get_map,
            "WatchMap": self.watch_map,
            "ListNodes": self.list_nodes,
            "ListReplicas": self.list_replicas,
            "ListHotKeys": self.list_hot_keys,
            "TransferLeader": self.transfer_leader,
            "InitCluster": self.init_cluster,
        }
        others = self.admin.handlers() | self._upgrade.handlers() | self._usage.handlers()
        return methods_of(pb, "Placement", own | others)

    async def get_map(self, request: pb.GetMapRequest, call: Call) -> pb.GetMapResponse:
        routing, caller = self._context.routing, call.caller
        shards = caller.visible(routing.live_map())
        if request.namespace and request.namespace not in shards.namespaces():
            caller.enter(request.namespace)
            raise routing.unknown_namespace(request.namespace)
        return pb.GetMapResponse(
            cluster_id=self._context.cluster_id,
            map=map_message(shards, request.namespace),
            placement=shard_message(self._core.placement_entry()),
        )

    async def init_cluster(self, _: pb.InitClusterRequest, _call: Call) -> None:
        """Refuses the call, because only an empty node serves it (process/waiting.py)."""
        raise error(Reason.CONDITION_FAILED, f"cluster {self._context.cluster_id!r} exists already")

    async def list_hot_keys(self, _: pb.ListHotKeysRequest, call: Call) -> pb.ListHotKeysResponse:
        return pb.ListHotKeysResponse(keys=self._hot_keys(call)[:HOT_KEYS_MAX])

    def _hot_keys(self, call: Call) -> list[pb.HotKey]:
        """Returns this node's hot keys, busiest first, blanking keys that the caller may not read."""
        context, now, hot_keys = self._context, self._context.now(), []
        grants = call.caller.grants("Placement/ListHotKeys")
        for shard in context.routing.local_shards():
            namespace, group = shard.entry.namespace, shard.entry.group
            reads, writes = shard.hot_reads.rates(now), shard.hot_writes.rates(now)
            for place in reads | writes:
                key = place[context.key_offset(namespace) :]
                shown = key if key.startswith(grants.to_keys(namespace).read) else b""
                hot_keys.append(pb.HotKey(namespace=namespace, group=group, key=shown))
                hot_keys[-1].reads_per_s, hot_keys[-1].writes_per_s = (
                    reads.get(place, 0),
                    writes.get(place, 0),
                )
        return sorted(hot_keys, key=lambda each: -each.reads_per_s - each.writes_per_s)

    async def watch_map(self, request: pb.WatchMapRequest, call: Call) -> None:
        """Sends the shard map now, and whenever its epoch or the caller's visible namespaces change."""
        sent = None
        changed = asyncio.Event()
        caller = call.caller
        self._core.metadata_listeners.add(changed.set)
        self._context.authorizer.listeners.add(changed.set)
        try:
            while not self._context.closing:
                changed.clear()
                known, grants = self._core.routing.map, caller.grants("Placement/WatchMap")
                if (view := (known.epoch, set(filter(grants.sees, known.namespaces())))) != sent:
                    sent = view
                    shards = map_message(caller.visible(self._context.routing.live_map()), request.namespace)
                    await call.send(pb.WatchMapResponse(cluster_id=self._context.cluster_id, map=shards))
                await changed.wait()
        finally:
            self._core.metadata_listeners.discard(changed.set)
            self._context.authorizer.listeners.discard(changed.set)

    async def list_nodes(self, request: pb.ListNodesRequest, call: Call) -> pb.ListNodesResponse:
        """Lists all nodes as this node sees them, with the placement group's data if its leader answers."""
        kept = await self.admin.kept_nodes(request, call)
        warnings = [*self._context.authorizer.warnings(), *(() if kept else [self.leader.why_no_leader()])]
        return pb.ListNodesResponse(nodes=self.nodes_with(kept), warnings=warnings)

    def nodes_with(self, kept: Mapping[int, pb.Node]) -> list[pb.Node]:
        """Merges what the placement group stores with what this node sees, into new messages sorted by id."""
        nodes: defaultdict[int, pb.Node] = defaultdict(pb.Node)
        for node in (*kept.values(), *map(_node_message, self._cluster.nodes())):
            nodes[node.id].MergeFrom(node)
        return [nodes[number] for number in sorted(nodes)]

    async def list_replicas(self, request: pb.ListReplicasRequest, call: Call) -> pb.ListReplicasResponse:
        if not request.for_status:
            return await self.replicas(request)
        cluster = self._cluster
        answer = pb.ListReplicasResponse(
            node=self._context.node,
            problems=cluster.problems(),
            own_problems=cluster.own_problems(),
            disk_free_bytes=cluster.disk_free_bytes(),
            backup_ms=cluster.backup_ms(),
            runs=cluster.runs(),
        )
        if any(space.mirror.role for space in self._core.namespaces.values()):
            answer.mirror_ages_s.update(cluster.mirror_ages())
            answer.fenced_sources.extend(cluster.fenced_sources())
        await collect_in_slices(self._add_brief_statuses(answer))
        for _, group in self._core.placement_here():
            _brief(answer.placement.add(), group)
        answer.figures.CopyFrom(self._usage.served())
        counts = Counter[str]()
        for hot in self._hot_keys(call):
            counts[hot.namespace] += 1
            if counts[hot.namespace] <= STATUS_HOT_KEYS_MAX:
                answer.hot_keys.append(hot)
        return answer

    def _add_brief_statuses(self, answer: pb.ListReplicasResponse) -> Iterator[None]:
        for shard, group in self._shards_here():
            message = _brief(answer.replicas.add(), group)
            state = shard.state
            message.revision = state.revision
            message.keys = state.key_count
            message.bytes = state.byte_count
            message.kept_bytes, message.kept_keys = state.kept()
            yield

    def _shards_here(self, groups: Collection[int] = ()) -> Iterator[tuple[Shard, Group]]:
        """Yields the local shards of these groups, or of all groups if none is given.

        A shard that is removed in the meantime is left out.
        """
        for shard in self._core.routing.local_shards():
            if (not groups or shard.entry.group in groups) and self._is_here(shard):
                yield shard, self._core.driver.groups[shard.entry.group]

    def _is_here(self, shard: Shard) -> bool:
        return shard.entry.group in self._core.driver.groups

    async def replicas(self, request: pb.ListReplicasRequest) -> pb.ListReplicasResponse:
        """Returns the status of the replicas on this node.

        Digests take a long time, as digests.py explains.
        """
        groups = set(request.groups)
        statuses = (
            (_replica_message(shard.stats(), group), shard) for shard, group in self._shards_here(groups)
        )
        shards = await collect_in_slices(statuses)
        shards = [(message, shard) for message, shard in shards if self._is_here(shard)]
        placement = [
            (_status_message(replica.entry._replace(leader=group.leader or 0), group.status()), replica)
            for replica, group in self._core.placement_here()
            if not groups or replica.entry.group in groups
        ]
        if request.digests == pb.ListReplicasRequest.DIGESTS_INCLUDED:
            running = [(message, shard) for message, shard in shards if not message.stopped_because]
            running_placement = [(message, own) for message, own in placement if not message.stopped_because]
            computer = self._background_digests if request.background else self._digests
            images = [(message, own.state.freeze()) for message, own in running_placement]
            for message, image in images:
                set_digest(message, message.applied_index, await computer.compute(image))
            await computer.add(running, request.digest_at)
        return pb.ListReplicasResponse(
            node=self._context.node,
            replicas=[message for message, _ in shards],
            placement=[message for message, _ in placement],
            problems=self._cluster.problems(),
        )

    async def transfer_leader(self, request: pb.TransferLeaderRequest, call: Call) -> Any:
        """Transfers a leadership. Only the leader can do that, so other nodes forward the call to it."""
        request.group = await self._current_id(request.group, call)
        try:
            return await self._transfer(request)
        except HoldfastError as exc:
            leader = exc.leader or self._leader_in(exc.shards)
            if not leader or call.is_forwarded:
                raise
        # The leader ends the transfer after `timeout_ms`, and its answer says how that went.
        timeout_s = call.timeout_s or (request.timeout_ms or TRANSFER_MS_DEFAULT) / 1000 + TRANSFER_ANSWER_S
        return await self._forwarder.forward(
            leader, request, timeout_s, caller=call.caller.forwarded(), is_write=True
        )

    async def _current_id(self, group: int, call: Call) -> int:
        """Returns the id that a shard has after its moves. Raises INVALID if it has ended in another way."""
        is_known = self._context.routing.map.group(group) or group == self._core.addresses.placement_group
        if is_known or call.is_forwarded:
            return group
        answer = await self.leader.if_led(get_successors, pb.GetSuccessorsRequest(group=group), call)
        if answer is None:
            return group
        if len(answer.shards) != 1 or any(plan.kind != pb.Plan.KIND_MOVE for plan in answer.plans):
            raise error(Reason.INVALID, f"{answer.explanation}: name the shard that you mean", field="group")
        return int(answer.shards[0].group)

    def _leader_in(self, shards: Sequence[MapEntry]) -> str:
        """Returns the address of the shard's leader, or else of another replica, or "" if none is known."""
        for shard in shards:
            nodes = (shard.leader, *(replica.node for replica in shard.replicas))
            return next(
                (address for node in nodes if node and (address := self._context.address_of(node))), ""
            )
        return ""

    async def _transfer(self, request: pb.TransferLeaderRequest) -> pb.TransferLeaderResponse:
        if request.group not in self._core.local_replicas.replicas:
            known = self._context.routing.map.group(request.group)
            if request.group == self._core.addresses.placement_group:
                address = next((r.address for r in self._core.placement_entry().replicas), "")
                raise error(Reason.NOT_LEADER, "the placement group is not on this node", leader=address)
            if known is None:
                raise messages.invalid("group", f"{request.group} is not a shard of this cluster")
            raise error(
                Reason.WRONG_SHARD, f"shard {request.group} has no replica on this node", shards=(known,)
            )
        timeout_ms = request.timeout_ms or TRANSFER_MS_DEFAULT
        if timeout_ms > limits.TIMEOUT_MS_MAX:
            raise messages.invalid("timeout_ms", f"may be {limits.TIMEOUT_MS_MAX}, is {timeout_ms}")
        leader = await self._cluster.transfer(request.group, request.to_node or None, timeout_ms / 1000)
        return pb.TransferLeaderResponse(leader=leader, group=request.group)


def _node_message(view: NodeView) -> pb.Node:
    return pb.Node(
        id=view.id,
        address=view.address,
        http=view.http,
        zone=view.zone,
        state=pb.Node.STATE_UP if view.is_up else pb.Node.STATE_DOWN,
        pid=view.pid,
        version=view.version,
        clock_offset_ms=view.clock_offset_ms,
        tls=view.tls,
        insecure=view.insecure,
    )


def _replica_message(stats: ShardStats, group: Group) -> pb.ReplicaStatus:
    message = _status_message(stats.entry, stats.status)
    message.revision, message.is_catching_up = stats.revision, is_catching_up(group)
    message.keys, message.bytes = stats.stats["keys"], stats.stats["bytes"]
    message.kept_bytes, message.kept_keys = stats.kept
    message.evicted = stats.stats["evicted_total"]
    return message


def _status_message(entry: MapEntry, status: GroupStatus) -> pb.ReplicaStatus:
    return pb.ReplicaStatus(
        shard=shard_message(entry),
        role=_ROLES[status.role],
        term=status.term,
        commit_index=status.commit_index,
        applied_index=status.applied_index,
        last_index=status.last_index,
        durable_index=status.durable_index,
        snapshot_index=status.snapshot_index,
        has_quorum=status.has_quorum,
        stopped_because=status.stopped_because,
    )


def _brief(message: pb.ReplicaStatus, group: Group) -> pb.ReplicaStatus:
    """Fills in the short form of a replica's status, for a request that sets `for_status`.

    Adding the shard's key range and nodes would take most of the time.
    """
    message.shard.group, message.shard.leader = group.id, group.leader or 0
    message.role = _ROLES[Role.STOPPED if group.stopped else group.engine.role]
    message.term, message.has_quorum, message.stopped_because = group.term, group.has_quorum(), group.stopped
    message.commit_index, message.applied_index = group.commit_index, group.applied_index
    message.is_catching_up = is_catching_up(group)
    return message
