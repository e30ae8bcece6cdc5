"""The short path for the gets of a stream's frames: sorts them by shard, and encodes their answers.

A get that shard/gets.py cannot serve continues in the executor, as do most other operations. `sort`
decodes those too, and the puts for frame_writes.py, so that a frame is read in one loop.

Invariants:
- A get that follows a write to its key in the same frame is left to the executor, which orders the two.
- Values are taken only when the stream can send them. A slow client costs the memory of its keys.
- Permissions are checked when a frame starts. If they may have changed since, the executor checks again.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Final

from holdfast._shared.varints import varint
from holdfast.errors import HoldfastError
from holdfast.types import Level
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.encoding.operations import decode_each
from holdfast_node.cache.encoding.plain import DATA_AT, PLACE_AT, Put, op_of, read_put
from holdfast_node.cache.op import GET, GET_MANY, Op
from holdfast_node.cache.results import OpResult
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.executor import Executor, Reply
from holdfast_node.rpc import convert
from holdfast_node.rpc.cache import short_answers
from holdfast_node.rpc.cache.queued_frame import Frame, note_reply
from holdfast_node.shard.errors import not_leader
from holdfast_node.shard.gets import Gets, How, Miss, count_served
from holdfast_node.shard.shard import Shard

# How an Operation begins: its field `sequence`, then the tag and the length of a key below 128 bytes.
_match_head = re.compile(rb"\x08[\x80-\xff]{0,8}[\x01-\x7f]\x12[\x01-\x7f]").match
_GET_BYTES_END: Final = 16  # a field `get` on the short path is shorter
_GET_TAG: Final = b"\x42"
_LINEARIZABLE: Final = How(Level.LINEARIZABLE)


class Sorted:
    """The operations of a frame, or of a piece of it.

    Attributes:
        short: the gets for the short path. A row is the encoded `sequence` of a Get, or the Op of a GetMany.
        keys: how many they have.
        puts: the other operations, if all of them are plain puts.
        data, ops: otherwise the other operations, encoded and decoded, in their order.
    """

    __slots__ = ("data", "keys", "ops", "puts", "short")

    def __init__(self, data: list[bytes], ops: list[Op | DecodeError]) -> None:
        self.short: list[Gets] = []
        self.keys = 0
        self.puts: list[Put] = []
        self.data = data
        self.ops = ops

    def add(self, data: bytes, op: Op | DecodeError) -> None:
        """Adds an operation for the executor. The puts before it must go there too, to keep their order."""
        if self.puts:
            self.data += [put[DATA_AT] for put in self.puts]
            self.ops += map(op_of, self.puts)
            self.puts = []
        self.data.append(data)
        self.ops.append(op)


@lru_cache(maxsize=256)
def _how_of(get_field: bytes) -> How | None:
    """None: these bytes are not a valid field `get`."""
    (op,) = decode_each([pb.Operation(sequence=1, key=b"k").SerializeToString() + get_field])
    if not isinstance(op, Op):
        return None
    is_get = op.kind == GET and op.sequence == 1 and op.key == b"k"
    is_alone = 1 < len(get_field) < _GET_BYTES_END and get_field[1] == len(get_field) - 2
    return _how_of_op(op) if is_get and is_alone else None


def _how_of_op(op: Op) -> How:
    return How(Level(op.level), op.bound_ms, op.or_linearizable)


class FrameGets:
    """The gets of one stream. ready: those whose values can be taken."""

    def __init__(self, context: NodeContext, executor: Executor, wake: Callable[[], None]) -> None:
        """wake: called when gets are ready."""
        self.ready: deque[Gets] = deque()
        self._context = context
        self._executor = executor
        self._wake = wake
        self._is_closed = False

    # ---- frames in ----

    def sort(self, frame: Frame, operations: Sequence[bytes]) -> Sorted:  # noqa: C901, PLR0912 - hot loop
        """Finds the gets for the short path, and decodes the other operations. Starts nothing."""
        context, found = self._context, Sorted([], [])
        # The same version of the map turns keys into places and routes them, so an operation cannot reach a
        # shard of a namespace with other units.
        units = context.routing.hashed_by(frame.namespace)
        starts, shards = context.routing.row(frame.namespace)
        readable = frame.caller.readable(frame.namespace) if context.gate.is_active else (b"",)
        if frame.earlier:  # they may have to wait for the writes of an earlier piece
            readable = ()
        may_read_all = b"" in readable
        written: set[bytes] = set()
        # Most frames have one level. At a change, the gets that follow are collected again.
        field, how = b"", None
        parts: dict[Shard, Gets] = {}
        for data in operations:
            if (head := _match_head(data)) is not None:
                key_at = head.end()
                key_end = key_at + data[key_at - 1]
                if (rest := data[key_end : key_end + _GET_BYTES_END]) != field and rest[:1] == _GET_TAG:
                    field, how, parts = rest, self._with_token(frame, _how_of(rest)), {}
                if rest == field and how is not None:
                    key = data[key_at:key_end]
                    place = key if units is None else units.placed(key)
                    shard = shards[bisect_right(starts, place) - 1]
                    if (
                        shard is not None
                        and place not in written
                        and (may_read_all or key.startswith(readable))
                    ):
                        found.keys += 1
                        if (gets := parts.get(shard)) is None:
                            gets = parts[shard] = Gets(shard, how, frame, [], [])
                            found.short.append(gets)
                        gets.places.append(place)
                        gets.rows.append(data[: key_at - 2])
                        continue
            if (put := read_put(data, units)) is not None:
                written.add(put[PLACE_AT])
                if found.ops:
                    found.add(data, op_of(put))
                else:
                    found.puts.append(put)
                continue
            op = convert.operation_of(data, units)
            if isinstance(op, Op) and op.is_write:
                written.update(op.keys())
                if op.range is not None:
                    readable, may_read_all = (), False
            if not (isinstance(op, Op) and self._add_decoded(found, frame, op, readable, written)):
                found.add(data, op)
        return found

    def _add_decoded(
        self, found: Sorted, frame: Frame, op: Op, readable: tuple[bytes, ...], written: set[bytes]
    ) -> bool:
        """For a GetMany, or a Get that is encoded in an unusual way. False: it takes the general path."""
        if op.kind not in (GET, GET_MANY):
            return False
        places = [op.key] if op.many is None else list(op.many.keys)
        starts, shards = self._context.routing.row(frame.namespace)
        at = bisect_right(starts, min(places))
        shard = shards[at - 1] if at == bisect_right(starts, max(places)) else None
        how = self._with_token(frame, _how_of_op(op))
        if shard is None or how is None or not written.isdisjoint(places):
            return False
        skip = self._context.key_offset(frame.namespace)
        if b"" not in readable and not all(place.startswith(readable, skip) for place in places):
            return False
        row = b"\x08" + varint(op.sequence) if op.many is None else op
        found.short.append(Gets(shard, how, frame, places, [row]))
        found.keys += len(places)
        return True

    def _with_token(self, frame: Frame, how: How | None) -> How | None:
        """None: the general path has an error for it."""
        if how is None or how.level != Level.SESSION:
            return how
        if not frame.token:
            return _LINEARIZABLE
        token = frame.decoded_token(self._context)
        return None if isinstance(token, HoldfastError) else replace(how, token=token)

    def start(self, frame: Frame, short: list[Gets]) -> None:
        """Their keys must count in `frame.working`."""
        now, ready = self._context.now(), self._on_ready
        frame.started_at = now
        if frame.access_table is None:
            frame.access_table = self._context.gate.table
        for gets in short:
            gets.start(now, frame.deadline, ready)

    def _on_ready(self, gets: Gets) -> None:
        if not self._is_closed:
            frame, context, count = gets.asker, self._context, len(gets.places)
            frame.working -= count
            frame.ready_at = context.now()
            context.hold(frame.tenant, -count, 0)
            if not self.ready:
                self._wake()
            self.ready.append(gets)

    # ---- answers out ----

    def take(self, *, has_room: bool) -> tuple[bytes, dict[Frame, int]]:
        """The next response, and how many operations of each frame it answers.

        has_room: the node has memory for a large response.
        """
        context, ready = self._context, self.ready
        gate, now = context.gate, context.now()
        room = limits.SHARED_RESPONSE_BYTES if context.tenants.is_shared else limits.RESPONSE_BYTES
        room = room if has_room else limits.RESPONSE_FREE_BYTES
        fields: list[bytes] = []
        served: defaultdict[Frame, list[Gets]] = defaultdict(list)
        is_trusted = not gate.awaits_leader
        while ready and room > 0:
            gets = ready[0]
            frame = gets.asker
            may_take = frame.access_table is gate.table and is_trusted and now <= frame.deadline
            miss = gets.take(room) if may_take else Miss.OTHER
            if miss is None:
                ready.popleft()
                fields.append(field := short_answers.answers_field(context, gets, frame.tag))
                served[frame].append(gets)
                room -= len(field)
            elif miss is Miss.TOO_LARGE and fields:
                break
            elif miss is Miss.TOO_LARGE and len(gets.rows) > 1:
                ready.appendleft(gets.split(len(gets.rows) // 2))
            else:
                self._pass_on(ready.popleft(), frame, miss, now)
        return b"".join(fields), {frame: self._account(frame, each, now) for frame, each in served.items()}

    def _account(self, frame: Frame, served: list[Gets], now: float) -> int:
        """Returns how many operations these gets are."""
        context = self._context
        keys, value_bytes = count_served(served, frame.began, now)
        context.traffic.reads += keys
        if frame.pays_for_bytes:
            frame.tenant.rates.charge_answer(value_bytes, now)
        if frame.spans or now - frame.began >= context.slow.threshold_s:
            for gets in served:
                self._note_times(gets, frame, now)
        return sum([len(gets.rows) for gets in served])

    def _note_times(self, gets: Gets, frame: Frame, now: float) -> None:
        if frame.spans or self._context.slow.admits(frame.namespace, frame.began, now):
            ops, times = _ops_of(gets), (frame.started_at, frame.ready_at, None, None)
            reply = Reply(frame, gets.shard, ops, [OpResult()] * len(ops), times)
            reply.at = len(reply.ops)
            note_reply(self._context, reply, now)

    def _pass_on(self, gets: Gets, frame: Frame, miss: Miss, now: float) -> None:
        """A follower that has used up its patience names the leader. The general path would wait again."""
        shard, ops = gets.shard, _ops_of(gets)
        frame.working += len(gets.places)
        self._context.hold(frame.tenant, len(gets.places), 0)
        is_late = miss is Miss.UNPROVEN and gets.level is Level.LINEARIZABLE and now >= gets.deadline
        if is_late and shard.leader not in (None, self._context.node):
            refusal = not_leader(shard.entry, shard.leader)
            frame.reply(Reply(frame, shard, ops, refusal, (frame.started_at, frame.ready_at, None, None)))
        else:
            self._executor.read(frame, shard, ops, checked_by=frame.access_table)

    def close(self) -> None:
        """Drops everything after the client has disconnected."""
        self._is_closed = True
        self.ready.clear()


def _ops_of(gets: Gets) -> list[Op]:
    if isinstance(gets.rows[0], Op):
        return gets.rows
    how = gets.how
    get = Op(0, GET, b"", level=how.level, bound_ms=how.bound_ms, or_linearizable=how.or_linearizable)
    return [
        get._replace(sequence=pb.Operation.FromString(row).sequence, key=place)
        for row, place in zip(gets.rows, gets.places, strict=True)
    ]
