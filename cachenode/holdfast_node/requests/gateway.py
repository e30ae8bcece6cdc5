"""Carries out the operations of unary calls, here or on another node, and retries them until their deadline.

Any node accepts any call. The operations of one turn of the event loop are collected into batches. A batch
goes to the executor, or over a link to the executor of another node, which replica_choice.py chooses. What
follows a failed attempt is decided by the retry table that the SDK uses too.

Every write has an identity (session, sequence): the caller's request id, or one from this node's own
session. A shard applies each identity once, so a write can be retried after an unknown outcome.

Invariants:
- A request ends once, by its own deadline. A shorter one in its batch does not affect it.
- A write fails as REFUSED only if every attempt was refused. Its bytes do not change after an attempt with an
  unknown outcome, unless it has an idempotency key.
- A node that is cut off makes only one attempt, at its own replica, and only for reads that need no leader.
- Only operations of the same caller share a batch.
- A request passes the queue of its tenant once, before its first attempt. So it counts against the rates on
  this node, wherever it is carried out.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import random
from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from holdfast._shared import retry, system
from holdfast._shared.network.channels import Channels
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Level, Outcome
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.encoding.operations import decode_operations, restamped
from holdfast_node.cache.estimates import answers_values
from holdfast_node.cache.op import INT64_MAX, QUEUE_KINDS, Op
from holdfast_node.cache.sessions import IDEMPOTENT, is_below_mark
from holdfast_node.feature_levels import QUEUES_LEVEL
from holdfast_node.requests import admission, messages
from holdfast_node.requests.answers import Answers
from holdfast_node.requests.call import IDEMPOTENCY_KEY, Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.executor import Executor, Reply
from holdfast_node.requests.parts import divided
from holdfast_node.requests.peer_links import PeerLinks
from holdfast_node.requests.queued import returned_bytes
from holdfast_node.requests.replica_choice import LOCAL, ReplicaChoice
from holdfast_node.requests.request import Answered, Asked, Part, QueuedRequest, Request, RequestBatch
from holdfast_node.requests.stages import ANSWER, START
from holdfast_node.shard.deadlines import Deadlines
from holdfast_node.shard.shard import Shard
from holdfast_node.tracing import slow

POLICY: Final = retry.Policy(waits_out_busy=False, lagging_patience_ms=0, silence_patience_ms=2000)
_SESSION_POLICY: Final = retry.Policy(waits_out_busy=False, silence_patience_ms=2000)
"""Every replica catches up with a token. A bound may stay out of reach."""
BATCH_OPERATIONS_MAX: Final = 256
BATCH_BYTES: Final = limits.MIB
TURN_RESPONSES: Final = 8
"""Of up to 1 MiB each. A turn must answer more calls than it reads, or everybody waits behind a flood."""
RESTAMPS_MAX: Final = 2
REFUSAL_S: Final = 100e-6
"""About what a refused call costs the node, from its first byte to its status."""
TIMER_S: Final = 0.005
"""Timers are rounded up to this, so the shard's own answer at a deadline comes first."""
_READS: Final = frozenset(("get", "scan", "get_many", "take"))


