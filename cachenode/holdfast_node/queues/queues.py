"""Accesses a consumer's change queues in all shards through the node's gateway."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from functools import partial
from typing import Any, Final, NamedTuple

from holdfast._shared.consumers import READER
from holdfast._shared.jobs.kinds import job_kind_of
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.placement_pb2 import SetNamespaceRequest
from holdfast.v1.types_pb2 import LEVEL_ANY

from holdfast_node.access import gaps
from holdfast_node.access.table import AccessTable
from holdfast_node.cache.policy import Consumer
from holdfast_node.cache.queues.consuming import NEEDS_LEASE
from holdfast_node.node.node import NodeCore
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.methods import Handler
from holdfast_node.requests.request import RequestSpec, Success
from holdfast_node.rpc.cache.shard_calls import PAUSE_S, request_with_retries
from holdfast_node.rpc.guards import Guards

NEW_CONSUMER_WAIT_S: Final = 1.0
"""How long this node may take to learn of a new consumer."""
HELD_RETRY_MS: Final = 200
PARALLEL_MAX: Final = 16
"""The most shards that are queried in parallel. The number doubles up to this while shards are empty."""
OPERATION_REFUSALS_MAX: Final = 500
"""The most refusals in one operation. This many fit even with the longest keys and reasons."""


class TakenPage(NamedTuple):
    """A page of changes from one shard's queue. The other fields are as in ChangesTakeResponse."""

    page: pb.ChangePage
    complete_ms: int
    is_fenced: bool


