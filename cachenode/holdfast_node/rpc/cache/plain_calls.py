"""A shorter way for the most frequent calls: the plain Gets and Puts of one turn become columns.

The calls of one caller are the rows of one GetMany or PutMany, with a part for each shard. Decoding, rights
and admission are then paid once for all of them, and the state of a request once for each shard.

Invariants:
- This way makes one attempt. A call that it cannot answer takes the general way, which retries it and makes
  its error. Only a call without time for that gets the error of its columns. Tests check that both ways give
  the same.
- A put whose row may have taken effect continues with the same session, sequence and not_after, and in doubt.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache, partial
from typing import Any, Final

from google.protobuf.message import DecodeError
from holdfast._shared import retry
from holdfast._shared.link import pacing
from holdfast._shared.protocol.wire import varint
from holdfast.errors import HoldfastError
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2 as types

from holdfast_node import limits
from holdfast_node.access.rights import KeyRights
from holdfast_node.cache.sessions import IDEMPOTENT
from holdfast_node.feature_levels import COLUMNS_LEVEL
from holdfast_node.quotas.tenants.queue import CALL_COST, PIECE_COST
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.methods import General
from holdfast_node.requests.request import Answered, Asked, Part
from holdfast_node.requests.stages import COLLECT
from holdfast_node.rpc import errors

ROWS_MIN: Final = 3
"""Fewer are cheaper as operations of their own."""
ROWS_MAX: Final = 128
VALUE_BYTES_MAX: Final = 4096  # of a put; the rows then fit into one operation
COLLECT_S: Final = 0.005
"""While columns are under way, new rows wait for their answer: so long for one shard, longer for many.