class Gateway:
    """Takes requests through their attempts, in batches. Create it in the node's event loop."""

    def __init__(self, context: NodeContext, channels: Channels) -> None:
        self._context = context
        self._loop = asyncio.get_running_loop()
        self._executor = Executor(context)
        self.session = system.random_bytes(limits.SESSION_ID_BYTES)
        self._links = PeerLinks(channels, self.session, self, context.now, context.wall_ms())
        self.probe = self._links.probe
        self.has_contact = self._links.has_contact
        self._choice = ReplicaChoice(context, self._links.is_unresponsive)
        self._answers = Answers(context, self._take_answers_soon, for_gateway=True)
        self._deadlines: Deadlines[Request] = Deadlines(context.now, self._call_at)
        self._sequence = 0
        self._tags = itertools.count(1)
        self._under_way: dict[int, None] = {}  # sequences of the writes in this node's session, ascending
        self._open: dict[tuple[object, ...], RequestBatch] = {}  # those that still take requests
        self._collected: list[RequestBatch] = []
        self._has_answers = False

    @property
    def delays_large(self) -> bool:
        """See `Answers.delays_large`."""
        return self._answers.delays_large

    async def close(self) -> None:
        """Ends the links to other nodes."""
        await self._links.close()

    async def ask(self, asked: Asked, call: Call) -> Answered:
        """Returns the first success. Raises HoldfastError; its outcome covers all attempts."""
        future: asyncio.Future[Answered | HoldfastError] = self._loop.create_future()
        request = self.submit(asked, call, lambda found: None if future.done() else future.set_result(found))
        try:
            outcome = await future
            if isinstance(outcome, HoldfastError):
                raise outcome
            return outcome
        finally:
            self.cancel(request)
            future = outcome = request = None  # type: ignore[assignment]  # the error refers to this frame

    def submit(self, asked: Asked, call: Call, done: Callable[[Answered | HoldfastError], None]) -> Request:
        """Starts an operation. Raises HoldfastError.

        `done` is called once, after this has returned, unless the call ends first. It must not raise.
        """
        try:
            return self._submit(asked, call, done)
        except HoldfastError as refusal:
            self._count_refusal(asked, refusal)
            raise

    def submit_parts(self, asked: Asked, parts: Sequence[Part]) -> None:
        """Starts a GetMany or PutMany whose rows are sorted into parts, each within one shard.

        It is decoded, checked and admitted once. Then each part is a request with one attempt, and ends by
        itself. Raises HoldfastError, and then none has started.
        """
        assert asked.is_once, "a further attempt would decode all rows again"
        context, namespace = self._context, asked.namespace
        _, call, done = parts[0]
        whole = self._admitted(asked, call, done)
        self._sequence += len(parts)
        self._executor.check(call.caller, namespace, whole.op)
        tenant, who = whole.tenant, call.caller.batch_key(namespace)
        (starts, shards), is_cut_off = context.routing.row(namespace), context.is_cut_off()
        ends = [end for end, _, _ in parts]
        made = divided(asked.operation, whole.op, ends) if len(parts) > 1 else ((whole.data, whole.op),)
        for (_, call, done), (data, op) in zip(parts, made, strict=True):
            assert op.many is not None
            request = Request(asked, call, done, self._expire)
            request.data, request.op, request.units, request.tenant = data, op, whole.units, tenant
            request.size_bytes, request.rows = len(data), len(op.many.keys)
            request.is_write = whole.is_write
            self._begin(request)
            shard = shards[bisect_right(starts, op.many.keys[0]) - 1]
            if tenant.queue.is_needed:
                self._enqueue(request)
            elif shard is None or is_cut_off:
                self._attempt_first(request)
            else:
                request.entry = shard.entry
                self._join(request, self._choice.next_address(request, shard), who)

    def checked(self, asked: Asked, call: Call) -> Op:
        """Decodes a write that will be submitted in parts, and checks the right. Raises HoldfastError."""
        operation = pb.Operation(sequence=1, not_after_ms=INT64_MAX)
        operation.MergeFrom(asked.operation)
        request = Request(asked._replace(operation=operation), call, lambda _: None, self._expire)
        try:
            if self._context.gate.is_active:
                call.caller.enter(asked.namespace)
            self._decode(request)
            self._executor.check(call.caller, asked.namespace, request.op)
        except HoldfastError as refusal:
            self._count_refusal(asked, refusal)
            raise
        return request.op

    def _count_refusal(self, asked: Asked, refusal: HoldfastError) -> None:
        if not asked.is_once:  # otherwise its caller continues
            self._context.count_refusal(asked.namespace, refusal)

    def _submit(self, asked: Asked, call: Call, done: Callable[[Answered | HoldfastError], None]) -> Request:
        request = self._admitted(asked, call, done)
        if is_queued := request.tenant.queue.is_needed and not (call.is_forwarded and call.caller.is_node):
            self._executor.check(call.caller, asked.namespace, request.op)
        else:
            self._attempt(request)
        self._begin(request)
        if is_queued:
            self._enqueue(request)
        return request

    def _admitted(
        self, asked: Asked, call: Call, done: Callable[[Answered | HoldfastError], None]
    ) -> Request:
        """The decoded request, if the node has room for it. Raises HoldfastError."""
        context, operation = self._context, asked.operation
        if context.gate.is_active:
            call.caller.enter(asked.namespace)
        if not asked.session:
            self._sequence = operation.sequence = self._sequence + 1
        is_stamped_here = not asked.session or asked.session.startswith(IDEMPOTENT)
        if is_stamped_here and operation.WhichOneof("kind") not in _READS:
            operation.not_after_ms = INT64_MAX  # until its shard is known; no later value is longer
        request = Request(asked, call, done, self._expire)
        self._decode(request)
        if asked.token and request.op.level != Level.SESSION:  # the executor would not look at it
            messages.token_of(asked.token, context.cluster_id, context.incarnation)
        request.size_bytes = size = len(request.data) + len(asked.token)
        request.rows = rows = 1 if request.op.many is None else len(request.op.many.keys)
        request.tenant = tenant = (
            context.tenants.consumers
            if request.op.kind in QUEUE_KINDS
            else context.tenants.of(asked.namespace)
        )
        if refusal := admission.refusal(
            context, tenant, size, rows, int(1000 * (call.deadline - call.began))
        ):
            raise refusal
        return request

    def _begin(self, request: Request) -> None:
        """Counts it as unanswered, until `cancel`."""
        self._context.hold(request.tenant, request.rows, request.size_bytes)
        if request.is_write and not request.asked.session:
            self._under_way[request.op.sequence] = None
        request.deadline = (math.floor(request.call.deadline / TIMER_S) + 1.2) * TIMER_S
        self._deadlines.add(request)

    def _enqueue(self, request: Request) -> None:
        work = QueuedRequest(request, self._context.now(), self._attempt_first, self._refuse_later)
        request.tenant.queue.enter(work, may_go_first=True)

    def _attempt_first(self, request: Request) -> None:
        """The queue may call this during `submit`, which must not end the request."""
        try:
            if request.call.is_over or request.units != self._context.routing.hashed_by(
                request.asked.namespace
            ):
                self._loop.call_soon(self._retry, request)
            else:
                self._attempt(request)
        except HoldfastError as problem:
            self._attempts_of(request).note(problem.with_traceback(None))
            self._loop.call_soon(self._end_refused, request)

    def _refuse_later(self, request: Request, refusal: HoldfastError) -> None:
        """The delay slows down a caller that ignores refusals."""
        self._attempts_of(request).note(refusal)
        now, rest_until = self._context.now(), request.tenant.queue.rest_until(request.rows * REFUSAL_S)
        delay_s = min(rest_until - now, (request.call.deadline - now) / 2)
        self._loop.call_later(delay_s, self._end_refused, request)

    def _end_refused(self, request: Request) -> None:
        if not request.is_over:
            self._give_up(request)

    def cancel(self, request: Request) -> None:
        """Ends a request without an answer. A write may still be applied. Idempotent."""
        if not request.is_over:
            request.is_over = True
            request.batch = None
            self._deadlines.discard(request)
            self._context.hold(request.tenant, -request.rows, -request.size_bytes)
            if request.piece is not None:
                request.tenant.queue.end(request.piece)
            if not request.asked.session:
                self._under_way.pop(request.op.sequence, None)

    def reserve(self, count: int) -> range:
        """Sequences of this node's session, for writes that are sent with it as if it were a caller's.

        Shards keep their records until they are passed to `release`.
        """
        sequences = range(self._sequence + 1, self._sequence + 1 + count)
        self._sequence += count
        self._under_way.update(dict.fromkeys(sequences))
        return sequences

    def release(self, sequences: Iterable[int]) -> None:
        """These writes will not be sent again."""
        for sequence in sequences:
            del self._under_way[sequence]

    def stamp_ms(self, group: int) -> int:
        """The time of a group, by its local replica or by the answers of other nodes."""
        shard = self._context.routing.group(group)
        return self._remote_stamp_ms(group) if shard is None else self._context.stamp_ms(shard)

    def _remote_stamp_ms(self, group: int) -> int:
        return int(self._links.clocks.stamp_at(group, 1000 * self._context.now()))

    def _decode(self, request: Request) -> None:
        """Raises HoldfastError."""
        operation = request.asked.operation
        request.units = units = self._context.routing.hashed_by(request.asked.namespace)
        messages.say_places(operation, units)
        request.data = operation.SerializeToString()
        (op,) = decode_operations((operation,), (request.data,), units)
        if isinstance(op, DecodeError):
            raise messages.refusal_of(op)
        request.op = op
        request.is_write = op.is_write

    # ---- attempts ----

    def _attempt(self, request: Request) -> None:
        """Adds the request to the batch for the node that should answer it. Raises the final error."""
        context, caller = self._context, request.call.caller
        asked = request.asked
        self._executor.check(caller, asked.namespace, request.op)
        shard = self._locate(request)
        if context.is_cut_off():
            self._check_alone(request, shard)
        address = self._choice.next_address(request, shard)
        if self._may_stamp(request):
            left_ms = _left_ms(request.call, context.now())
            not_after_ms = self._stamp_ms(request, shard, address) + left_ms
            request.data, request.op = restamped(asked.operation, request.op, not_after_ms)
            if asked.session:  # after the clock was read: a pause can begin at any moment
                _check_recent(request.call, context.now())
        self._join(request, address, caller.batch_key(asked.namespace))

    def _join(self, request: Request, address: str, who: tuple[str, str, str]) -> None:
        """Adds the request to an open batch, or to a new one. who: the `batch_key` of its caller."""
        context, op, call = self._context, request.op, request.call
        asked = request.asked
        # Writes that return values are apart, because a lack of memory for one refuses the later ones.
        # So are hurried ones: the batch's deadline decides how long a write or a read with a token may wait.
        # And so are the rows of a PutMany: the shard may slow them down, but not a single write with them.
        kind = None
        if request.is_write or asked.token:
            hurry = _left_ms(call, context.now()).bit_length()
            kind = answers_values(op), op.many is None, hurry, asked.is_row
        consumer = op.consumer if op.feature else 0
        key = address, asked.namespace, asked.session, asked.token, kind, consumer, who
        batch = self._open.get(key)
        if (
            batch is None
            or op.sequence in batch.requests
            or len(batch.requests) >= BATCH_OPERATIONS_MAX
            or batch.size_bytes >= BATCH_BYTES
        ):
            vouched, _, _ = who
            batch = self._open[key] = RequestBatch(
                address,
                vouched,
                call.caller,
                asked.namespace,
                asked.session or self.session,
                self._answers.add,
                began=context.now(),
                token=asked.token,
                tag=next(self._tags),
            )
            if not self._collected:
                context.stages.soon(START, self._flush)
            self._collected.append(batch)
        batch.requests[op.sequence] = request
        batch.size_bytes += len(request.data)
        if asked.answered_below:
            batch.answered_below = max(batch.answered_below, asked.answered_below)
        request.batch = batch
        request.attempt_count += 1
        if request.call.spans:
            self._start_spans(request, batch)

    def _check_alone(self, request: Request, shard: Shard | None) -> None:
        """Raises NO_QUORUM if the request needs another node."""
        needs_leader = request.is_write or request.op.level == Level.LINEARIZABLE
        may_be_local = shard is not None and not needs_leader
        if (request.attempts or not may_be_local) and (
            refusal := self._context.cut_off_refusal(request.entry)
        ):
            raise refusal

    def _locate(self, request: Request) -> Shard | None:
        """Sets the request's map entry, and returns the local replica. Raises the final error."""
        found = self._executor.locate(request.asked.namespace, request.op)
        if not isinstance(found, HoldfastError):
            shard, request.entry = found, found.entry
        elif found.reason is Reason.WRONG_SHARD and found.shards:
            shard, request.entry = None, found.shards[0]
        else:
            raise found
        if request.moved_to is not None and request.moved_to.group > request.entry.group:
            request.entry = request.moved_to
            return self._context.routing.group(request.entry.group)
        return shard

    def _may_stamp(self, request: Request) -> bool:
        """Whether not_after may change: with an idempotency key, or in this node's session without doubt."""
        if request.asked.session:
            return request.asked.session.startswith(IDEMPOTENT)
        return request.is_write and not (request.attempts and request.attempts.in_doubt)

    def _stamp_ms(self, request: Request, shard: Shard | None, address: str) -> int:
        """The time of the request's group. After a wrong one, it is that of the node which is asked."""
        if shard is not None and (address == LOCAL or not request.restamps):
            return self._context.stamp_ms(shard)
        return self._remote_stamp_ms(request.entry.group)

    def _flush(self) -> None:
        """Starts the batches of this turn."""
        batches, self._collected, self._open = self._collected, [], {}
        for batch in batches:
            if batch.session == self.session:
                batch.answered_below = next(iter(self._under_way), 0)
            if batch.address != LOCAL:
                self._context.traffic.forwarded += sum([request.rows for request in batch.requests.values()])
                self._links.send(batch)
            elif requests := batch.start():
                self._run(batch, requests)

    def _run(self, batch: RequestBatch, requests: list[Request]) -> None:
        ops = [request.op for request in requests]
        units = self._context.routing.hashed_by(batch.namespace)
        if stopped := admission.stopped(self._context):
            batch.refuse(ops, stopped)
        elif any(request.units != units for request in requests):
            batch.refuse(ops, error(Reason.WRONG_SHARD, "the namespace was created again"))
        else:
            self._executor.run(batch, [request.data for request in requests], ops)

    # ---- answers ----

    def _take_answers_soon(self) -> None:
        """Deferred: the shard is in the middle of its turn."""
        if not self._has_answers:
            self._has_answers = True
            self._context.stages.soon(ANSWER, self._take_answers)

    def _take_answers(self) -> None:
        self._has_answers = False
        for _ in range(TURN_RESPONSES):
            response, answered, size_bytes = self._answers.take()
            if not answered:
                return
            self._answers.hold(size_bytes)
            for answers, (reply, _) in zip(response.answers, answered, strict=True):
                self.on_answers(
                    reply.batch, answers, is_large=size_bytes > limits.UNARY_FREE_BYTES, reply=reply
                )
            self._answers.release()
            if self._answers.is_empty:
                return
        self._take_answers_soon()

    def on_answers(
        self, batch: RequestBatch, answers: pb.Answers, *, is_large: bool, reply: Reply | None = None
    ) -> None:
        """Ends or retries the requests with these results. is_large: the response that has them.

        reply: of this node's executor; None: the batch was forwarded.
        """
        pop, now, slow_s = batch.requests.pop, self._context.now(), self._context.slow.threshold_s
        for result in answers.results:
            request = pop(result.sequence, None)
            if request is None:
                continue
            if now - request.call.waits_since >= slow_s or batch.spans:
                self._note_answer(request, batch, reply, result)
            if request.is_over:
                continue
            if result.HasField("error"):
                self._failed(request, batch, wire.failure(result.error, result.revision))
            elif is_large and (refusal := self._hold(request, batch, result.ByteSize())):
                self._failed(request, batch, refusal)
            else:
                if request.piece is not None and request.tenant.rates.bytes is not None:
                    request.tenant.rates.charge_answer(returned_bytes((result,)), self._context.now())
                self.cancel(request)
                request.done(Answered(answers, result))

    def _hold(self, request: Request, batch: RequestBatch, size_bytes: int) -> HoldfastError | None:
        """Counts a large result until its call ends. One from another node has not waited for memory here."""
        unsent = self._context.unsent
        if size_bytes <= limits.UNARY_FREE_BYTES:
            return None
        if batch.address != LOCAL and not request.is_write and not unsent.has_room:
            return unsent.refusal()
        if not request.asked.is_row:
            holder = object()
            unsent.hold(holder, size_bytes, self._context.now())
            request.call.on_end(lambda: unsent.release(holder))
        return None

    def on_lost(self, batch: RequestBatch, why: str) -> None:
        """Retries the requests of a frame that gets no answer."""
        requests, batch.requests = batch.requests, {}
        for request in requests.values():
            if not request.is_over:
                lost = retry.connection_lost(f"{batch.address}: {why}", batch.is_started, request.is_write)
                self._note_attempt(request, batch, None, lost.reason.name, self._context.now())
                self._failed(request, batch, lost)

    # ---- failures ----

    def _attempts_of(self, request: Request) -> retry.Attempts:
        if request.attempts is None:
            policy = _SESSION_POLICY if request.op.level == Level.SESSION else POLICY
            call = request.call
            request.attempts = retry.Attempts(policy, call.began, call.deadline, request.is_write)
        return request.attempts

    def _failed(self, request: Request, batch: RequestBatch, failure: HoldfastError) -> None:
        """Learns from a failed attempt, then retries the request or ends it."""
        request.batch, attempts = None, self._attempts_of(request)
        if request.asked.is_once:
            attempts.note(failure)
            self._give_up(request)
            return
        if retry.has_wrong_time(failure) and self._may_stamp(request) and request.restamps < RESTAMPS_MAX:
            request.restamps += 1  # not_after came from another clock; the group's is known now
            self._retry(request)
            return
        shard = self._context.routing.group(request.entry.group)
        has_hint = self._choice.learn_from_failure(request, batch.address, failure)
        # A new shard takes the cluster's level with its first entries, and so does each after an upgrade.
        is_early = failure.field == retry.EARLY and self._context.feature_level >= QUEUES_LEVEL
        decision = attempts.failed(
            failure,
            now=self._context.now(),
            jitter=random.random(),
            has_hint=has_hint,
            has_untried=has_hint or bool(self._choice.untried(request, shard)),
            is_changing=is_early or bool(failure.shards) or (shard is not None and shard.moved is not None),
        )
        # A node of release 0.1.0 has forwarded the call. It follows redirects itself, but waits for nothing.
        is_reshape = failure.shards or (failure.reason is Reason.NOT_LEADER and not failure.leader)
        if isinstance(decision, retry.GiveUp) or (request.call.is_forwarded and not (shard and is_reshape)):
            self._give_up(request)
        elif decision.after_ms:
            self._loop.call_later(decision.after_ms / 1000, self._retry, request)
        else:
            self._retry(request)

    def _retry(self, request: Request) -> None:
        if request.is_over or request.call.is_over:
            self.cancel(request)
            return
        try:
            units = self._context.routing.hashed_by(request.asked.namespace)
            if request.units != units and not request.asked.is_once:  # `_run` refuses a part instead
                self._decode(request)
            self._attempt(request)
        except HoldfastError as problem:
            self._attempts_of(request).note(problem.with_traceback(None))
            self._give_up(request)

    def _expire(self, request: Request) -> None:
        batch, call = request.batch, request.call
        is_started = batch is not None and batch.is_started
        if batch is not None and batch.address != LOCAL:
            self._note_attempt(request, batch, None, Reason.DEADLINE.name, self._context.now())
        where = f" from the node at {batch.address}" if batch is not None and batch.address else ""
        message = f"no answer{where} within {call.deadline - call.began:.3g} s"
        outcome = Outcome.UNKNOWN if is_started else Outcome.REFUSED
        self._attempts_of(request).note(error(Reason.DEADLINE, message, outcome=outcome))
        self._give_up(request)

    def _give_up(self, request: Request) -> None:
        failure = self._attempts_of(request).error()
        if request.asked.session.startswith(IDEMPOTENT):
            failure = _under_idempotency_key(failure)
        elif request.asked.session:
            failure = _under_request_id(failure)
        self._note_failure(request, failure)
        self.cancel(request)
        request.attempts = None
        self._count_refusal(request.asked, failure)
        request.done(failure)

    def _call_at(self, when: float, act: Callable[[], None]) -> None:
        self._loop.call_later(when - self._context.now(), act)

    # ---- spans and slow operations ----

    def _start_spans(self, request: Request, batch: RequestBatch) -> None:
        tracer, call = self._context.tracer, request.call
        assert tracer is not None, "it has started the call's spans"
        began = self._context.now() if request.is_retried else call.waits_since
        spans = [tracer.start_attempt(parent, began) for parent in call.spans]
        batch.spans = batch.spans or {}
        batch.spans[request.op.sequence] = [span for span in spans if span is not None]

    def _note_answer(
        self, request: Request, batch: RequestBatch, reply: Reply | None, result: pb.Result
    ) -> None:
        now = self._context.now()
        if not request.is_over:
            reason = wire.failure(result.error).reason.name if result.HasField("error") else ""
            self._note_attempt(request, batch, reply, reason, now)
        elif reply is not None and now >= request.call.deadline:
            # It has expired before its batch. Only this reply shows what it was waiting for.
            self._note_attempt(request, batch, reply, Reason.DEADLINE.name, request.call.deadline)

    def _note_attempt(
        self, request: Request, batch: RequestBatch, reply: Reply | None, reason: str, ended: float
    ) -> None:
        """Ends the spans of an attempt, and lists it if it was slow. A success includes earlier attempts."""
        context, call = self._context, request.call
        began = batch.began if reason and request.is_retried else call.waits_since
        spans = batch.spans.pop(request.op.sequence, []) if batch.spans else []
        if request.asked.is_once and not reason:
            for span in call.spans:  # rows of columns are answered without `Handlers`
                span.ended = ended
        is_listed = context.slow.admits(batch.namespace, began, ended)
        if not (is_listed or spans):
            return
        parts = reply.parts(ended) if reply else [(slow.QUEUE, batch.began), (slow.FORWARD, ended)]
        timed = request.timed(reason, began, slow.within(parts, batch.began, ended))
        if context.tracer is not None:
            for span in spans:
                context.tracer.end(span, timed)
        if is_listed:
            earlier = [(slow.RETRY, batch.began)] if request.is_retried and not reason else []
            nodes = (replica.node for replica in request.entry.replicas)
            asked = next((node for node in nodes if context.address_of(node) == batch.address), 0)
            context.slow.add(timed._replace(parts=earlier + timed.parts, forwarded_to=0 if reply else asked))

    def _note_failure(self, request: Request, failure: HoldfastError) -> None:
        """Lists a slow request that ends after no attempt or several. A single one has been listed."""
        began, now = request.call.waits_since, self._context.now()
        if request.attempt_count == 1 and not request.call.was_tried:
            return
        if self._context.slow.admits(request.asked.namespace, began, now):
            parts = [(slow.RETRY if request.attempt_count else slow.QUEUE, now)]
            self._context.slow.add(request.timed(failure.reason.name, began, parts))


