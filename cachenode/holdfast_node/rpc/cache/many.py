"""Starts the items of a unary GetMany or PutMany, and collects the outcome of each.

An item is the same operation as in a Get or Put. It therefore shares batches with other calls, has its
permissions checked and keeps its identity through retries.

Invariants:
- The node admits all items of a call or none. They count as in flight while they wait here, and so does the
  memory of their results.
- The items of all calls together take about PASS_S of one pass of the event loop.
- A GetMany keeps at most MANY_RESULTS_BYTES_MAX. Items are left out from the end, in whichever order the
  results arrive.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types

from holdfast_node import limits
from holdfast_node.network.pacer import Pacer
from holdfast_node.quotas.tenants.tenants import Tenant
from holdfast_node.requests import admission
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.methods import Done
from holdfast_node.requests.request import Request, Success
from holdfast_node.rpc import errors
from holdfast_node.rpc.cache.unary import Items
from holdfast_node.shard.origin import Origin

PASS_S: Final = 0.005
SHARED_PASS_PARTS: Final = 10
STEP_ITEMS: Final = 64
"""The number of items that a call starts before the next call has its turn."""
WAVE_ITEMS_MIN: Final = 16
WAVE_ITEMS_MAX: Final = 256
"""The largest number of gets that start in one wave.

A wave has about as many gets as still fit into the response, judging by the earlier results. A get cannot be
recalled, so without waves another node would send 1000 large values for a response that holds one.
"""
WAVE_S_MAX: Final = 0.05
"""After this long the next wave starts anyway, so that a silent shard does not hold up the others."""
ITEM_BYTES: Final = 512
"""The memory counted for an item without its value, and the size to which its error is cut."""


class ItemSuccess(NamedTuple):
    """The successful result of one item.

    The result is kept encoded, because a parsed one would keep its node's whole response in memory.
    """

    origin: Origin
    result: bytes


ItemOutcome = ItemSuccess | HoldfastError
Answer = Callable[[list[ItemOutcome]], bytes | Exception]
"""Builds the response of a call, or its error."""

_LEFT_OUT: Final = error(
    Reason.TOO_MANY_KEYS, f"a response may hold {limits.MANY_RESULTS_BYTES_MAX} bytes: ask for this key again"
)
_NOT_STARTED: Final = error(Reason.DEADLINE, "the deadline has passed before the row was started")


class Runner:
    """Runs the GetMany and PutMany calls of a node."""

    def __init__(self, context: NodeContext, gateway: Gateway) -> None:
        self.context = context
        self.gateway = gateway
        self._pacer = Pacer(PASS_S)
        self._shared_pacers: defaultdict[str, Pacer] = defaultdict(partial(Pacer, PASS_S / SHARED_PASS_PARTS))

    def start(self, items: Items, call: Call, answer: Answer, done: Done) -> None:
        """Admits and starts a GetMany or PutMany call, or raises HoldfastError.

        `done` is called once, unless the call ends first.
        """
        context = self.context
        if context.authorizer.is_active:
            call.caller.enter(items.namespace)
        size_bytes, timeout_ms = (
            items.size_bytes + items.total * ITEM_BYTES,
            int(1000 * (call.deadline - call.began)),
        )
        tenant = context.tenants.of(items.namespace)
        if refusal := admission.refusal(context, tenant, size_bytes, items.total, timeout_ms):
            context.count_refusal(items.namespace, refusal, items.total)
            raise refusal
        _Run(self, tenant, items, call, answer, done).start(size_bytes)

    def pacer_of(self, tenant: Tenant) -> Pacer:
        """Returns the pacer for a tenant.

        While the node is shared, each namespace has its own pacer, with shorter passes.
        """
        if not tenant.is_shared:
            return self._pacer
        if tenant.name not in self._shared_pacers:
            for deleted in self._shared_pacers.keys() - set(self.context.routing.map.namespaces()):
                del self._shared_pacers[deleted]
        return self._shared_pacers[tenant.name]

    def fill(self, response: Any, outcomes: Sequence[ItemOutcome], first_sequence: int = 0) -> Any:
        """Fills a GetManyResponse or PutManyResponse.

        `first_sequence` is the sequence in the caller's request id, or 0 if there is none.
        """
        for at, outcome in enumerate(outcomes):
            result = response.results.add()
            if isinstance(outcome, ItemSuccess):
                result.MergeFromString(outcome.result)
            else:
                result.error.MergeFromString(errors.encode_within(outcome, ITEM_BYTES))
                result.revision = outcome.revision
                response.failed += 1
                self.context.traffic.failed(outcome.reason)
            result.sequence = first_sequence and first_sequence + at
        self.merge(
            {outcome.origin for outcome in outcomes if isinstance(outcome, ItemSuccess)}, response.header
        )
        return response

    def merge(self, origins: Collection[Origin], merged: pb.Header) -> None:
        """Combines the origins of several shards' results into one response header, `merged`."""
        context = self.context
        merged.node = context.node
        merged.stamp_ms = min(
            (each.stamp_ms or context.wall_ms() for each in origins), default=context.wall_ms()
        )
        if origins:
            merged.level = types.Level.ValueType(max(each.level for each in origins))
            merged.by_lease = any(each.by_lease for each in origins)
            if all(each.age_ms is not None for each in origins):
                merged.age_ms = max(each.age_ms or 0 for each in origins)
        entries = sorted((each.token_entry for each in origins), key=lambda entry: (entry.start, entry.index))
        merged.token.cluster_id, merged.token.incarnation = context.cluster_id, context.incarnation
        for latest in {entry.group: entry for entry in entries}.values():
            merged.token.entries.add(**latest._asdict())


