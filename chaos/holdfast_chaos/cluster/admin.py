"""The placement API (`holdfast.v1.Placement`), called as an operator would, on any node that answers.

Calls go directly to the nodes, not through the proxies, so they work during network faults. The harness
observes the cluster with them, and nemeses use them for their changes.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from holdfast._admin.connection import Connection
from holdfast._admin.methods import Admin as Rpc
from holdfast._admin.methods import Method, Request, Response
from holdfast._shared.network.credentials import Credentials
from holdfast.errors import HoldfastError, InvalidError
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1 import types_pb2

POLICIES: Final = tuple(
    value for value in pb.Planning.Policy.values() if value not in (0, pb.Planning.POLICY_DRAIN)
)
"""The policies that the planner runs unprompted. Drains are excluded, because an operator requests them."""
POLL_TIMEOUT_S: Final = 0.2
POLL_EVERY_S: Final = 0.02
PHASE_POLL_S: Final = 0.003
PREPARE, SEAL, RETIRE = pb.Plan.PHASE_PREPARE, pb.Plan.PHASE_SEAL, pb.Plan.PHASE_RETIRE
CANCELLED: Final = pb.Plan.PHASE_CANCELLED
ENDED: Final = (pb.Plan.PHASE_DONE, CANCELLED)
TIMEOUT_S: Final = 2.0
CALL_ERRORS = (HoldfastError, TimeoutError)
"""The exceptions that a failed call raises. The request may still have taken effect."""


class LostPlanError(Exception):
    """A plan that was acknowledged is unknown to the placement group."""


class Replica(NamedTuple):
    """The state that a replica reports.

    Attributes:
        leads: Whether the replica is the leader and has a quorum.
        is_leader: Whether the replica is the leader, with or without a quorum.
        members: The nodes that have, or will have, a replica of the group.
        is_placement: Whether the replica belongs to the placement group, which holds no keys.
    """

    node: int
    group: int
    leads: bool
    term: int
    commit_index: int
    applied_index: int
    snapshot_index: int
    digest: str
    members: tuple[int, ...] = ()
    is_leader: bool = False
    is_placement: bool = False


class PlanResult(NamedTuple):
    """The outcome of a plan.

    `phase` is "done" or "cancelled", and `why` gives the reason for a cancellation.
    """

    phase: str
    why: str


class Admin:
    """A client for the placement API.

    Args:
        addresses: A function that returns the addresses of the nodes that may be called, by node number.
        connections: Connections shared with another instance, which closes them. Calls use the last one.
    """

    def __init__(
        self, addresses: Callable[[], dict[int, str]], connections: list[Connection] | None = None
    ) -> None:
        self._addresses = addresses
        self._connections = connections or [Connection((), TIMEOUT_S)]

    def secure(self, credentials: Credentials) -> None:
        """Uses these credentials for all future calls, without affecting calls in flight."""
        self._connections.append(Connection((), TIMEOUT_S, lambda: credentials))

    def for_node(self, number: int) -> Admin:
        """Returns an `Admin` that calls only the given node."""
        return Admin(
            lambda: {n: address for n, address in self._addresses().items() if n == number}, self._connections
        )

    async def call(
        self, method: Method[Request, Response], request: Request, timeout_s: float = TIMEOUT_S
    ) -> Response:
        """Tries each node in turn and returns the first response, or raises the last error.

        Unlike an operator's client, this also retries changes on the next node, because the harness has to
        make them during faults.
        """
        error: Exception = TimeoutError("no node is running")
        for address in self._addresses().values():
            try:
                return await self._connections[-1].at(address).call(method, request, timeout_s=timeout_s)
            except HoldfastError as failure:
                error = failure
        raise error

    async def call_until_answered(
        self, method: Method[Request, Response], request: Request, within_s: float = 30.0
    ) -> Response:
        """Retries a call until a node answers, since a leader may be missing for a while."""
        loop = asyncio.get_running_loop()
        end = loop.time() + within_s
        while True:
            try:
                return await self.call(method, request)
            except CALL_ERRORS:
                if loop.time() > end:
                    raise
                await asyncio.sleep(0.1)

    async def replicas(
        self, number: int, timeout_s: float = TIMEOUT_S, *, digests: bool = False
    ) -> tuple[Replica, ...]:
        """Returns a node's shard and placement replicas, or an empty tuple if it does not respond."""
        kinds = pb.ListReplicasRequest
        request = kinds(digests=kinds.DIGESTS_INCLUDED if digests else kinds.DIGESTS_OMITTED)
        try:
            answer = await self.for_node(number).call(Rpc.list_replicas, request, timeout_s)
        except CALL_ERRORS:
            return ()
        of_shards = (_replica(answer.node, status) for status in answer.replicas)
        of_placement = (_replica(answer.node, status) for status in answer.placement)
        return (*of_shards, *(replica._replace(is_placement=True) for replica in of_placement))

    async def label(self, number: int, node: int, name: str, value: str, within_s: float) -> None:
        """Sets a label on `node` with a single call to node `number`.

        Raises one of `CALL_ERRORS` if the call fails.
        """
        request = pb.SetNodeRequest(node=node, set_labels={name: value})
        await self.for_node(number).call(Rpc.set_node, request, within_s)

    async def labels(self, number: int, node: int, within_s: float) -> dict[str, str] | None:
        """Reads the labels of `node` with a single call to node `number`.

        Returns None if the called node could not reach the placement group.
        """
        answer = await self.for_node(number).call(Rpc.list_nodes, pb.ListNodesRequest(), within_s)
        return next(
            (dict(sorted(n.labels.items())) for n in answer.nodes if n.id == node and n.incarnation), None
        )

    async def all_replicas(
        self, timeout_s: float = TIMEOUT_S, *, digests: bool = False
    ) -> tuple[Replica, ...]:
        """Returns the replicas on all nodes that respond."""
        replicas_per_node = await asyncio.gather(
            *(self.replicas(number, timeout_s, digests=digests) for number in self._addresses())
        )
        return tuple(replica for own in replicas_per_node for replica in own)

    async def leaders(self, timeout_s: float = 0.5, *, of_shards: bool = False) -> dict[int, int]:
        """Maps each group to the node id of its leader, counting only leaders that have a quorum.

        If two replicas claim to lead, the higher term wins. `of_shards` leaves out the placement group.
        """
        leader_by_group: dict[int, Replica] = {}
        for replica in await self.all_replicas(timeout_s):
            if of_shards and replica.is_placement:
                continue
            known = leader_by_group.get(replica.group)
            if replica.leads and (known is None or replica.term > known.term):
                leader_by_group[replica.group] = replica
        return {group: replica.node for group, replica in leader_by_group.items()}

    async def shards(self) -> Sequence[types_pb2.Shard]:
        """Returns the shards of the default namespace, in which the workloads run."""
        request = pb.GetMapRequest(namespace="default")
        return list((await self.call_until_answered(Rpc.get_map, request)).map.shards)

    async def transfer(self, number: int, group: int, to_node: int = 0) -> int:
        """Asks a group's leader to transfer its leadership, and returns the id of the new leader.

        `to_node` is the id of the target node, or 0 to choose the most up-to-date replica.
        """
        request = pb.TransferLeaderRequest(group=group, to_node=to_node, timeout_ms=1000)
        return (await self.for_node(number).call(Rpc.transfer_leader, request)).leader

    async def pause_planner(self) -> None:
        """Stops the planner, so that only requested changes happen."""
        await self.call_until_answered(Rpc.set_planning, pb.SetPlanningRequest(pause=POLICIES))

    async def limit_bytes(self, most: int) -> None:
        """Sets a size limit and the default eviction policy on the default namespace."""
        request = pb.SetNamespaceRequest(name="default", eviction_policy="default")
        request.limits.bytes = most
        await self.call_until_answered(Rpc.set_namespace, request)

    async def use_leases(self) -> None:
        """Enables read leases in the default namespace."""
        await self.call_until_answered(Rpc.set_namespace, pb.SetNamespaceRequest(name="default", leases=True))

    async def stop_eviction(self) -> None:
        """Disables eviction in the default namespace, so that it can hold device documents and locks."""
        request = pb.SetNamespaceRequest(name="default", eviction=pb.Namespace.EVICTION_NOEVICT)
        await self.call_until_answered(Rpc.set_namespace, request)

    async def placement_group(self) -> types_pb2.Shard:
        """Returns the placement group, described like a shard in the map."""
        return (await self.call_until_answered(Rpc.get_map, pb.GetMapRequest())).placement

    async def remove(self, node: int, within_s: float) -> None:
        """Removes a node without replicas from the cluster."""
        await self.call_until_answered(Rpc.remove_node, pb.RemoveNodeRequest(node=node), within_s)

    async def groups_on(self, node: int) -> list[int]:
        """Returns the groups that the map assigns to a node, including the placement group."""
        groups = await self._groups()
        return [group.group for group in groups if node in {replica.node for replica in group.replicas}]

    async def _groups(self) -> tuple[types_pb2.Shard, ...]:
        """Returns all groups in the map, including the placement group."""
        answer = await self.call_until_answered(Rpc.get_map, pb.GetMapRequest())
        return (answer.placement, *answer.map.shards)

    async def drain(self, node: int, *, is_draining: bool) -> None:
        """Starts or stops draining a node."""
        await self.call_until_answered(Rpc.set_node, pb.SetNodeRequest(node=node, draining=is_draining))

    async def ids_at(self, public_address: str) -> list[int]:
        """Returns the ids of the nodes that have this address."""
        nodes = (await self.call_until_answered(Rpc.list_nodes, pb.ListNodesRequest())).nodes
        return [node.id for node in nodes if node.address == public_address]

    async def split(self, group: int, key: bytes = b"", timeout_s: float = TIMEOUT_S) -> int:
        """Starts splitting a shard at `key`, or by default in the middle, and returns the plan's id."""
        where: dict[str, Any] = {"key": key} if key else {"middle": True}
        request = pb.SplitShardRequest(group=group, **where)
        return (await self.call(Rpc.split_shard, request, timeout_s)).plan.id

    async def merge(self, group: int, other: int) -> int:
        """Starts merging two neighbouring shards, and returns the plan's id."""
        request = pb.MergeShardsRequest(group=group, other=other)
        return (await self.call(Rpc.merge_shards, request)).plan.id

    async def move(self, group: int, source: int, target: int, within_s: float = 0.0) -> pb.Plan:
        """Starts moving a replica to another node, and returns the plan.

        A failed call is retried for `within_s` seconds.
        """
        request = pb.MoveShardRequest(group=group, from_node=source, to_node=target)
        answer = await (
            self.call_until_answered(Rpc.move_shard, request, within_s)
            if within_s
            else self.call(Rpc.move_shard, request)
        )
        return answer.plan

    async def move_to(self, group: int, nodes: Sequence[int]) -> pb.Plan:
        """Starts moving a group to exactly these nodes, and returns the plan."""
        return (await self.call(Rpc.move_shard, pb.MoveShardRequest(group=group, nodes=nodes))).plan

    async def cancel(self, plan: int) -> None:
        """Cancels a plan, if that is still possible."""
        await self.call(Rpc.cancel_plan, pb.CancelPlanRequest(id=plan))

    async def wait_for_phase(self, plan: int, phases: Collection[int], within_s: float) -> bool:
        """Waits until a plan is in one of these phases.

        Returns False if the plan ends in another phase or the wait times out.
        """
        loop = asyncio.get_running_loop()
        end = loop.time() + within_s
        while loop.time() < end:
            with suppress(*CALL_ERRORS):
                phase = (await self.call(Rpc.get_plan, pb.GetPlanRequest(id=plan))).plan.phase
                if phase in phases or phase in ENDED:
                    return phase in phases
            await asyncio.sleep(PHASE_POLL_S)
        return False

    async def wait_for_leader(self, group: int, plan: int, within_s: float) -> None:
        """Waits until a group created by a plan has a leader, or the plan has ended. Raises TimeoutError."""
        loop = asyncio.get_running_loop()
        end = loop.time() + within_s
        while group not in await self.leaders() and not await self.wait_for_phase(plan, ENDED, POLL_EVERY_S):
            if loop.time() > end:
                raise TimeoutError(f"group {group} has no leader")
            await asyncio.sleep(POLL_EVERY_S)

    async def wait_for_plan(self, plan: int, within_s: float = 60.0) -> PlanResult:
        """Waits until a plan is done or cancelled.

        Raises LostPlanError if the cluster no longer knows the plan, and TimeoutError if it does not end in
        time.
        """
        loop = asyncio.get_running_loop()
        end = loop.time() + within_s
        while True:
            try:
                current_plan = (
                    await self.call_until_answered(Rpc.get_plan, pb.GetPlanRequest(id=plan), within_s)
                ).plan
            except HoldfastError as failure:
                if is_invalid(failure):
                    raise LostPlanError(f"the plan was acknowledged, but now: {failure.message}") from None
                raise
            if current_plan.phase in ENDED:
                return PlanResult(
                    pb.Plan.Phase.Name(current_plan.phase).removeprefix("PHASE_").lower(),
                    current_plan.progress,
                )
            if loop.time() > end:
                raise TimeoutError(f"plan {plan} has not ended: {current_plan.progress}")
            await asyncio.sleep(0.1)

    async def open_plans(self) -> list[str]:
        """Describes each unfinished plan and what it is waiting for."""
        plans = (await self.call_until_answered(Rpc.list_plans, pb.ListPlansRequest())).plans
        return [f"plan {plan.id} ({plan.reason}): {plan.progress}" for plan in plans]

    async def orphaned_replicas(self) -> list[str]:
        """Describes each replica whose group is not in the map."""
        known = {group.group for group in await self._groups()}
        replicas = await self.all_replicas()
        return [f"node {r.node} still has group {r.group}" for r in replicas if r.group not in known]

    async def close(self) -> None:
        """Closes all channels."""
        for connection in self._connections:
            await connection.close()

    def __repr__(self) -> str:
        return f"<Admin of {len(self._addresses())} nodes>"