def _left_ms(call: Call, now: float) -> int:
    return max(0, int(1000 * (call.deadline - now)))


def _check_recent(call: Call, now: float) -> None:
    """Refuses a write if the record of an earlier attempt under its idempotency key may have expired."""
    if call.metadata is not None and call.metadata.may_be_old():
        message = "the node was paused and cannot tell how old this request is: repeat it, at any node"
        raise error(Reason.STOPPED, message, retry_after_ms=1000)
    if now > call.deadline:
        raise error(Reason.DEADLINE, "the time of this attempt is over: repeat it")


def _under_idempotency_key(failure: HoldfastError) -> HoldfastError:
    """The caller knows nothing of sequences and not_after."""
    if failure.reason is Reason.SEQUENCE_REUSED:
        message = f"{IDEMPOTENCY_KEY} was used for another write of this key: make a new one for each write"
        return error(failure.reason, message, outcome=failure.outcome, field=IDEMPOTENCY_KEY)
    if retry.has_wrong_time(failure):
        return error(
            Reason.DEADLINE, "the write came too late to its shard: repeat it", outcome=failure.outcome
        )
    return failure


def _under_request_id(failure: HoldfastError) -> HoldfastError:
    """The failure of a write whose identity the caller has chosen. It names the rule that was missed."""
    doubt = "an earlier attempt under this request id may have taken effect"
    outcome: Outcome | None = Outcome.UNKNOWN
    if failure.reason is Reason.TOO_LATE:
        advice = f"{doubt}. not_after_ms is a time in ms since 1970, like header.stamp_ms"
    elif is_below_mark(failure.reason, failure.message):
        advice = f"{doubt}. answered_below must not pass a sequence that you still wait for"
    elif failure.reason is Reason.SEQUENCE_REUSED:
        advice = "repeat a write unchanged, and count one sequence for each write and each row of a PutMany"
        outcome = failure.outcome
    else:
        return failure
    return error(failure.reason, f"{failure.message}; {advice}", outcome=outcome, field=failure.field)
