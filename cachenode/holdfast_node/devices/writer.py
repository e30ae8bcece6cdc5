"""Carries out the writes of devices at the leaders of their shards, however they have arrived.

A call waits for the earlier calls of its device. Then `decide` computes a draft from the leader's copy, and:
- a draft with a write is stored by a conditional write, whose success proves that the copy was current;
- any other draft, and an error, wait for a read round that proves the same;
- a call that lacks an input, or needs a turn for a long computation, waits for that.
If the key or the groups have changed meanwhile, the call is computed again. So is a call whose write a
full shard has refused: first with its claim on the reserve, and then without what it can do without.

A sync without a report has its read round first, and is computed only if it is not idle (idle_syncs.py).

Invariants:
- Every call is in exactly one reply, by its batch's deadline.
- The calls of a device take effect in the order of their arrival. None overtakes a call of its batch that has
  failed and may be retried.
- A call that has waited does not write after its caller has gone, or has lost the permission.
- One pass of the event loop does a bounded amount of work, and the batches take turns.

See docs/internals/devices.md#the-writer.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, Protocol, cast

from holdfast._shared import retry
from holdfast._shared.device_rules import DeviceRules
from holdfast._shared.documents import growth
from holdfast._shared.documents.inputs import Inputs, Lacking
from holdfast._shared.documents.methods import WRITE_OF
from holdfast._shared.documents.store import Found
from holdfast._shared.documents.writing import Attempt, Draft, Write, decide
from holdfast._shared.protocol import wire
from holdfast._shared.varints import varint
from holdfast.errors import HoldfastError, Reason, error
from holdfast.token import Token
from holdfast.types import Level, Outcome
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.op import DEVICE_METHODS, GET, DeviceCall, Op
from holdfast_node.cache.operations import get_result
from holdfast_node.cache.results import OpResult
from holdfast_node.cache.runs import untimely
from holdfast_node.devices import operations, redaction, rules
from holdfast_node.devices.idle_syncs import IdleSyncs
from holdfast_node.devices.store import LARGE_BYTES, ClusterStore, age_of
from holdfast_node.requests import admission, messages
from holdfast_node.requests.batch import Batch, Reply, Settled
from holdfast_node.requests.call import Call, too_old
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.executor import Executor
from holdfast_node.requests.responses import RESULT_TAGS
from holdfast_node.requests.stages import COLLECT
from holdfast_node.shard.deadlines import Deadlines
from holdfast_node.shard.errors import deadline_passed
from holdfast_node.shard.origin import Origin
from holdfast_node.shard.reads import PrecedingWrites, Read
from holdfast_node.shard.shard import Shard
from holdfast_node.shard.writes import OUTDATED_GROUPS

PASS_CALLS_MAX: Final = 64
"""The most calls that are computed in one pass of the event loop. More would delay the heartbeats.

A call counts once more for each LARGE_BYTES of its request and its document.
"""
_WITH_TOKEN: Final = frozenset(
    each.name
    for each in pb.Operation.DESCRIPTOR.fields
    if each.message_type and "with_token" in each.message_type.fields_by_name
)
_LINEARIZABLE: Final = int(Level.LINEARIZABLE)
_NO_CLAIM: Final = pb.CompareAndSet.RESERVE_UNSPECIFIED
_MOVED: Final = error(Reason.BUSY, "the shard has moved while the call waited: retry it", retry_after_ms=10)
_NO_GROUPS_YET: Final = error(
    Reason.BUSY, "the shard waits for the groups of its namespace", field=retry.EARLY, retry_after_ms=20
)
_PERMISSIONS_CHANGED: Final = error(
    Reason.STOPPED, "the permissions have changed while the call waited: retry it"
)


class Namespaces(Protocol):
    """The part of the Devices service that the writer uses."""

    def check_namespace(self, namespace: str) -> None: ...
    def store(self, namespace: str, call: Call) -> ClusterStore: ...


class _Basis(NamedTuple):
    """All that a draft depends on at its shard. `earlier` is the session's record of an earlier attempt."""

    found: Found
    kept_version: int
    earlier: OpResult | None
    rules: DeviceRules
    groups_revision: int


