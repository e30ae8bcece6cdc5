"""Serves Mirrors.Apply and Mirrors.Renew on any node. Other modules here have the other methods."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, Final

from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.v1 import cache_pb2
from holdfast.v1 import mirrors_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.policy import Mirror, Role
from holdfast_node.mirror.access import AccessCalls
from holdfast_node.mirror.groups import GroupCalls
from holdfast_node.mirror.roles import RoleCalls, namespace_of, wrong_role
from holdfast_node.mirror.steps import Steps
from holdfast_node.node.node import NodeCore
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.methods import Handler, Method, methods_of
from holdfast_node.rpc.cache.shard_calls import PAUSE_S
from holdfast_node.rpc.placement.access_service import AccessWriter

ROLE_CHANGE_WAIT_S: Final = 1.0
"""How long this node may take to learn of a change of role."""
LONG_AGO_MS: Final = 1
Step = cache_pb2.MirrorStep


class MirrorsService:
    def __init__(self, context: NodeContext, core: NodeCore, gateway: Gateway, writer: AccessWriter) -> None:
        self._context, self._core, self._gateway = context, core, gateway
        self._roles = RoleCalls(context, gateway, writer.leader)
        self._access = AccessCalls(writer)
        self._groups = GroupCalls(writer.leader)

    def methods(self) -> list[Method]:
        """Returns the gRPC methods of the Mirrors service."""
        own: dict[str, Handler] = {"Apply": self._apply, "Renew": self._renew}
        at_leader = self._roles.handlers() | self._access.handlers() | self._groups.handlers()
        return methods_of(pb, "Mirrors", at_leader | own)

    async def _apply(self, request: pb.MirrorsApplyRequest, call: Call) -> pb.MirrorsApplyResponse:
        page, start = request.page, getattr(request, "from")
        span = KeyRange(max(start, page.places.start), page.places.end)
        if not (request.asked_ms and page.complete_ms):
            raise messages.invalid("page.complete_ms" if request.asked_ms else "asked_ms", "is required")
        if page.changes and not page.revision:
            raise messages.invalid("page.revision", "is required")
        if span.is_empty():
            raise messages.invalid("from", "must be before the end of the page's places")
        steps = await self._steps(request, call, Role.FOLLOWING, (page.incarnation, page.consumer_id))
        self._check_places(request)
        asked_ms = LONG_AGO_MS if page.is_fenced else request.asked_ms  # another mirror may take the writes
        times: dict[str, Any] = {"complete_ms": page.complete_ms, "asked_ms": asked_ms}
        step = Step(action=Step.ACTION_APPLY, is_copy=page.is_copy, revision=page.revision, **times)
        if request.dry_run:
            step.action = Step.ACTION_COMPARE
            return await self._compare(steps, step, span, request)
        results = await steps.everywhere(step, span, page.changes[:])
        if start < span.start:  # nothing was queued there
            results += await steps.everywhere(Step(action=step.action, **times), KeyRange(start, span.start))
        return _response(results)

    def _check_places(self, request: pb.MirrorsApplyRequest) -> None:
        """Checks that a page's changes lie within its places, and raises INVALID if not.

        A change outside them would reach no shard.
        """
        page, units = request.page, self._context.routing.hashed_by(namespace_of(request))
        span = KeyRange(page.places.start, page.places.end)
        for change in (*page.changes[:1], *page.changes[-1:]):
            if (change.key if units is None else units.placed(change.key)) not in span:
                raise messages.invalid("page.changes", f"has the key {change.key[:80]!r}, outside its places")

    async def _compare(
        self, steps: Steps, step: Step, span: KeyRange, request: pb.MirrorsApplyRequest
    ) -> pb.MirrorsApplyResponse:
        results, size, following = [], 0, b""
        # The last `following` is used after the loop.
        async for result, following in steps.in_order(step, span, request.page.changes[:]):  # noqa: B007
            results.append(result)
            if (size := size + result.ByteSize()) >= limits.SCAN_BYTES_MAX or result.next:
                break
        response, skip = _response(results), self._context.key_offset(namespace_of(request))
        response.next = following
        for change in response.replaced:
            change.key = change.key[skip:]
        return response

    async def _renew(self, request: pb.MirrorsRenewRequest, call: Call) -> pb.MirrorsRenewResponse:
        if not request.complete_ms:
            raise messages.invalid("complete_ms", "is required")
        steps = await self._steps(request, call, Role.LEASED, (0, 0))
        await steps.everywhere(Step(action=Step.ACTION_RENEW, complete_ms=request.complete_ms))
        return pb.MirrorsRenewResponse()

    async def _steps(
        self, request: pb.MirrorsApplyRequest | pb.MirrorsRenewRequest, call: Call, role: Role,
        source: tuple[int, int],
    ) -> Steps:  # fmt: skip
        """Waits briefly for the namespace to have this role and source, and returns its `Steps`.

        Raises HoldfastError if the namespace does not get them in time.
        """
        await self._context.formed()
        mirror = partial(self._mirror, namespace := namespace_of(request), role, source)
        until = call.began + min(ROLE_CHANGE_WAIT_S, (call.deadline - call.began) / 2)
        while True:
            try:
                mirror()
            except HoldfastError:
                if self._context.now() >= until:
                    raise
                await asyncio.sleep(PAUSE_S)
            else:
                return Steps(self._context, self._gateway, call, namespace, mirror)

    def _mirror(self, namespace: str, role: Role, source: tuple[int, int]) -> Mirror:
        if (space := self._core.namespaces.get(namespace)) is None:
            raise self._context.routing.unknown_namespace(namespace)
        mirror = space.mirror
        if mirror.role != role:
            raise wrong_role(namespace, mirror)
        if mirror.is_broken:
            why = "was restored or recovered, so it lacks changes that were confirmed"
        elif mirror.source != source:
            why = f"follows a consumer at {mirror.peer} that this page does not come from"
        else:
            return mirror
        message = f"the mirror {namespace} {why}: it needs a new copy, or a promotion"
        raise error(Reason.CONDITION_FAILED, message, field="consumer_id")


def _response(results: list[cache_pb2.MirrorStepResult]) -> pb.MirrorsApplyResponse:
    return pb.MirrorsApplyResponse(
        clock_ms=min(result.clock_ms for result in results),
        overwritten=sum(result.overwritten for result in results),
        deleted=sum(result.deleted for result in results),
        replaced=[change for result in results for change in result.replaced],
    )