def is_invalid(failure: HoldfastError) -> bool:
    """Returns whether a node rejected the request as invalid.

    Subclasses of `InvalidError` do not count, because they report problems in reaching the node.
    """
    return type(failure) is InvalidError


async def poll_replicas(admin: Admin, number: int) -> AsyncIterator[tuple[Replica, ...]]:
    """Polls the replicas of a node; yields an empty tuple while the node does not answer."""
    while True:
        yield await admin.replicas(number, POLL_TIMEOUT_S)
        await asyncio.sleep(POLL_EVERY_S)


def _replica(node: int, status: pb.ReplicaStatus) -> Replica:
    is_leader = status.role == pb.ReplicaStatus.ROLE_LEADER
    return Replica(
        node,
        status.shard.group,
        is_leader and status.has_quorum,
        status.term,
        status.commit_index,
        status.applied_index,
        status.snapshot_index,
        status.digest,
        tuple(replica.node for replica in status.shard.replicas),
        is_leader,
    )


def at_same_index(replicas: Iterable[Replica]) -> bool:
    """Returns whether all replicas of each group have applied the same index."""
    indexes: dict[int, set[int]] = {}
    for replica in replicas:
        indexes.setdefault(replica.group, set()).add(replica.applied_index)
    return bool(indexes) and all(len(seen) == 1 for seen in indexes.values())