def _size_of(outcome: ItemOutcome) -> int:
    return sum(map(len, outcome.origin.span)) + len(outcome.result) if isinstance(outcome, ItemSuccess) else 0


class _Run:
    """Runs one GetMany or PutMany call, from its admission to its response."""

    def __init__(
        self, runner: Runner, tenant: Tenant, items: Items, call: Call, answer: Answer, done: Done
    ) -> None:
        self._runner = runner
        self._tenant = tenant
        self._hold = partial(runner.context.hold, tenant)
        self._items = items
        self._call = call
        self._answer = answer
        self._done = done
        self._outcomes: list[ItemOutcome] = [_NOT_STARTED] * items.total
        self._in_flight: dict[int, Request] = {}
        self._next = 0  # the first item that has not been started
        self._end = items.total  # the first item that is left out
        self._wave_end = WAVE_ITEMS_MIN if items.keys else items.total
        self._own_bytes = self._results_bytes = 0  # both count as in flight
        self._timer: asyncio.TimerHandle | None = None
        self._is_queued = self._is_closed = False

    def start(self, size_bytes: int) -> None:
        self._own_bytes = size_bytes
        self._hold(self._items.total, size_bytes)
        self._wake()
        self._call.on_end(self._close)

    def _close(self) -> None:
        """Releases everything that the call holds.

        Items that have started may still take effect. This method is idempotent.
        """
        if self._is_closed:
            return
        self._is_closed = True
        self._stop_timer()
        for request in self._in_flight.values():
            self._runner.gateway.cancel(request)
        self._in_flight, self._outcomes = {}, []
        self._hold(self._next - self._items.total, -self._own_bytes - self._results_bytes)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # ---- steps ----

    def _wake(self) -> None:
        self._stop_timer()
        if not self._is_queued:
            self._is_queued = True
            self._runner.pacer_of(self._tenant).defer(self._step)

    def _step(self) -> None:
        self._is_queued = False
        if self._is_closed:
            return
        try:
            if self._next < self._end and self._runner.context.now() < self._call.deadline:
                self._start_items()
                return
            if self._in_flight:
                return
            outcome = self._answer(self._outcomes)
        except Exception as defect:  # noqa: BLE001 - `done` logs it
            outcome = defect
        self._close()
        self._done(outcome)

    def _start_items(self) -> None:
        if self._next >= self._wave_end:
            free_bytes = limits.MANY_RESULTS_BYTES_MAX - self._results_bytes
            fitting = free_bytes * self._next // max(1, self._results_bytes)
            self._wave_end = self._next + max(WAVE_ITEMS_MIN, min(WAVE_ITEMS_MAX, fitting))
        stop = min(self._wave_end, self._end)
        for at in range(self._next, min(stop, self._next + STEP_ITEMS)):
            self._next += 1
            self._hold(-1, 0)  # the gateway counts it from here
            try:
                request, key = self._items.request_at(at), self._items.keys[at] if self._items.keys else b""
                self._in_flight[at] = self._runner.gateway.submit(
                    request, self._call, partial(self._end_item, at), key
                )
            except HoldfastError as exc:
                self._outcomes[at] = exc.with_traceback(None)
        if self._next < stop or not self._in_flight:
            self._wake()
        elif self._next < self._end:
            self._timer = asyncio.get_running_loop().call_later(WAVE_S_MAX, self._wake)

    # ---- results ----

    def _end_item(self, at: int, outcome: Success | HoldfastError) -> None:
        self._in_flight.pop(at, None)
        if isinstance(outcome, Success):
            self._keep(at, ItemSuccess(outcome.origin, outcome.encoded(0)))
        else:
            self._outcomes[at] = outcome
        if not self._in_flight:
            self._wake()

    def _keep(self, at: int, success: ItemSuccess) -> None:
        size_bytes, is_read = _size_of(success), bool(self._items.keys)
        if is_read and (refusal := admission.refusal(self._runner.context, self._tenant, size_bytes, 1, 0)):
            self._outcomes[at] = refusal
            return
        self._outcomes[at] = success
        self._count(size_bytes)
        while is_read and self._results_bytes > limits.MANY_RESULTS_BYTES_MAX:
            self._end -= 1
            self._count(-_size_of(self._outcomes[self._end]))
            self._outcomes[self._end] = _LEFT_OUT
            if request := self._in_flight.pop(self._end, None):
                self._runner.gateway.cancel(request)

    def _count(self, size_bytes: int) -> None:
        self._results_bytes += size_bytes
        self._hold(0, size_bytes)
