"""Routes and retries the operations of unary calls and forwarded frames, on this node or on others.

Any node accepts any call, and arrivals.py admits it. For each attempt, replica_choice.py chooses a node, and
the request joins the batch for that node. A batch goes to the executor, or over a link to the executor of
another node. The retry table, which the SDK uses too, decides what follows a failed attempt. A write can be
retried because it has an identity (identities.py).

Invariants:
- A request ends once, by its own deadline. A shorter deadline in its batch does not affect it.
- A write fails as REFUSED only if every attempt was refused. Its bytes do not change after an attempt with an
  unknown outcome, unless it has an idempotency key or is a device call.
- The writes of a run take effect in order (write_run.py). Other requests are unordered.
- No request waits for an unreachable node (reachability.py), even if that node is the leader. If no majority
  of its shard is reachable, a request tries each of the other replicas once, and waits for no election.
- No attempt starts after the caller has gone, and no attempt of a write starts after its deadline.
"""

from __future__ import annotations

import asyncio
import copy
import logging
import random
from collections import defaultdict
from functools import partial
from typing import Final, Never

from holdfast._shared import retry
from holdfast._shared.network.channels import Channels
from holdfast._shared.protocol import wire
from holdfast._shared.text import seconds_text
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Level, Outcome
from holdfast.v1 import cache_pb2 as pb
from msgspec.structs import replace

from holdfast_node import limits
from holdfast_node.cache.encoding.operations import restamped
from holdfast_node.cache.op import INT64_MAX, Op
from holdfast_node.cache.results import OpResult
from holdfast_node.cache.sessions import IDEMPOTENT
from holdfast_node.requests import identities, messages, responses
from holdfast_node.requests.answers import Answers
from holdfast_node.requests.arrivals import Arrivals
from holdfast_node.requests.attempt_times import AttemptTimes
from holdfast_node.requests.batch import Reply
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.executor import Executor
from holdfast_node.requests.omissions import omission_error
from holdfast_node.requests.peer_links import PeerLinks
from holdfast_node.requests.queued import returned_bytes
from holdfast_node.requests.replica_choice import LOCAL, ReplicaChoice
from holdfast_node.requests.request import Done, Request, RequestBatch, RequestSpec, Success
from holdfast_node.requests.responses import VALUE_KINDS
from holdfast_node.requests.stages import ANSWER, COLLECT, START
from holdfast_node.requests.write_run import VERDICTS, WriteRun
from holdfast_node.shard.shard import Shard

log = logging.getLogger(__name__)

POLICY: Final = retry.Policy(waits_out_busy=False, lagging_timeout_ms=0, silence_timeout_ms=2000)
_SESSION_POLICY: Final = retry.Policy(waits_out_busy=False, silence_timeout_ms=2000)
"""The retry policy for SESSION reads, which waits for lagging replicas.

Every replica eventually catches up with a token, whereas a staleness bound may stay out of reach.
"""
RESTAMPS_MAX: Final = 2
TURN_RESPONSES: Final = 8
"""The most responses, of up to 1 MiB each, that one turn handles.

A turn must answer more calls than it reads, or everybody waits behind a flood.
"""
BEHIND_S: Final = 0.01
"""The interval at which writes check, after a pause of the node, whether their connections have been read."""
_READS: Final = frozenset(("get", "scan", "get_many", "take"))


