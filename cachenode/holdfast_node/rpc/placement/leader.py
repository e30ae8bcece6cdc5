"""Routes calls to the leader of the placement group, and proposes their commands there.

Any node accepts such a call. The node that leads the placement group answers; every other node forwards it
once. While the placement group moves to other nodes, a member of the old group forwards it as well.

If the group refuses a command because its leader changes, the call starts again at the next leader. So a call
with several steps must be able to resume. If a command was proposed but its result was not seen, its outcome
is unknown: read the present state before retrying. A change is forwarded once, and awaited until the caller's
deadline. A read goes to another node earlier only if the first one stops answering health checks.

Invariants: this module decides nothing. admin_plans.py and the policies propose plans, and the placement
group accepts or refuses them. Before a node answers, even with a refusal, a majority has confirmed it as
leader since the call arrived. So a leader that has been cut off never returns outdated state.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple

from holdfast._redaction import has_token
from holdfast._shared.any_node import call_any
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.rpcs import rpc_of
from holdfast._shared.retry import Policy, is_transient
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome
from holdfast_raft.errors import (
    Busy,
    DiskFull,
    NoQuorum,
    NotLeader,
    RaftError,
    Stopped,
    Superseded,
    TooLarge,
    Unknown,
)

from holdfast_node.node.forwarder import HEALTH_TIMEOUT_S, Forwarder
from holdfast_node.node.node import NodeCore
from holdfast_node.placement.cluster import MIGRATION_WAITS, START_OR_RECOVER, Refusal, ids
from holdfast_node.placement.commands import Command, level_needed
from holdfast_node.placement.content import Answer
from holdfast_node.placement.controller import PlacementController
from holdfast_node.placement.obstacles import Obstacles
from holdfast_node.placement.policies.reported_loads import Loads
from holdfast_node.placement.state import PlacementState
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Handler
from holdfast_node.requests.replica_choice import ranked
from holdfast_node.rpc.callbacks import result_of
from holdfast_node.rpc.placement import convert as placement_convert

TIMEOUT_S = 10.0
"""How long a forwarded call may take if its caller has set no deadline."""
CONFIRMED_WITHIN_S = 1.0
_READS = ("Get", "List", "Read", "Explain", "Status")
"""The name prefixes of methods that change nothing."""
_NAMING = frozenset(("AddNode", "SetNode", "CreateNamespace", "SetUser", "SetRole"))
"""The methods that store names, labels or prefixes that other users can list."""
ELECTION_S = 2.0
"""How long a call waits for the placement group to elect a leader."""
CHECK_EVERY_S = 1.5
"""The interval between health checks of a node that has not yet answered a retryable call."""


class Leading(NamedTuple):
    """The state that the leader of the placement group needs to answer a call."""

    controller: PlacementController
    state: PlacementState
    loads: Loads
    now_ms: int
    call: Call

    def size_bytes(self, group: int) -> int:
        """Returns the reported size of a shard, or 0 if there is no report."""
        return load.bytes if (load := self.loads.shards.get(group)) else 0

    def obstacles(self) -> Obstacles:
        return Obstacles(self.state, self.loads, self.controller.last_round, self.controller.progress)


LeaderAction = Callable[[Leading, Any], Awaitable[Any]]


class LeaderCalls:
    """Answers calls as the leader of the placement group, or forwards them to it."""

    def __init__(self, context: NodeContext, core: NodeCore, forwarder: Forwarder) -> None:
        self._context = context
        self._core = core
        self._forwarder = forwarder

    def handler(self, act: LeaderAction) -> Handler:
        """Returns a handler that runs `act` on the placement leader."""

        async def handle(message: Any, call: Call) -> Any:
            placement_convert.convert_text(message)
            if rpc_of(message).name in _NAMING and has_token(message.SerializeToString().decode("latin-1")):
                raise error(Reason.INVALID, "the request contains an API token, which other users would see")
            return await self.at_leader(act, message, call)

        return handle

    async def at_leader(self, act: LeaderAction, message: Any, call: Call, *, waits: bool = True) -> Any:
        """Runs `act` here if this node leads, or else forwards the call to the leader or another member.

        A node that does not answer may have carried out the call, so only calls that may be retried are sent
        to the next node. With `waits`, the call waits for an election; otherwise each node is asked once.
        """
        controller = self._core.controller
        if call.is_forwarded or (controller is not None and controller.leads):
            try:
                return await self._act(act, message, call)
            except HoldfastError as exc:
                if call.is_forwarded or exc.reason is not Reason.NOT_LEADER:
                    raise
        return await self._forward(act, message, call, waits=waits)

    async def _forward(self, act: LeaderAction, message: Any, call: Call, *, waits: bool) -> Any:
        if self._context.cut_off_refusal(self._core.placement_entry()):
            raise error(Reason.NO_QUORUM, self.why_no_leader())
        name = rpc_of(message).name
        is_write = not name.startswith(_READS)
        # A node that joins again with the same incarnation gets the same answer.
        may_repeat = not is_write or name == "JoinCluster"
        headers = self._forwarder.forwarding(call.caller.forwarded())
        own = self._context.address_of(self._core.node)

        async def send(address: str, left_s: float) -> Any:
            if address == own:
                return await self._act(act, message, call)
            # Silent nodes share one timeout, or a round would outlast the caller.
            if not await self._forwarder.is_alive(
                address, HEALTH_TIMEOUT_S / max(1, len(self._unconnected()))
            ):
                raise error(Reason.STOPPED, f"the node at {address} does not answer")
            timeout_s = left_s if call.timeout_s else max(left_s, TIMEOUT_S)
            answer = self._forwarder.ask(address, message, timeout_s, metadata=headers, is_write=is_write)
            return await (self._while_alive(address, answer, is_write=is_write) if may_repeat else answer)

        # Ends well before the caller's deadline, so that the caller receives the reason.
        timeout_ms = 1000 * waits * min(ELECTION_S, (call.timeout_s or math.inf) / 2)
        policy = Policy(
            waits_out_busy=False,
            repeats_unknown=may_repeat,
            no_quorum_timeout_ms=0,
            election_wait_ms=timeout_ms,
            silence_timeout_ms=timeout_ms,
        )
        left_s = call.deadline - self._context.now()
        try:
            return await call_any(self._addresses, send, policy, left_s, is_write=is_write)
        except HoldfastError as failure:
            is_silence = (
                is_transient(failure.reason) and failure.outcome is Outcome.REFUSED and not failure.field
            )
            if failure.reason is Reason.NOT_LEADER or (is_silence and not self._reaches_majority()):
                raise error(Reason.NO_QUORUM, self.why_no_leader(), outcome=failure.outcome) from None
            raise

    async def _while_alive(self, address: str, answer: Awaitable[Any], *, is_write: bool) -> Any:
        """Waits for a node's answer, unless the node stops answering health checks. Raises HoldfastError."""
        task = asyncio.ensure_future(answer)
        try:
            while not task.done():
                await asyncio.wait([task], timeout=CHECK_EVERY_S)
                if not (task.done() or await self._forwarder.is_alive(address) or task.done()):
                    outcome = Outcome.UNKNOWN if is_write else Outcome.REFUSED
                    raise error(Reason.STOPPED, f"the node at {address} does not answer", outcome=outcome)
            return task.result()
        finally:
            task.cancel()

    async def if_led(self, act: LeaderAction, message: Any, call: Call, *, within_s: float = 0.0) -> Any:
        """Runs a read on the leader, or returns None if this node must answer it by itself.

        `within_s` limits the time for all attempts, which then do not wait for an election.
        """
        if not (call.is_forwarded or within_s or self._reaches_majority()):
            return None
        try:
            async with asyncio.timeout(within_s or min(ELECTION_S, 0.75 * (call.timeout_s or math.inf))):
                return await self.at_leader(act, message, call, waits=not within_s)
        except TimeoutError:
            if call.is_forwarded:
                raise self.not_leading() from None
        except HoldfastError as exc:
            if call.is_forwarded or not is_transient(exc.reason):
                raise  # so that the forwarding node asks another member
        return None

    async def _act(self, act: LeaderAction, message: Any, call: Call) -> Any:
        leading = await self.confirmed(call)
        if leading is None:
            raise self.not_leading()
        return await act(leading, message)

    # ---- who answers -----------------------------------------------------------------------------------

    def _leading(self, call: Call) -> Leading | None:
        controller = self._core.controller
        if controller is None or not controller.leads:
            return None
        return Leading(
            controller, controller.replica.state, controller.loads(), self._context.wall_ms(), call
        )

    async def confirmed(self, call: Call) -> Leading | None:
        """Returns the leader's state once a majority has confirmed this node as leader.

        Returns None if this node does not lead, and raises NO_QUORUM if no majority answers.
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
        leading = self._leading(call)  # None if it has lost its leadership, or the group was sealed
        if leading is None or isinstance(result, NotLeader | Stopped):
            return None
        if isinstance(result, RaftError):
            raise error(Reason.NO_QUORUM, self.why_no_leader())
        return leading

    def _leader(self) -> int | None:
        """Returns the last known leader of the placement group."""
        replica = self._core.placement
        if replica is None:
            return None
        sealed = replica.state.sealed
        return replica.group.leader if sealed is None else sealed.targets[0].replicas[0]

    def not_leading(self) -> HoldfastError:
        leader = self._leader()
        address = self._context.address_of(leader) if leader else ""
        return error(Reason.NOT_LEADER, "this node does not lead the placement group", leader=address)

    def _unconnected(self) -> list[int]:
        context = self._context
        members = sorted(self._core.addresses.placement)
        others = (node for node in members if node != context.node)
        return [node for node in others if node in context.unreachable or not context.is_connected(node)]

    def _reaches_majority(self) -> bool:
        return 2 * len(self._unconnected()) < len(self._core.addresses.placement)

    def check_majority(self) -> None:
        """Raises NO_QUORUM if this node is outside the majority, so that its own view may be outdated."""
        if not self._reaches_majority():
            raise error(Reason.NO_QUORUM, self.why_no_leader(), field=wire.MAJORITY_METADATA)

    def why_no_leader(self) -> str:
        """Returns a message that explains why the placement leader has not answered."""
        if self._context.awaits_migration:
            return MIGRATION_WAITS
        members, missing = ids(sorted(self._core.addresses.placement)), self._unconnected()
        if self._reaches_majority() or not missing:
            return (
                f"the placement group (nodes {members}) has no leader that a majority confirms: try again,"
                " or see `holdfast cluster health`"
            )
        return (
            f"the placement group has no majority: of its nodes {members}, node {self._context.node} cannot"
            f" reach {ids(missing)}. {START_OR_RECOVER}"
        )

    def _addresses(self) -> list[str]:
        """Returns the addresses of the last known leader and then of the group's other members."""
        context = self._context
        leader = self._leader()
        known = [n for n in (leader, *self._core.addresses.placement) if n and n not in context.unreachable]
        # Unconnected nodes come last: if one of them does not answer a change, no other node is tried.
        nodes = ranked(context, known, leader)
        return [address for address in dict.fromkeys(map(context.address_of, nodes)) if address]

    async def propose(self, leading: Leading, command: Command, dry_run: bool) -> Answer:
        """Proposes a command to the placement group and returns its result. Raises HoldfastError."""
        if (level := level_needed(command)) > leading.state.level:
            raise error(
                Reason.CONDITION_FAILED,
                f"these settings need feature level {level}, and the cluster has {leading.state.level}:"
                " see `holdfast cluster upgrade`",
            )
        if dry_run:
            result: Any = leading.state.preview(command)
        else:
            propose = partial(leading.controller.replica.propose, command, deadline=leading.call.deadline)
            result = await result_of(propose)
        if isinstance(result, NotLeader | Busy | Superseded | Stopped):
            raise self.not_leading()
        if isinstance(result, TooLarge):
            raise error(Reason.INVALID, f"the change is too large for the placement group: {result}")
        if isinstance(result, RaftError):
            outcome = Outcome.UNKNOWN if isinstance(result, Unknown) else Outcome.REFUSED
            refused_for = Reason.DISK_FULL if isinstance(result, DiskFull) else Reason.NO_QUORUM
            reason = Reason.LEADERSHIP_LOST if outcome is Outcome.UNKNOWN else refused_for
            raise error(reason, f"the placement group: {result}", outcome=outcome)
        if isinstance(result, Refusal):
            raise placement_convert.refusal(result)
        assert isinstance(result, Answer), "apply answers every command"
        if not dry_run:
            leading.controller.reconcile()
        return result
