"""The handlers of holdfast.v1.Changes. They turn a consumer's calls into operations on single shards."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from google.protobuf.message import DecodeError as WireError
from holdfast._shared.protocol.arguments import checked_namespace
from holdfast.errors import BusyError, HoldfastError, Reason, error
from holdfast.keys import DEFAULT_NAMESPACE, KeyRange
from holdfast.v1 import cache_pb2
from holdfast.v1 import changes_pb2 as pb

from holdfast_node.cache.policy import Consumer
from holdfast_node.node.node import NodeCore
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.methods import Method, methods_of
from holdfast_node.requests.request import Asked
from holdfast_node.rpc.text import add_text_to_changes
from holdfast_node.v1.frame_pb2 import Receipt

POLL_S: Final = 0.025
"""Between the rounds of a Take that waits."""
WAIT_SHARE: Final = 0.5
"""Of a call's time, after which a Take answers with what it has."""
NEWS_S: Final = 1.0
"""How long this node may take to learn of a new consumer."""


class ChangesService:
    """See the module docstring."""

    def __init__(self, context: NodeContext, core: NodeCore, gateway: Gateway) -> None:
        self._context, self._core, self._gateway = context, core, gateway

    def methods(self) -> list[Method]:
        """What the main port serves."""
        return methods_of(pb, "Changes", {"Take": self._take, "Confirm": self._confirm})

    async def _take(self, request: pb.ChangesTakeRequest, call: Call) -> pb.ChangesTakeResponse:
        namespace = await self._enter("Take", request, call)
        consumer, now = await self._consumer(namespace, request.consumer, call), self._context.now
        answer_at = call.began + WAIT_SHARE * (call.deadline - call.began)
        is_new_round = not (start := getattr(request, "from"))
        waits_until = min(answer_at, call.began + is_new_round * request.wait_ms / 1000)
        while True:
            take = cache_pb2.Take(
                consumer=consumer.id, places=cache_pb2.Places(start=start), limit=request.limit
            )
            page = (await self._ask(namespace, cache_pb2.Operation(take=take), call)).changes
            start = page.places.end
            if page.changes or page.is_copy or now() >= (answer_at if start else waits_until):
                return self._response(consumer, page, has_text=request.text)
            if not start:
                await asyncio.sleep(POLL_S)

    def _response(self, consumer: Consumer, page: Any, *, has_text: bool) -> pb.ChangesTakeResponse:
        incarnation = self._context.incarnation
        response = pb.ChangesTakeResponse(
            changes=page.changes,
            places=page.places,
            is_copy=page.is_copy,
            revision=page.revision,
            next=page.places.end,
            incarnation=incarnation,
        )
        if page.changes or page.is_copy:
            confirm = cache_pb2.Confirm(consumer=consumer.id, places=page.places, revision=page.revision)
            response.receipt = Receipt(confirm=confirm, incarnation=incarnation).SerializeToString()
        if has_text:
            add_text_to_changes(response.changes)
        return response

    async def _confirm(self, request: pb.ChangesConfirmRequest, call: Call) -> pb.ChangesConfirmResponse:
        namespace = await self._enter("Confirm", request, call)
        confirm, confirmed = self._opened(namespace, request.receipt), 0
        rest = part = KeyRange(confirm.places.start, confirm.places.end)
        while True:
            confirm.places.start, confirm.places.end = part
            try:
                result = await self._ask(namespace, cache_pb2.Operation(confirm=confirm), call)
            except HoldfastError as problem:
                if problem.reason is not Reason.CROSS_SHARD or not problem.shards:
                    raise
                part = rest.intersect(problem.shards[0].range)  # its shard was split
                continue
            confirmed += result.deleted
            if not result.more and part.end == rest.end:
                return pb.ChangesConfirmResponse(confirmed=confirmed)
            rest = part = KeyRange((result.next or part.start) if result.more else part.end, rest.end)

    def _opened(self, namespace: str, data: bytes) -> cache_pb2.Confirm:
        """The operation in a receipt. Raises INVALID."""
        try:
            receipt = Receipt.FromString(data)
        except WireError:
            raise messages.invalid("receipt", "is not that of a Take") from None
        is_known = any(each.id == receipt.confirm.consumer for each in self._consumers(namespace))
        if not is_known or receipt.incarnation != self._context.incarnation:
            why = f"is of no present consumer of namespace {namespace}, or from before a recovery: take again"
            raise messages.invalid("receipt", why)
        return receipt.confirm

    async def _enter(self, method: str, request: Any, call: Call) -> str:
        """Returns the namespace. Raises HoldfastError."""
        await self._context.formed()
        namespace, act = checked_namespace(request.namespace or DEFAULT_NAMESPACE), f"Changes/{method}"
        if self._context.gate.is_active and not call.caller.grants(act).administers(namespace):
            what = f"call {act}, which needs the right admin on namespace {namespace}"
            raise call.caller.denied(what, {"act": act, "namespace": namespace})
        return namespace

    def _consumers(self, namespace: str) -> tuple[Consumer, ...]:
        space = self._core.namespaces.get(namespace)
        return () if space is None else space.consumers

    async def _consumer(self, namespace: str, name: str, call: Call) -> Consumer:
        """Raises INVALID."""
        until = call.began + min(NEWS_S, WAIT_SHARE * (call.deadline - call.began))
        while not (found := [each for each in self._consumers(namespace) if each.name == name]):
            if self._context.now() >= until:
                known = ", ".join(each.name for each in self._consumers(namespace)) or "none"
                why = f"{name[:80]!r} is no consumer of namespace {namespace}; it has: {known}"
                raise messages.invalid("consumer", why)
            await asyncio.sleep(POLL_S)
        return found[0]

    async def _ask(self, namespace: str, operation: cache_pb2.Operation, call: Call) -> cache_pb2.Result:
        """Waits for a shard that is busy, or does not have the consumer yet."""
        while True:
            step = Call(call.caller.cleared(namespace), self._context.now())
            step.deadline = call.deadline
            if step.deadline <= step.began:
                raise error(Reason.DEADLINE, "the deadline has passed; the call is safe to retry")
            try:
                return (await self._gateway.ask(Asked(namespace, operation), step)).result
            except BusyError as busy:
                pause_s = max(POLL_S, busy.retry_after_ms / 1000)
                if step.began + 2 * pause_s >= call.deadline:
                    raise
            finally:
                step.end()
            await asyncio.sleep(pause_s)