An operation costs the nodes as much as twenty rows, so a busy node does more with fewer and larger ones.
"""
LATE_S: Final = 2 * COLLECT_S
LATE_SHARE: Final = 0.1
"""A row is not tried again if its time left is below both LATE_S and this share of the time it has used."""
_REST_BYTES_MAX: Final = 16  # of the fields of a Get after its key
# Tags: GetRequest.key and Key.namespace; Key.key; Key.key_text.
_FIRST, _KEY, _KEY_TEXT = 0x0A, 0x12, 0x1A
_KEY_FIELD: Final = [b"\x0a" + bytes((size,)) for size in range(128)]

Row = tuple[Any, ...]
"""Key, request and call. A put also has value, time to live and request id."""
OfShard = tuple[int, list[Row]]
"""A group, and rows for it."""
Answer = Callable[[General, Answered | HoldfastError], None]


@lru_cache(maxsize=256)
def _level_of(rest: bytes) -> pb.Get | None:
    """rest: the fields of a request after its key. None: they are not those of a plain Get."""
    try:
        request = pb.GetRequest.FromString(rest)
    except DecodeError:
        return None
    is_plain = not rest or request == pb.GetRequest(get=request.get)
    return request.get if is_plain and request.get.level != types.LEVEL_SESSION else None


class _PlainCalls(ABC):
    """Collects rows, and divides them by caller and shard."""

    _METHOD: str  # as the metrics name it

    def __init__(self, context: NodeContext, gateway: Gateway, header: Callable[[pb.Answers], bytes]) -> None:
        """header: encodes the field `header` of a response."""
        self._context = context
        self._gateway = gateway
        self._header = header
        self._loop = asyncio.get_running_loop()
        # By namespace, by what else the rows of an operation share, and by caller.
        self._rows: dict[tuple[Any, Any, object], list[Row]] = {}
        self._under_way: Counter[str] = Counter()  # columns, by namespace
        self._latest: set[int] = set()  # the groups that owe an answer to the latest columns
        self._timer: asyncio.Handle | None = None
        self._is_flush_due = False

    @abstractmethod
    def _prefixes(self, rights: KeyRights, namespace: str) -> tuple[bytes, ...]:
        """Of the keys that may take this way."""

    @abstractmethod
    def _ask(self, namespace: str, shared: Any, shards: list[OfShard], general: General) -> None:
        """Starts the operation for these rows."""

    def _begin(self, shared: tuple[Any, Any, object], row: Row, general: General) -> None:
        if not self._under_way or _namespace_of(shared[0]) not in self._under_way:
            self._flush_soon(general)  # it does not wait for the columns of other namespaces
        elif self._timer is None and not self._is_flush_due:
            self._timer = self._loop.call_later(COLLECT_S, self._flush_when_due, general, self._context.now())
        self._rows[shared] = [row]

    def _flush_soon(self, general: General) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not self._is_flush_due:
            self._is_flush_due = True
            self._context.stages.soon(COLLECT, partial(self._flush, general))

    def _flush_when_due(self, general: General, since: float) -> None:
        now, shards = self._context.now(), len(self._latest)
        if shards > 1 and now - since < pacing.pause_s(COLLECT_S, shards):
            deadline = min([row[2].deadline for rows in self._rows.values() for row in rows])
            if deadline - now >= pacing.HURRIED_S:
                self._timer = self._loop.call_later(COLLECT_S, self._flush_when_due, general, since)
                return
        self._flush_soon(general)

    def _flush(self, general: General) -> None:
        collected, self._rows, self._is_flush_due, self._latest = self._rows, {}, False, set()
        for (name, shared, _), rows in collected.items():
            if len(rows) < ROWS_MIN or self._context.feature_level < COLUMNS_LEVEL:
                _each(rows, general)
                continue
            namespace = _namespace_of(name)
            for shards in self._operations(namespace, self._permitted(namespace, rows, general)):
                if shards[0][0]:
                    self._ask(namespace, shared, shards, general)
                else:
                    _each(_rows_of(shards), general)

    def _operations(self, namespace: str, rows: list[Row]) -> Iterator[list[OfShard]]:
        """The parts of each. Also a single row is a part: alone it would need another frame and entry."""
        rows_max, room = self._rows_max(namespace), ROWS_MAX
        shards: list[OfShard] = []
        for group, of_shard in self._by_shard(namespace, rows):
            for at in range(0, len(of_shard), rows_max):
                part = of_shard[at : at + rows_max]
                if (size := len(part)) > room:
                    yield shards
                    shards, room = [], ROWS_MAX
                shards.append((group, part))
                room -= size
        if shards:
            yield shards

    def _rows_max(self, namespace: str) -> int:
        """Full columns are more than a piece. Under a low limit they would use up many seconds at once."""
        tenant = self._context.tenants.of(namespace)
        rows_max = PIECE_COST // CALL_COST if tenant.is_shared else ROWS_MAX
        return max(1, int(min(rows_max, tenant.rates.piece_max()[0]))) if tenant.rates.buckets else rows_max

    def _permitted(self, namespace: str, rows: list[Row], general: General) -> list[Row]:
        """The executor checks the rights. But its refusal would be recorded with the keys of all rows."""
        if not self._context.gate.is_active:
            return rows
        prefixes = self._prefixes(rows[0][2].caller.rights_to(namespace), namespace)
        permitted = [row for row in rows if row[0].startswith(prefixes)]
        if len(permitted) < len(rows):
            _each([row for row in rows if not row[0].startswith(prefixes)], general)
        return permitted

    def _by_shard(self, namespace: str, rows: list[Row]) -> list[OfShard]:
        """The rows of each group. Group 0: the namespace is unknown."""
        routing = self._context.routing
        if (sole := routing.sole(namespace)) is not None:
            return [(sole.entry.group, rows)]
        found: dict[int, list[Row]] = {}
        for row in rows:
            entry = routing.map.locate(namespace, row[0])
            found.setdefault(entry.group if entry else 0, []).append(row)
        return list(found.items())

    def _submit(self, asked: Asked, shards: list[OfShard], general: General, answers: list[Answer]) -> None:
        """A part has the earliest deadline of its rows. The others then continue alone."""
        namespace, owing, is_traced, end = asked.namespace, self._latest, self._context.tracer is not None, 0
        parts: list[Part] = []
        for (group, rows), answer in zip(shards, answers, strict=True):
            first = rows[0][2]
            for row in rows:
                end += 1
                if row[2].deadline < first.deadline:
                    first = row[2]
            together = Call(first.caller, first.began)
            together.deadline, together.waits_since = first.deadline, first.waits_since
            if is_traced:
                together.spans = tuple([span for row in rows if row[2].spans for span in row[2].spans])
            ended = partial(self._ended, namespace, owing, group, together, general, answer)
            parts.append((end, together, ended))
        try:
            self._gateway.submit_parts(asked, parts)
        except HoldfastError as refusal:
            for answer in answers:
                answer(general, refusal.with_traceback(None))
        else:
            self._under_way[namespace] += len(parts)
            owing.update([group for group, _ in shards])

    def _ended(
        self,
        namespace: str,
        owing: set[int],
        group: int,
        together: Call,
        general: General,
        answer: Answer,
        found: Answered | HoldfastError,
    ) -> None:
        together.end()
        owing.discard(group)
        self._under_way[namespace] -= 1
        if not self._under_way[namespace]:
            del self._under_way[namespace]
            if self._timer is not None:
                self._flush_soon(general)
        if isinstance(found, HoldfastError) and retry.may_pass(found.reason):
            answer(partial(self._go_on_unless_late, namespace, found, general), found)
        else:
            answer(general, found)

    def _go_on_unless_late(
        self, namespace: str, problem: HoldfastError, general: General, data: bytes, call: Call
    ) -> None:
        """An attempt that gets no answer would hide the cause, and leave a refused put in doubt.

        Do not retry a row that a rate limit refused: it has already waited in the tenant's queue.
        """
        now = self._context.now()
        has_time = call.deadline - now >= min(LATE_S, LATE_SHARE * (now - call.began))
        if has_time and not retry.is_of_limit(problem):
            call.was_tried = True
            general(data, call)
        else:
            self._context.count_refusal(namespace, problem)
            self._fail(problem, data, call)

    def _fail(self, problem: HoldfastError, _: Any, call: Call, /) -> None:
        traffic = self._context.traffic
        traffic.called(self._METHOD, self._context.now() - call.began)
        traffic.failed(problem.reason)
        for span in call.spans:
            span.ended, span.error = self._context.now(), problem.reason.name
        call.finish(errors.status_of(problem))


class PlainGets(_PlainCalls):
    """A plain Get has a short key and at most a level. It is read and answered as bytes."""

    _METHOD = "Cache/Get"

    def take(self, data: bytes, call: Call, general: General) -> None:
        """Serves a Get, here or by `general`."""
        try:
            end = 2 + data[1]
            at = 4 + data[3] if data[2] == _FIRST else 2
            key, rest, tag = data[at + 2 : end], data[end:], data[at]
            is_plain = (
                data[0] == _FIRST
                and end < 130
                and end - at - 2 == data[at + 1] == len(key) > 0
                and (tag == _KEY or (tag == _KEY_TEXT and key.isascii()))
                and data[4:at].isascii()
                and len(rest) <= _REST_BYTES_MAX
            )
        except IndexError:
            is_plain = False
        if not is_plain or call.is_forwarded:
            general(data, call)
            return
        shared = data[4:at], rest, call.caller.claim
        if (rows := self._rows.get(shared)) is not None:
            rows.append((key, data, call))
        else:
            self._begin(shared, (key, data, call), general)

    def _prefixes(self, rights: KeyRights, _: str) -> tuple[bytes, ...]:
        return rights.read

    def _ask(self, namespace: str, shared: bytes, shards: list[OfShard], general: General) -> None:
        get, rows = _level_of(shared), _rows_of(shards)
        if get is None or self._gateway.delays_large:  # one large value would hold up the other rows
            _each(rows, general)
            return
        operation = pb.Operation(get_many=pb.GetMany(keys=[row[0] for row in rows], get=get))
        asked = Asked(namespace, operation, is_once=True)
        self._submit(asked, shards, general, [partial(self._answer, part) for _, part in shards])

    def _answer(self, rows: list[Row], general: General, found: Answered | HoldfastError) -> None:
        if isinstance(found, HoldfastError):
            _each(rows, general)
            return
        many, header, now = found.result.many, self._header(found.answers), self._context.now()
        revisions, found_head = many.revisions[:], header + b"\x10\x01\x1a"  # `found`, and the tag of `item`
        timed = self._context.traffic.timer_of(self._METHOD)
        for (key, _, call), revision, value, ttl_ms in zip(
            rows, revisions, many.values[:], many.ttl_ms[:], strict=False
        ):
            timed(now - call.began)
            if not revision:
                call.finish(header)
                continue
            size = len(value)
            item = b"".join(
                (
                    _KEY_FIELD[len(key)],
                    key,
                    b"\x12" + varint(size) if size else b"",
                    value,
                    b"\x18",
                    varint(revision),
                    b"\x20" + varint(ttl_ms) if ttl_ms else b"",
                )
            )
            if size > limits.UNARY_FREE_BYTES:
                self._context.unsent.hold(call, size, now)
                call.on_end(partial(self._context.unsent.release, call))
            call.finish(found_head + varint(len(item)) + item)
        if len(revisions) < len(rows):  # a GetMany ends with the value that reaches 1 MiB
            _each(rows[len(revisions) :], general)


class PlainPuts(_PlainCalls):
    """A plain Put has a small value, and at most a time to live and a request id."""

    _METHOD = "Cache/Put"

    def take(self, data: bytes, call: Call, general: General) -> None:
        """Serves a Put, here or by `general`."""
        try:
            request = pb.PutRequest.FromString(data) if len(data) < 2 * VALUE_BYTES_MAX else None
        except DecodeError:
            request = None
        if (
            request is None
            or call.is_forwarded
            or call.is_repeated
            or request.text
            or (call.metadata and call.idempotency_key)
        ):
            general(data, call)
            return
        name, put = request.key, request.put
        key, value, ttl_ms = name.key or name.key_text.encode(), put.value, put.ttl_ms
        # The size shows that `put` has no other field, known or unknown.
        size = (value and 1 + len(varint(len(value))) + len(value)) or 0
        is_plain = put.ByteSize() == size + (ttl_ms and 1 + len(varint(ttl_ms)))
        named = request.request_id if request.HasField("request_id") else None
        if request.HasField("value_text"):
            is_plain, value = is_plain and not value, request.value_text.encode()
        if not (is_plain and key and len(value) <= VALUE_BYTES_MAX and (named is None or _is_valid(named))):
            general(data, call)
            return
        # A hurried put stays apart: the shard decides by the deadline whether a write would wait too long.
        hurry = int(1000 * (call.deadline - call.began)).bit_length()
        shared = name.namespace, (named and named.session, hurry), call.caller.claim
        row = key, data, call, value, ttl_ms, named
        if (rows := self._rows.get(shared)) is not None:
            rows.append(row)
        else:
            self._begin(shared, row, general)

    def _prefixes(self, rights: KeyRights, namespace: str) -> tuple[bytes, ...]:
        """The audit log names the connection of each write, which rows do not have."""
        return () if self._context.gate.settings_of(namespace).audit_writes else rights.write

    def _ask(self, namespace: str, shared: Any, shards: list[OfShard], general: General) -> None:
        gateway, session, answered_below = self._gateway, shared[0], 0
        keys, _, _, values, ttls, names = zip(*_rows_of(shards), strict=True)
        sequences: Sequence[int]
        if session:
            sequences, not_afters = [name.sequence for name in names], [name.not_after_ms for name in names]
            answered_below = max([name.answered_below for name in names])
        else:
            sequences, not_afters = gateway.reserve(len(keys)), []
            for group, rows in shards:
                start_ms, now = gateway.stamp_ms(group), self._context.now()
                not_afters += [start_ms + int(1000 * (row[2].deadline - now)) for row in rows]
        columns = pb.PutMany(
            keys=keys,
            values=values,
            sequences=sequences,
            not_after_ms=not_afters,
            ttl_ms=ttls if any(ttls) else (),
        )
        operation = pb.Operation(sequence=sequences[0], put_many=columns)
        asked = Asked(namespace, operation, session or gateway.session, b"", answered_below, is_once=True)
        answers: list[Answer] = []
        end = 0
        for _, rows in shards:
            start, end = end, end + len(rows)
            own = None if session else (sequences[start:end], not_afters[start:end])
            answers.append(partial(self._answer, rows, own))
        self._submit(asked, shards, general, answers)

    def _answer(
        self,
        rows: list[Row],
        own: tuple[Sequence[int], list[int]] | None,
        general: General,
        found: Answered | HoldfastError,
    ) -> None:
        """own: the sequences and not_after of the rows, if they are in this node's session."""
        if isinstance(found, HoldfastError) and found.outcome is not Outcome.REFUSED:
            self._go_on_in_doubt(rows, own, general)
            return
        if own is not None:
            self._gateway.release(own[0])
        if isinstance(found, HoldfastError):
            _each(rows, general)
            return
        head, now = self._header(found.answers) + b"\x10", self._context.now()  # the tag of `revision`
        timed = self._context.traffic.timer_of(self._METHOD)
        for row, revision in zip(rows, found.result.many.revisions[:], strict=True):
            call = row[2]
            if revision:
                timed(now - call.began)
                call.finish(head + varint(revision))
            else:  # the row was refused
                general(row[1], call)

    def _go_on_in_doubt(
        self, rows: list[Row], own: tuple[Sequence[int], list[int]] | None, general: General
    ) -> None:
        for at, (_, data, call, *_) in enumerate(rows):
            call.in_doubt, identity = True, b""
            if own is not None:
                name = pb.RequestId(
                    session=self._gateway.session, sequence=own[0][at], not_after_ms=own[1][at]
                )
                identity = pb.PutRequest(request_id=name).SerializeToString()
                call.on_end(partial(self._gateway.release, (name.sequence,)))
            if not call.is_over:
                general(data + identity, call)


def _namespace_of(name: str | bytes) -> str:
    return (name if isinstance(name, str) else name.decode()) or DEFAULT_NAMESPACE


def _is_valid(name: pb.RequestId) -> bool:
    """The decoder of the columns checks the rest."""
    session = name.session
    is_free = len(session) == limits.SESSION_ID_BYTES and not session.startswith(IDEMPOTENT)
    return is_free and name.answered_below <= name.sequence


def _rows_of(shards: list[OfShard]) -> list[Row]:
    return [row for _, rows in shards for row in rows]


def _each(rows: list[Row], general: General) -> None:
    for row in rows:
        general(row[1], row[2])
