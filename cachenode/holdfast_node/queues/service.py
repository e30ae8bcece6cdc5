"""The handlers of holdfast.v1.Changes. They check a consumer's calls; queues.py takes them to the shards."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import aclosing
from typing import Any, Final
from zlib import crc32

from google.protobuf.message import DecodeError as WireError
from holdfast._shared.consumers import (
    LEASE_MS_DEFAULT,
    LEASE_MS_MAX,
    LEASE_MS_MIN,
    READER_BYTES_MAX,
)
from holdfast._shared.jobs.kinds import job_kind_of
from holdfast._shared.protocol.arguments import checked_namespace
from holdfast.errors import Reason, error
from holdfast.keys import DEFAULT_NAMESPACE, KeyRange
from holdfast.v1 import cache_pb2
from holdfast.v1 import changes_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.bounds import key_error
from holdfast_node.cache.policy import Consumer
from holdfast_node.queues.queues import Queues
from holdfast_node.queues.waits import QueueWaits
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.field_count import parse
from holdfast_node.requests.methods import Method, methods_of
from holdfast_node.rpc.cache.shard_calls import PAUSE_S
from holdfast_node.rpc.text import add_text_to_changes
from holdfast_node.v1.frame_pb2 import Receipt

WAIT_SHARE: Final = 0.5
ANSWER_SHARE: Final = 0.75
"""The share of a call's timeout after which a Take stops skipping empty shards.

After WAIT_SHARE of it, the Take stops waiting for changes.
"""
GATHER_S_PER_CHANGE, GATHER_S_MAX = 0.002, 0.2
"""How long a waiting Take lets new changes accumulate, per change that it confirmed and at most.

