"""The methods of holdfast.v1.Placement that manage plans, nodes, namespaces and the planner.

They run on the leader of the placement group; leader.py takes them there. plan_calls.py has those of plans.
"""

from __future__ import annotations

import asyncio
import math
from typing import Any

from holdfast._shared import host_port, system
from holdfast._shared.device_rules import DeviceRules
from holdfast._shared.protocol.shard_messages import map_message, replica_message
from holdfast._shared.text import count_text, group_text
from holdfast.errors import HoldfastError, NoQuorumError, Reason, error
from holdfast.v1 import placement_pb2 as pb

from holdfast_node.access.table import RESTORE
from holdfast_node.cache.policy import Consumer, Eviction, Mirror, Role
from holdfast_node.config.addresses import is_loopback
from holdfast_node.feature_levels import SAFE_DEFAULTS_LEVEL
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node.joining import UNCONFIRMED
from holdfast_node.node.node import NodeCore
from holdfast_node.placement import commands
from holdfast_node.placement.cluster import Node, Refusal, labels_of
from holdfast_node.placement.codec import write
from holdfast_node.placement.content import Answer
from holdfast_node.placement.nodes import address_taken, removal_refusal, too_old
from holdfast_node.placement.obstacles import drain_warnings
from holdfast_node.placement.policies.memory_fit import memory_refusal
from holdfast_node.placement.policies.node_choice import new_namespace, shortage_warnings
from holdfast_node.placement.policies.planner import propose
from holdfast_node.placement.state import PlacementState
from holdfast_node.placement.successors import current_id
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Handler
from holdfast_node.rpc.placement import convert as placement_convert
from holdfast_node.rpc.placement import name_reuse, plan_calls
from holdfast_node.rpc.placement.access_service import AccessWriter
from holdfast_node.rpc.placement.confirmation import confirm_settings
from holdfast_node.rpc.placement.leader import LeaderAction, LeaderCalls, Leading

LIST_TIMEOUT_S = 1.0
CONFIRM_TIMEOUT_S = 1.0
"""How long a new node has to answer at its address."""
REPORT_WAITS, REPORT_WAIT_S = 20, 0.05
PORT_MAX = 65_535


