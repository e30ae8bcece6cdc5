"""Admits the gateway's requests. Similar requests in one pass of the event loop are admitted together.

Invariants:
- Only requests of callers with the same permissions share a cohort, and so a batch.
- A request that is denied takes no capacity, and does not count against a rate limit.
- A request passes the queue of its tenant once, before its first attempt. So it counts against the rates on
  this node, wherever it is carried out. The later steps of an admitted call are charged without waiting.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from holdfast.errors import HoldfastError

from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.estimates import returns_values
from holdfast_node.cache.op import GET, QUEUE_KINDS, Op
from holdfast_node.quotas.tenants.queue import Chunk, Queue
from holdfast_node.quotas.tenants.rates import Upkeep
from holdfast_node.quotas.tenants.tenants import Tenant
from holdfast_node.requests import admission
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.queued import QueuedBatch, upkeep_of
from holdfast_node.requests.request import Cohort, Request
from holdfast_node.requests.stages import COLLECT
from holdfast_node.shard.deadlines import Deadlines

REFUSAL_S: Final = 100e-6
"""The approximate time that a refused call costs the node, from its first byte to its status."""
TIMER_S: Final = 0.005
"""The granularity to which timers are rounded up, so that the shard's own response at a deadline is first."""
DEADLINE_STEP_S: Final = 0.05
"""The width of the deadline window within which writes of a caller's session may share a batch.

It is narrow because the batch's deadline is what ends them.
"""


