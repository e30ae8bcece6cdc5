"""The short path for the gets of unary calls. Those of one turn of the event loop are served together.

1. `add` collects them by what they ask for and by caller.
2. `_admit` pays what such a batch shares: permissions, admission and the queue of its tenant. It sorts the
   keys by shard, and forwards those without a local replica as columns.
3. shard/gets.py waits for each shard's proof.
4. `_serve` takes the values, and a subclass answers the calls.
5. `_count` updates the statistics, once the responses have left.

Invariants:
- This path makes one attempt. A get that it cannot answer takes the general path, which retries it and makes
  its error. Only one without time for that, or refused by a limit, gets the error of this attempt.
- If permissions may have changed while a get waited, the general path checks them again.
- A get counts once against a rate limit. The general path charges it again, so the first charge is refunded.
  The exception is a forwarded get that was refused with BUSY, which may not have been charged at all.
"""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from bisect import bisect_right
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import accumulate
from typing import Any, Final

from holdfast._shared import retry
from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.op import GET, GET_MANY, KIND_NAMES, Columns, Op
from holdfast_node.feature_levels import COLUMNS_LEVEL
from holdfast_node.quotas.tenants.queue import CALL_COST, PIECE_COST, Piece, Work
from holdfast_node.quotas.tenants.tenants import Tenant
from holdfast_node.requests import admission, columns
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import REFUSAL_S, Gateway
from holdfast_node.requests.request import Answered, Asked
from holdfast_node.requests.stages import ANSWER, COLLECT, COUNT
from holdfast_node.rpc.cache import short_answers
from holdfast_node.shard.gets import ROW_BYTES, Found, Gets, How, Miss, count_served
from holdfast_node.shard.shard import Shard
from holdfast_node.tracing import slow

log = logging.getLogger(__name__)

TAKEN_BYTES_MAX: Final = 2 * limits.MIB
"""Of the gets that are taken together, while the node has memory for large responses."""
TURN_BYTES_MAX: Final = 8 * limits.MIB
"""After so many, a turn serves only small values. Large ones take the general path, which paces them."""

Origin = Gets | pb.Answers
"""What a shard, here or on another node, has said about its state: `level`, `age_ms` and `stamp_ms`."""


@dataclass(frozen=True, slots=True, eq=False)
class Asking:
    """What some gets ask for, apart from their keys. Those with the same object share a batch.

    Attributes:
        get, token: `how` as it is sent to another node.
        wants_text: the response also has key and value as text.
    """

    namespace: str
    how: How
    get: pb.Get
    token: bytes = b""
    wants_text: bool = False


class Get:
    """One key of a call. request: what the subclass needs to answer it, or to pass it on."""

    __slots__ = ("call", "key", "request")

    def __init__(self, key: bytes, call: Call, request: Any) -> None:
        self.key = key
        self.call = call
        self.request = request


class _Batch:
    """Gets that have started together.

    Attributes:
        began, deadline: the earliest of their calls.
        access_table: the permissions by which they were checked.
        keys: how many they are. left: how many `Gets` have not ended.
    """

    __slots__ = (
        "access_table", "asking", "began", "deadline", "keys", "left", "piece", "started_at", "tenant",
    )  # fmt: skip
    keys: int
    left: int
    piece: Piece | None
    started_at: float

    def __init__(
        self, asking: Asking, tenant: Tenant, access_table: object, began: float, deadline: float
    ) -> None:
        self.asking = asking
        self.tenant = tenant
        self.access_table = access_table
        self.began = began
        self.deadline = deadline


