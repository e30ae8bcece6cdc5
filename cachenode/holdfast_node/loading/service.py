"""The handlers of Cache.Load and Cache.Fill.

Invariants:
- A value is stored only in place of the marker that its ticket names. So an invalidation or a write during
  the load wins.
- Under write-behind, a caller is told to load only if the row has every earlier write. A marker proves that,
  because a shard refuses it while the key has a queued change. Without a marker, the call waits for it.
- A claim is renewed only for a limited time, which its ticket carries. Later renewals keep the ticket valid,
  but hold up nobody.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from holdfast._shared import cached_values as values
from holdfast._shared.retry import is_unstored
from holdfast.errors import DeadlineError, HoldfastError, Reason, error
from holdfast.types import Level
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.changes_pb2 import ChangesWaitRequest

from holdfast_node import limits
from holdfast_node.cache.op import PUT, Op
from holdfast_node.loading.cached_key import CachedKey
from holdfast_node.loading.claims import Claims
from holdfast_node.loading.tickets import Ticket
from holdfast_node.queues.waits import QueueWaits
from holdfast_node.requests import responses
from holdfast_node.requests.call import Call, Step
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.messages import invalid
from holdfast_node.requests.methods import Method, methods_of
from holdfast_node.requests.request import Success
from holdfast_node.rpc.cache.shard_calls import PAUSE_S
from holdfast_node.rpc.cache.unary import key_of
from holdfast_node.rpc.text import add_text

WAIT_SHARE: Final = 0.8
"""A Load waits for at most this share of its timeout, so that it has time left to claim the key."""
QUEUE_WAIT_S_MIN: Final = 0.5
"""The shortest wait for a change queue. Even an empty queue needs a round trip to prove that it is empty."""
JITTER: Final = 0.1
RENEWAL_GAP_MS: Final = 250
"""A marker is rewritten at most this often, because no rate limit refuses a Fill."""
_CANNOT_STORE: Final = frozenset((Reason.OUT_OF_SPACE, Reason.DISK_FULL, Reason.READ_ONLY))
_CHANGED: Final = "the key was invalidated or written during the load, or its claim has expired"
_NOT_WRITABLE: Final = "you have no permission to write the key"
_LOAD, _WAIT = pb.LoadResponse.STATE_LOAD, pb.LoadResponse.STATE_WAIT


class LoadingService:
    """Serves Load and Fill for any key on any node, and keeps no state between a Load and its Fill."""

    def __init__(self, context: NodeContext, gateway: Gateway, queue_waits: QueueWaits) -> None:
        self._context, self._gateway, self._queue_waits = context, gateway, queue_waits
        self._claims = Claims()

    def methods(self) -> list[Method]:
        return methods_of(pb, "Cache", {"Load": self._load, "Fill": self._fill})

    async def close(self) -> None:
        await self._claims.close()

    async def _key_of(self, name: pb.Key, call: Call) -> CachedKey:
        await self._context.formed()
        return CachedKey(self._context, self._gateway, call, *key_of(name))

    # ---- Load ----

    async def _load(self, request: pb.LoadRequest, call: Call) -> pb.LoadResponse:
        key = await self._key_of(request.key, call)
        wait_s = WAIT_SHARE * (call.deadline - call.began)
        until = call.began + (min(wait_s, request.wait_ms / 1000) if request.HasField("wait_ms") else wait_s)
        response = None
        awaited: set[int] = set()
        while response is None:
            current = await key.read()
            response = _hit(current, request) or await self._miss(key, current, request, until, awaited)
        response.MergeFromString(responses.header_field(self._context, current.origin))
        self._context.hold_response(call, response.ByteSize())
        return response

    async def _miss(
        self, key: CachedKey, current: Success, request: pb.LoadRequest, until: float, awaited: set[int]
    ) -> pb.LoadResponse | None:
        """Handles a cache miss by deciding whether this caller loads the value or waits for it.

        Returns None if the key must be read again. `awaited` collects the revisions of the claims it has met.
        """
        if current.origin.level > Level.LINEARIZABLE:
            return await self._without_storing(key, until, "another cluster takes the namespace's writes")
        stored = current.raw
        ticket = key.ticket_for(current) if key.is_writable else ""
        if values.is_claim(stored.value, stored.ttl_ms) and not request.without_claim:
            awaited.add(stored.revision)
            if len(awaited) <= values.LOADS_AWAITED_MAX:
                return await self._wait_for_claim(key, stored.revision, ticket, until)
        can_share = request.without_claim and stored.value in values.NO_VALUE_YET
        if can_share or values.is_loading(stored.value, stored.ttl_ms):  # The first value wins.
            return pb.LoadResponse(state=_LOAD, ticket=ticket, reason="" if ticket else _NOT_WRITABLE)
        if not key.is_writable:
            return await self._without_storing(key, until, _NOT_WRITABLE)
        return await self._mark(key, stored.revision, request, until)

    async def _wait_for_claim(
        self, key: CachedKey, revision: int, ticket: str, until: float
    ) -> pb.LoadResponse | None:
        left_s = until - self._context.now()
        if left_s > 0 and await self._claims.wait(key, revision, left_s):
            return None
        reason = "another caller is loading the key"
        return pb.LoadResponse(state=_WAIT, revision=revision, ticket=ticket, reason=reason)

    def _marker_for(self, request: pb.LoadRequest) -> tuple[bytes, int]:
        """Returns the marker for a caller that is about to load, and its TTL."""
        if not request.without_claim:
            return values.LOADING, values.CLAIM_MS
        if request.ticket_ms:
            return values.UNCLAIMED, min(max(request.ticket_ms, limits.TTL_MS_MIN), values.PLACEHOLDER_MS)
        return values.LOADING, values.PLACEHOLDER_MS

    async def _mark(
        self, key: CachedKey, revision: int, request: pb.LoadRequest, until: float
    ) -> pb.LoadResponse | None:
        try:
            async with asyncio.timeout(key.call.deadline - self._context.now()):
                marker = await self._claims.mark(key, revision, *self._marker_for(request))
        except TimeoutError:
            raise error(Reason.DEADLINE, "the deadline passed before the key's shard answered") from None
        except HoldfastError as refusal:
            if refusal.reason in _CANNOT_STORE:
                return await self._without_storing(key, until, refusal.message)
            if not is_unstored(refusal):
                raise
            await asyncio.sleep(PAUSE_S)
            return await self._wait_for_row(key, until)
        if marker is None:
            return None
        ticket = key.ticket_for(marker, is_claimed=not request.without_claim)
        return pb.LoadResponse(state=_LOAD, ticket=ticket)

    async def _without_storing(self, key: CachedKey, until: float, reason: str) -> pb.LoadResponse:
        response = await self._wait_for_row(key, until) if key.has_write_behind else None
        return response or pb.LoadResponse(state=_LOAD, reason=reason)

    async def _wait_for_row(self, key: CachedKey, until: float) -> pb.LoadResponse | None:
        """Waits until write-behind has stored the key's queued change, if any, and then returns None.

        If the wait times out or the change was refused, it returns the response for the caller.
        """
        step = Step(key.call, key.call.caller, self._context.now())
        step.deadline = min(step.deadline, max(until, step.began + QUEUE_WAIT_S_MIN))
        place = self._context.routing.map.units_of(key.namespace).placed(key.key)
        try:
            await self._queue_waits.stored(
                ChangesWaitRequest(namespace=key.namespace, key=key.key), place, step
            )
        except DeadlineError as late:
            return pb.LoadResponse(state=pb.LoadResponse.STATE_ROW_IS_BEHIND, reason=late.message)
        except HoldfastError as failure:
            if failure.reason is Reason.NOT_STORED:  # The database has refused the change, so the row stays.
                return pb.LoadResponse(state=_LOAD, reason=failure.message)
            if failure.reason is not Reason.UNKNOWN_CONSUMER:
                raise
        finally:
            step.end()
        return None

    # ---- Fill ----

    async def _fill(self, request: pb.FillRequest, call: Call) -> pb.FillResponse:
        context, key = self._context, await self._key_of(request.key, call)
        if context.authorizer.is_active:
            check = partial(call.caller.check, key.namespace, Op(0, PUT, key.key), 0)
            check()
            call.caller = call.caller.cleared(key.namespace, call.caller.passed(check))  # to read the marker
        ticket = Ticket.decode(request.ticket, key.namespace, key.key)
        value = _stored_form(request)
        ttl_ms = 0 if value is None else _ttl_ms(request, key.key)
        call.is_admitted = True  # Refusing it would waste the load, and keep the other callers waiting.
        current = await key.read()
        is_marked = current.raw.value in values.NO_VALUE_YET and current.raw.revision == ticket.revision
        if not is_marked or ticket.incarnation != context.incarnation:
            return pb.FillResponse(reason=_CHANGED)
        if (
            current.origin.group != ticket.group
        ):  # It may be another namespace's marker, with the same revision.
            return await self._give_up(key, ticket, "the key has moved to another shard during the load")
        if request.renew:
            return await self._renew(key, ticket, current)
        if value is None:
            is_guest = not ticket.claimed_ms  # It shares the marker of another caller.
            if is_guest and values.is_loading(current.raw.value, current.raw.ttl_ms):
                return pb.FillResponse(reason="you have given up, and another caller is still loading")
            return await self._give_up(key, ticket, "you have given up")
        return await self._store(key, ticket, value, ttl_ms)

    async def _renew(self, key: CachedKey, ticket: Ticket, current: Success) -> pb.FillResponse:
        has_time_left = current.origin.stamp_ms < ticket.claimed_ms + values.HOLD_MS
        ttl_ms = values.CLAIM_MS if has_time_left else values.OPEN_MS
        # A longer TTL stays, so a marker that another loader keeps open does not become a claim again.
        is_due = current.raw.ttl_ms < ttl_ms - RENEWAL_GAP_MS
        is_renewed = not is_due or await key.renew(ticket.revision, ttl_ms)
        return pb.FillResponse(stored=is_renewed, reason="" if is_renewed else _CHANGED)

    async def _store(self, key: CachedKey, ticket: Ticket, value: bytes, ttl_ms: int) -> pb.FillResponse:
        if len(value) > limits.VALUE_BYTES_MAX:
            reason = f"the value has {len(value)} bytes, at most {limits.VALUE_BYTES_MAX}: cache its parts"
            return await self._give_up(key, ticket, reason)
        try:
            written = await key.replace(ticket.revision, value, ttl_ms)
        except HoldfastError as refusal:
            if is_unstored(refusal) or refusal.reason is Reason.READ_ONLY:
                return pb.FillResponse(reason=refusal.message)
            if refusal.reason not in _CANNOT_STORE:
                raise
            return await self._give_up(key, ticket, refusal.message)
        if written is None:
            return pb.FillResponse(reason=_CHANGED)
        self._claims.wake(key)
        response = pb.FillResponse.FromString(responses.header_field(self._context, written.origin))
        response.stored = True
        return response

    async def _give_up(self, key: CachedKey, ticket: Ticket, reason: str) -> pb.FillResponse:
        await key.delete(ticket.revision)
        self._claims.wake(key)
        return pb.FillResponse(reason=reason)


def _hit(current: Success, request: pb.LoadRequest) -> pb.LoadResponse | None:
    """Returns the response for a cache hit, or None if the key must be loaded.

    Raises WRONG_TYPE for a value that only Python can read.
    """
    stored, value = current.raw, current.raw.value or b""
    is_of_old_primary = current.origin.level == Level.ANY  # No invalidation reaches it.
    if stored.revision in (0, request.rejected_revision) or is_of_old_primary:
        return None
    if value in values.NO_VALUE_YET or value.startswith(values.ROW):
        return None
    response = pb.LoadResponse(revision=stored.revision, ttl_ms=stored.ttl_ms)
    if value == values.ABSENT:
        response.state = pb.LoadResponse.STATE_ABSENT
        return response
    if value.startswith(values.RESERVED) and not value.startswith(values.ESCAPED):
        message = (
            "the value has a format that only the Python SDK reads: let Python cache"
            " plain JSON, without tags or a TTL for each value, or use another prefix"
        )
        raise error(Reason.WRONG_TYPE, message)
    response.state, response.value = pb.LoadResponse.STATE_VALUE, value.removeprefix(values.ESCAPED)
    if request.text:
        add_text(response)
    return response


def _stored_form(request: pb.FillRequest) -> bytes | None:
    """Returns the bytes to store for a Fill, or None if it stores nothing.

    Raises INVALID if the request has no result.
    """
    if request.absent:
        return values.ABSENT
    if request.renew or request.give_up:
        return None
    if request.WhichOneof("result") not in ("value", "value_text"):
        raise invalid("result", "is required: value, value_text, absent, renew or give_up")
    value = request.value or request.value_text.encode()
    return values.ESCAPED + value if value.startswith(values.RESERVED) else value


def _ttl_ms(request: pb.FillRequest, key: bytes) -> int:
    """Returns the Fill's TTL with jitter applied. Raises INVALID if either is out of range."""
    least, most = limits.TTL_MS_MIN, limits.TTL_MS_MAX
    if not least <= request.ttl_ms <= most:
        raise invalid("ttl_ms", f"is required, from {least} to {most}, but is {request.ttl_ms}")
    jitter = request.jitter if request.HasField("jitter") else JITTER
    if not 0 <= jitter < 1:
        raise invalid("jitter", f"is a share of the TTL, from 0 to below 1, not {jitter}")
    return request.ttl_ms if request.absent else values.jittered(request.ttl_ms, key, jitter)