class _Call:
    """A device call at its leader.

    Attributes:
        basis: What the draft was computed from.
        check: What tells a retry from another call with the same sequence.
        draft: The latest draft, or the error in its place.
        age_ms: What a read round has said of the data's age, or None as long as nothing proves it current.
        is_at_shard: Whether the shard has its write or its read, and so answers by the deadline.
        needs_reserve: Whether the shard has been too full for a draft that has a claim on the reserve.
    """

    write: Write | None = None
    basis: _Basis | None = None
    draft: Draft | HoldfastError
    age_ms: int | None = None
    may_write = True
    has_waited = has_turn = is_at_shard = needs_reserve = False

    def __init__(self, part: _Part, op: Op, line: _Line) -> None:
        self.part = part
        self.op = op
        self.line = line
        self.given = cast("DeviceCall", op.feature)
        self.check = 0
        if op.not_after:
            self.check = operations.check_of(self.given.field, self.given.request)

    @property
    def may_read(self) -> bool:
        """Whether the outcome may show the document. The service that has cleared a caller decides itself."""
        batch = self.part.batch
        if batch.caller.is_cleared:
            return True
        return batch.caller.may_read(batch.namespace, self.given.request.device.encode())

    @property
    def may_be_idle(self) -> bool:
        """Whether it is a sync without a report that has not been computed."""
        return self.basis is None and self.given.may_be_idle

    def claim(self) -> pb.CompareAndSet.Reserve.ValueType:
        """Returns the latest draft's claim on the reserve, or 0 if it has none that the shard allows."""
        if self.write is None or not isinstance(self.draft, Draft):
            return _NO_CLAIM
        claim = growth.claim_of(self.write, self.draft)
        if self.part.shard.allows_reserve(claim):
            return claim
        return _NO_CLAIM

    def shown(self, response: Any) -> Any:
        """Returns a response, without what its caller may not see."""
        if not self.may_read:
            redaction.redact_response(self.given.request, response)
        return response


class _Line:
    """The unfinished calls of one device, in order.

    Attributes:
        failures: For a batch whose call may be retried, the error that its later calls get.
    """

    __slots__ = ("calls", "failures")

    def __init__(self) -> None:
        self.calls: dict[_Call, None] = {}
        self.failures: dict[Batch, HoldfastError] = {}

    def add_failure(self, batch: Batch, failure: HoldfastError, now: float) -> None:
        """It also forgets batches whose deadline has passed, because a busy device's line never ends."""
        while self.failures:
            oldest = next(iter(self.failures))
            if oldest.deadline > now:
                break
            del self.failures[oldest]
        self.failures[batch] = failure


class _Part:
    """The device calls of one batch at one shard. It implements `PrecedingWrites`.

    Attributes:
        calls: Those that have no outcome yet.
        due: Those that can be computed now.
        ended: The outcomes that have not been passed to the batch yet.
        time_ms: The shard's time when its calls were last computed.
        takes_contacts: Whether the shard did so then.
    """

    time_ms = 0
    takes_contacts = False

    def __init__(self, writer: DeviceWriter, batch: Batch, shard: Shard, inputs: Inputs) -> None:
        self.writer = writer
        self.batch = batch
        self.shard = shard
        self.inputs = inputs
        self.store = cast("ClusterStore", inputs.store)
        self.deadline = batch.deadline
        self.calls: dict[_Call, None] = {}
        self.due: deque[_Call] = deque()
        self.ended: list[tuple[Op, OpResult | HoldfastError]] = []
        self.waiting_reads: list[Callable[[], None]] = []

    def read_rules(self) -> None:
        self.rules = rules.with_keys(self.shard.state.policy.device_rules, self.shard, self.batch.units)
        self.groups = self.shard.groups

    @property
    def settled(self) -> bool:
        return not self.calls

    def when_settled(self, act: Callable[[], None]) -> None:
        if self.calls:
            self.waiting_reads.append(act)
        else:
            act()

    def late(self) -> None:
        self.writer.expire(self)


