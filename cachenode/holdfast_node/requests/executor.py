"""Runs a batch of operations on this node: permissions, routing, memory, shard, reply.

This is the general path, for whatever the short paths (shard/gets.py, short_puts.py) do not serve.
The operations are grouped by shard into one write and one read for each level. So all work except decoding
and encoding is done once for each batch (docs/decisions/0005-raw-frames.md).

Invariants:
- Every operation is in exactly one reply, by the batch's deadline.
- Permissions are checked before anything is looked up, so a refusal is the same whether or not the key
  exists.
- A read sees the writes on its key that precede it in its batch: it starts after they are applied.

Callbacks on the node's loop thread, no asyncio. answers.py encodes the replies.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, MutableSequence, Sequence
from typing import Any

from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.token import Token
from holdfast.types import Level
from holdfast.v1 import cache_pb2 as pb
from holdfast_raft.consensus.proposals import EntryTimes

from holdfast_node import limits
from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.estimates import answers_values, too_large
from holdfast_node.cache.op import (
    DELETE,
    GET,
    GET_MANY,
    KEY_AT,
    LEVEL_AT,
    MIRROR_STEP,
    PAGED_KINDS,
    PUT_MANY,
    QUEUE_KINDS,
    RANGE_AT,
    Op,
    row_count,
)
from holdfast_node.cache.results import OpResult
from holdfast_node.requests import admission, messages
from holdfast_node.requests.caller import Caller
from holdfast_node.requests.context import NodeContext
from holdfast_node.shard.reads import Read
from holdfast_node.shard.shard import Shard
from holdfast_node.shard.writes import Outcomes, Write, WriteDone
from holdfast_node.tracing import slow
from holdfast_node.tracing.spans import Span

_LEVELS = (None, *Level)
_SESSION = int(Level.SESSION)
_COLUMNS = (GET_MANY, PUT_MANY)

How = tuple[Any, ...]
"""Level, bound_ms and or_linearizable: a slice of an Op, which is the cheapest way to get them."""
Times = tuple[float, float, EntryTimes | None, EntryTimes | None]
"""When a read reached its shard (0: a write), when the shard was done, and `times` and `behind` of a Write.