A page has a high fixed cost, and without this pause a fast consumer would take tiny pages.
"""


class ChangesService:
    def __init__(self, context: NodeContext, queues: Queues, waits: QueueWaits) -> None:
        self._context, self._queues, self._waits = context, queues, waits

    def methods(self) -> list[Method]:
        """Returns the methods that the main port serves."""
        return methods_of(pb, "Changes", {"Take": self._take, "Confirm": self._confirm, "Wait": self._wait})

    async def _take(self, request: pb.ChangesTakeRequest, call: Call) -> pb.ChangesTakeResponse:
        namespace = await self._enter(request)
        self._authorize("Take", namespace, call, request.consumer)
        span = _checked_span(request)
        if request.incarnation:
            self._check_incarnation(request.incarnation, "incarnation")
        consumer = await self._queues.consumer(
            namespace, call, name=request.consumer, number=request.consumer_id
        )
        _check_reader(request, consumer)
        if call.is_forwarded:  # another node waits for the replicas here
            await self._waits.for_page(request, consumer.id, call.deadline, call)
            return pb.ChangesTakeResponse()
        if not (request.peek or request.refused or request.release):
            await self._queues.check_no_gap(namespace, consumer, call)
        confirmed = 0
        if request.receipt or request.refusals:
            receipt = await self._receipt("Take", namespace, request.receipt, call)
            confirmed = await self._confirm_page(receipt, request.refusals, call)
            # The receipt may belong to another consumer.
            self._authorize("Take", namespace, call, request.consumer)
            request.ClearField("receipt")
            request.ClearField("refusals")
        take = self._operation(request, consumer, span)
        allowed_s = call.deadline - call.began
        wait_s = (
            0.0 if request.refused or request.release else min(WAIT_SHARE * allowed_s, request.wait_ms / 1000)
        )
        waits_until, answer_at = call.began + wait_s, call.began + ANSWER_SHARE * allowed_s
        if (gather_s := min(wait_s, GATHER_S_MAX, GATHER_S_PER_CHANGE * (confirmed - 1))) > 0:
            await self._waits.gather(request, consumer.id, gather_s)
        pause_s = 0.0
        while True:
            await self._waits.for_page(request, consumer.id, waits_until, call)
            response = await self._first_page(request, take, answer_at, call)
            if response.receipt or self._context.now() >= waits_until or self._context.closing:
                break
            await asyncio.sleep(pause_s)  # the hint was wrong, and may be so again
            pause_s = PAUSE_S
        response.confirmed, response.lease_ms = confirmed, take.lease_ms
        if request.peek:
            response.ClearField("receipt")
        return response

    def _operation(
        self, request: pb.ChangesTakeRequest, consumer: Consumer, span: KeyRange
    ) -> cache_pb2.Take:
        take = cache_pb2.Take(
            consumer=consumer.id,
            places=cache_pb2.Places(**span._asdict()),
            limit=request.limit,
            page_bytes=request.page_bytes,
            refused=request.refused,
            reader=request.reader,
            peek=request.peek,
        )
        if request.reader and not request.release:
            take.lease_ms = request.lease_ms or LEASE_MS_DEFAULT
        return take

    async def _first_page(
        self, request: pb.ChangesTakeRequest, take: cache_pb2.Take, answer_at: float, call: Call
    ) -> pb.ChangesTakeResponse:
        """Returns the first page with something to confirm, or the page that is reached at `answer_at`."""
        namespace, incarnation, times = request.namespace, self._context.incarnation, []
        is_any_fenced, passed = False, []
        async with aclosing(self._queues.pages(namespace, take, call)) as pages:
            async for page, complete_ms, is_fenced in pages:
                times.append(complete_ms)
                passed.append(cache_pb2.RangeRevision(places=page.places, revision=page.revision))
                is_any_fenced |= is_fenced
                if page.changes or page.is_copy or self._context.now() >= answer_at:
                    break
        if request.text and (count := add_text_to_changes(page.changes)) < len(page.changes):
            page.places.end = self._place(namespace, "key", page.changes[count].key)
            del page.changes[count:]
        response = pb.ChangesTakeResponse(
            next=b"" if page.places.end == take.places.end else page.places.end,
            incarnation=incarnation,
            complete_ms=min(times),
            is_fenced=is_any_fenced,
            skipped=passed[:-1],
            consumer_id=take.consumer,
        )
        response.MergeFromString(page.SerializeToString())  # a copy would make an object for each change
        if page.changes or page.is_copy:
            confirm = cache_pb2.Confirm(
                consumer=take.consumer,
                places=page.places,
                revision=page.revision,
                refused=take.refused,
                reader=take.reader,
            )
            receipt = Receipt(
                confirm=confirm, incarnation=incarnation, namespace=namespace, lease_ms=take.lease_ms
            )
            if request.text:
                receipt.key_sums.extend(crc32(change.key) for change in page.changes)
            response.receipt = receipt.SerializeToString()
        return response

    async def _confirm(self, request: pb.ChangesConfirmRequest, call: Call) -> pb.ChangesConfirmResponse:
        namespace = await self._enter(request)
        self._authorize("Confirm", namespace, call)
        if request.renew and (request.receipt or request.refusals or request.discard):
            raise messages.invalid("renew", "excludes receipt, refusals and discard")
        receipt = await self._receipt("Confirm", namespace, request.renew or request.receipt, call)
        if request.renew:
            if not (receipt.lease_ms and receipt.confirm.reader):
                raise messages.invalid("renew", "belongs to a page that has no reader lease")
            receipt.confirm.lease_ms = receipt.lease_ms
        if request.discard and not receipt.confirm.refused:
            raise messages.invalid("discard", "is only for a page of refused changes")
        receipt.confirm.discard = request.discard
        return pb.ChangesConfirmResponse(confirmed=await self._confirm_page(receipt, request.refusals, call))

    async def _receipt(self, method: str, namespace: str, data: bytes, call: Call) -> Receipt:
        """Decodes a receipt. Raises HoldfastError unless it is valid and the caller may use it."""
        try:
            receipt = parse(Receipt, data)
        except WireError:
            receipt = Receipt()
        page = receipt.confirm
        if not page.consumer or page.refusals:
            raise messages.invalid("receipt", "was not returned by a Take" if data else "is required")
        if receipt.namespace != namespace:
            why = f"belongs to namespace {receipt.namespace[:80]}, but the call is for {namespace}"
            raise messages.invalid("receipt", why)
        self._check_incarnation(receipt.incarnation, "receipt")
        consumer = await self._queues.consumer(namespace, call, number=page.consumer)
        self._authorize(method, namespace, call, consumer.name)
        return receipt

    async def _confirm_page(
        self, receipt: Receipt, refusals: Sequence[cache_pb2.RefusedKey], call: Call
    ) -> int:
        by_place = self._refusals(refusals, receipt)
        return await self._queues.confirm(receipt.namespace, receipt.confirm, by_place, call)

    def _refusals(
        self, refusals: Sequence[cache_pb2.RefusedKey], receipt: Receipt
    ) -> dict[bytes, cache_pb2.RefusedKey]:
        """Returns the refusals by place, with long reasons truncated. Raises INVALID for a bad refusal.

        A mistaken key would confirm the change that the caller meant to refuse. A client that reads text is
        likely to send that text as `key`, which JSON decodes as base64. The receipt of a text page therefore
        has checksums of its keys.
        """
        if len(refusals) > limits.PAGE_CHANGES_MAX:
            raise messages.invalid(
                "refusals", f"may have {limits.PAGE_CHANGES_MAX} keys, but has {len(refusals)}"
            )
        by_place, sums = {}, set(receipt.key_sums)
        span = KeyRange(receipt.confirm.places.start, receipt.confirm.places.end)
        for at, each in enumerate(refusals):
            field = f"refusals[{at}].key"
            key = _key_of(each, f"{field}_text")
            place = self._place(receipt.namespace, field, key)
            if place not in span or (sums and crc32(key) not in sums):
                why = f"{key[:80]!r} is not in the receipt's page. To send a key as text, use key_text"
                raise messages.invalid(field, why)
            if not each.reason:
                raise messages.invalid(f"refusals[{at}].reason", "is required")
            reason = each.reason.encode()[: limits.REFUSAL_REASON_BYTES_MAX].decode(errors="ignore")
            by_place[place] = cache_pb2.RefusedKey(key=key, reason=reason)
        return by_place

    async def _wait(self, request: pb.ChangesWaitRequest, call: Call) -> pb.ChangesWaitResponse:
        namespace = await self._enter(request)
        request.key, request.key_text = _key_of(request, "key_text"), ""
        if self._context.authorizer.is_active:
            permissions = call.caller.enter(namespace)
            if not request.key.startswith(permissions.read + permissions.write):
                fields = {"act": "Changes/Wait", "namespace": namespace, "keys": [request.key[:1024]]}
                raise call.caller.denied(f"read or write this key of namespace {namespace}", fields)
        place = self._place(namespace, "key", request.key)
        await self._waits.stored(request, place, call)
        return pb.ChangesWaitResponse()

    # ---- checks: they raise HoldfastError ----

    async def _enter(self, request: Any) -> str:
        """Sets the request's namespace if it is absent, and returns it."""
        await self._context.formed()
        request.namespace = namespace = checked_namespace(request.namespace or DEFAULT_NAMESPACE)
        return namespace

    def _authorize(self, method: str, namespace: str, call: Call, consumer: str = "") -> None:
        """Raises HoldfastError unless the caller may use the consumer.

        A job's consumer is only for administrators, because the job loses whatever somebody else confirms.
        """
        caller, act = call.caller, f"Changes/{method}"

        def check() -> None:
            if not self._context.authorizer.is_active or (grants := caller.grants(act)).administers(
                namespace
            ):
                return
            if (kind := job_kind_of(consumer)) or not grants.consumes(namespace):
                right = "admin" if kind else "consume"
                what = f"call {act}, which needs the {right} permission on namespace {namespace}"
                what += f" for a consumer that is named like a {kind} job's" if kind else ""
                raise caller.denied(what, {"act": act, "namespace": namespace})

        check()
        call.clearance = caller.passed(check)

    def _place(self, namespace: str, field: str, key: bytes) -> bytes:
        if not 0 < len(key) <= limits.KEY_BYTES_MAX:
            raise messages.refusal_of(key_error(field, key))
        units = self._context.routing.hashed_by(namespace)
        return key if units is None else units.placed(key)

    def _check_incarnation(self, incarnation: int, field: str) -> None:
        if incarnation != self._context.incarnation:
            message = (
                f"the cluster was recovered or created again: its incarnation is {self._context.incarnation},"
                f" not {incarnation}. It may have lost changes, so compare its keys with the consumer's"
            )
            raise error(Reason.BAD_TOKEN, message, field=field)