class PlacementAdmin:
    """The Placement handlers for plans, nodes, namespaces and the planner."""

    def __init__(
        self,
        context: NodeContext,
        core: NodeCore,
        leader: LeaderCalls,
        forwarder: Forwarder,
        access: AccessWriter,
    ) -> None:
        self._context = context
        self._core = core
        self._leader = leader
        self._forwarder = forwarder
        self._access = access
        self._replacing = asyncio.Lock()
        self._fitting = asyncio.Lock()

    def handlers(self) -> dict[str, Handler]:
        """Returns the handlers by method name."""
        plans = plan_calls.PlanCalls(self._leader, self._propose_if_it_fits)
        acts: dict[str, LeaderAction] = {
            "SplitShard": self._after_reports(plans.reshape),
            "MergeShards": self._after_reports(plans.reshape),
            "MoveShard": self._after_reports(plans.reshape),
            "GetSuccessors": plan_calls.get_successors,
            "ListPlans": plan_calls.list_plans,
            "GetPlan": plan_calls.get_plan,
            "CancelPlan": plans.cancel,
            "JoinCluster": self._join_in_turn,
            "AddNode": self._add_node,
            "SetNode": self._set_node,
            "RemoveNode": self._remove_node,
            "CreateNamespace": self._after_reports(self._create_namespace),
            "SetNamespace": self._after_reports(self._set_namespace),
            "DeleteNamespace": self._delete_namespace,
            "GetPlanning": self._get_planning,
            "SetPlanning": self._set_planning,
            "ExplainPlanning": self._explain,
        }
        handlers = {name: self._leader.handler(act) for name, act in acts.items()}
        return handlers | {"ListNamespaces": self._list_namespaces}

    def _after_reports(self, act: LeaderAction) -> LeaderAction:
        """Wraps a handler so that it waits briefly for the first reports of a new cluster or shard.

        Without them, nodes look dead. A split in the middle, and a setting that needs memory, also wait for
        the next reports, because the shards may just have been filled.
        """

        async def informed(leading: Leading, request: Any) -> Any:
            context = self._context
            for waits in range(REPORT_WAITS):
                alive = (n for n in leading.state.members() if n == context.node or context.is_connected(n))
                is_old = _sizes_age_s(leading, request) > waits * REPORT_WAIT_S
                try:
                    if not is_old and all(leading.loads.node(node).is_up for node in alive):
                        return await act(leading, request)
                except NoQuorumError as refused:
                    if not refused.field:  # the placement group itself has no quorum
                        raise
                await asyncio.sleep(REPORT_WAIT_S)
                if (later := await self._leader.confirmed(leading.call)) is None:
                    raise self._leader.not_leading()
                leading = later
            return await act(leading, request)

        return informed

    async def _propose_if_it_fits(self, leading: Leading, command: commands.Command, dry_run: bool) -> Answer:
        """Proposes a command unless the nodes lack the memory for its result. Raises HoldfastError."""
        async with self._fitting:  # or two changes could count on the same free memory
            if refusal := _memory_refusal(leading, command):
                raise placement_convert.refusal(refusal)
            return await self._leader.propose(leading, command, dry_run)

    # ---- nodes -----------------------------------------------------------------------------------------

    async def kept_nodes(self, request: Any, call: Call) -> dict[int, pb.Node]:
        """Returns what the placement group stores about each node, by id.

        The result is empty if the placement leader cannot be reached.
        """

        async def kept(leading: Leading, _: Any) -> pb.ListNodesResponse:
            return pb.ListNodesResponse(
                nodes=[node_message(leading, number) for number in leading.state.nodes]
            )

        answer = await self._leader.if_led(kept, request, call, within_s=LIST_TIMEOUT_S)
        nodes = () if answer is None else answer.nodes
        return {node.id: node for node in nodes if node.weight or node.incarnation or node.expected}

    async def _join_in_turn(self, leading: Leading, request: Any) -> Any:
        """Serves JoinCluster, one call at a time for joins that must keep majorities.

        Otherwise two empty nodes could each count on the node that the other one replaces.
        """
        is_reached = await self._is_reached(leading.state, request)  # outside the lock, as it may be slow
        if not request.keeps_majorities:
            return await self._join(leading, request, is_reached=is_reached)
        async with self._replacing:
            context = self._context
            up = {node for node in leading.state.nodes if node == context.node or context.is_connected(node)}
            check_majorities(leading.state, request, up)
            return await self._join(leading, request, is_reached=is_reached)

    async def _is_reached(self, state: PlacementState, request: pb.JoinClusterRequest) -> bool:
        """Returns whether a joining node is reachable at the address of the member it would replace."""
        there = _replaced_by(state, request)
        if there is None or not request.confirms_address or self._is_running(there):
            return False
        question = pb.JoinClusterRequest(incarnation=request.incarnation)  # any member refuses it
        try:
            await self._forwarder.ask(there.address, question, CONFIRM_TIMEOUT_S, metadata=())
        except HoldfastError:
            return False
        return True

    def _is_running(self, node: Node) -> bool:
        """Returns whether the node is up at the address that the placement group has stored."""
        context = self._context
        is_up = node.id == context.node or self._core.driver.is_connected(node.id)
        return is_up and context.address_of(node.id) == node.address

    async def _join(self, leading: Leading, request: Any, *, is_reached: bool) -> Any:
        self._check_join(leading.state, request)
        if request.confirms_address and not is_reached and (there := _replaced_by(leading.state, request)):
            message = (
                f"it would replace node {there.id}, but node {self._context.node} does not reach it at"
                f" {there.address}. If this machine has the configuration of another host, correct"
                " `advertise`. Otherwise make that address lead here, and open its port"
            )
            raise error(Reason.CONDITION_FAILED, message, field=UNCONFIRMED)
        command = commands.JoinNode(
            placement_convert.address_of(request), request.incarnation, 0, request.http, request.zone,
            labels_of(request.labels), request.weight, request.program_level, request.peer_port,
        )  # fmt: skip
        if former := leading.state.at_address(command.address):  # here, as the rules of `apply` are fixed
            zone, labels = command.zone or former.zone, command.labels or former.labels
            command = command._replace(zone=zone, labels=labels)
        if request.ids:
            given = (await self._leader.propose(leading, command, dry_run=True)).node
            if given is not None and given.id not in request.ids:
                raise error(
                    Reason.CONDITION_FAILED,
                    f"the certificate belongs to node {request.ids[-1]}, and this would be node {given.id}:"
                    " issue one with `holdfast certs node`, without --id",
                )
        answer = await self._leader.propose(leading, command, dry_run=False)
        assert answer.node is not None, "a node that has joined"
        news = leading.controller.metadata()
        state = leading.state
        return pb.JoinClusterResponse(
            cluster_id=self._context.cluster_id,
            node=answer.node.id,
            nodes=(pb.Node(**placement_convert.node_fields(node)) for node in state.members().values()),
            map=map_message(news.map),
            placement=(
                replica_message(replica)
                for replica in self._core.addresses.replicas_of(state.placement.replicas)
            ),
            placement_group=news.placement_group,
            feature_level=state.level,
            incarnation=state.incarnation,
        )

    def _check_join(self, state: PlacementState, request: pb.JoinClusterRequest) -> None:
        """Validates a node's request to join before it is proposed, or raises HoldfastError."""
        if request.program_level < state.level:
            raise error(Reason.INVALID, too_old(request.program_level, state.level), field="program_level")
        if request.peer_port > PORT_MAX:
            raise messages.invalid("peer_port", f"may be {PORT_MAX}, is {request.peer_port}")
        _check_reachable(state, request)
        there, context = state.at_address(request.address), self._context
        if there is None or there.incarnation == request.incarnation:
            return
        returns = any(node.incarnation == request.incarnation for node in state.nodes.values())
        is_up = there.id == context.node or context.is_connected(there.id)
        # The other node gets this one's old address until it reports its own. So it must be up elsewhere:
        # a new node at that address would otherwise replace it.
        if returns and not (is_up and context.address_of(there.id) != request.address):
            raise placement_convert.refusal(address_taken(request.address, there.id))
        if not returns and self._is_running(there):
            message = (
                f"node {there.id} is running at {request.address}, and a new node there would replace it:"
                " correct `advertise`, or stop that node first"
            )
            raise error(Reason.CONDITION_FAILED, message, field="address")

    async def _add_node(self, leading: Leading, request: Any) -> Any:
        address = placement_convert.address_of(request)
        command = commands.AddNode(address, request.zone, labels_of(request.labels), request.weight)
        answer = await self._leader.propose(leading, command, request.dry_run)
        return pb.AddNodeResponse(node=self._node(leading, answer), explanation=answer.explanation)

    async def _set_node(self, leading: Leading, request: Any) -> Any:
        command = commands.SetNode(
            request.node,
            placement_convert.cordon_until(request, leading.now_ms),
            request.draining if request.HasField("draining") else None,
            request.weight if request.HasField("weight") else None,
            request.zone if request.HasField("zone") else None,
            labels_of(request.set_labels),
            tuple(request.drop_labels),
        )
        notes = []
        if request.draining and request.node in leading.state.nodes:
            notes = drain_warnings(leading.state, leading.loads, leading.now_ms, request.node)
            if refusal := _memory_refusal(leading, command):  # the drain waits, and never overfills a node
                notes.append(f"Warning: {refusal.message}")
        answer = await self._leader.propose(leading, command, request.dry_run)
        explanation = ". ".join([answer.explanation, *notes])
        return pb.SetNodeResponse(node=self._node(leading, answer), explanation=explanation)

    async def _remove_node(self, leading: Leading, request: Any) -> Any:
        down = [node for node in leading.state.nodes if leading.loads.node(node).down_ms]
        refusal = removal_refusal(leading.state, request.node, down)
        if refusal is not None:
            raise placement_convert.refusal(refusal)
        views = self._access.nodes()
        answer = await self._leader.propose(leading, commands.RemoveNode(request.node), request.dry_run)
        assert answer.node is not None, "the answer to a change of a node contains the node"
        notes = [answer.explanation]
        if not request.dry_run:
            notes.append(await name_reuse.after_removal(self._access, leading, answer.node, views))
        explanation = ". ".join(filter(None, notes))
        return pb.RemoveNodeResponse(node=self._node(leading, answer), explanation=explanation)

    def _node(self, leading: Leading, answer: Answer) -> pb.Node:
        assert answer.node is not None, "the answer to a change of a node contains the node"
        return (
            node_message(leading, answer.node.id)
            if answer.node.id in leading.state.nodes
            else pb.Node(**placement_convert.node_fields(answer.node))
        )

    # ---- namespaces ------------------------------------------------------------------------------------

    async def _list_namespaces(self, request: Any, call: Call) -> Any:
        """Lists the visible namespaces, from this node's copy if the placement leader is unavailable.

        It must work without a leader, because locks and rate limits call it to learn whether their namespace
        evicts.
        """
        grants = call.caller.grants("Placement/ListNamespaces")

        async def stored(leading: Leading, _: Any) -> pb.ListNamespacesResponse:
            state, answer = leading.state, pb.ListNamespacesResponse(incarnation=leading.state.incarnation)
            current = leading.loads.current_shards()
            for name in filter(grants.sees, sorted(state.namespaces)):
                may_count = grants.may_count(name)
                loads = current if may_count else {}
                answer.namespaces.append(
                    placement_convert.namespace_message(state.namespaces[name], state.shards_of(name), loads)
                )
            return answer

        if (answer := await self._leader.if_led(stored, request, call)) is not None:
            return answer
        known = placement_convert.known_namespaces(self._core.namespaces, self._core.routing.map)
        return pb.ListNamespacesResponse(
            namespaces=[space for space in known if grants.sees(space.name)],
            incarnation=self._context.incarnation,
            warning=self._leader.why_no_leader(),
        )

    async def _create_namespace(self, leading: Leading, request: Any) -> Any:
        namespace = placement_convert.requested_namespace(request.namespace, leading.state.level)
        namespace = namespace._replace(home=new_home())
        if not namespace.eviction.evicts:
            namespace = namespace._replace(device_rules=DeviceRules(is_adopted=True))  # it has no keys
        check_not_restoring(leading, namespace.name)
        command = new_namespace(
            leading.state,
            leading.loads,
            leading.now_ms,
            namespace,
            placement_convert.first_shards(request),
            tuple(request.cuts),
        )
        if isinstance(command, Refusal):
            raise placement_convert.refusal(command)
        await self._leader.propose(leading, command, dry_run=True)  # so that a refusal removes no permission
        removed = await name_reuse.before_creation(
            self._access, leading, namespace.name, dry_run=request.dry_run
        )
        answer = await self._leader.propose(leading, command, request.dry_run)
        message = placement_convert.namespace_message(namespace, (), {})
        message.shards = len(command.shards)
        notes = placement_convert.budget_notes(message, request.namespace.budget_bytes)
        notes += shortage_warnings(leading.state, leading.loads, leading.now_ms, namespace, command.shards)
        if removed:
            notes.append(removed)
        if namespace.eviction.keeps and not request.dry_run:  # a new shard evicts until it has its policy
            remedy = f"run `holdfast namespace set {namespace.name} --eviction {namespace.eviction_name}`"
            await confirm_settings(leading, namespace.name, self._context.now, remedy)
        elif not (request.dry_run or await self._gets_leaders(leading, namespace.name)):
            notes.append("Some of its shards have no leader yet")
        return pb.CreateNamespaceResponse(
            namespace=message,
            explanation=". ".join([answer.explanation, *notes]),
            shard_per_node=request.shard_per_node,
        )

    async def _gets_leaders(self, leading: Leading, namespace: str) -> bool:
        """Waits briefly until all shards of a new namespace have leaders, and returns whether they do.

        A cache that is used before then treats the new shards as down.
        """
        now, groups = self._context.now, {shard.group for shard in leading.state.shards_of(namespace)}
        until = now() + min(REPORT_WAITS * REPORT_WAIT_S, (leading.call.deadline - now()) / 2)
        while not (has_all := groups <= leading.controller.loads().shards.keys()) and now() < until:  # noqa: ASYNC110 - reports wake nobody
            await asyncio.sleep(REPORT_WAIT_S / 2)
        return has_all

    async def _set_namespace(self, leading: Leading, request: Any) -> Any:
        check_not_restoring(leading, request.name)
        before = leading.state.namespaces.get(request.name)
        present = Eviction.CLOCK if before is None else before.eviction
        eviction, eviction_policy = placement_convert.requested_eviction(
            request, present, leading.state.level
        )
        command = commands.SetNamespace(
            request.name,
            request.budget_bytes if request.HasField("budget_bytes") else None,
            eviction,
            request.strict_ttl if request.HasField("strict_ttl") else None,
            request.replicas if request.HasField("replicas") else None,
            placement_convert.limit_changes(request),
            eviction_policy,
            Consumer.of(request.set_consumer) if request.HasField("set_consumer") else None,
            request.drop_consumer or None,
            leases=request.leases if request.HasField("leases") else None,
            uncompressed=request.uncompressed if request.HasField("uncompressed") else None,
            indexed_paths=tuple(request.indexed_paths.paths) if request.HasField("indexed_paths") else None,
        )
        if before is not None and not request.from_source and leading.state.level >= SAFE_DEFAULTS_LEVEL:
            _check_not_mirrored(command, before.mirror)
        was_compressed = before is not None and not before.uncompressed
        answer = await self._propose_if_it_fits(leading, command, request.dry_run)
        assert answer.namespace is not None, "the answer to a change of a namespace contains it"
        shards = leading.state.shards_of(request.name)
        message = placement_convert.namespace_message(
            answer.namespace, shards, leading.loads.current_shards()
        )
        notes = placement_convert.excess_notes(answer.namespace, message)
        notes += placement_convert.budget_notes(message, request.budget_bytes)
        if request.uncompressed and was_compressed:
            notes += placement_convert.unpacking_notes(answer.namespace, message)
        if _decides_eviction(command) and shards:
            size_bytes, group = max((leading.size_bytes(each.group), each.group) for each in shards)
            notes += placement_convert.above_budget(answer.namespace, f"Warning: shard {group}", size_bytes)
        if request.HasField("replicas"):
            notes += shortage_warnings(leading.state, leading.loads, leading.now_ms, answer.namespace)
        if _decides_eviction(command) and not request.dry_run:  # even without a change: it may be a retry
            await confirm_settings(leading, request.name, self._context.now)
        return pb.SetNamespaceResponse(
            namespace=message,
            explanation=". ".join([answer.explanation, *notes]),
            incarnation=leading.state.incarnation,
        )

    async def _delete_namespace(self, leading: Leading, request: Any) -> Any:
        if request.confirm != request.name:
            raise messages.invalid(
                "confirm", "must repeat the name of the namespace: all of its keys are deleted"
            )
        check_not_restoring(leading, request.name)
        shards = leading.state.shards_of(request.name)  # before they are deleted
        if not request.dry_run:
            await name_reuse.before_deletion(self._access, leading, request.name)
        answer = await self._leader.propose(leading, commands.DeleteNamespace(request.name), request.dry_run)
        assert answer.namespace is not None, "the answer to a change of a namespace contains it"
        message = placement_convert.namespace_message(
            answer.namespace, shards, leading.loads.current_shards()
        )
        return pb.DeleteNamespaceResponse(namespace=message, explanation=answer.explanation)

    # ---- planning --------------------------------------------------------------------------------------

    async def _get_planning(self, leading: Leading, _: Any) -> Any:
        return pb.GetPlanningResponse(planning=placement_convert.planning_message(leading.state.planning))

    async def _set_planning(self, leading: Leading, request: Any) -> Any:
        command = commands.SetPlanning(
            placement_convert.policies(request.pause, "pause"),
            placement_convert.policies(request.resume, "resume"),
            placement_convert.requested_limits(request.limits),
        )
        answer = await self._leader.propose(leading, command, request.dry_run)
        planning = answer.planning or leading.state.planning
        return pb.SetPlanningResponse(planning=placement_convert.planning_message(planning))

    async def _explain(self, leading: Leading, _: Any) -> Any:
        result = propose(leading.state, leading.loads, leading.now_ms, leading.controller.last_round.memory)
        idle = list(result.idle)
        if silent := sorted(leading.state.shards.keys() - leading.loads.current_shards().keys()):
            what = f"size and load of {count_text(len(silent), 'shard')}, such as {silent[0]}, are not known"
            idle.append(f"split_by_size: {what}, because no leader reports them")
        return pb.ExplainPlanningResponse(
            proposals=(
                placement_convert.proposal_message(leading.state, proposal, leading.now_ms)
                for proposal in result.proposals
            ),
            idle=idle,
        )