class Queues:
    """Reads and confirms pages of change queues across shards.

    Its methods raise HoldfastError, and check no permissions.
    """

    def __init__(self, context: NodeContext, core: NodeCore, gateway: Gateway) -> None:
        self._context, self._core, self._gateway = context, core, gateway

    async def consumer(self, namespace: str, call: Call, *, name: str = "", number: int = 0) -> Consumer:
        """Returns the consumer with this name, this ID, or both.

        An ID is the epoch that created its consumer.
        """
        now, until = self._context.now, self._wait_for_news_until(call)
        while True:
            space = self._core.namespaces.get(namespace)
            present = () if space is None else space.consumers
            for each in present:
                if name in ("", each.name) and number in (0, each.id):
                    return each
            if 0 < number <= self._core.epoch or now() >= until:
                break
            await asyncio.sleep(PAUSE_S)
        if number > self._core.epoch:
            message = f"this node does not know consumer {number} yet: its map has epoch {self._core.epoch}"
            raise error(Reason.LAGGING, message)
        if space is None and not number:
            raise self._context.routing.unknown_namespace(namespace)
        names = ", ".join(each.name for each in present) or "none"
        message = f"namespace {namespace} has no consumer {name[:80]!r}; it has: {names}"
        if number:
            message = (
                f"consumer {name[:80] or number} of namespace {namespace} was dropped, or created again,"
                " or the namespace was replaced: changes may be missing"
            )
        raise error(Reason.UNKNOWN_CONSUMER, message, field="consumer")

    async def check_no_gap(self, namespace: str, consumer: Consumer, call: Call) -> None:
        """Refuses a consumer that has missed changes, unless this node soon hears that it was resumed."""
        until = self._wait_for_news_until(call)
        while must_resume(self._context.authorizer.table, consumer):
            if self._context.now() >= until:
                raise gaps.refusal(namespace, consumer)
            await asyncio.sleep(PAUSE_S)
            consumer = await self.consumer(namespace, call, name=consumer.name, number=consumer.id)

    def _wait_for_news_until(self, call: Call) -> float:
        now = self._context.now()
        return min(now + NEW_CONSUMER_WAIT_S, (now + call.deadline) / 2)

    # ---- pages ----

    async def pages(self, namespace: str, take: pb.Take, call: Call) -> AsyncGenerator[TakenPage]:
        """Yields pages of changes that cover the requested key range without a gap."""
        rest, width = KeyRange(take.places.start, take.places.end), 1
        while True:
            entries = self._context.routing.map.overlapping(namespace, rest)[:width]
            parts = [rest.intersect(entry.range) for entry in entries] or [rest]
            tasks = [asyncio.create_task(self._page(namespace, take, part, call)) for part in parts]
            try:
                for part, task in zip(parts, tasks, strict=True):
                    if part.start != rest.start:  # the page before has ended within its shard
                        break
                    yield (taken := await task)
                    if taken.page.places.end == rest.end:
                        return
                    rest = KeyRange(taken.page.places.end, rest.end)
            finally:
                abandon(tasks)
            width = min(2 * width, PARALLEL_MAX)

    async def _page(self, namespace: str, take: pb.Take, span: KeyRange, call: Call) -> TakenPage:
        operation, began = pb.Operation(take=take), self._context.now()
        operation.take.places.start, operation.take.places.end = span
        try:
            answer = await self._take_with_lease(namespace, operation, call)
        except HoldfastError as exc:
            if exc.field != READER:
                raise
            raise error(Reason.BUSY, exc.message, field=READER, retry_after_ms=HELD_RETRY_MS) from None
        # A linearizable read has all that was acknowledged before it began, but its stamp is from when it
        # ended.
        complete_ms = max(0, answer.origin.stamp_ms - math.ceil(1000 * (self._context.now() - began)))
        return TakenPage(answer.result.changes, complete_ms, is_fenced=answer.origin.level == LEVEL_ANY)

    async def _take_with_lease(self, namespace: str, operation: pb.Operation, call: Call) -> Success:
        """Takes a page, and first acquires the reader's lease if the shard demands it.

        The page is read after the lease is set, so no other reader can have applied a later page.
        """
        take, lease_ms = operation.take, operation.take.lease_ms
        while True:
            try:
                return await self._ask(namespace, operation, take.consumer, call)
            except HoldfastError as exc:
                if exc.field != NEEDS_LEASE.field:
                    raise
            if entry := self._context.routing.map.at(namespace, take.places.start):  # it may have been split
                take.places.end = entry.range.intersect(KeyRange(take.places.start, take.places.end)).end
            lease = pb.Confirm(
                consumer=take.consumer, places=take.places, reader=take.reader, lease_ms=lease_ms
            )
            await self.confirm(namespace, lease, {}, call)
            take.lease_ms = min(1, lease_ms)  # The lease began during this call, however slow the shard is.

    async def confirm(
        self, namespace: str, page: pb.Confirm, refusals: Mapping[bytes, Any], call: Call
    ) -> int:
        """Confirms a page in the shards that now hold its places, and returns the number of changes.

        `refusals` maps places to RefusedKey messages.
        """
        rest = part = KeyRange(page.places.start, page.places.end)
        confirmed = 0
        while True:
            refused = sorted(place for place in refusals if place in part)
            if len(refused) > OPERATION_REFUSALS_MAX:
                part = KeyRange(part.start, refused[OPERATION_REFUSALS_MAX])
            operation = pb.Operation(confirm=page)
            operation.confirm.places.start, operation.confirm.places.end = part
            operation.confirm.refusals.extend(refusals[place] for place in refused[:OPERATION_REFUSALS_MAX])
            try:
                result = (await self._ask(namespace, operation, page.consumer, call)).result
            except HoldfastError as exc:
                if exc.reason is not Reason.CROSS_SHARD or not exc.shards:
                    raise
                part = rest.intersect(exc.shards[0].range)  # its shard was split
                continue
            confirmed += result.deleted
            if not result.more and part.end == rest.end:
                return confirmed
            rest = part = KeyRange((result.next or part.start) if result.more else part.end, rest.end)

    async def _ask(self, namespace: str, operation: pb.Operation, consumer: int, call: Call) -> Success:
        still_exists = partial(self.consumer, namespace, call, number=consumer)
        return await request_with_retries(
            self._context, self._gateway, RequestSpec(namespace, operation), call, still_exists
        )

    # ---- creating and dropping ----

    def guards(self) -> Guards:
        return {"Placement/SetNamespace": self._set_namespace}

    async def _set_namespace(self, set_namespace: Handler, request: SetNamespaceRequest, call: Call) -> Any:
        """Wraps SetNamespace with the steps that involve the shards when a consumer is set or dropped."""
        if call.is_forwarded:
            return await set_namespace(request, call)
        if request.drop_consumer and not request.discard_changes:
            # The leader of the placement group knows a consumer that this node may have missed.
            before = await set_namespace(SetNamespaceRequest(name=request.name, dry_run=True), call)
            for each in before.namespace.consumers:
                if each.name == request.drop_consumer:
                    await self._check_confirmed(request.name, Consumer.of(each), call)
        response = await set_namespace(request, call)
        if request.HasField("set_consumer") and not request.dry_run:
            consumers = {each.name: each for each in response.namespace.consumers}
            consumer = Consumer.of(consumers[request.set_consumer.name])
            await self._reach_all_shards(request.name, consumer, call)
        return response

    async def _check_confirmed(self, namespace: str, consumer: Consumer, call: Call) -> None:
        await self.consumer(namespace, call, number=consumer.id)
        for is_refused in (False, True):
            take = pb.Take(consumer=consumer.id, limit=1, refused=is_refused, peek=True)
            async with aclosing(self.pages(namespace, take, call)) as pages:
                async for page, *_ in pages:
                    if page.changes:
                        kind, key = "refused" if is_refused else "unconfirmed", page.changes[0].key[:80]
                        message = (
                            f"consumer {consumer.name} has {kind} changes, such as that of key {key!r}:"
                            " let it finish, or discard them with"
                            f" `holdfast consumer drop {consumer.name} -n {namespace} --discard`"
                        )
                        raise error(Reason.CONDITION_FAILED, message, field="discard_changes")

    async def _reach_all_shards(self, namespace: str, consumer: Consumer, call: Call) -> None:
        """Waits until every shard has the consumer's queue.

        A shard responds to a Take only once it has the queue, which its successors inherit.
        """
        take = pb.Take(consumer=consumer.id, refused=True, copy_number=consumer.copy_number)
        try:
            await self.consumer(namespace, call, number=consumer.id)
            async for _ in self.pages(namespace, take, call):
                pass
        except HoldfastError as exc:
            message = (
                f"consumer {consumer.name} exists, but some shards may not keep its changes yet: retry the"
                f" call ({exc.message})"
            )
            raise error(exc.reason, message, outcome=Outcome.UNKNOWN) from None


def abandon(tasks: list[asyncio.Task[Any]]) -> None:
    """Cancels tasks whose results and errors are not needed."""
    for task in tasks:
        if not task.cancel() and not task.cancelled():
            task.exception()


def must_resume(table: AccessTable, consumer: Consumer) -> bool:
    """Returns whether the consumer has missed changes, and its reader would not notice."""
    return gaps.has_gap(table, consumer) and not _handles_gaps(consumer)


def _handles_gaps(consumer: Consumer) -> bool:
    """Returns whether its reader expects a new copy at any time, or is a job, which checks for itself."""
    return consumer.starts_over or consumer.is_of_write_behind or bool(job_kind_of(consumer.name))
