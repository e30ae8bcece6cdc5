"""The methods of holdfast.v1.Mirrors that change a namespace's role, served by the placement leader.

Invariants:
- A role is replaced only if it has not changed since the call read it.
- A call succeeds only after every shard has applied the role. A retry continues where the call stopped.
- A role that refuses writes is also confirmed by its epoch. A shard may still have the same role from an
  earlier time, and a leader that knows only the role in between would accept writes.
- A namespace becomes a mirror only after the last check, so a retry that finds that role can skip the checks.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, Final

from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast._shared.protocol.arguments import checked_namespace
from holdfast._shared.text import count_text
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.units import Units
from holdfast.v1 import cache_pb2
from holdfast.v1 import mirrors_pb2 as pb

from holdfast_node.cache.policy import NO_MIRROR, Mirror, Role
from holdfast_node.mirror.steps import Steps
from holdfast_node.placement import namespaces
from holdfast_node.placement.cluster import Namespace
from holdfast_node.placement.commands import SetNamespace
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.methods import Handler
from holdfast_node.rpc.placement import convert
from holdfast_node.rpc.placement.admin import check_not_restoring, new_home
from holdfast_node.rpc.placement.confirmation import confirm_groups, confirm_settings
from holdfast_node.rpc.placement.leader import LeaderAction, LeaderCalls, Leading

PEER_BYTES_MAX: Final = 256
SILENCE_MS: Final = range(1000, 3_600_001)
UNSEEN_REVISIONS: Final = 2**32
"""An upper bound on the revisions that a source issued after the last page its mirror received."""
_DESCRIBED: Final[dict[int, str]] = {
    Role.NONE: "has no part in a mirror",
    Role.FOLLOWING: "is a mirror of {}",
    Role.PROMOTING: "is a mirror of {} whose promotion has begun",
    Role.PROMOTED: "was promoted, and no longer follows {}",
    Role.LEASED: "is the source of the mirror at {}",
    Role.SUPERSEDED: "has the successor {}",
}


def namespace_of(request: Any) -> str:
    """Returns the request's namespace or the default one, and raises INVALID for a bad name."""
    return checked_namespace(request.namespace or DEFAULT_NAMESPACE)


def wrong_role(namespace: str, mirror: Mirror, advice: str = "") -> HoldfastError:
    """Builds the error for a call that the namespace's current mirror role does not allow."""
    message = f"namespace {namespace} {_DESCRIBED[mirror.role].format(mirror.peer)}{advice}"
    return error(Reason.CONDITION_FAILED, message, field="role")