A plain tuple, because each reply has one, and only slow and traced ones look at it.
"""
# The services that make these operations check the permissions for them.
_OF_SERVICES = QUEUE_KINDS | {MIRROR_STEP}


class Batch:
    """What the operations of a batch share. The fields are those of holdfast.v1.StreamRequest.

    Attributes:
        began, deadline: monotonic seconds.
        earlier: of a batch that runs in pieces: the latest writes of each shard. Later reads wait for them.
        reply: receives the replies, possibly before `Executor.run` returns.
    """

    __slots__ = (
        "_decoded_token", "answered_below", "began", "caller", "deadline", "earlier", "namespace", "reply",
        "session", "spans", "tag", "token",
    )  # fmt: skip

    def __init__(
        self,
        caller: Caller,
        namespace: str,
        session: bytes,
        reply: Callable[[Reply], None],
        *,
        began: float = 0.0,
        deadline: float = 0.0,
        token: bytes = b"",
        answered_below: int = 0,
        tag: int = 0,
    ) -> None:
        self.caller = caller
        self.namespace = namespace
        self.session = session
        self.reply = reply
        self.began = began
        self.deadline = deadline
        self.token = token
        self.answered_below = answered_below
        self.tag = tag
        self.earlier: dict[Shard, Write] | None = None
        self.spans: dict[int, list[Span]] | None = None  # of traced operations, by sequence
        self._decoded_token: Token | HoldfastError | None = None

    def decoded_token(self, context: NodeContext) -> Token | HoldfastError:
        """Decodes it once for all shards, since it has an entry for each. The error is BAD_TOKEN."""
        if self._decoded_token is None:
            try:
                self._decoded_token = messages.token_of(self.token, context.cluster_id, context.incarnation)
            except HoldfastError as problem:
                problem.__traceback__ = problem.__context__ = None  # they would keep it parsed, in a cycle
                self._decoded_token = problem
        return self._decoded_token

    def refuse(self, ops: Sequence[Op], problem: HoldfastError) -> None:
        """Replies to operations that have reached no shard."""
        self.reply(Reply(self, None, ops, problem))

    def refuse_sequences(self, sequences: Iterable[int], problem: HoldfastError) -> None:
        """The same for operations that were not decoded."""
        self.refuse([Op(sequence, 0, b"") for sequence in sequences], problem)


class Reply:
    """The reply of one shard to its part of a batch.

    Attributes:
        outcome: the results; or a read that is ready to be taken; or the error for all remaining operations.
        owed: bytes reserved for values in the results of writes.
        at: how many of `ops` have been encoded.
        large: how many at the end of `ops` are known to need memory for their results.
        times: None: it was refused immediately.
    """

    __slots__ = ("applied_index", "at", "batch", "large", "ops", "outcome", "owed", "shard", "times")

    def __init__(
        self,
        batch: Any,
        shard: Shard | None,
        ops: Sequence[Op],
        outcome: Outcomes | Read | HoldfastError,
        times: Times | None = None,
        applied_index: int = 0,
        owed: int = 0,
    ) -> None:
        self.batch = batch  # of its owner's subclass of Batch
        self.shard = shard
        self.ops = ops
        self.outcome = outcome
        self.applied_index = applied_index
        self.owed = owed
        self.at = self.large = 0
        self.times = times

    def parts(self, now: float) -> slow.Parts:
        """Where the time went. The wait behind a slow entry counts for what that entry was waiting for."""
        read_at, ready, entry, behind = self.times or (0.0, now, None, None)
        found = _parts_of(behind, entry.proposed_at if entry else ready) if behind else []
        if entry is not None:
            found += [*_parts_of(entry, ready), (slow.APPLY, ready)]
        elif read_at:
            found += [(slow.QUEUE, read_at), (slow.BARRIER, ready)]
        else:
            found += [(slow.QUEUE, ready)]
        return [*found, (slow.ANSWER, now)]

    def timed(self, now: float, at: int | None = None) -> slow.Timed:
        """The breakdown of a reply that has been encoded. at: only of this operation."""
        batch, ops = self.batch, self.ops if at is None else self.ops[at : at + 1]
        return slow.Timed(
            batch.namespace[: slow.NAME_MAX],
            0 if self.shard is None else self.shard.entry.group,
            slow.kind_of(ops),
            row_count(ops),
            ops[0].level,
            self._reason(at or 0) if len(ops) == 1 or not isinstance(self.outcome, list) else "",
            batch.began,
            slow.within(self.parts(now), batch.began, now),
        )

    def _reason(self, at: int) -> str:
        found = self.outcome[at] if isinstance(self.outcome, list) else self.outcome
        if isinstance(found, HoldfastError):
            return found.reason.name
        return Reason(found.error).name if isinstance(found, OpResult) and found.error else ""


def _parts_of(entry: EntryTimes, until: float) -> slow.Parts:
    """The leader's disk and the followers work at the same time. The disk counts first."""
    committed = min(entry.committed_at or until, until)
    durable = min(entry.durable_at or committed, committed)
    return [(slow.QUEUE, entry.proposed_at), (slow.DISK, durable), (slow.QUORUM, committed)]


class _Part:
    """The operations of a batch for one shard. writes, ops: its writes, encoded and decoded."""

    __slots__ = ("ops", "reads", "shard", "writes")

    def __init__(self, shard: Shard) -> None:
        self.shard = shard
        self.writes: list[bytes] = []
        self.ops: list[Op] = []
        self.reads: _Reads | None = None


