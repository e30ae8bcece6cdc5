"""Takes the operations of unary calls and forwarded frames through their attempts, here or on other nodes.

Any node accepts any call. For each attempt, replica_choice.py chooses the node, and batches.py carries the
operation there. What follows a failed attempt is decided by the retry table that the SDK uses too. A write
can be retried because it has an identity (identities.py).

Most writes make their first attempt on a short path (rpc/cache/call_writes.py). The gateway adopts those that
do not simply succeed there.

Invariants:
- A request ends once, by its own deadline. A shorter one in its batch does not affect it.
- A write fails as REFUSED only if every attempt was refused. Its bytes do not change after an attempt with an
  unknown outcome, unless it has an idempotency key.
- The writes of a run take effect in their order (write_run.py). Other requests have none.
- No request waits for a node that is unreachable (reachability.py), even if that node leads. Without a
  majority of its shard, it asks each of the other replicas once, and waits for no election.
- A request passes the queue of its tenant once, before its first attempt. So it counts against the rates on
  this node, wherever it is carried out. The later steps of an admitted call are charged without waiting.
- No attempt starts after the caller has gone, and none of a write after its deadline.
"""

from __future__ import annotations

import asyncio
import math
import random
from bisect import bisect_right
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from holdfast._shared import retry
from holdfast._shared.network.channels import Channels
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason, error
from holdfast.shardmap import Shard as MapEntry
from holdfast.types import Level, Outcome
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.encoding.operations import decode_operations, restamped
from holdfast_node.cache.op import INT64_MAX, QUEUE_KINDS, Op
from holdfast_node.cache.sessions import IDEMPOTENT
from holdfast_node.feature_levels import QUEUES_LEVEL
from holdfast_node.requests import admission, identities, messages
from holdfast_node.requests.attempt_times import AttemptTimes
from holdfast_node.requests.batches import Batches
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.executor import Executor, Reply
from holdfast_node.requests.parts import divided
from holdfast_node.requests.queued import returned_bytes
from holdfast_node.requests.replica_choice import LOCAL, ReplicaChoice
from holdfast_node.requests.request import Answered, Asked, Part, QueuedRequest, Request, RequestBatch
from holdfast_node.requests.stages import COLLECT
from holdfast_node.requests.write_run import VERDICTS, WriteRun
from holdfast_node.shard.deadlines import Deadlines
from holdfast_node.shard.shard import Shard

POLICY: Final = retry.Policy(waits_out_busy=False, lagging_patience_ms=0, silence_patience_ms=2000)
_SESSION_POLICY: Final = retry.Policy(waits_out_busy=False, silence_patience_ms=2000)
"""Every replica catches up with a token. A bound may stay out of reach."""
RESTAMPS_MAX: Final = 2
REFUSAL_S: Final = 100e-6
"""About what a refused call costs the node, from its first byte to its status."""
TIMER_S: Final = 0.005
"""Timers are rounded up to this, so the shard's own answer at a deadline comes first."""
_DECIDED: Final = VERDICTS | {0}  # a success has no reason
_READS: Final = frozenset(("get", "scan", "get_many", "take"))


