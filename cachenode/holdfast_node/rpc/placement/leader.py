"""Takes a call to the leader of the placement group, and proposes its commands.

Any node accepts such a call. The node that leads the placement group answers; every other node forwards it
once. While the placement group moves to other nodes, a member of the old group forwards it as well.

If a command was proposed but its result was not seen, its outcome is unknown: read the present state before
retrying.

Invariants: this module decides nothing. admin_plans.py and the policies propose plans, and the placement
group accepts or refuses them. Before a node answers, even with a refusal, a majority has confirmed it as
leader since the call arrived. So a leader that has been cut off never returns outdated state.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple

import grpc
from google.protobuf.message_factory import GetMessageClass
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome
from holdfast.v1 import access_pb2, backup_pb2, placement_pb2
from holdfast_raft.errors import NoQuorum, NotLeader, RaftError, Stopped, Unknown

from holdfast_node.node.forwarder import Forwarder, was_forwarded
from holdfast_node.node.node import NodeCore
from holdfast_node.placement.cluster import Refusal
from holdfast_node.placement.commands import Command
from holdfast_node.placement.content import Answer
from holdfast_node.placement.controller import PlacementController
from holdfast_node.placement.policies.reported_loads import Loads
from holdfast_node.placement.state import PlacementState
from holdfast_node.requests.context import NodeContext
from holdfast_node.rpc.callbacks import result_of
from holdfast_node.rpc.placement import convert as placement_convert

_METHODS = {
    method.name: method
    for module in (placement_pb2, access_pb2, backup_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
TIMEOUT_S = 10.0
CONFIRMED_WITHIN_S = 1.0
_READS = frozenset(name for name in _METHODS if name.startswith(("Get", "List", "Explain")))
_REPEATABLE = _READS | {"JoinCluster"}
"""JoinCluster is idempotent: a node that joins again with the same incarnation gets the same answer."""
_NO_ANSWER = frozenset((Reason.LEADERSHIP_LOST, Reason.DEADLINE))
"""Errors after which the command may or may not have taken effect."""
ELECTION_S = 2.0
"""How long a call waits for the placement group to elect a leader."""
ELECTION_POLL_S = 0.05
ATTEMPT_TIMEOUT_S = 2.0
"""Timeout of each attempt of a call that may be repeated on another node."""


class Leading(NamedTuple):
    """The state that the leader of the placement group needs to answer a call."""

    controller: PlacementController
    state: PlacementState
    loads: Loads
    now_ms: int
    context: Any = None  # of the gRPC call


Handler = Callable[[Leading, Any], Awaitable[Any]]


class LeaderCalls:
    """See the module docstring."""

    def __init__(self, served: NodeContext, core: NodeCore, forwarder: Forwarder) -> None:
        self._served = served
        self._core = core
        self._forwarder = forwarder

    def handler(
        self, name: str, act: Handler, if_unknown: Callable[[], Any] | None = None
    ) -> grpc.RpcMethodHandler[Any, Any]:
        """The handler of a method. if_unknown: answers here if the leader's version lacks the method."""
        request, response = map(GetMessageClass, (_METHODS[name].input_type, _METHODS[name].output_type))

        async def handle(message: Any, context: Any) -> Any:
            placement_convert.take_text(message)
            # Ends well before the caller's deadline, so that the caller receives the reason.
            remaining_s = context.time_remaining()
            patience_s = ELECTION_S if remaining_s is None else min(ELECTION_S, remaining_s / 2)
            patient_until = time.monotonic() + patience_s
            while True:
                leading = await self.confirmed()
                if leading is not None:
                    try:
                        return await act(leading._replace(context=context), message)
                    except (
                        HoldfastError
                    ) as refused:  # the group was sealed in the meantime; its successor answers
                        if not _asks_elsewhere(refused):
                            raise
                if was_forwarded(context.invocation_metadata()):
                    raise self.not_leading()
                try:
                    return await self.forward(name, message, response)
                except HoldfastError as refused:
                    if if_unknown is not None and refused.field == "method":
                        return if_unknown()
                    if not _asks_elsewhere(refused) or time.monotonic() > patient_until:
                        raise
                await asyncio.sleep(ELECTION_POLL_S)

        return grpc.unary_unary_rpc_method_handler(
            handle,
            request_deserializer=request.FromString,
            response_serializer=lambda message: message.SerializeToString(),
        )

    # ---- who answers -----------------------------------------------------------------------------------

    def _leading(self) -> Leading | None:
        controller = self._core.controller
        if controller is None or not controller.leads:
            return None
        return Leading(controller, controller.replica.state, controller.loads(), self._served.wall_ms())

    async def confirmed(self) -> Leading | None:
        """Returns the leader's state once a majority has confirmed this node as leader.

        None: another node leads. Raises NO_QUORUM if no majority answers.
        """
        controller = self._core.controller
        if controller is None or not controller.leads:
            return None
        try:
            # A running barrier round may last longer than the deadlines of its reads.
            async with asyncio.timeout(CONFIRMED_WITHIN_S):
                result = await result_of(partial(controller.replica.barrier, CONFIRMED_WITHIN_S))
        except TimeoutError:
            result = NoQuorum(f"no majority has confirmed its leader within {CONFIRMED_WITHIN_S} s")
        leading = self._leading()  # None if it has lost its leadership, or the group was sealed
        if leading is None or isinstance(result, NotLeader | Stopped):
            return None
        if isinstance(result, RaftError):
            raise error(Reason.NO_QUORUM, f"the placement group: {result}")
        return leading

    def _leader(self) -> int | None:
        """The last known leader of the placement group."""
        replica = self._core.placement
        if replica is None:
            return None
        sealed = replica.state.sealed
        return replica.group.leader if sealed is None else sealed.targets[0].replicas[0]

    def not_leading(self) -> HoldfastError:
        leader = self._leader()
        address = self._served.address_of(leader) if leader else ""
        return error(Reason.NOT_LEADER, "this node does not lead the placement group", leader=address)

    async def forward(self, name: str, message: Any, response: Any, timeout_s: float | None = None) -> Any:
        """Forwards a call to the last known leader, then to other members of the placement group.

        Redirects are followed. A node that does not answer may have carried out the call, so only calls that
        may be repeated are sent to the next node.
        """
        may_repeat = name in _REPEATABLE
        timeout_s = timeout_s or (ATTEMPT_TIMEOUT_S if may_repeat else TIMEOUT_S)
        core = self._core
        own = self._served.address_of(core.node)
        nodes = [node for node in (self._leader(), *core.addresses.placement) if node]
        # Unconnected nodes come last: if one of them does not answer a change, no other node is tried.
        nodes.sort(key=lambda node: not self._served.is_connected(node))
        known = [self._served.address_of(node) for node in nodes]
        asked = {own, ""}
        problem = error(
            Reason.NO_QUORUM,
            f"no node of the placement group answers; it is on nodes {core.addresses.placement}",
        )
        while known:
            address = known.pop(0)
            if address in asked:
                continue
            asked.add(address)
            if not await self._forwarder.lives(address):
                problem = error(Reason.STOPPED, f"the node at {address} does not answer")
                continue
            try:
                return await self._forwarder.call(
                    address,
                    f"/{_METHODS[name].containing_service.full_name}/{name}",
                    message,
                    response.FromString,
                    timeout_s=timeout_s,
                    is_write=name not in _READS,
                )
            except HoldfastError as refused:
                if not (
                    _asks_elsewhere(refused)
                    or _is_unconfirmed(refused)
                    or (may_repeat and refused.reason in _NO_ANSWER)
                ):
                    raise
                problem = refused
                known.insert(0, refused.leader)
        raise problem

    async def propose(self, leading: Leading, command: Command, dry_run: bool) -> Answer:
        """Proposes a command and returns its answer. Raises HoldfastError."""
        if dry_run:
            result: Any = leading.state.preview(command)
        else:
            result = await result_of(partial(leading.controller.replica.propose, command))
        if isinstance(result, RaftError):
            outcome = Outcome.UNKNOWN if isinstance(result, Unknown) else Outcome.REFUSED
            reason = Reason.LEADERSHIP_LOST if outcome is Outcome.UNKNOWN else Reason.NO_QUORUM
            raise error(reason, f"the placement group: {result}", outcome=outcome)
        if isinstance(result, Refusal):
            raise placement_convert.refusal(result)
        assert isinstance(result, Answer), "apply answers every command"
        if not dry_run:
            leading.controller.reconcile()
        return result


def _asks_elsewhere(refused: HoldfastError) -> bool:
    """Whether to try another node: this one has refused the call without carrying it out."""
    elsewhere = refused.reason in (Reason.NOT_LEADER, Reason.STOPPED)
    return elsewhere and refused.outcome is Outcome.REFUSED


def _is_unconfirmed(refused: HoldfastError) -> bool:
    """Whether the error comes from a leader without a majority. Another node may lead by now."""
    return refused.reason is Reason.NO_QUORUM and refused.outcome is Outcome.REFUSED