class Arrivals:
    """Admits the gateway's new requests, and counts them against the node's limits until they end."""

    def __init__(
        self,
        context: NodeContext,
        start: Callable[[list[Request]], None],
        refuse: Callable[[Request, HoldfastError], None],
        expire: Callable[[Request], None],
    ) -> None:
        """Stores the callbacks.

        `start` makes the first attempt for requests of one cohort, and `refuse` and `expire` end a request.
        """
        self._context = context
        self._start = start
        self._refuse = refuse
        self._expire = expire
        self._cohorts: dict[tuple[object, ...], Cohort] = {}
        self._deadlines: Deadlines[Cohort] = Deadlines(context.now, context.call_at)

    def add(self, request: Request) -> None:
        """Adds a decoded request, which is started or refused after this returns. May raise HoldfastError."""
        spec, call, op = request.spec, request.call, request.op
        # Only similar deadlines share a batch, because its deadline decides how long it may wait.
        if spec.session and request.is_write:
            deadline_class = int(call.deadline / DEADLINE_STEP_S)
        else:
            deadline_class = int(1000 * (call.deadline - self._context.now())).bit_length()
        # Writes that return values stay apart, because a lack of memory for one refuses the later ones. The
        # items of a PutMany stay apart too: the shard may slow them down, and must not slow down a single
        # write with them.
        kind = None
        if op.kind != GET:
            kind = request.is_write, returns_values(op), spec.is_item, op.feature and op.consumer
        cohort_key = (
            spec.namespace, spec.session, spec.token, kind, deadline_class, call.caller.batch_key,
            call.is_admitted,
        )  # fmt: skip
        if (cohort := self._cohorts.get(cohort_key)) is None:
            cohort = self._cohorts[cohort_key] = Cohort(cohort_key, self._expire_overdue)
            self._context.stages.soon(COLLECT, partial(self._admit, cohort))
        cohort.requests[request] = None
        request.cohort = cohort

    def release(self, request: Request) -> None:
        """Removes a finished request from its cohort, and releases the capacity that it held."""
        cohort = request.cohort
        del cohort.requests[request]
        if (tenant := cohort.tenant) is None:
            return
        if not cohort.requests:
            self._deadlines.discard(cohort)
        self._context.hold(tenant, -1, -request.size_bytes)
        if (chunk := request.chunk) is not None:
            chunk.unanswered -= 1
            if not chunk.unanswered:
                tenant.queue.end(chunk)

    def permitted(self, requests: list[Request]) -> list[Request]:
        """Refuses the requests that their caller has no permission for, and returns the others."""
        context = self._context
        if context.authorizer.is_active and requests:
            namespace = requests[0].spec.namespace
            permissions = requests[0].call.caller.usable(namespace)
            ops = [request.op for request in requests]
            if not (any(permissions) and permissions.permit_all(ops, context.key_offset(namespace))):
                for request in requests:
                    if denial := context.denial(request.call.caller, namespace, request.op):
                        self._refuse(request, denial)
                return [request for request in requests if not request.is_over]
        return requests

    def _admit(self, cohort: Cohort) -> None:
        context = self._context
        del self._cohorts[cohort.key]
        if not (requests := self.permitted(list(cohort.requests))):
            return
        first = requests[0]
        call, tenants = first.call, context.tenants
        is_unlimited = first.op.kind in QUEUE_KINDS or call.caller.is_own
        tenant = tenants.consumers if is_unlimited else tenants.of(first.spec.namespace)
        size_bytes = sum([request.size_bytes for request in requests])
        if self._reserve(tenant, call, len(requests), size_bytes) is not None:
            requests = self._reserve_each(tenant, requests)
        if not requests:
            return
        cohort.tenant = tenant
        self._set_timer(cohort)
        if tenant.queue.is_needed:
            self._enqueue(tenant.queue, requests)
        else:
            self._start(requests)

    def _reserve(self, tenant: Tenant, call: Call, operations: int, size_bytes: int) -> HoldfastError | None:
        """Counts operations as unanswered, or returns why the node has no capacity for them."""
        timeout_ms = int(1000 * (call.deadline - call.began))
        if not call.is_admitted and (
            refusal := admission.refusal(self._context, tenant, size_bytes, operations, timeout_ms)
        ):
            return refusal
        self._context.hold(tenant, operations, size_bytes)
        return None

    def _reserve_each(self, tenant: Tenant, requests: list[Request]) -> list[Request]:
        """Returns the requests that fit, and refuses the others."""
        fitting = []
        for request in requests:
            if refusal := self._reserve(tenant, request.call, 1, request.size_bytes):
                self._refuse(request, refusal)
            else:
                fitting.append(request)
        for request in fitting:
            if request.is_over:  # a refusal has made its owner cancel it
                self._context.hold(tenant, -1, -request.size_bytes)
        return [request for request in fitting if not request.is_over]

    def _set_timer(self, cohort: Cohort) -> None:
        earliest = min([request.call.deadline for request in cohort.requests])
        # A little after the next multiple of TIMER_S, so that a timer set for that multiple fires first.
        cohort.deadline = (earliest // TIMER_S + 1.2) * TIMER_S
        self._deadlines.add(cohort)

    def _expire_overdue(self, cohort: Cohort) -> None:
        for request in list(cohort.requests):
            if not request.is_over and request.call.deadline <= cohort.deadline - TIMER_S / 10:
                self._expire(request)
        if cohort.requests:
            self._set_timer(cohort)

    # ---- in the queue of their tenant: see `Source` ----

    def _enqueue(self, queue: Queue, requests: list[Request]) -> None:
        """Adds requests to their tenant's queue. Each renewal enters alone, so that it may go first."""
        renewals, others = [], []
        for request in requests:
            if request.is_write and upkeep_of(request.op) is Upkeep.RENEWAL:
                renewals.append([request])
            else:
                others.append(request)
        for together in filter(None, (*renewals, others)):
            size_bytes = sum([request.size_bytes for request in together])
            deadline = min([request.call.deadline for request in together])
            work = QueuedBatch(self, together, size_bytes, self._context.now(), deadline)
            work.unary = together[0].op
            if together[0].call.is_admitted:
                queue.start_now(work)
            elif not work.is_over():
                queue.enter(work, may_go_first=together is not others)

    def is_wanted(self, request: Request, /) -> bool:
        return not request.is_over

    def decode(self, request: Request, /) -> tuple[Op, int]:
        return request.op, len(request.data)

    def divide(self, _request: Request, _keys_max: float, _bytes_max: float, /) -> Sequence[Request]:
        return ()

    def start_chunk(self, requests: list[Request], _: list[Op | DecodeError], chunk: Chunk, /) -> None:
        chunk.unanswered = len(requests)
        for request in requests:
            request.chunk = chunk
        self._start(requests)

    def refuse_chunk(
        self, requests: list[Request], _: list[Op | DecodeError], refusal: HoldfastError, /
    ) -> None:
        """Refuses a queued request after a delay, which slows down a caller that ignores refusals."""
        (request,) = requests
        assert request.cohort.tenant is not None, "it was admitted"
        now = self._context.now()
        rest_until = request.cohort.tenant.queue.rest_until(REFUSAL_S)
        delay_s = min(rest_until - now, (request.call.deadline - now) / 2)
        asyncio.get_running_loop().call_later(delay_s, self._refuse, request, refusal)