def _key_of(message: pb.ChangesWaitRequest | cache_pb2.RefusedKey, text_field: str) -> bytes:
    if message.key and message.key_text:
        raise messages.invalid(text_field, "excludes key")
    return message.key or message.key_text.encode()


def _check_reader(request: pb.ChangesTakeRequest, consumer: Consumer) -> None:
    if not request.reader:
        if request.lease_ms or request.release:
            raise messages.invalid("reader", "is required with lease_ms and release")
    elif (size := len(request.reader.encode())) > READER_BYTES_MAX:
        raise messages.invalid("reader", f"may have {READER_BYTES_MAX} bytes, but has {size}")
    elif request.lease_ms and not LEASE_MS_MIN <= request.lease_ms <= LEASE_MS_MAX:
        raise messages.invalid("lease_ms", f"must be {LEASE_MS_MIN}..{LEASE_MS_MAX}, not {request.lease_ms}")
    elif request.peek:
        raise messages.invalid("peek", "excludes reader")
    elif consumer.is_of_write_behind:
        why = (
            f"{consumer.name} belongs to a job, whose table would miss the changes that you confirm: create"
            " your own consumer"
        )
        raise messages.invalid("consumer", why)


def _checked_span(request: pb.ChangesTakeRequest) -> KeyRange:
    """Returns the range of a Take, or raises INVALID.

    It also validates the other fields that a shard would refuse only after a wait.
    """
    span = KeyRange(getattr(request, "from"), request.until)
    if not request.consumer:
        raise messages.invalid("consumer", "is required")
    if request.limit > limits.PAGE_CHANGES_MAX:
        raise messages.invalid("limit", f"may be up to {limits.PAGE_CHANGES_MAX}; it is {request.limit}")
    for field, place in zip(("from", "until"), span, strict=True):
        if len(place) > limits.PLACE_BYTES_MAX:
            raise messages.invalid(field, f"may have {limits.PLACE_BYTES_MAX} bytes, but has {len(place)}")
    if span.is_empty():
        raise messages.invalid("until", "must be after from")
    return span