class Gateway:
    """Routes and retries requests. It must be created in the node's event loop."""

    def __init__(self, context: NodeContext, channels: Channels) -> None:
        self.session = identities.OwnSession()
        self.links = PeerLinks(channels, self.session.id, context.now, context.wall_ms())
        self._choice = ReplicaChoice(context, self.links.is_unresponsive)
        self._context = context
        self._loop = asyncio.get_running_loop()
        self._arrivals = Arrivals(context, self._attempt_in_order, self._refuse, self.expire)
        self._executor = Executor(context)
        self._answers: Answers[Never] = Answers(context, self._handle_answers_soon, for_gateway=True)
        self._has_answers = False
        self._times = AttemptTimes(context)
        self._open: dict[tuple[object, ...], RequestBatch] = {}  # the batches that requests can still join
        self._collected: list[RequestBatch] = []

    async def close(self) -> None:
        """Ends the links to other nodes."""
        await self.links.close()

    async def ask(self, spec: RequestSpec, call: Call, key: bytes = b"") -> Success:
        """Runs an operation, with retries, and returns its result.

        Raises a HoldfastError whose outcome covers all attempts.
        """
        future: asyncio.Future[Success | HoldfastError] = self._loop.create_future()
        request = self.submit(
            spec, call, lambda result: None if future.done() else future.set_result(result), key
        )
        try:
            outcome = await future
            if isinstance(outcome, HoldfastError):
                raise outcome
            return outcome
        finally:
            self.cancel(request)
            future = outcome = request = None  # type: ignore[assignment]  # the error refers to this frame

    def submit(self, spec: RequestSpec, call: Call, done: Done, key: bytes = b"") -> Request:
        """Starts an operation, or raises HoldfastError if it is invalid.

        `key` is needed if `spec` comes from `for_gets`. `done` is called once, after this method has
        returned, unless the call ends first.
        """
        request = self._decoded(Request(spec, call, done, key))
        self._arrivals.add(request)
        if request.is_write and not spec.session:
            self.session.keep(request.op.sequence)
        if spec.run is not None:
            spec.run.add(request)
        return request

    def checked(self, spec: RequestSpec, call: Call) -> Op:
        """Decodes and authorizes a write that will be submitted in parts.

        Raises HoldfastError if either fails.
        """
        whole = replace(spec, operation=copy.copy(spec.operation))
        op = self._decoded(Request(whole, call, lambda _: None)).op
        denial = self._context.denial(call.caller, spec.namespace, op)
        if refusal := denial or omission_error(op, self._context.feature_level):
            self._context.count_refusal(spec.namespace, refusal)
            raise refusal
        return op

    def _decoded(self, request: Request) -> Request:
        """Gives a new request its identity, and decodes it. Raises HoldfastError if it is invalid."""
        context, spec = self._context, request.spec
        is_stamped_here = not spec.session or spec.session.startswith(IDEMPOTENT)
        if is_stamped_here and not spec.template and spec.operation.WhichOneof("kind") not in _READS:
            # This is a placeholder until the shard is known. No later value has a longer encoding.
            spec.operation.not_after_ms = INT64_MAX
        sequence = spec.operation.sequence if spec.session else next(self.session.sequences)
        try:
            request.decode(sequence, context.routing.map.hashed_by(spec.namespace))
            if spec.token and request.op.level != Level.SESSION:  # the executor would not look at it
                messages.token_of(spec.token, context.cluster_id, context.incarnation)
        except HoldfastError as refusal:
            if (
                context.authorizer.is_active
            ):  # the refusal could tell a stranger something about the namespace
                request.call.caller.enter(spec.namespace)
            context.count_refusal(spec.namespace, refusal)
            raise
        request.size_bytes = len(request.data or request.key) + len(spec.token)
        return request

    def cancel(self, request: Request) -> None:
        """Ends a request without a response, unless it has already ended. A write may still be applied."""
        if request.is_over:
            return
        request.is_over = True
        request.batch = None
        self._arrivals.release(request)
        if request.is_write:
            if not request.spec.session:
                self.session.release(request.op.sequence)
            if (run := request.spec.run) is not None:
                run.remove(request)
                self._advance_soon(run)

    def stamp_ms(self, group: int) -> int:
        """Returns a group's time, from its local replica or from the responses of other nodes."""
        shard = self._context.routing.group(group)
        return self._remote_stamp_ms(group) if shard is None else self._context.stamp_ms(shard)

    def _remote_stamp_ms(self, group: int) -> int:
        return int(self.links.clocks.stamp_at(group, 1000 * self._context.now()))

    # ---- attempts ----

    def _attempt_in_order(self, requests: list[Request]) -> None:
        """Starts an attempt of each request, except that a write in a run waits for its turn."""
        due = []
        runs: dict[WriteRun[Request, RequestBatch], None] = {}
        for request in requests:
            if (run := request.spec.run) is None:
                due.append(request)
            elif not request.is_over:
                run.mark_due(request)
                runs[run] = None
        if due:
            self._attempt(due)
        for run in runs:
            self._advance(run)

    def _advance_soon(self, run: WriteRun[Request, RequestBatch]) -> None:
        """Schedules attempts for the next writes of one key, if any are ready.

        This is deferred so that all results of the current response count.
        """
        if run.has_next:
            self._context.stages.soon(COLLECT, partial(self._advance, run))

    def _advance(self, run: WriteRun[Request, RequestBatch]) -> None:
        """Starts attempts for the next writes of one key, as far as their order allows."""
        while run.has_next:
            request = run.pop_next()
            if refusal := run.refusal_of(request):
                self._refuse(request, refusal)
            else:
                self._attempt([request])
            if request.batch is not None:
                run.mark_sent(request, request.batch)

    def _attempt(self, requests: list[Request]) -> None:
        """Adds each request of a cohort to the batch for the node that should answer it, or ends it."""
        context, namespace = self._context, requests[0].spec.namespace
        units = context.routing.hashed_by(namespace)
        for request in requests:
            try:
                if request.call.is_over:
                    self.cancel(request)
                elif request.attempts and request.call.is_abandoned:
                    raise error(Reason.DEADLINE, "the caller has gone")
                elif request.units is not units and request.units != units:  # the namespace was created again
                    request.decode(request.op.sequence, units)
            except HoldfastError as exc:
                self._refuse(request, exc)
        requests = self._arrivals.permitted(requests)
        located = context.routing.locate_each(namespace, [request.op for request in requests])
        by_address: defaultdict[str, list[Request]] = defaultdict(list)
        leaders: dict[int | None, str] = {}
        for request, location in zip(requests, located, strict=True):
            try:
                by_address[self._route(request, location, leaders)].append(request)
            except HoldfastError as exc:
                self._refuse(request, exc)
        for address, routed in by_address.items():
            self._join(routed, address)

    def _route(
        self, request: Request, location: Shard | HoldfastError, leaders: dict[int | None, str]
    ) -> str:
        """Returns the address for the request's next attempt, and stamps it if it is a write.

        An error that this raises ends the request.
        """
        context = self._context
        if isinstance(location, Shard):
            shard, request.entry = location, location.entry
        elif location.reason is Reason.WRONG_SHARD and location.shards:
            shard, request.entry = None, location.shards[0]
        else:
            raise location
        if request.moved_to is not None and request.moved_to.group > request.entry.group:
            shard, request.entry = context.routing.group(request.moved_to.group), request.moved_to
        if context.unreachable:
            self._check_reach(request, shard)
        address = self._choice.next_address(request, shard, leaders)
        if (prepare := request.spec.prepare) and prepare(
            bool(request.attempts and request.attempts.in_doubt)
        ):
            request.spec.encoded = request.spec.encoded and request.spec.operation.SerializeToString()
            request.decode(request.op.sequence, request.units)
        if request.is_write and self._may_stamp(request):
            left_ms = request.left_ms(context.now())
            not_after_ms = self._stamp_ms(request, shard, address) + left_ms
            request.data, request.op = restamped(request.spec.operation, request.op, not_after_ms)
            # Check after reading the clock, because a pause can begin at any moment.
            if request.spec.session:
                identities.check_recent(request.call, context.now())
        return address

    def _check_reach(self, request: Request, shard: Shard | None) -> None:
        """Raises NO_QUORUM if the request needs a node that is unreachable."""
        context = self._context
        if (refusal := context.cut_off_refusal(request.entry)) and not self._choice.untried(request, shard):
            raise refusal
        last = request.attempts and request.attempts.last
        if last and last.leader and last.leader in map(context.address_of, context.unreachable):
            message = f"node {context.node} cannot reach the leader at {last.leader}: call another node"
            raise refusal or error(Reason.NO_QUORUM, message)

    def _may_stamp(self, request: Request) -> bool:
        """Returns whether the gateway may change the write's not_after.

        It may if the write has an idempotency key, or if it is in this node's session and no attempt has had
        an unknown outcome.
        """
        if request.spec.session:
            return request.spec.session.startswith(IDEMPOTENT)
        return request.is_write and not (request.attempts and request.attempts.in_doubt)

    def _stamp_ms(self, request: Request, shard: Shard | None, address: str) -> int:
        """Estimates the current time on the clock of the request's Raft group.

        After a wrong stamp, it uses the clock of the node that receives the attempt.
        """
        if shard is not None and (address == LOCAL or not request.restamps):
            return self._context.stamp_ms(shard)
        return self._remote_stamp_ms(request.entry.group)

    # ---- batches ----

    def _join(self, requests: list[Request], address: str) -> None:
        """Adds requests of one cohort to an open batch for this address, or to new ones."""
        first = requests[0]
        key = first.cohort.key, first.left_ms(self._context.now()).bit_length(), address, first.units
        batch = (first.spec.run and first.spec.run.batch) or self._open.get(key)
        may_be_audited = first.is_write and self._context.authorizer.is_active
        for request in requests:
            if request.is_over:  # it was refused, or the end of another one has cancelled it
                continue
            sequence = request.op.sequence
            if (
                batch is None
                or sequence in batch.requests
                or not batch.has_capacity()
                or (may_be_audited and not batch.caller.is_audited_like(request.call.caller, batch.namespace))
            ):
                batch = self._open[key] = self._new_batch(request, address)
            batch.requests[sequence] = request
            batch.size_bytes += len(request.data)
            if request.spec.answered_below:
                batch.answered_below = max(batch.answered_below, request.spec.answered_below)
            request.batch = batch
            request.attempt_count += 1
            if request.call.spans:
                self._times.start_spans(request, batch)

    def _new_batch(self, first: Request, address: str) -> RequestBatch:
        if not self._collected:
            self._context.stages.soon(START, self._flush)
        session = first.spec.session or self.session.id
        batch = RequestBatch(self, address, first, session, self._answers.add, self._context.now())
        self._collected.append(batch)
        return batch

    def _flush(self) -> None:
        """Sends the batches of this pass of the event loop."""
        batches, self._collected, self._open = self._collected, [], {}
        for batch in batches:
            batch.is_open = False
        for batch in batches:
            self._send(batch)

    def _send(self, batch: RequestBatch) -> None:
        context = self._context
        if batch.is_behind():
            context.call_at(context.now() + BEHIND_S, partial(self._send, batch))
            return
        if batch.session == self.session.id:
            batch.answered_below = self.session.answered_below
        if batch.address != LOCAL:
            context.traffic.forwarded += len(batch.requests)
            self.links.send(batch)
        elif requests := batch.start(context.now()):
            self._executor.run(batch, [each.data for each in requests], [each.op for each in requests])

    # ---- answers ----

    def _handle_answers_soon(self) -> None:
        """Schedules `_handle_answers`, which cannot run while the shard is in the middle of its turn."""
        if not self._has_answers:
            self._has_answers = True
            self._context.stages.soon(ANSWER, self._handle_answers)

    def _handle_answers(self) -> None:
        """Ends or retries the requests that this node's executor has replied to."""
        self._has_answers = False
        for _ in range(TURN_RESPONSES):
            response, now = self._answers.next_response(), self._context.now()
            is_large = response.size_bytes > limits.UNARY_FREE_BYTES
            for reply, ops, results, origin in response.chunks:
                for at, result in enumerate(results):
                    op = ops[at]
                    if isinstance(result, OpResult) and not result.error and op.kind in VALUE_KINDS:
                        answer = Success(origin, result)
                    else:
                        answer = Success(
                            origin,
                            pb.Result.FromString(
                                responses.result(op.sequence, op.kind, result, reply.batch.units)
                            ),
                        )
                    self._on_answer(reply.batch, op.sequence, answer, is_large, reply, now)
            self._answers.release()
            if self._answers.is_empty or response.is_empty:
                return
        self._handle_answers_soon()

    def on_answers(self, batch: RequestBatch, answers: pb.Answers, *, is_large: bool) -> None:
        """Ends or retries the requests that another node has answered.

        `is_large` says whether that node's response was large.
        """
        origin, now = responses.origin_of(answers), self._context.now()
        for result in answers.results[:]:  # protobuf's lists are slow to iterate
            self._on_answer(batch, result.sequence, Success(origin, result), is_large, None, now)

    def _on_answer(
        self,
        batch: RequestBatch,
        sequence: int,
        answer: Success,
        is_large: bool,
        reply: Reply | None,
        now: float,
    ) -> None:
        """Ends or retries a request, given the result of its attempt.

        `reply` comes from this node's executor, or is None if the batch was forwarded.
        """
        if (request := batch.requests.pop(sequence, None)) is None:
            return
        result, failure = answer.raw, None
        if not isinstance(result, OpResult) and result.HasField("error"):
            failure = wire.failure(result.error, result.revision)
        slow, began = self._context.slow, request.call.waits_since
        if batch.spans or (now - began >= slow.threshold_s and slow.admits(batch.namespace, began, now)):
            self._times.record_answer(request, batch, reply, failure)
        if request.is_over:
            return
        if (run := request.spec.run) is not None and (failure is None or failure.reason in VERDICTS):
            run.mark_decided(request)
        if failure is not None:
            request.refused_by = answer.origin
            self._failed(request, batch, failure)
        elif is_large and (refusal := self._hold(request, batch, result)):
            self._failed(request, batch, refusal)
        elif run is not None and not run.accept_success(request, result.revision):
            message = (
                "after a lost answer, the writes of this key have taken effect in another order: read the key"
            )
            self._end(request, error(Reason.BUSY, message, outcome=Outcome.UNKNOWN))
        else:
            if (
                request.chunk is not None
                and (tenant := request.cohort.tenant)
                and tenant.rates.bytes is not None
            ):
                tenant.rates.charge_answer(returned_bytes((answer.result,)), now)
            self._end(request, answer)

    def _end(self, request: Request, outcome: Success | HoldfastError) -> None:
        self.cancel(request)
        try:
            request.done(outcome)
        except Exception:  # no timer would end the call, and the others of its batch would lose their answers
            log.exception("request.failed")
            message = "a request failed inside the node; its log has the stack: please report it"
            self._loop.call_soon(request.done, error(Reason.INTERNAL, message, outcome=Outcome.UNKNOWN))

    def _hold(
        self, request: Request, batch: RequestBatch, result: pb.Result | OpResult
    ) -> HoldfastError | None:
        """Counts a large result's memory until its call ends, or returns BUSY if memory is short.

        Only a read from another node can be refused, because it has not waited for memory here.
        """
        unsent = self._context.unsent
        size_bytes = len(result.value or b"") if isinstance(result, OpResult) else result.ByteSize()
        if size_bytes <= limits.UNARY_FREE_BYTES:
            return None
        if batch.address != LOCAL and not request.is_write and not unsent.has_capacity:
            return unsent.refusal()
        if not request.spec.is_item:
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
                self._times.record_attempt(request, batch, None, lost.reason.name, self._context.now())
                self._failed(request, batch, lost)

    # ---- failures ----

    def _attempts_of(self, request: Request) -> retry.Attempts:
        if request.attempts is None:
            policy = _SESSION_POLICY if request.op.level == Level.SESSION else POLICY
            call = request.call
            request.attempts = retry.Attempts(policy, call.began, call.deadline, request.is_write)
        return request.attempts

    def _failed(self, request: Request, batch: RequestBatch, failure: HoldfastError) -> None:
        """Records a failed attempt and any redirect in it, and then retries the request or ends it."""
        request.batch, attempts = None, self._attempts_of(request)
        if (run := request.spec.run) is not None:
            run.mark_failed(request, failure)
            self._advance_soon(run)
        if retry.has_wrong_time(failure) and self._may_stamp(request) and request.restamps < RESTAMPS_MAX:
            request.restamps += 1  # not_after came from another clock; the group's is known now
            self._retry(request)
            return
        shard = self._context.routing.group(request.entry.group)
        has_hint = self._choice.learn_from_failure(request, batch.address, failure)
        # A shard adopts the cluster's level with its first entries, when it is new and after an upgrade.
        is_early = failure.field == retry.EARLY
        decision = attempts.failed(
            failure,
            now=self._context.now(),
            jitter=random.random(),
            has_hint=has_hint,
            has_untried=has_hint or bool(self._choice.untried(request, shard)),
            is_changing=is_early or bool(failure.shards) or (shard is not None and shard.moved is not None),
        )
        if isinstance(decision, retry.GiveUp):
            self._give_up(request)
        elif decision.after_ms:
            self._loop.call_later(decision.after_ms / 1000, self._retry, request)
        else:
            self._retry(request)

    def _retry(self, request: Request) -> None:
        if not request.is_over:
            self._attempt_in_order([request])

    def _refuse(self, request: Request, refusal: HoldfastError) -> None:
        """Fails a request outside an attempt, unless it has already ended."""
        if not request.is_over:
            self._attempts_of(request).record(refusal.with_traceback(None))
            self._give_up(request)

    def expire(self, request: Request) -> None:
        """Ends a request whose deadline has passed."""
        batch, call = request.batch, request.call
        is_started = batch is not None and batch.is_started
        if batch is not None and batch.address != LOCAL:
            self._times.record_attempt(request, batch, None, Reason.DEADLINE.name, self._context.now())
        where = f" from the node at {batch.address}" if batch is not None and batch.address else ""
        message = f"no answer{where} within {seconds_text(call.deadline - call.began)}"
        outcome = Outcome.UNKNOWN if is_started else Outcome.REFUSED
        self._attempts_of(request).record(error(Reason.DEADLINE, message, outcome=outcome))
        self._give_up(request)

    def _give_up(self, request: Request) -> None:
        failure = self._attempts_of(request).error()
        if not request.spec.encoded:
            failure = identities.explained(failure, request.spec.session)
        self._times.record_failure(request, failure)
        request.attempts = None
        self._context.count_refusal(request.spec.namespace, failure)
        self._end(request, failure)