class CallGets(ABC):
    """See the module docstring."""

    def __init__(
        self, context: NodeContext, gateway: Gateway, header_of: Callable[[pb.Answers], bytes]
    ) -> None:
        """header_of: encodes the field `header` of a response, for the answers of another node."""
        self._context = context
        self._gateway = gateway
        self._header_of = header_of
        self._collected: dict[tuple[Asking, object], list[Get]] = {}
        self._ready: deque[Gets] = deque()

    @abstractmethod
    def _answer(
        self, asking: Asking, rows: list[Get], found: Iterable[Found], header: bytes, origin: Origin
    ) -> None:
        """Answers gets of one shard. header: encoded. origin: what the shard has said about its state."""

    @abstractmethod
    def _pass_on(self, get: Get) -> None:
        """Gives a get to the general path."""

    @abstractmethod
    def _fail(self, get: Get, problem: HoldfastError) -> None:
        """Ends a get with an error, unless it has ended."""

    # ---- calls in ----

    def add(self, asking: Asking, get: Get) -> None:
        """Serves a get with a valid key. It ends by the deadline of its call."""
        shared = asking, get.call.caller.claim
        if (rows := self._collected.get(shared)) is not None:
            rows.append(get)
            return
        if not self._collected:
            self._context.stages.soon(COLLECT, self._admit_all)
        self._collected[shared] = [get]

    def _admit_all(self) -> None:
        collected, self._collected = self._collected, {}
        for (asking, _), rows in collected.items():
            try:
                self._admit(asking, rows)
            except Exception as defect:  # noqa: BLE001 - it is logged
                self._fail_by_defect(rows, defect)

    def _admit(self, asking: Asking, rows: list[Get]) -> None:
        context, namespace, first = self._context, asking.namespace, rows[0].call
        readable = first.caller.readable(namespace) if context.gate.is_active else (b"",)
        if not readable or context.closing:
            self._pass_all_on(rows)
            return
        tenant = context.tenants.of(namespace)
        count, timeout_ms = len(rows), int(1000 * (first.deadline - first.began))
        if admission.refusal(context, tenant, count * ROW_BYTES, count, timeout_ms):
            self._pass_all_on(rows)
            return
        batch = _Batch(asking, tenant, context.gate.table, first.waits_since, first.deadline)
        local = self._by_shard(batch, rows, readable)
        if not local:
            return
        if tenant.queue.is_needed:
            tenant.queue.enter(_QueuedGets(self, batch, local), may_go_first=False)
        else:
            self._start(batch, local, None)

    def _by_shard(self, batch: _Batch, rows: list[Get], readable: tuple[bytes, ...]) -> list[Gets]:
        """The gets of the local shards. Passes on or forwards the others."""
        routing, asking = self._context.routing, batch.asking
        units = routing.hashed_by(asking.namespace)
        starts, shards = routing.row(asking.namespace)
        local: dict[Shard, Gets] = {}
        remote: dict[int, list[Get]] = {}
        for get in rows:
            key, call = get.key, get.call
            if not key.startswith(readable):
                self._pass_on(get)
                continue
            place = key if units is None else units.placed(key)
            at = bisect_right(starts, place) - 1
            if (shard := shards[at]) is None:
                remote.setdefault(at, []).append(get)
                continue
            if (gets := local.get(shard)) is None:
                local[shard] = Gets(shard, asking.how, batch, [place], [get])
            else:
                gets.places.append(place)
                gets.rows.append(get)
            if call.deadline < batch.deadline:  # noqa: PLR1730 - min() costs more
                batch.deadline = call.deadline
            if call.waits_since < batch.began:  # noqa: PLR1730 - min() costs more
                batch.began = call.waits_since
        if remote:
            self._forward(asking, list(remote.values()))
        return list(local.values())

    def _start(self, batch: _Batch, local: list[Gets], piece: Piece | None) -> None:
        context, ready = self._context, self._on_ready
        now = batch.started_at = context.now()
        batch.left, batch.piece, batch.keys = len(local), piece, 0
        for gets in local:
            batch.keys += len(gets.rows)
            gets.start(now, batch.deadline, ready)
        context.hold(batch.tenant, batch.keys, 0)

    def _pass_all_on(self, rows: Iterable[Get]) -> None:
        for get in rows:
            self._pass_on(get)

    # ---- answers out ----

    def _on_ready(self, gets: Gets) -> None:
        if not self._ready:
            self._context.stages.soon(ANSWER, self._serve)
        self._ready.append(gets)

    def _serve(self) -> None:
        context, ready = self._context, self._ready
        gate, now, turn_bytes = context.gate, context.now(), 0
        served: defaultdict[_Batch, list[Gets]] = defaultdict(list)
        while ready:
            gets = ready.popleft()
            batch: _Batch = gets.asker
            has_room = turn_bytes < TURN_BYTES_MAX and context.unsent.has_room
            room = TAKEN_BYTES_MAX if has_room else limits.UNARY_FREE_BYTES
            is_permitted = batch.access_table is gate.table and not gate.awaits_leader
            try:
                miss = gets.take(room) if is_permitted else Miss.OTHER
                if miss is None:
                    turn_bytes += gets.size_bytes
                    self._deliver(batch, gets, now)
                    if gets.size_bytes > limits.UNARY_FREE_BYTES:  # its values must not be kept until later
                        self._count({batch: [gets]}, now)
                    else:
                        served[batch].append(gets)
                elif miss is Miss.TOO_LARGE and len(gets.rows) > 1:
                    ready.extendleft((gets, gets.split(len(gets.rows) // 2)))
                    batch.left += 1
                    continue
                else:
                    self._pass_missed_on(batch, gets.rows, miss, now)
            except Exception as defect:  # noqa: BLE001 - it is logged
                self._fail_by_defect(gets.rows, defect)
            self._end(batch)
        context.stages.soon(COUNT, partial(self._count, served, now))

    def _pass_missed_on(self, batch: _Batch, rows: list[Get], miss: Miss, now: float) -> None:
        if batch.piece is not None:
            batch.tenant.rates.refund(len(rows), now)
        for get in rows:
            get.call.was_tried |= miss is Miss.UNPROVEN
            self._pass_on(get)

    def _count(self, served: dict[_Batch, list[Gets]], now: float) -> None:
        for batch, each in served.items():
            keys, _ = count_served(each, batch.began, now)
            self._context.traffic.reads += keys

    def _fail_by_defect(self, rows: list[Get], defect: Exception) -> None:
        """No timer would end these gets."""
        log.error("gets.failed", exc_info=defect)
        message = "a get failed inside the node; its log has the stack: please report it"
        problem = error(Reason.INTERNAL, message)
        for get in rows:
            self._fail(get, problem)

    def _end(self, batch: _Batch) -> None:
        batch.left -= 1
        if not batch.left:
            self._context.hold(batch.tenant, -batch.keys, 0)
            if batch.piece is not None:
                batch.tenant.queue.end(batch.piece)

    def _deliver(self, batch: _Batch, gets: Gets, now: float) -> None:
        context = self._context
        if batch.piece is not None:
            batch.tenant.rates.charge_answer(gets.size_bytes - ROW_BYTES * len(gets.rows), now)
        if context.tracer is not None or now - batch.began >= context.slow.threshold_s:
            self._note_times(batch, gets, now)
        self._answer(batch.asking, gets.rows, gets.found, short_answers.header_of(context, gets), gets)

    def _note_times(self, batch: _Batch, gets: Gets, now: float) -> None:
        """Exports the spans of traced calls, and lists the gets if they were slow."""
        context, namespace = self._context, batch.asking.namespace
        spans = [span for get in gets.rows for span in get.call.spans]
        began = min([get.call.waits_since for get in gets.rows])
        is_listed = context.slow.admits(namespace, began, now)
        if not (spans or is_listed):
            return
        times = slow.within([(slow.QUEUE, batch.started_at), (slow.BARRIER, now)], began, now)
        timed = slow.Timed(
            namespace, gets.shard.entry.group, KIND_NAMES[GET], len(gets.rows), gets.how.level, "", began,
            times, spans[0].trace_id if spans else 0,
        )  # fmt: skip
        if is_listed:
            context.slow.add(timed)
        for span in spans:
            assert context.tracer is not None, "it has started the span"
            if attempt := context.tracer.start_attempt(span, began):
                context.tracer.end(attempt, timed)
            span.ended = now

    # ---- keys of other nodes ----

    def _forward(self, asking: Asking, by_shard: list[list[Get]]) -> None:
        """Sends the keys of each shard as a GetMany. The gateway chooses the node."""
        is_worth_it = sum(map(len, by_shard)) >= columns.ROWS_MIN and not self._gateway.delays_large
        if not is_worth_it or self._context.feature_level < COLUMNS_LEVEL:
            self._pass_all_on([get for rows in by_shard for get in rows])
            return
        for parts in columns.packed(by_shard, self._context.tenants.of(asking.namespace)):
            keys = [get.key for rows in parts for get in rows]
            operation = pb.Operation(get_many=pb.GetMany(keys=keys, get=asking.get))
            asked = Asked(asking.namespace, operation, token=asking.token, is_once=True)
            calls = [columns.call_for([get.call for get in rows]) for rows in parts]
            ends = [partial(self._take_forwarded, asking, *each) for each in zip(parts, calls, strict=True)]
            try:
                self._gateway.submit_parts(
                    asked, [*zip(accumulate(map(len, parts)), calls, ends, strict=True)]
                )
            except HoldfastError:
                self._pass_all_on([get for rows in parts for get in rows])

    def _take_forwarded(
        self, asking: Asking, rows: list[Get], together: Call, outcome: Answered | HoldfastError
    ) -> None:
        together.end()
        if isinstance(outcome, HoldfastError):
            for get in rows:
                if not columns.may_go_on(get.call, outcome, self._context.now()):
                    self._refuse(asking, [get], outcome)
                elif outcome.reason is Reason.BUSY:  # possibly from the queue, which has then charged nothing
                    self._pass_on(get)
                else:
                    self._pass_charged_on(asking, get)
            return
        many = outcome.result.many
        count = len(many.revisions)  # a GetMany ends with the value that reaches 1 MiB
        found = zip(many.revisions[:], many.values[:], many.ttl_ms[:], strict=True)
        self._answer(asking, rows[:count], found, self._header_of(outcome.answers), outcome.answers)
        for get in rows[count:]:
            self._pass_charged_on(asking, get)

    def _pass_charged_on(self, asking: Asking, get: Get) -> None:
        self._context.tenants.of(asking.namespace).rates.refund(1, self._context.now())
        self._pass_on(get)

    def _refuse(self, asking: Asking, rows: list[Get], problem: HoldfastError) -> None:
        self._context.count_refusal(asking.namespace, problem, len(rows))
        for get in rows:
            self._fail(get, problem)


class _QueuedGets(Work):
    """Gets that wait in the queue of their tenant. They start in pieces, each as a batch of its own."""

    def __init__(self, owner: CallGets, batch: _Batch, local: list[Gets]) -> None:
        keys = sum([len(gets.rows) for gets in local])
        super().__init__(keys, 0, owner._context.now(), batch.deadline)
        self._owner = owner
        self._batch = batch
        self._waiting = deque(local)
        self._taken: list[Gets] = []
        self.unary = Op(0, GET, b"")
        owner._context.hold(batch.tenant, keys, 0)

    def is_over(self) -> bool:
        return not self._waiting

    def upkeep(self) -> None:
        return None

    def _pop(self, keys_max: int) -> list[Gets]:
        popped, room = [], keys_max
        while self._waiting and room:
            gets = self._waiting[0]
            popped.append(gets.split(room) if len(gets.rows) > room else self._waiting.popleft())
            room -= len(popped[-1].rows)
        self.calls = keys_max - room
        self._owner._context.hold(self._batch.tenant, -self.calls, 0)
        return popped

    def take(self, keys_max: float, bytes_max: float) -> Sequence[Op]:  # noqa: ARG002 - gets write nothing
        calls_max = PIECE_COST // CALL_COST if self._batch.tenant.is_shared else limits.FRAME_OPERATIONS_MAX
        self._taken = self._pop(max(1, int(min(keys_max, calls_max))))
        places = [place for gets in self._taken for place in gets.places]
        return (Op(0, GET_MANY, b"", many=Columns(places)),)

    def start(self, piece: Piece) -> None:
        whole = self._batch
        batch = _Batch(whole.asking, whole.tenant, whole.access_table, whole.began, whole.deadline)
        for gets in self._taken:
            gets.asker = batch
        self._owner._start(batch, self._taken, piece)

    def refuse(self, problem: HoldfastError) -> int:
        """One call at a time, so that each gets its own time to return. The delay slows down a flood."""
        owner, batch = self._owner, self._batch
        (gets,) = self._pop(1)
        now, (get,) = owner._context.now(), gets.rows
        is_patient = get.call.deadline - now > 2 * (batch.deadline - now)
        if is_patient and not retry.is_of_limit(problem):  # only a neighbour has run out of time
            asyncio.get_running_loop().call_soon(owner._pass_on, get)
            return CALL_COST
        owner._context.slow.add_wait(
            batch.asking.namespace, KIND_NAMES[GET], problem.reason.name, batch.began, now
        )
        delay_s = min(batch.tenant.queue.rest_until(REFUSAL_S) - now, (get.call.deadline - now) / 2)
        asyncio.get_running_loop().call_later(delay_s, owner._refuse, batch.asking, gets.rows, problem)
        return CALL_COST