class _Reads:
    """The reads of a part, by level. after: those that must wait for its writes. others: the rest."""

    __slots__ = ("_keys", "_seen", "_spans", "after", "others")

    def __init__(self) -> None:
        self.others: dict[How, list[Op]] = {}
        self.after: dict[How, list[Op]] = {}
        self._seen = 0
        self._keys: set[bytes] = set()
        self._spans: list[KeyRange] = []

    def add(self, op: Op, writes: list[Op]) -> None:
        """writes: those that precede it in the part."""
        reads = self.after if writes and self._follows(op, writes) else self.others
        how = op[LEVEL_AT:RANGE_AT]
        if how in reads:
            reads[how].append(op)
        else:
            reads[how] = [op]

    def _follows(self, op: Op, writes: list[Op]) -> bool:
        for write in writes[self._seen :]:
            if write.range is not None:
                self._spans.append(write.range)
            else:
                self._keys.update(write.keys())
        self._seen = len(writes)
        if op.kind == GET:
            return op.key in self._keys or any(op.key in span for span in self._spans)
        if op.many is not None:
            return bool(self._spans) or not self._keys.isdisjoint(op.many.keys)
        assert op.range is not None, "a scan has a range"
        span = op.range
        return any(key in span for key in self._keys) or any(
            not span.intersect(other).is_empty() for other in self._spans
        )