class DeviceWriter:
    """The writer of all documents whose shards this node leads.

    Attributes:
        write_of: For each type of request, the function that makes its `Write`. Features may add to it.
    """

    def __init__(self, context: NodeContext, namespaces: Namespaces) -> None:
        self.write_of = dict(WRITE_OF)
        self._context = context
        self._namespaces = namespaces
        self._executor = Executor(context)
        self._lines: dict[tuple[str, bytes], _Line] = {}
        self._due: dict[_Part, None] = {}
        self._deadlines: Deadlines[_Part] = Deadlines(context.now, context.call_at)
        self._calls_left = PASS_CALLS_MAX
        self._is_pass_planned = False

    def start(self, batch: Batch, calls: dict[Shard, list[Op]]) -> dict[Shard, PrecedingWrites]:
        """Starts the device calls of a batch, whose permissions have been checked."""
        whole = Call(batch.caller, batch.began)
        whole.deadline = batch.deadline
        whole.is_admitted = True
        inputs = Inputs(self._namespaces.store(batch.namespace, whole))
        parts: dict[Shard, PrecedingWrites] = {}
        for shard, ops in calls.items():
            part = parts[shard] = _Part(self, batch, shard, inputs)
            self._deadlines.add(part)
            for op in ops:
                name = batch.namespace, op.key
                line = self._lines.get(name) or self._lines.setdefault(name, _Line())
                call = _Call(part, op, line)
                if not line.calls:
                    part.due.append(call)
                    self._due[part] = None
                line.calls[call] = part.calls[call] = None
        self._work()
        for part in self._due.keys() & parts.values():
            for call in part.due:
                call.has_waited = True
        return parts

    # ---- computing ----

    def _compute_soon(self, call: _Call) -> None:
        """It cannot be computed at once, because its shard may be in the middle of a turn."""
        call.has_waited = True
        call.part.due.append(call)
        self._due[call.part] = None
        self._plan_pass()

    def _plan_pass(self) -> None:
        if not self._is_pass_planned:
            self._is_pass_planned = True
            self._context.stages.soon(COLLECT, self._begin_pass)

    def _begin_pass(self) -> None:
        self._calls_left = PASS_CALLS_MAX
        self._is_pass_planned = False
        self._work()

    def _work(self) -> None:
        while self._due and self._calls_left > 0:
            part = next(iter(self._due))
            del self._due[part]
            self._advance(part)
            if part.due:
                self._due[part] = None
            self._plan_pass()

    def _take_due(self, part: _Part) -> Iterator[_Call]:
        """Yields the calls that are due now, for as long as the pass has time left."""
        for _ in range(len(part.due)):
            if self._calls_left <= 0:
                return
            self._calls_left -= 1
            call = part.due.popleft()
            if call in part.calls:
                yield call

    def _advance(self, part: _Part) -> None:
        """Computes calls, and starts the write, the read or the wait that each one needs."""
        refusal = self._refusal(part)
        now_ms = self._context.stamp_ms(part.shard)
        is_mirror = part.shard.state.policy.mirror.role and part.shard.state.refuses_writes_at(now_ms)
        # A leader that has just won may not have applied the latest rules, which no condition would notice.
        reads_first = is_mirror or not part.shard.group.is_leader
        part.read_rules()
        part.time_ms = part.shard.time_ms()
        part.takes_contacts = part.shard.contacts.is_open()
        reads: list[_Call] = []
        writes: dict[bytes, list[tuple[_Call, bytes, Op]]] = {}  # by session
        waiting: dict[Hashable, list[_Call]] = {}  # by the input that they lack
        for call in self._take_due(part):
            try:
                failure = call.line.failures.get(part.batch) or refusal or self._refusal_of(call)
                if failure:
                    self._end(call, failure)
                elif call.age_ms is None and call.may_be_idle:
                    self._check(call)
                    reads.append(call)
                else:
                    must_read = reads_first and call.age_ms is None
                    write = None if must_read else self._compute(call, now_ms)
                    if write:
                        writes.setdefault(self._session_of(call), []).append((call, *write))
                    elif call.age_ms is None:
                        reads.append(call)
                    else:
                        self._answer(call)
            except Lacking as lacking:
                self._wait(call, lacking, waiting.setdefault(lacking.name, []))
            except HoldfastError as exc:
                self._end(call, exc.with_traceback(None))
            except Exception:  # noqa: BLE001 - anyone who may write the key can forge a document
                self._end(call, operations.defect(call.given.field))
        self._reply(part, None)
        for session, of_session in writes.items():
            self._run(part, session, *zip(*of_session, strict=True))
        self._read(part, reads)

    def _refusal(self, part: _Part) -> HoldfastError | None:
        """Returns why none of a part's calls may be computed now, if there is a reason."""
        try:
            self._namespaces.check_namespace(part.batch.namespace)
        except HoldfastError as refusal:
            return refusal.with_traceback(None)
        shard = part.shard
        # A full shard may be unable to log its first groups, and must still answer syncs.
        awaits_groups = shard.lacks_groups and not shard.refusal_of_growth()
        refusal_of_writes = shard.refusal_of_writes()
        if refusal_of_writes:
            return refusal_of_writes
        if awaits_groups:
            return _NO_GROUPS_YET
        return None

    def _refusal_of(self, call: _Call) -> HoldfastError | None:
        context = self._context
        batch = call.part.batch
        op = call.op
        if op.not_after and op.not_after < call.part.time_ms:
            return messages.error_of(untimely(op, call.part.time_ms))  # its record may be gone
        has_large_answer = op.return_previous or len(call.given.data) > limits.KIB
        if has_large_answer and not operations.is_from_gateway(batch) and not context.unsent.has_room_aside:
            message = "the node holds too many results for clients that do not read them"
            return error(Reason.BUSY, message, retry_after_ms=admission.retry_after_ms(context))
        if not call.has_waited:
            return None
        return self._refusal_after_wait(call)

    def _refusal_after_wait(self, call: _Call) -> HoldfastError | None:
        context = self._context
        batch = call.part.batch
        op = call.op
        if context.now() >= batch.deadline:
            return deadline_passed("the device's document was free")
        if batch.is_given_up(op.sequence):
            return too_old()
        if context.authorizer.is_active and batch.access_table is not context.authorizer.table:
            # A cleared batch has many callers. The gateway's next attempt checks each of them.
            is_cleared = batch.caller.is_cleared
            if is_cleared:
                return _PERMISSIONS_CHANGED
            return context.denial(batch.caller, batch.namespace, op)
        return None

    def _compute(self, call: _Call, now_ms: int) -> tuple[bytes, Op] | None:
        """Sets the call's draft. Returns its write, encoded and decoded, or None if it has none."""
        part = call.part
        batch = part.batch
        given = call.given
        found, kept_version, earlier, part.inputs.rules, groups_revision = call.basis = self._find(call)
        part.inputs.groups = part.groups
        part.inputs.has_turn = call.has_turn
        call.has_turn = False
        self._calls_left -= (len(given.data) + len(found.value)) // LARGE_BYTES
        if part.inputs.has_turn:  # it may take as long as a whole pass
            self._calls_left = 0
        if call.write is None:
            self._check(call)
            call.write = self.write_of[type(given.request)](given.request)
        now = self._context.now()
        may_write = call.may_write and not found.age_ms
        elapsed_ms = int(1000 * (now - batch.began))
        in_session = bool(self._session_of(call))
        attempt = Attempt(
            part.inputs,
            now_ms,
            may_write,
            elapsed_ms,
            in_session,
            None,
            None,
            kept_version,
            part.takes_contacts,
        )
        if earlier is not None:
            answer = None
            if earlier.value:
                answer = getattr(pb.Result.FromString(earlier.value), given.field)
            # With a consumer, the delete of a missing key has a revision too.
            has_found_nothing = given.field == "delete_device" and not earlier.deleted
            recorded = 0 if has_found_nothing else earlier.revision
            attempt = attempt._replace(recorded=recorded, answer=answer)
        try:
            draft = call.draft = decide(call.write, found, attempt)
        except HoldfastError as exc:
            failure = exc.with_traceback(None)
            if call.may_read:
                call.draft = failure
            else:
                call.draft = redaction.redacted_error(given.request, failure)
            return None
        if draft.change is None:
            contact_ms = draft.document.contact_ms
            if contact_ms:
                part.shard.contacts.add(call.op.key, contact_ms)
            return None
        answer = b""
        if in_session:
            answer = _result_of(given.field, call.shown(call.write.answer(draft)).SerializeToString())
        not_after = call.op.not_after or now_ms + max(1, int(1000 * (batch.deadline - now)))
        reserve = call.claim() if call.needs_reserve else _NO_CLAIM
        return operations.write_of_draft(
            draft, call.op, not_after, call.check, answer, batch.units, groups_revision, reserve
        )

    def _check(self, call: _Call) -> None:
        given = call.given
        operations.check(given.field, given.request, call.part.batch, is_recorded=bool(call.op.not_after))

    def _session_of(self, call: _Call) -> bytes:
        """Returns the session that records the call's write, or b'' if none does."""
        if call.op.not_after and call.write and call.write.counts_once:
            return call.part.batch.session
        return b""

    def _find(self, call: _Call) -> _Basis:
        """Returns what the shard has for the device now."""
        state = call.part.shard.state
        op = call.op
        stored = get_result(state.pages.get_with_contact(op.key), state.stamp_ms, state.stamp_ms)
        is_deleted = False
        kept_version = 0
        if stored.value is None:
            is_deleted = state.tombstone(op.key).is_deleted
            kept_version = state.last_version(op.key)
        found = Found(stored.value or b"", stored.revision, is_deleted, call.age_ms or 0)
        if op.not_after:
            earlier = state.sessions.result_of(call.part.batch.session, op, call.check, state.stamp_ms)
        else:
            earlier = None
        if earlier is not None and earlier.error:
            raise messages.error_of(earlier)
        return _Basis(found, kept_version, earlier, call.part.rules, call.part.groups.revision)

    def _is_current(self, call: _Call) -> bool:
        """Returns whether the shard still has what the call's draft was computed from."""
        call.part.read_rules()
        return call.basis == self._find(call)

    def _wait(self, call: _Call, lacking: Lacking, waiting: list[_Call]) -> None:
        """Adds a call to those that lack the same input. The first one has it fetched."""
        if not waiting:
            call.part.store.in_task(lacking.wait(), partial(self._resume, waiting, lacking.is_turn))
        waiting.append(call)

    def _resume(self, calls: list[_Call], has_turn: bool, outcome: object) -> None:
        """Continues the calls of a part that have waited for one input, or a call that has its turn."""
        part = calls[0].part
        for call in filter(part.calls.__contains__, calls):
            if isinstance(outcome, HoldfastError):
                self._end(call, outcome.under(Outcome.REFUSED))
            else:
                call.has_turn = has_turn
                self._compute_soon(call)
        self._reply(part, None)

    # ---- at the shard ----

    def _run(
        self, part: _Part, session: bytes, calls: Sequence[_Call], data: Sequence[bytes], ops: Sequence[Op]
    ) -> None:
        """Runs the writes, or the reads, of some calls as operations on their keys."""
        given = part.batch
        by_key = {call.op.key: call for call in calls}
        for call in calls:
            call.is_at_shard = True
        batch = Batch(
            part.store.caller, given.namespace, session, partial(self._handle_reply, part, by_key),
            began=given.began, deadline=given.deadline, answered_below=given.answered_below if session else 0,
        )  # fmt: skip
        batch.units = given.units
        self._executor.run(batch, data, ops)

    def _read(self, part: _Part, calls: list[_Call]) -> None:
        if calls:
            gets = [Op(call.op.sequence, GET, call.op.key, level=_LINEARIZABLE) for call in calls]
            self._run(part, b"", calls, [b""] * len(calls), gets)

    def _handle_reply(self, part: _Part, by_key: dict[bytes, _Call], reply: Reply) -> None:
        outcome: Any = reply.outcome
        if isinstance(reply, Read) and outcome is None:
            outcome = reply.shard.reads.read_values(reply, sys.maxsize)
        idle_syncs = IdleSyncs(part.store.home, self._context.now() - part.batch.began)
        for at, op in enumerate(reply.ops):
            call = by_key[op.key]
            call.is_at_shard = False
            try:
                if isinstance(outcome, HoldfastError):
                    self._handle_failure(call, outcome.under(Outcome.REFUSED) if op.level else outcome)
                elif op.level:
                    self._handle_round(call, outcome[1][at], outcome[2], idle_syncs)
                elif isinstance(result := outcome[at], HoldfastError):
                    self._handle_failure(call, result)
                elif result.error:
                    self._handle_failure(call, messages.error_of(result))
                elif result.value is not None:  # an earlier attempt was applied first
                    call.age_ms = 0
                    self._compute_soon(call)
                else:
                    self._answer(call, result.revision, len(op.value))
            except HoldfastError as exc:
                self._end(call, exc.with_traceback(None))
            except Exception:  # noqa: BLE001 - the other calls must get their answers
                self._end(call, operations.defect(call.given.field))
        self._reply(part, reply)

    def _handle_round(self, call: _Call, result: OpResult, origin: Origin, idle_syncs: IdleSyncs) -> None:
        """Answers an idle sync, or a call whose draft the read round has confirmed. Any other is computed."""
        given = call.given
        call.age_ms = age_of(origin)
        response = None
        if call.may_be_idle and not call.age_ms:
            response = idle_syncs.response(call.op, given.request, result, origin.stamp_ms, call.part.shard)
        if response is not None:
            self._end(call, OpResult(0, 0, _result_of(given.field, response)))
        elif call.basis is not None and self._is_current(call):
            self._answer(call)
        else:
            self._compute_soon(call)

    def _handle_failure(self, call: _Call, failure: HoldfastError) -> None:
        has_met_earlier_attempt = failure.reason is Reason.SEQUENCE_REUSED and not self._is_current(call)
        if (failure.reason, failure.field) == (OUTDATED_GROUPS.reason, OUTDATED_GROUPS.field):
            self._compute_soon(call)  # it was not logged, so nothing has proved the copy current
        elif failure.reason is Reason.CONDITION_FAILED or has_met_earlier_attempt:
            call.age_ms = 0
            self._compute_soon(call)
        elif call.basis and _is_full(failure) and not call.needs_reserve and call.claim():
            call.needs_reserve = True
            call.age_ms = None
            self._compute_soon(call)
        elif call.basis and isinstance(call.draft, Draft) and call.draft.can_do_without(failure):
            call.may_write = False
            call.age_ms = None
            self._compute_soon(call)
        else:
            self._end(call, failure)

    # ---- ends ----

    def _answer(self, call: _Call, revision: int = 0, stored_bytes: int = 0) -> None:
        """Ends a call with the response to its draft. `revision` is that of its write, if it had one."""
        part = call.part
        draft = call.draft
        write = call.write
        field = call.given.field
        assert write is not None, "it was computed"
        if isinstance(draft, HoldfastError):
            raise draft
        if revision:
            draft.document.key_revision = revision
        response = call.shown(write.response(draft))
        context = self._context
        shard = part.shard
        if call.age_ms:
            operations.add_age(
                response, call.age_ms, shard.state.policy.mirror, needs_primary=write.needs_primary
            )
        if field in _WITH_TOKEN and write.request.with_token:
            entries = [shard.token_entry(shard.group.applied_index)]
            response.token = wire.token_bytes(Token(context.cluster_id, entries, context.incarnation))
        result = _result_of(field, response.SerializeToString())
        if stored_bytes and context.tenants.of(part.batch.namespace).rates.bytes is not None:
            # The node that the client has called charges for them.
            result += pb.Result(number=stored_bytes).SerializeToString()
        self._end(call, OpResult(0, revision, result))

    def _end(self, call: _Call, outcome: OpResult | HoldfastError) -> None:
        """Records a call's outcome for `_reply`, and lets the next call of its device begin."""
        part = call.part
        line = call.line
        was_first = next(iter(line.calls)) is call
        del part.calls[call], line.calls[call]
        if isinstance(outcome, HoldfastError):
            outcome = operations.as_given(outcome, call.given.field)
            if retry.is_redirect(outcome.reason) and not (
                call.op.not_after or operations.is_from_gateway(part.batch)
            ):
                outcome = _MOVED.under(outcome.outcome)  # its client expects any node to serve it
            if retry.is_transient(outcome.reason):
                line.add_failure(part.batch, outcome.under(Outcome.REFUSED), self._context.now())
        part.ended.append((call.op, outcome))
        if not line.calls:
            del self._lines[part.batch.namespace, call.op.key]
        elif was_first:
            self._compute_soon(next(iter(line.calls)))
        if not operations.is_from_gateway(part.batch):
            method = DEVICE_METHODS.get(call.given.field)
            if method:
                self._context.traffic.called(f"Devices/{method}", self._context.now() - part.batch.began)

    def _reply(self, part: _Part, cause: Reply | None) -> None:
        """Passes the new outcomes to their batch. `cause` is the reply to their write or read, if any."""
        if not part.ended:
            return
        ops, outcomes = zip(*part.ended, strict=True)
        part.ended = []
        unsent_bytes = sum([len(each.value or b"") for each in outcomes if type(each) is OpResult])
        self._context.unsent.set_aside += unsent_bytes
        index = part.shard.group.applied_index
        times = cause.times if isinstance(cause, Settled) else None
        reply = Settled(
            part.batch, part.shard, ops, list(outcomes), times, index, unsent_bytes, is_read=not times
        )
        if isinstance(cause, Read):
            reply.barrier = cause.started_at, cause.settled_at or self._context.now()
        part.batch.reply(reply)
        if not part.calls:
            self._deadlines.discard(part)
            while part.waiting_reads:
                part.waiting_reads.pop(0)()

    def expire(self, part: _Part) -> None:
        """Ends the calls that are still waiting here at their deadline."""
        for call in [call for call in part.calls if not call.is_at_shard]:
            self._end(call, deadline_passed("the device's document was free"))
        self._reply(part, None)


def _is_full(failure: HoldfastError) -> bool:
    """Returns whether the shard itself is full. The reserve does not help if a consumer's queue is."""
    return failure.reason is Reason.OUT_OF_SPACE and failure.field != "consumer"


def _result_of(field: str, response: bytes) -> bytes:
    """Encodes a Result that has only this field. Joining bytes saves a copy of the response."""
    return b"".join((RESULT_TAGS[field], varint(len(response)), response))