def _memory_refusal(leading: Leading, command: commands.Command) -> Refusal | None:
    return memory_refusal(leading.state, leading.state.after(command), leading.loads, leading.now_ms)


def _check_not_mirrored(command: commands.SetNamespace, mirror: Mirror) -> None:
    """Refuses a setting that a mirror's job would replace with that of the source."""
    copied = command._replace(replicas=None, set_consumer=None, drop_consumer=None)
    if mirror.role == Role.FOLLOWING and copied != commands.SetNamespace(command.name):
        message = (
            f"namespace {command.name} is a mirror, which copies all settings but its replicas: change them"
            f" at its primary, {mirror.peer}"
        )
        raise error(Reason.CONDITION_FAILED, message, field="role")


def _decides_eviction(command: commands.SetNamespace) -> bool:
    """Returns whether the command changes a setting by which shards evict keys or refuse to grow."""
    has_size_limit = not {"bytes", "keys"}.isdisjoint(command.limits or ())
    return has_size_limit or command.eviction is not None or command.budget_bytes is not None


def _sizes_age_s(leading: Leading, request: Any) -> float:
    """Returns the age of the oldest report that a request depends on, or 0 if old ones will do.

    The age includes an allowance for the report's time in transit.
    """
    state, loads = leading.state, leading.loads
    if isinstance(request, pb.SplitShardRequest) and request.middle:
        group = current_id(state, request.group, "group")
        if isinstance(group, Refusal) or group not in state.shards:
            return 0.0
        if (load := loads.shards.get(group)) is None:
            return math.inf
        leaders = {load.leader}
    elif isinstance(request, pb.SetNamespaceRequest) and _may_need_memory(request):
        leaders = {load.leader for load in loads.current_shards().values()}
    else:
        return 0.0
    return max((loads.node(node).heard_ms_ago / 1000 + REPORT_WAIT_S for node in leaders), default=0.0)


