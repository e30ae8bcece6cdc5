"""Makes the first attempt of the writes that call_writes.py has admitted, a group at a time.

1. `_sort` finds the leader of each key's shard, and the time by which the write must be applied.
2. `_batch_of` encodes the operations. Each node gets one batch for all its shards.
3. `on_answers` takes the results of another node, and `_take_replies` those of this one.

Invariants:
- A write is valid, and returns no value.
- Until it is in a batch, a write can start again on the general path: `KeyWrite.pass_on`.
- In a batch, only a success is handled here. After an error, a lost link or a deadline, the gateway adopts
  the write within its attempt, with the same bytes: `_hand_over`. So retries and outcomes have one owner.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from operator import attrgetter
from typing import NamedTuple, Protocol

from holdfast.errors import HoldfastError
from holdfast.shardmap import Shard as MapEntry
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types

from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.encoding.plain import read_put
from holdfast_node.cache.results import Successes
from holdfast_node.cache.sessions import IDEMPOTENT
from holdfast_node.quotas.tenants.queue import Piece
from holdfast_node.quotas.tenants.tenants import Tenant
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.executor import Batch, Executor, Reply
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.methods import General
from holdfast_node.requests.replica_choice import LOCAL
from holdfast_node.requests.request import Answered, Asked, RequestBatch
from holdfast_node.requests.short_puts import ShortPuts, reply_of
from holdfast_node.requests.stages import ANSWER
from holdfast_node.rpc.cache import idempotency
from holdfast_node.shard.deadlines import Deadlines
from holdfast_node.shard.puts import Puts
from holdfast_node.shard.shard import Shard

# These read a field of many writes without a loop in Python.
_answered_below_of = attrgetter("answered_below")
_began_of = attrgetter("call.waits_since")
_data_of = attrgetter("data")
_deadline_of = attrgetter("call.deadline")
_is_abandoned = attrgetter("call.is_abandoned")
_may_be_old_of = attrgetter("call.metadata.may_be_old")


class KeyWrite:
    """The write of one key.

    Attributes:
        change: the encoded field of an Operation that says what to do with the key, such as `put`.
        request, general: as it was received, and the general path for that.
        sequence, not_after_ms, answered_below: of its identity; 0 where the caller has given none.
        entry, data: of its attempt: the map entry of its shard, and the encoded Operation.
    """

    __slots__ = (
        "answered_below", "call", "change", "data", "entry", "general", "key", "not_after_ms", "request",
        "sequence",
    )  # fmt: skip
    entry: MapEntry
    data: bytes

    def __init__(self, key: bytes, change: bytes, call: Call, request: bytes, general: General) -> None:
        self.key = key
        self.change = change
        self.call = call
        self.request = request
        self.general = general
        self.sequence = self.not_after_ms = self.answered_below = 0

    def pass_on(self) -> None:
        """Gives it to the general path. It must have had no attempt."""
        self.general(self.request, self.call)


class Responder(Protocol):
    """Ends the calls of writes."""

    def header(self, node: int, token_entry: bytes, applied_index: int, stamp_ms: int) -> bytes:
        """Encodes what the answers of one shard share."""

    def succeed(self, write: KeyWrite, header: bytes, revision: int, number: int, now: float) -> None:
        """number: the result of an increment, or how many keys were deleted."""

    def fail(self, write: KeyWrite, problem: HoldfastError) -> None: ...


class CallGroup(NamedTuple):
    """Writes of one caller that are admitted and sent together.

    session: of their request ids. IDEMPOTENT alone: they have idempotency keys. Empty: they have neither.
    """

    namespace: str
    session: bytes
    writes: list[KeyWrite]


@dataclass(eq=False, slots=True)
class _Attempt:
    """A group under way.

    Attributes:
        has_identity: False: its writes are in this node's session.
        piece: None unless the queue of its tenant has started it.
        began, deadline: the earliest of its calls.
        left: how many writes have neither succeeded nor been handed over.
    """

    owner: WriteAttempts
    has_identity: bool
    tenant: Tenant
    piece: Piece | None
    began: float
    deadline: float
    batches: Sequence[_WriteBatch] = ()
    left: int = 0

    def late(self) -> None:
        """The gateway keeps the deadline of each write."""
        for batch in self.batches:
            self.owner._hand_over_all(batch)


class _Route(NamedTuple):
    """Where the writes of one shard go. stamp_ms: the shard's time. of_node: all writes for that node."""

    entry: MapEntry
    stamp_ms: int
    of_node: list[KeyWrite]