class Executor:
    """See the module docstring."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context

    def run(self, batch: Batch, data: Sequence[bytes], ops: Sequence[Op | DecodeError]) -> None:
        """Starts the operations. data: their bytes, which go into the log as they are.

        They must have been decoded with the present units of the namespace (`Routing.hashed_by`).
        """
        context, namespace = self._context, batch.namespace
        starts, shards = context.routing.row(namespace)
        parts: dict[Shard, _Part] = {}
        pairs: Iterable[tuple[bytes, Op | DecodeError]] = zip(data, ops, strict=True)
        if context.gate.is_active:
            try:
                if not batch.caller.enter(namespace).permit_all(ops, context.key_offset(namespace)):
                    pairs = self._permitted(batch, pairs)
            except HoldfastError as problem:
                batch.refuse_sequences(messages.sequences_of(data), problem)
                return
        for encoded, op in pairs:
            if isinstance(op, DecodeError):
                batch.refuse_sequences(messages.sequences_of((encoded,)), messages.refusal_of(op))
                continue
            key = op[KEY_AT] or (op.kind in _COLUMNS and _key_for_all(starts, op))
            by_key = shards[bisect_right(starts, key) - 1] if key else None
            shard = by_key or self._shard_of(batch, op)
            if shard is None:
                continue
            part = parts.get(shard)
            if part is None:
                part = parts[shard] = _Part(shard)
            if op[LEVEL_AT]:  # only reads have a level
                part.reads = part.reads or _Reads()
                part.reads.add(op, part.ops)
            else:
                part.writes.append(encoded)
                part.ops.append(op)
        for part in parts.values():
            self._start(batch, part)

    def check(self, caller: Caller, namespace: str, op: Op) -> None:
        """Raises HoldfastError unless the caller has permission for the operation."""
        if self._context.gate.is_active:
            caller.check(namespace, op, self._context.key_offset(namespace))

    def locate(self, namespace: str, op: Op) -> Shard | HoldfastError:
        """The local shard that serves the operation, or the error with the map entries of its keys."""
        routing = self._context.routing
        if op.key:
            return routing.locate(namespace, op.key)
        return routing.locate_operation(namespace, op, whole=op.kind not in PAGED_KINDS)

    def _permitted(
        self, batch: Batch, pairs: Iterable[tuple[bytes, Op | DecodeError]]
    ) -> Iterator[tuple[bytes, Op | DecodeError]]:
        """Refuses the operations that the caller has no permission for, and yields the others."""
        for encoded, op in pairs:
            if isinstance(op, Op):
                try:
                    self.check(batch.caller, batch.namespace, op)
                except HoldfastError as problem:
                    batch.refuse((op,), problem)
                    continue
            yield encoded, op

    def _shard_of(self, batch: Batch, op: Op) -> Shard | None:
        """The shard that serves the operation. None: the operation was refused."""
        if op.kind in _OF_SERVICES and self._context.gate.is_active and not batch.caller.is_cleared:
            what = "use a change queue or a mirror this way: call Changes or Mirrors"
            fields = {"act": "use a mirror" if op.kind == MIRROR_STEP else "use a queue"}
            batch.refuse((op,), batch.caller.denied(what, fields))
            return None
        shard = self._context.routing.sole(batch.namespace) or self.locate(batch.namespace, op)
        if isinstance(shard, HoldfastError):
            batch.refuse((op,), shard)
            return None
        if op.kind == DELETE and op.range is not None and batch.namespace in self._context.range_guards:
            try:
                self._context.range_guards[batch.namespace](shard, op.range)
            except HoldfastError as problem:
                batch.refuse((op,), problem)
                return None
        return shard

    def _start(self, batch: Batch, part: _Part) -> None:
        earlier = batch.earlier.get(part.shard) if batch.earlier else None
        writes = earlier  # what a read waits for if it follows a write of this part
        if part.ops:
            owed = self._set_aside(batch, part) if any(map(answers_values, part.ops)) else 0
            writes = self._write(batch, part, owed) if part.ops else None
            if batch.earlier is not None:
                if writes is not None and not writes.settled:
                    batch.earlier[part.shard] = writes
                writes = batch.earlier.get(part.shard)
        if part.reads is not None:
            for how, ops in part.reads.after.items():
                self._read(batch, part.shard, how, ops, writes, self._context.gate.table)
            for how, ops in part.reads.others.items():
                self._read(batch, part.shard, how, ops, earlier, self._context.gate.table)

    def _set_aside(self, batch: Batch, part: _Part) -> int:
        """Reserves memory for the values that writes will return, and refuses writes for which there is none.

        Writes of a batch are applied in order. So after a write refused with BUSY, all later ones are refused
        too.
        """
        shard, unsent = part.shard, self._context.unsent
        owed = 0
        ops: list[Op] = []
        writes: list[bytes] = []
        for at, (op, encoded) in enumerate(zip(part.ops, part.writes, strict=True)):
            size = shard.state.answer_bytes(op) if answers_values(op) and shard.is_leader else 0
            if size > limits.ANSWER_BYTES_MAX:
                batch.refuse((op,), messages.invalid("txn", f"cannot be answered: {too_large(size)}"))
                continue
            if size and not unsent.set_aside_for(size):
                message = f"the node holds {unsent.set_aside} bytes of results for other writers"
                wait_ms = admission.retry_after_ms(self._context)
                batch.refuse(part.ops[at:], error(Reason.BUSY, message, retry_after_ms=wait_ms))
                break
            owed += size
            ops.append(op)
            writes.append(encoded)
        part.ops, part.writes = ops, writes
        return owed

    def _write(self, batch: Batch, part: _Part, owed: int) -> Write | None:
        """Passes the writes to their shard. None: they were refused."""
        shard, ops, author = part.shard, part.ops, ""
        size_bytes = sum(map(len, part.writes))
        write: Write | None = None

        def reply(outcome: Outcomes | HoldfastError, applied_index: int) -> None:
            if not isinstance(outcome, HoldfastError):
                shard.count_writes(ops, outcome, size_bytes)
            times = None if write is None else (0.0, self._context.now(), write.times, write.behind)
            batch.reply(Reply(batch, shard, ops, outcome, times, applied_index, owed))

        done: WriteDone = reply
        if self._context.gate.is_active:
            skip = self._context.key_offset(batch.namespace)
            try:
                done, author = batch.caller.writing(batch.namespace, ops, skip, done)
            except HoldfastError as problem:
                done(problem, shard.group.applied_index)
                return None
        write = shard.write(
            batch.session, batch.answered_below, part.writes, ops, batch.deadline, done, author
        )
        return write

    def write(self, batch: Batch, shard: Shard, data: list[bytes], ops: list[Op]) -> None:
        """Proposes puts that the short path has checked and routed, but cannot propose."""
        part = _Part(shard)
        part.writes, part.ops = data, ops
        self._write(batch, part, 0)

    def read(self, batch: Batch, shard: Shard, ops: list[Op], *, checked_by: object) -> None:
        """Serves gets of one level that the short path has not. checked_by: the access table of that time."""
        self._read(batch, shard, ops[0][LEVEL_AT:RANGE_AT], ops, None, checked_by)

    def _read(
        self, batch: Batch, shard: Shard, how: How, ops: list[Op], after: Write | None, table: object
    ) -> None:
        read_at, gate = self._context.now(), self._context.gate

        def done(answer: Read | HoldfastError) -> None:
            if (gate.table is not table or gate.awaits_leader) and not isinstance(answer, HoldfastError):
                answer = self._late_refusal(batch, ops) or answer
            batch.reply(Reply(batch, shard, ops, answer, (read_at, self._context.now(), None, None)))

        level, bound_ms, or_linearizable = how
        if level == _SESSION and not batch.token:  # nothing tells what the caller has seen
            level = Level.LINEARIZABLE
        token = batch.decoded_token(self._context) if level == _SESSION else None
        if isinstance(token, HoldfastError):
            batch.refuse(ops, token)
            return
        shard.read(_LEVELS[level], bound_ms, or_linearizable, ops, token, batch.deadline, done, after, done)

    def _late_refusal(self, batch: Batch, ops: list[Op]) -> HoldfastError | None:
        """For reads that have waited while the permissions changed, or came into doubt."""
        gate, caller, namespace = self._context.gate, batch.caller, batch.namespace
        if caller.is_local or not (gate.is_active or gate.awaits_leader):
            return None
        rights, skip = caller.rights_to(namespace), self._context.key_offset(namespace)
        # A cleared batch has many callers. The next attempt checks each of them, and each operation.
        if gate.awaits_leader or caller.is_cleared or not rights.permit_all(ops, skip):
            return error(Reason.STOPPED, "the permissions may have changed while the read waited: try again")
        return None


def _key_for_all(starts: Sequence[bytes], op: Op) -> bytes:
    """A key of these columns; empty if they are in several shards."""
    assert op.many is not None
    first, last = min(op.many.keys), max(op.many.keys)
    return first if first is last or bisect_right(starts, first) == bisect_right(starts, last) else b""


def take_apart(
    context: NodeContext, batch: Batch, data: MutableSequence[bytes], ops: Sequence[object]
) -> bool:
    """Takes a PutMany apart if its rows have different fates: a refusal lets later writes overtake them.

    Returns whether it has changed `data`, the bytes of the operations. They must then be decoded again.
    """
    namespace, known, has_changed = batch.namespace, context.routing.map, False
    for at, op in reversed(list(enumerate(ops))):
        if isinstance(op, Op) and op.kind == PUT_MANY and op.many:
            is_mixed = known.at(namespace, min(op.many.keys)) is not known.at(namespace, max(op.many.keys))
            if is_mixed or (
                context.gate.enabled and batch.caller.lacks(namespace, op, context.key_offset(namespace))
            ):
                data[at : at + 1], has_changed = rows_of(data[at]), True
                if batch.spans and op.sequence in batch.spans:  # they continue with the first row
                    batch.spans[pb.Operation.FromString(data[at]).sequence] = batch.spans.pop(op.sequence)
    return has_changed


def rows_of(data: bytes) -> list[bytes]:
    """Each row of a valid PutMany as one of its own."""
    many = pb.Operation.FromString(data).put_many
    columns = {field.name: values for field, values in many.ListFields()}
    return [
        pb.Operation(
            sequence=sequence,
            put_many=pb.PutMany(**{name: values[at : at + 1] for name, values in columns.items()}),
        ).SerializeToString()
        for at, sequence in enumerate(many.sequences)
    ]