def _may_need_memory(request: pb.SetNamespaceRequest) -> bool:
    """Returns whether the setting can fill the nodes. More replicas cannot: they wait for room."""
    keeps_keys = request.eviction in (pb.Namespace.EVICTION_NOEVICT, pb.Namespace.EVICTION_EXPIRING)
    return request.uncompressed or keeps_keys or request.eviction_policy == "default"


def node_message(leading: Leading, number: int) -> pb.Node:
    """Describes a node as the placement group stores it, with the stats of its report if that is recent."""
    state, load = leading.state, leading.loads.node(number)
    loads = leading.loads.current_shards()
    held = [group for group in state.groups_on(number) if group in state.shards]
    node = pb.Node(
        **placement_convert.node_fields(state.nodes[number]),
        state=pb.Node.STATE_UP if load.is_up else pb.Node.STATE_DOWN,
        replicas=len(state.groups_on(number)),
        leaders=sum(loads[group].leader == number for group in held if group in loads),
        bytes=sum(loads[group].bytes for group in held if group in loads),
        heard_ms_ago=max(load.heard_ms_ago, 1) if number in leading.controller.last_reports else 0,
        uncounted_shards=sum(group not in loads for group in held),
        obstacles=[write(pb.Obstacle, each) for each in leading.obstacles().of_node(number)],
    )
    if not load.is_outdated:
        node.busy_percent, node.memory_full = load.busy_percent, load.memory.is_full
        node.memory_used_bytes, node.memory_limit_bytes = load.memory.used_bytes, load.memory.limit_bytes
    return node