class Gateway:
    """Takes requests through their attempts. Create it in the node's event loop."""

    def __init__(self, context: NodeContext, channels: Channels) -> None:
        self.session = identities.OwnSession()
        self.batches = Batches(context, channels, self.session, self)
        self.choice = ReplicaChoice(context, self.batches.links.is_unresponsive)
        self._context = context
        self._loop = asyncio.get_running_loop()
        self._executor = Executor(context)
        self._times = AttemptTimes(context)
        self._deadlines: Deadlines[Request] = Deadlines(context.now, context.call_at)

    @property
    def delays_large(self) -> bool:
        """See `Answers.delays_large`."""
        return self.batches.answers.delays_large

    async def close(self) -> None:
        """Ends the links to other nodes."""
        await self.batches.links.close()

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
        """Starts a GetMany whose rows are sorted into parts, each within one shard.

        It is decoded, checked and admitted once. Then each part is a request with one attempt, and ends by
        itself. Raises HoldfastError, and then none has started.
        """
        assert asked.is_once, "a further attempt would decode all rows again"
        context, namespace = self._context, asked.namespace
        _, call, done = parts[0]
        whole = self._admitted(asked, call, done)
        self.session.take(len(parts))
        self._executor.check(call.caller, namespace, whole.op)
        tenant, who = whole.tenant, call.caller.batch_key(namespace)
        starts, shards = context.routing.row(namespace)
        ends = [end for end, _, _ in parts]
        made = divided(asked.operation, whole.op, ends) if len(parts) > 1 else ((whole.data, whole.op),)
        for (_, call, done), (data, op) in zip(parts, made, strict=True):
            assert op.many is not None
            request = Request(asked, call, done, self._expire)
            request.data, request.op, request.units, request.tenant = data, op, whole.units, tenant
            request.size_bytes, request.rows = len(data), len(op.many.keys)
            request.is_write = False
            self._begin(request)
            shard = shards[bisect_right(starts, op.many.keys[0]) - 1]
            if tenant.queue.is_needed:
                self._enqueue(request)
            elif shard is None or context.unreachable:
                self._attempt_first(request)
            else:
                request.entry = shard.entry
                self._join(request, self.choice.next_address(request, shard), who)

    def adopt(
        self,
        asked: Asked,
        call: Call,
        done: Callable[[Answered | HoldfastError], None],
        batch: RequestBatch,
        entry: MapEntry,
    ) -> None:
        """Takes over a valid write during its first attempt, as if it had been submitted here.

        asked: with the sequence and not_after of that attempt. entry: of the shard that it is meant for.
        """
        request = Request(asked, call, done, self._expire)
        self._decode(request)
        request.size_bytes = len(request.data)
        request.rows = 1
        request.tenant = self._context.tenants.of(asked.namespace)
        request.entry = entry
        request.batch = batch
        request.attempt_count = 1
        batch.requests[request.op.sequence] = request
        self._begin(request)

    def checked(self, asked: Asked, call: Call) -> Op:
        """Decodes a write that will be submitted in parts, and authorizes it. Raises HoldfastError."""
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
        is_queued = request.tenant.queue.is_needed and not (call.is_forwarded and call.caller.is_node)
        if not is_queued and asked.run is None:
            self._attempt(request)
            self._begin(request)
            return request
        self._executor.check(call.caller, asked.namespace, request.op)
        self._begin(request)
        if asked.run is not None:
            asked.run.add(request)
        if is_queued:
            self._enqueue(request)
        else:
            self._attempt_first(request)
        return request

    def _admitted(
        self, asked: Asked, call: Call, done: Callable[[Answered | HoldfastError], None]
    ) -> Request:
        """The decoded request, if the node has room for it. Raises HoldfastError."""
        context, operation = self._context, asked.operation
        if context.gate.is_active:
            call.caller.enter(asked.namespace)
        if not asked.session:
            operation.sequence = self.session.take()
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
        timeout_ms = int(1000 * (call.deadline - call.began))
        if not call.is_admitted and (refusal := admission.refusal(context, tenant, size, rows, timeout_ms)):
            raise refusal
        return request

    def _begin(self, request: Request) -> None:
        """Counts it as unanswered, until `cancel`."""
        self._context.hold(request.tenant, request.rows, request.size_bytes)
        if request.is_write and not request.asked.session:
            self.session.keep(request.op.sequence)
        request.deadline = (math.floor(request.call.deadline / TIMER_S) + 1.2) * TIMER_S
        self._deadlines.add(request)

    def _enqueue(self, request: Request) -> None:
        work = QueuedRequest(request, self._context.now(), self._attempt_first, self._refuse_later)
        if request.call.is_admitted:
            request.tenant.queue.start_now(work)
        else:
            request.tenant.queue.enter(work, may_go_first=True)

    def _attempt_first(self, request: Request) -> None:
        """The queue may call this during `submit`, which must not end the request."""
        try:
            if request.call.is_over or request.units != self._context.routing.hashed_by(
                request.asked.namespace
            ):
                self._loop.call_soon(self._retry, request)
            else:
                self._attempt_in_order(request)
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
                self.session.release(request.op.sequence)
            if (run := request.asked.run) is not None:
                run.remove(request)
                self._advance_soon(run)

    def stamp_ms(self, group: int) -> int:
        """The time of a group, by its local replica or by the answers of other nodes."""
        shard = self._context.routing.group(group)
        return self._remote_stamp_ms(group) if shard is None else self._context.stamp_ms(shard)

    def _remote_stamp_ms(self, group: int) -> int:
        return int(self.batches.links.clocks.stamp_at(group, 1000 * self._context.now()))

    def _decode(self, request: Request) -> None:
        """Raises HoldfastError."""
        operation = request.asked.operation
        request.units = units = self._context.routing.hashed_by(request.asked.namespace)
        if not request.asked.encoded:
            messages.say_places(operation, units)
        request.data = request.asked.encoded or operation.SerializeToString()
        (op,) = decode_operations((operation,), (request.data,), units)
        if isinstance(op, DecodeError):
            raise messages.refusal_of(op)
        request.op = op
        request.is_write = op.is_write

    # ---- attempts ----

    def _attempt_in_order(self, request: Request) -> None:
        """As `_attempt`, but a write of a run waits for its place."""
        if (run := request.asked.run) is None:
            self._attempt(request)
        else:
            run.mark_due(request)
            self._advance(run)

    def _advance_soon(self, run: WriteRun[Request, RequestBatch]) -> None:
        """Deferred, so that all results of the present response count."""
        if run.has_next:
            self._context.stages.soon(COLLECT, partial(self._advance, run))

    def _advance(self, run: WriteRun[Request, RequestBatch]) -> None:
        """Attempts the writes of a run whose turn has come. It may run during `submit`, so it ends none."""
        while run.has_next:
            request = run.take_next()
            try:
                if refusal := run.refusal_of(request):
                    raise refusal
                self._attempt(request)
            except HoldfastError as problem:
                self._attempts_of(request).note(problem.with_traceback(None))
                self._loop.call_soon(self._end_refused, request)
            else:
                assert request.batch is not None, "it has joined one"
                run.mark_sent(request, request.batch)

    def _attempt(self, request: Request) -> None:
        """Adds the request to the batch for the node that should answer it. Raises the final error."""
        context, caller = self._context, request.call.caller
        asked = request.asked
        if request.call.is_abandoned:
            raise error(Reason.DEADLINE, "the caller has gone")
        self._executor.check(caller, asked.namespace, request.op)
        shard = self._locate(request)
        if context.unreachable:
            self._check_reach(request, shard)
        address = self.choice.next_address(request, shard)
        if self._may_stamp(request):
            left_ms = request.left_ms(context.now())
            not_after_ms = self._stamp_ms(request, shard, address) + left_ms
            request.data, request.op = restamped(asked.operation, request.op, not_after_ms)
            if asked.session:  # after the clock was read: a pause can begin at any moment
                identities.check_recent(request.call, context.now())
        self._join(request, address, caller.batch_key(asked.namespace))

    def _join(self, request: Request, address: str, who: tuple[str, str, str]) -> None:
        request.batch = batch = self.batches.join(request, address, who)
        request.attempt_count += 1
        if request.call.spans:
            self._times.start_spans(request, batch)

    def _check_reach(self, request: Request, shard: Shard | None) -> None:
        """Raises NO_QUORUM if the request needs a node that is unreachable."""
        context = self._context
        if (refusal := context.cut_off_refusal(request.entry)) and not self.choice.untried(request, shard):
            raise refusal
        last = request.attempts and request.attempts.last
        if last and last.leader and last.leader in map(context.address_of, context.unreachable):
            message = f"node {context.node} cannot reach the leader at {last.leader}: call another node"
            raise refusal or error(Reason.NO_QUORUM, message)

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

    # ---- answers ----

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
                self._times.note_answer(request, batch, reply, result)
            if request.is_over:
                continue
            if (run := request.asked.run) is not None and result.error.reason in _DECIDED:
                run.mark_decided(request)
            if result.HasField("error"):
                request.refused_in = answers
                self._failed(request, batch, wire.failure(result.error, result.revision))
            elif is_large and (refusal := self._hold(request, batch, result.ByteSize())):
                self._failed(request, batch, refusal)
            elif run is not None and not run.accept_success(request, result.revision):
                self._end_out_of_order(request)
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
                self._times.note_attempt(request, batch, None, lost.reason.name, self._context.now())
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
        if (run := request.asked.run) is not None:
            run.mark_failed(request, failure)
            self._advance_soon(run)
        if request.asked.is_once:
            attempts.note(failure)
            self._give_up(request)
            return
        if retry.has_wrong_time(failure) and self._may_stamp(request) and request.restamps < RESTAMPS_MAX:
            request.restamps += 1  # not_after came from another clock; the group's is known now
            self._retry(request)
            return
        shard = self._context.routing.group(request.entry.group)
        has_hint = self.choice.learn_from_failure(request, batch.address, failure)
        # A new shard takes the cluster's level with its first entries, and so does each after an upgrade.
        is_early = failure.field == retry.EARLY and self._context.feature_level >= QUEUES_LEVEL
        decision = attempts.failed(
            failure,
            now=self._context.now(),
            jitter=random.random(),
            has_hint=has_hint,
            has_untried=has_hint or bool(self.choice.untried(request, shard)),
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
            self._attempt_in_order(request)
        except HoldfastError as problem:
            self._attempts_of(request).note(problem.with_traceback(None))
            self._give_up(request)

    def _end_out_of_order(self, request: Request) -> None:
        self.cancel(request)
        message = (
            "after a lost answer, the writes of this key have taken effect in another order: read the key"
        )
        request.done(error(Reason.BUSY, message, outcome=Outcome.UNKNOWN))

    def _expire(self, request: Request) -> None:
        batch, call = request.batch, request.call
        is_started = batch is not None and batch.is_started
        if batch is not None and batch.address != LOCAL:
            self._times.note_attempt(request, batch, None, Reason.DEADLINE.name, self._context.now())
        where = f" from the node at {batch.address}" if batch is not None and batch.address else ""
        message = f"no answer{where} within {call.deadline - call.began:.3g} s"
        outcome = Outcome.UNKNOWN if is_started else Outcome.REFUSED
        self._attempts_of(request).note(error(Reason.DEADLINE, message, outcome=outcome))
        self._give_up(request)

    def _give_up(self, request: Request) -> None:
        failure = self._attempts_of(request).error()
        if not request.asked.encoded:
            failure = identities.explained(failure, request.asked.session)
        self._times.note_failure(request, failure)
        self.cancel(request)
        request.attempts = None
        self._count_refusal(request.asked, failure)
        request.done(failure)