class RoleCalls:
    def __init__(self, context: NodeContext, gateway: Gateway, leader: LeaderCalls) -> None:
        self._context, self._gateway, self._leader = context, gateway, leader

    def handlers(self) -> dict[str, Handler]:
        """Returns the handlers by method name."""
        acts: dict[str, LeaderAction] = {
            "Follow": self._follow, "Status": self._status, "Promote": self._promote,
            "SetSuccessor": self._set_successor,
        }  # fmt: skip
        return {name: partial(self._at_leader, act) for name, act in acts.items()}

    async def _at_leader(self, act: LeaderAction, request: Any, call: Call) -> Any:
        await self._context.formed()
        return await self._leader.at_leader(act, request, call)

    def _steps(self, leading: Leading, space: Namespace) -> Steps:
        def unchanged() -> Mirror:
            if (mirror := require_namespace(leading, space.name).mirror) != space.mirror:
                raise wrong_role(space.name, mirror, ": another call has just changed that")
            return mirror

        return Steps(self._context, self._gateway, leading.call, space.name, unchanged)

    async def _set(self, leading: Leading, space: Namespace, mirror: Mirror, **more: Any) -> Namespace:
        if space.name == JOBS_NAMESPACE:
            raise messages.invalid(
                "namespace", f"{space.name} holds the jobs of this cluster, and has no mirror"
            )
        check_not_restoring(leading, space.name)
        command = SetNamespace(space.name, mirror=mirror, if_mirror=space.mirror, home=more.get("home"))
        answer = await self._leader.propose(leading, command, more.get("dry_run", False))
        assert answer.namespace is not None, "the answer to a change of a namespace contains it"
        return answer.namespace

    async def _survey(self, leading: Leading, space: Namespace) -> list[cache_pb2.MirrorStepResult]:
        """Waits until every shard has the namespace's role, and returns the state of each."""
        return await self._steps(leading, space).everywhere(cache_pb2.MirrorStep())

    async def _status(self, leading: Leading, request: Any) -> pb.MirrorsStatusResponse:
        space = require_namespace(leading, namespace_of(request))
        results = await self._survey(leading, space)
        return pb.MirrorsStatusResponse(
            mirror=space.mirror.message(),
            ranges=[result.range for result in results if space.mirror.consumer_id],
            clock_ms=min(result.clock_ms for result in results),
        )

    async def _follow(self, leading: Leading, request: pb.MirrorsFollowRequest) -> pb.MirrorsFollowResponse:
        await self._become_mirror(leading, request)
        return pb.MirrorsFollowResponse(mirror=(await self._status(leading, request)).mirror)

    async def _become_mirror(self, leading: Leading, request: pb.MirrorsFollowRequest) -> None:
        before = require_namespace(leading, namespace_of(request))
        wanted = Mirror(Role.FOLLOWING, _checked_peer(request.peer), request.incarnation, request.consumer_id)
        self._check_source(before, request)
        if before.mirror._replace(peer=wanted.peer) == wanted:
            await self._set(leading, before, wanted, dry_run=request.dry_run)
            return
        if request.consumer_id and before.mirror.source == wanted.source:
            raise wrong_role(before.name, before.mirror, ": a new copy needs a new consumer")
        await self._set(leading, before, wanted, dry_run=True)
        space = (
            before
            if request.overwrite
            else await self._proved_empty(leading, before, wanted, request.dry_run)
        )
        if not request.dry_run:
            await self._set(leading, space, wanted, home=new_home())

    async def _proved_empty(
        self, leading: Leading, space: Namespace, wanted: Mirror, dry_run: bool
    ) -> Namespace:
        """Makes the namespace refuse writes, checks that it is empty, and returns it.

        A write may be in flight during the first count. The source is therefore made the namespace's
        successor, and the keys are counted again. The incarnation, which no other successor has, marks that
        role as provisional. A dry run only counts the keys.
        """
        if space.mirror.role not in (Role.NONE, Role.SUPERSEDED):
            raise wrong_role(space.name, space.mirror, f": {_overwrite_advice(space.name)}")
        keys = await self._count(leading, space)
        if not (keys or dry_run or space.mirror.role):
            space = await self._set(leading, space, Mirror(Role.SUPERSEDED, wanted.peer, wanted.incarnation))
            keys = await self._count(leading, space)
        if not keys:
            return space
        if space.mirror.incarnation and not dry_run:
            await self._survey(leading, await self._set(leading, space, NO_MIRROR))
        message = (
            f"namespace {space.name} has {count_text(keys, 'key')}, which a mirror would replace: use an"
            f" empty one, or {_overwrite_advice(space.name)}"
        )
        raise error(Reason.CONDITION_FAILED, message, field="overwrite")

    async def _count(self, leading: Leading, space: Namespace) -> int:
        if space.mirror.role:
            await confirm_settings(leading, space.name, self._context.now)
        return sum(result.range.keys for result in await self._survey(leading, space))

    def _check_source(self, space: Namespace, request: pb.MirrorsFollowRequest) -> None:
        if not request.dry_run and not (request.incarnation and request.consumer_id):
            raise messages.invalid("consumer_id" if request.incarnation else "incarnation", "is required")
        is_own = any(consumer.id == request.consumer_id for consumer in space.consumers)
        if is_own and request.incarnation == self._context.incarnation:
            message = f"namespace {space.name} cannot be a mirror of itself: the source is this cluster"
            raise error(Reason.CONDITION_FAILED, message, field="incarnation")
        source = Units(request.unit_parts, request.unit_separator or b"/", request.hashed)
        if source != space.units:
            message = (
                f"namespace {space.name} is {_layout(space.units)}, but its source is {_layout(source)}:"
                " create it again with the settings of the source"
            )
            raise error(Reason.CONDITION_FAILED, message, field="hashed")

    async def _promote(
        self, leading: Leading, request: pb.MirrorsPromoteRequest
    ) -> pb.MirrorsPromoteResponse:
        space, call = require_namespace(leading, namespace_of(request)), leading.call
        if request.wait_ms > 500 * (call.deadline - call.began):
            raise messages.invalid("wait_ms", f"is {request.wait_ms}, more than half of the call's time")
        if not space.mirror.consumer_id:
            raise wrong_role(space.name, space.mirror, ", so it cannot be promoted")
        if space.mirror.role == Role.FOLLOWING:
            results = await self._survey(leading, space)
            if (missing := sum(not result.range.is_copied for result in results)) and not request.incomplete:
                message = (
                    f"the copy of namespace {space.name} is not known to be complete in {missing} of its"
                    f" {len(results)} shards: wait for it, or ask to promote it although keys may be missing"
                    f" (`holdfast mirror promote {space.name} --force`)"
                )
                raise error(Reason.CONDITION_FAILED, message, field="incomplete")
            space = await self._set(leading, space, space.mirror._replace(role=Role.PROMOTING))
        if space.mirror.role == Role.PROMOTING:
            results = await self._survey(leading, space)
            opens_at = self._context.now() + request.wait_ms / 1000
            await self._renumber(leading, space, results)
            await confirm_groups(leading, space.name, self._context.now)
            await asyncio.sleep(opens_at - self._context.now())
            await self._set(leading, space, space.mirror._replace(role=Role.PROMOTED))
        status = await self._status(leading, request)
        return pb.MirrorsPromoteResponse(mirror=status.mirror, ranges=status.ranges)

    async def _renumber(
        self, leading: Leading, space: Namespace, survey: list[cache_pb2.MirrorStepResult]
    ) -> None:
        highest = max(result.revision for result in survey)
        step = cache_pb2.MirrorStep(
            action=cache_pb2.MirrorStep.ACTION_RENUMBER,
            revision=max(1000 * self._context.wall_ms(), highest + UNSEEN_REVISIONS),
        )
        await self._steps(leading, space).everywhere(step)

    async def _set_successor(
        self, leading: Leading, request: pb.MirrorsSetSuccessorRequest
    ) -> pb.MirrorsSetSuccessorResponse:
        space, silence_ms = require_namespace(leading, namespace_of(request)), request.silence_ms
        if silence_ms and silence_ms not in SILENCE_MS:
            bounds = f"{SILENCE_MS.start}..{SILENCE_MS[-1]}"
            raise messages.invalid("silence_ms", f"must be 0 or {bounds}, not {silence_ms}")
        if space.mirror.is_copy or (silence_ms and space.mirror.role == Role.SUPERSEDED):
            raise wrong_role(space.name, space.mirror)
        if (
            silence_ms
            and space.mirror.role == Role.LEASED
            and _cluster(request.peer) != _cluster(space.mirror.peer)
        ):
            advice = f"Run `holdfast mirror promote {space.name} --force` here to end that"
            raise wrong_role(space.name, space.mirror, f", whose promotion relies on this fence. {advice}")
        if request.peer or silence_ms:
            role = Role.LEASED if silence_ms else Role.SUPERSEDED
            await self._set(leading, space, Mirror(role, _checked_peer(request.peer), silence_ms=silence_ms))
        else:
            if space.mirror.role == Role.SUPERSEDED:  # the successor may have given out locks
                await self._renumber(leading, space, await self._survey(leading, space))
            await self._set(leading, space, NO_MIRROR)
        mirror = (await self._status(leading, request)).mirror
        if mirror.role:
            await confirm_settings(leading, space.name, self._context.now)
        return pb.MirrorsSetSuccessorResponse(mirror=mirror)


def require_namespace(leading: Leading, name: str) -> Namespace:
    """Returns the namespace, or raises UNKNOWN_NAMESPACE."""
    if (space := leading.state.namespaces.get(name)) is None:
        raise convert.refusal(namespaces.unknown_namespace(leading.state, name))
    return space


def _checked_peer(peer: str) -> str:
    if not (0 < len(peer.encode()) <= PEER_BYTES_MAX and peer.isprintable()):
        raise messages.invalid("peer", f"must be 1..{PEER_BYTES_MAX} bytes of printable text")
    return peer


def _cluster(peer: str) -> str:
    """Extracts the name from `NAME at ADDRESSES`, since the addresses change with the nodes."""
    return peer.partition(" at ")[0]


def _overwrite_advice(namespace: str) -> str:
    return f"ask to overwrite it (`holdfast mirror create {namespace} --from SOURCE --overwrite`)"


def _layout(units: Units) -> str:
    kind = "hashed" if units.hashed else "not hashed"
    return f"{kind}, with units of {units.parts} parts and the separator {units.separator!r}"