def new_home() -> int:
    """Returns a random, nonzero value for `Namespace.home`."""
    return 1 + int.from_bytes(system.random_bytes(4)) % (2**32 - 1)


def check_not_restoring(leading: Leading, name: str) -> None:
    """Raises CONDITION_FAILED if the namespace is being restored.

    A change could drop keys that the restore has loaded.
    """
    restore = leading.state.access.get(RESTORE)
    if restore is not None and name in restore.namespaces:
        message = f"namespace {name} is being restored: wait, or run `holdfast backup restore --abort`"
        raise error(Reason.CONDITION_FAILED, message)


def _replaced_by(state: PlacementState, request: pb.JoinClusterRequest) -> Node | None:
    """Returns the member that a node with a new data directory would replace, or None."""
    there = state.at_address(request.address)
    is_known = any(node.incarnation == request.incarnation for node in state.nodes.values())
    return None if there is None or there.expected or is_known else there


def check_majorities(state: PlacementState, request: pb.JoinClusterRequest, up: set[int]) -> None:
    """Raises HoldfastError if a group has no majority without the node that would be replaced.

    Only nodes that are up count, because a node that is down may be lost for good, whereas this node's disk
    may merely be unmounted.
    """
    there = _replaced_by(state, request)
    if there is None:
        return
    left = (state.members().keys() & up) - {there.id}
    for shard in (state.placement, *state.shards.values()):
        if there.id in shard.replicas and 2 * len(left.intersection(shard.replicas)) <= len(shard.replicas):
            raise error(
                Reason.CONDITION_FAILED,
                f"it would replace node {there.id}, without which {group_text(shard.group, shard.namespace)}"
                " has no majority. Mount that node's disk and restart it, or start the other replicas' nodes."
                " If they are lost for good, run `holdfast recover plan`",
            )


def _check_reachable(state: PlacementState, request: pb.JoinClusterRequest) -> None:
    """Raises HoldfastError for a new node at a loopback address in a cluster of several hosts."""
    members = state.members().values()
    hosts = sorted({host_port.host(node.address) for node in members if not is_loopback(node.address)})
    is_new = all(node.incarnation != request.incarnation for node in members)
    if is_new and len(hosts) > 1 and is_loopback(placement_convert.address_of(request)):
        raise messages.invalid(
            "address",
            f"{request.address} is loopback, and the nodes on {', '.join(hosts)} cannot all reach it: give"
            " `address` and `advertise` an address of that machine's network",
        )