class _WriteBatch(RequestBatch):
    """A group's writes for one node. writes: those that are on this path. The gateway's are in `requests`."""

    __slots__ = ("attempt", "writes")
    attempt: _Attempt
    writes: dict[int, KeyWrite]

    def start(self, now: float) -> list[bytes]:
        if now >= self.attempt.deadline or any(map(_is_abandoned, self.writes.values())):
            self.attempt.owner._hand_over_all(self)
        if not self.writes:  # before the start, they are handed over all at once
            return super().start(now)
        self.is_started = True
        self.deadline = max(map(_deadline_of, self.writes.values()))
        return list(map(_data_of, self.writes.values()))

    def awaits(self, sequence: int) -> bool:
        return sequence in self.writes or sequence in self.requests

    def is_answered(self) -> bool:
        return not (self.writes or self.requests)


class WriteAttempts:
    """The first attempts of writes. It is the `Sender` of their batches."""

    def __init__(self, context: NodeContext, gateway: Gateway, responder: Responder) -> None:
        self._context = context
        self._gateway = gateway
        self._responder = responder
        self._executor = Executor(context)
        self._puts = ShortPuts(context, self._executor, self._on_success)
        self._under_way: Deadlines[_Attempt] = Deadlines(context.now, context.call_at)
        self._replies: list[Reply] = []

    # ---- writes out ----

    def start(self, group: CallGroup, tenant: Tenant, piece: Piece | None) -> None:
        """Sends at least one write. Each ends by the deadline of its call."""
        writes = group.writes
        began, deadline = min(map(_began_of, writes)), min(map(_deadline_of, writes))
        attempt = _Attempt(self, bool(group.session), tenant, piece, began, deadline)
        by_node = self._sort(group)
        # After the clocks were read, because a pause can begin at any moment. See `identities.check_recent`.
        may_be_old = group.session == IDEMPOTENT and any(ask() for ask in set(map(_may_be_old_of, writes)))
        if may_be_old or self._context.now() > deadline:
            by_node = {None: writes}
        batches = []
        for address, of_node in by_node.items():
            if address is None:
                for write in of_node:
                    write.pass_on()
            else:
                batches.append(self._batch_of(attempt, group, address, of_node))
        if not batches:
            self._end(attempt)
            return
        attempt.batches = batches
        self._under_way.add(attempt)
        for batch in batches:
            self._send(batch)

    def _sort(self, group: CallGroup) -> dict[str | None, list[KeyWrite]]:
        """The writes for each address; None: no node is known. Gives them `entry` and `not_after_ms`."""
        context, namespace = self._context, group.namespace
        units = context.routing.hashed_by(namespace)
        starts, shards = context.routing.row(namespace)
        now = context.now()
        by_node: defaultdict[str | None, list[KeyWrite]] = defaultdict(list)
        by_leader: dict[int | None, list[KeyWrite]] = {}
        routes: dict[int, _Route | None] = {}
        for write in group.writes:
            place = write.key if units is None else units.placed(write.key)
            at = bisect_right(starts, place) - 1
            if at in routes:
                route = routes[at]
            elif (shard := shards[at]) is None:
                route = routes[at] = self._route_without_replica(namespace, place, by_node)
            else:
                leader = shard.leader
                if leader not in by_leader:
                    by_leader[leader] = by_node[self._gateway.choice.address_of_leader(leader)]
                route = routes[at] = _Route(shard.entry, context.stamp_ms(shard), by_leader[leader])
            if route is None:
                by_node[None].append(write)
                continue
            write.entry = route.entry
            if not write.not_after_ms:
                write.not_after_ms = route.stamp_ms + int(1000 * (write.call.deadline - now))
            route.of_node.append(write)
        return by_node

    def _route_without_replica(
        self, namespace: str, place: bytes, by_node: defaultdict[str | None, list[KeyWrite]]
    ) -> _Route | None:
        routing, gateway = self._context.routing, self._gateway
        entry = routing.map.at(namespace, place)
        if entry is None or routing.group(entry.group) is not None:  # routing has an error for it
            return None
        return _Route(entry, gateway.stamp_ms(entry.group), by_node[gateway.choice.best_replica(entry)])

    def _batch_of(
        self, attempt: _Attempt, group: CallGroup, address: str, writes: list[KeyWrite]
    ) -> _WriteBatch:
        context, caller, own = self._context, writes[0].call.caller, self._gateway.session
        if group.session == IDEMPOTENT:
            session, answered_below = idempotency.session_of(caller), 0
        elif group.session:
            session, answered_below = group.session, max(map(_answered_below_of, writes))
        else:
            for sequence, write in enumerate(writes, own.take(len(writes))):
                write.sequence = sequence
                own.keep(sequence)
            session, answered_below = own.id, own.answered_below
        batch = _WriteBatch(self, address, caller, group.namespace, session, self._on_reply, context.now())
        batch.attempt = attempt
        batch.answered_below = answered_below
        batch.writes = _encoded(writes)
        attempt.left += len(batch.writes)
        context.hold(attempt.tenant, len(batch.writes), _size_bytes(batch.writes.values()))
        return batch

    def _send(self, batch: _WriteBatch) -> None:
        if batch.address == LOCAL:
            self._run_here(batch)
        else:
            self._context.traffic.forwarded += len(batch.writes)
            self._gateway.batches.links.send(batch)

    def _run_here(self, batch: _WriteBatch) -> None:
        units, operations = self._context.routing.hashed_by(batch.namespace), batch.start(self._context.now())
        if not operations:
            return
        puts = [put for data in operations if (put := read_put(data, units)) is not None]
        if len(puts) == len(operations):
            self._puts.start(batch, puts)
        else:
            self._executor.run(batch, operations, [decode_operation(data, units) for data in operations])

    # ---- results in ----

    def on_answers(
        self, batch: RequestBatch, answers: pb.Answers, *, is_large: bool, reply: Reply | None = None
    ) -> None:
        """Takes the results of one shard. See `Gateway.on_answers`."""
        assert isinstance(batch, _WriteBatch), "it was sent from here"
        now = self._context.now()
        is_slow = self._context.slow.admits(batch.namespace, batch.attempt.began, now)
        header = self._header_of(answers)
        succeeded = []
        for result in answers.results:
            write = batch.writes.pop(result.sequence, None)
            if write is None:
                continue
            if is_slow or result.HasField("error"):  # the gateway also lists the slow ones
                self._hand_over(batch, write)
            else:
                self._responder.succeed(write, header, result.revision, result.number or result.deleted, now)
                succeeded.append(write)
        if succeeded:
            self._forget(batch.attempt, succeeded)
        if batch.requests:
            self._gateway.on_answers(batch, answers, is_large=is_large, reply=reply)

    def _header_of(self, answers: pb.Answers) -> bytes:
        token_entry = answers.token.SerializeToString()
        return self._responder.header(answers.node, token_entry, answers.applied_index, answers.stamp_ms)

    def _on_success(self, batch: Batch, shard: Shard, puts: Puts, outcome: Successes) -> None:
        self._on_reply(reply_of(batch, shard, puts, outcome, self._context.now()))

    def _on_reply(self, reply: Reply) -> None:
        """Deferred: the shard is in the middle of its turn."""
        if type(reply.outcome) is not Successes:
            self._gateway.batches.answers.add(reply)
            return
        if not self._replies:
            self._context.stages.soon(ANSWER, self._take_replies)
        self._replies.append(reply)

    def _take_replies(self) -> None:
        """Answers from the replies of this node, without encoding them. Others come through `on_answers`."""
        context, replies, self._replies = self._context, self._replies, []
        now = context.now()
        for reply in replies:
            batch, shard, outcome = reply.batch, reply.shard, reply.outcome
            assert shard is not None, "a result has a shard"
            assert type(outcome) is Successes, "only these are kept"
            if batch.requests or context.slow.admits(batch.namespace, batch.attempt.began, now):
                self._gateway.batches.answers.add(reply)
                continue
            token_entry = _token_entry(shard, reply.applied_index)
            header = self._responder.header(context.node, token_entry, reply.applied_index, shard.stamp_ms())
            context.traffic.writes += len(reply.ops)
            shard.traffic.writes.add(now - batch.began, len(reply.ops))
            succeeded = []
            for op, revision in zip(reply.ops, outcome.revisions, strict=True):
                write = batch.writes.pop(op.sequence)
                self._responder.succeed(write, header, revision, 0, now)
                succeeded.append(write)
            self._forget(batch.attempt, succeeded)

    def _forget(self, attempt: _Attempt, succeeded: list[KeyWrite]) -> None:
        if not attempt.has_identity:
            for write in succeeded:
                self._gateway.session.release(write.sequence)
        self._release(attempt, succeeded)

    def _release(self, attempt: _Attempt, writes: list[KeyWrite]) -> None:
        """These writes have left the short path."""
        self._context.hold(attempt.tenant, -len(writes), -_size_bytes(writes))
        attempt.left -= len(writes)
        if not attempt.left:
            self._end(attempt)

    def _end(self, attempt: _Attempt) -> None:
        attempt.batches = ()  # a cycle
        self._under_way.discard(attempt)
        if attempt.piece is not None:
            attempt.tenant.queue.end(attempt.piece)

    # ---- everything but a success ----

    def on_lost(self, batch: RequestBatch, why: str) -> None:
        """See `Gateway.on_lost`."""
        assert isinstance(batch, _WriteBatch), "it was sent from here"
        self._hand_over_all(batch)
        self._gateway.on_lost(batch, why)

    def _hand_over_all(self, batch: _WriteBatch) -> None:
        writes, batch.writes = batch.writes, {}
        for write in writes.values():
            self._hand_over(batch, write)

    def _hand_over(self, batch: _WriteBatch, write: KeyWrite) -> None:
        """Moves a write, which has been taken from `batch.writes`, to `batch.requests`."""
        session = batch.session if batch.attempt.has_identity else b""
        operation = pb.Operation.FromString(write.data)
        asked = Asked(batch.namespace, operation, session, answered_below=write.answered_below)
        self._release(batch.attempt, [write])
        self._gateway.adopt(asked, write.call, partial(self._take_outcome, write), batch, write.entry)

    def _take_outcome(self, write: KeyWrite, outcome: Answered | HoldfastError) -> None:
        if isinstance(outcome, HoldfastError):
            self._responder.fail(write, outcome)
            return
        header, result = self._header_of(outcome.answers), outcome.result
        self._responder.succeed(
            write, header, result.revision, result.number or result.deleted, self._context.now()
        )


def _encoded(writes: list[KeyWrite]) -> dict[int, KeyWrite]:
    """Gives the writes their `data`, and returns them by sequence.

    The bytes are those of the general path. A shard compares them when a write is retried.
    """
    by_sequence: dict[int, KeyWrite] = {}
    for write in writes:
        if write.sequence in by_sequence:  # a retry, whose result could not be told from the first one's
            write.pass_on()
            continue
        head = pb.Operation(sequence=write.sequence, key=write.key, not_after_ms=write.not_after_ms)
        write.data = head.SerializeToString() + write.change
        by_sequence[write.sequence] = write
    return by_sequence


def _size_bytes(writes: Iterable[KeyWrite]) -> int:
    return sum(map(len, map(_data_of, writes)))


def _token_entry(shard: Shard, index: int) -> bytes:
    start, end = shard.span
    return types.TokenEntry(start=start, end=end, group=shard.entry.group, index=index).SerializeToString()
