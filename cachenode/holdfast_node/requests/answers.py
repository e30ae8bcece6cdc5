"""Encodes replies as responses of bounded size, for one stream or for the gateway.

A stream's writes that return only a revision do not come here: see rpc/cache/frame_writes.py.

Invariants:
- Every reply is encoded, whole or in parts. Each part names the applied index of the state it was read from.
- Values are copied from the state only when a response is encoded. A slow reader therefore costs the memory
  of its keys, not of its values.
- A response above RESPONSE_FREE_BYTES needs a memory reservation (unsent.py). While large results wait for
  it, small ones pass them, and then the two take turns. A read that has waited for most of its time is
  refused with BUSY.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable

from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.estimates import too_large
from holdfast_node.cache.op import KIND_AT, PUT, SCAN, SEQUENCE_AT, TAKE, TXN, Op, row_count
from holdfast_node.cache.results import ERROR_AT, REVISION_AT, TTL_AT, VALUE_AT, OpResult
from holdfast_node.cache.sessions import value_bytes
from holdfast_node.monitoring.namespace_traffic import ANSWERS
from holdfast_node.requests import messages
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.executor import Reply
from holdfast_node.requests.unsent import Ticket
from holdfast_node.shard.hot_keys import row_keys
from holdfast_node.shard.reads import Read
from holdfast_node.shard.shard import Shard
from holdfast_node.shard.writes import Outcomes

# Interval of checks for stalled clients while this stream waits.
CHECK_S = 1.0
CHECK_S_MIN = 0.02
# So many results may turn out to be large before the event loop has its turn. Each may have been read.
SORTED_MAX = 256


class Answers:
    """Unsent replies. `wake` is called when there may be something to take."""

    def __init__(
        self,
        context: NodeContext,
        wake: Callable[[], None],
        *,
        for_gateway: bool = False,
        for_node: bool = False,
    ) -> None:
        """for_gateway: an error ends only an attempt, so it is not counted.

        for_node: the answers go to the gateway of another node, which counts the refusals of namespaces.
        """
        self._context = context
        self._unsent = context.unsent
        self._wake = wake
        self._count_error: Callable[..., None] = (lambda *_: None) if for_gateway else context.traffic.failed
        self._is_for_client = not (for_gateway or for_node)
        self._free_bytes = limits.UNARY_FREE_BYTES if for_gateway else limits.RESPONSE_FREE_BYTES
        self._replies: deque[Reply] = deque()
        # Replies that wait for memory, each with the time at which it is refused.
        self._large: deque[tuple[Reply, float]] = deque()
        self._ticket: Ticket | None = None
        self._has_many_callers = for_gateway  # then small results also pass large ones that need not wait
        self._is_turn_of_small = False
        self._has_used_room = False  # for the last response
        self._check: asyncio.TimerHandle | None = None
        self._check_at = math.inf

    @property
    def is_empty(self) -> bool:
        """Whether no reply waits."""
        return not (self._replies or self._large)

    @property
    def delays_large(self) -> bool:
        """Whether a large result would have to wait, for memory or for its turn."""
        return bool(self._large) or not self._unsent.has_room

    def add(self, reply: Reply) -> None:
        """Appends a reply."""
        self._replies.append(reply)
        self._wake()

    def close(self) -> None:
        """Drops everything after the client has disconnected."""
        for reply in (*self._replies, *(reply for reply, _ in self._large)):
            self._unsent.settle(reply.owed)
        self._replies.clear()
        self._large.clear()
        self._leave_queue()
        self.release()

    # ---- responses ------------------------------------------------------------------

    def take(self) -> tuple[pb.StreamResponse, list[tuple[Reply, int]], int]:
        """The next response, the reply and number of operations of each of its parts, and about its size.

        If it has parts, call `hold` immediately, and `release` when it has been sent.
        """
        has_room = self._unsent.has_room if self._ticket is None else self._ticket.granted
        if has_room and self._is_turn_of_small and self._replies:
            response, answered, size_bytes = self._take(has_room=False, tries_pages=False)
            if answered:
                return response, answered, size_bytes
            has_room = self._ticket is None or self._ticket.granted
        return self._take(has_room=has_room, tries_pages=True)

    def _take(
        self, *, has_room: bool, tries_pages: bool
    ) -> tuple[pb.StreamResponse, list[tuple[Reply, int]], int]:
        """Without `tries_pages` a page counts as large, as it would have to be read to find its size."""
        response = pb.StreamResponse()
        answered: list[tuple[Reply, int]] = []
        had_large, sorted_out = bool(self._large), 0
        full = limits.SHARED_RESPONSE_BYTES if self._context.tenants.is_shared else limits.RESPONSE_BYTES
        size = room = full if has_room else self._free_bytes
        while room > 0 and (self._replies or (has_room and self._large)):
            has_waited = has_room and bool(self._large)
            reply = self._large[0][0] if has_waited else self._replies[0]
            before, answers = reply.at, response.answers.add()
            if tries_pages or not _is_at_page(reply):
                # A result larger than the remaining room is sent in a response of its own.
                room -= self._encode(reply, answers, room, within=not has_room, alone=not answered)
            if reply.at == before:
                del response.answers[-1]
                if answered:
                    break
                if not _put_last(reply):
                    self._wait_for_memory(self._replies.popleft())
                if (sorted_out := sorted_out + 1) < SORTED_MAX:
                    continue
                asyncio.get_running_loop().call_soon(self._wake)
                break
            answered.append((reply, reply.at - before))
            if reply.at == len(reply.ops):
                (self._large if has_waited else self._replies).popleft()
                if reply.owed:
                    self._unsent.settle(reply.owed)
        self._is_turn_of_small = has_room and (had_large or (self._has_many_callers and room <= 0))
        self._has_used_room = has_room
        if not answered:
            self._renew_ticket()
        return response, answered, size - room

    def hold(self, size_bytes: int) -> None:
        """Counts the memory of the response that was just taken."""
        if size_bytes > limits.RESPONSE_FREE_BYTES:
            self._unsent.hold(self, size_bytes, self._context.now())
        if self._has_used_room and self._ticket is not None:
            self._leave_queue()
        if self._large or self._ticket is not None:
            self._renew_ticket()

    def release(self) -> None:
        """Releases the memory of the last response."""
        self._unsent.release(self)

    def _encode(self, reply: Reply, answers: pb.Answers, room: int, *, within: bool, alone: bool) -> int:
        """Encodes as much of the reply as there is room for. Returns the size.

        within: encode nothing that exceeds the room, even if the response stays empty.
        """
        context, shard, outcome = self._context, reply.shard, reply.outcome
        answers.node = context.node
        if reply.batch.tag:
            answers.tag = reply.batch.tag
        if shard is not None:
            answers.stamp_ms = shard.stamp_ms()
            answers.leader = shard.leader or 0
        applied_index = reply.applied_index
        results: Outcomes
        if isinstance(outcome, Read):
            taken = outcome.take(room, within=within)
            if isinstance(taken, HoldfastError):
                return self._encode_error(reply, answers, taken)
            results, level, applied_index, age_ms = taken
            answers.level = level  # type: ignore[assignment]
            if shard is not None and shard.hot_reads.hot:
                skip = context.key_offset(shard.entry.namespace)
                hot = shard.hot_reads.hot.intersection(
                    row_keys(reply.ops[reply.at : reply.at + len(results)])
                )
                answers.hot_keys.extend(place[skip:] for place in hot)
            if age_ms is not None:
                answers.age_ms = age_ms
        elif isinstance(outcome, HoldfastError):
            return self._encode_error(reply, answers, outcome)
        else:
            results = outcome if not reply.owed else _next_results(reply, outcome, room, within, alone)
        assert shard is not None, "a result has a shard"
        answers.applied_index = applied_index
        token = answers.token
        token.start, token.end, token.group, token.index = shard.token_entry(applied_index)
        rows = row_count(reply.ops[reply.at : reply.at + len(results)])
        size, unserved = self._encode_results(reply, shard, answers, results)
        seconds = context.now() - reply.batch.began
        if isinstance(outcome, Read):
            context.traffic.reads += rows
            shard.traffic.reads.add(seconds, rows - unserved)
            shard.traffic.read_bytes += size
            if outcome.by_lease:
                answers.by_lease = True
                shard.traffic.lease_reads += rows - unserved
        else:
            context.traffic.writes += rows
            shard.traffic.writes.add(seconds, rows - unserved)
        return size

    def _count_refusal(self, reply: Reply, reason: int, field: str, rows: int = 1) -> None:
        if self._is_for_client:
            self._context.traffic.namespaces.of(reply.batch.namespace).refused(reason, field, rows)

    def _encode_error(self, reply: Reply, answers: pb.Answers, problem: HoldfastError) -> int:
        message = messages.error_message(problem)
        add = answers.results.add
        left = reply.ops[reply.at :]
        for op in left:
            add(sequence=op.sequence, error=message)
        reply.at = len(reply.ops)
        self._count_error(problem.reason, rows := row_count(left))
        self._count_refusal(reply, problem.reason, problem.field, rows)
        return len(left) * 16 + message.ByteSize() * len(left)

    def _encode_results(
        self, reply: Reply, shard: Shard, answers: pb.Answers, outcome: Outcomes
    ) -> tuple[int, int]:
        """Returns the size, and how many rows were refused, were left out, or only counted devices."""
        results, add_result = answers.results, messages.add_result
        units = shard.entry.units
        size = unserved = 0
        ops = reply.ops[reply.at :] if reply.at else reply.ops
        for op, result in zip(ops, outcome, strict=False):
            if isinstance(result, HoldfastError):
                results.add(sequence=op.sequence, error=messages.error_message(result))
                self._count_error(result.reason)
                self._count_refusal(reply, result.reason, result.field, rows := row_count((op,)))
                unserved += rows
            elif op[KIND_AT] <= PUT and not result[ERROR_AT]:
                # The hot path: a successful Get or Put, inlined.
                value = result[VALUE_AT]
                results.add(
                    sequence=op[SEQUENCE_AT], revision=result[REVISION_AT], value=value, ttl_ms=result[TTL_AT]
                )
                size += 24 if value is None else 24 + len(value)
            else:
                size += add_result(results, op[SEQUENCE_AT], result, units)
                if result[ERROR_AT]:
                    self._count_error(result[ERROR_AT])
                    if result[ERROR_AT] not in ANSWERS:
                        self._count_refusal(reply, result.error, result.field, rows := row_count((op,)))
                        unserved += rows
                elif op.many is not None and result.many is not None:
                    unserved += len(op.many.keys) - len(result.many.revisions) + len(result.many.errors)
                    for row in result.many.errors:
                        self._count_refusal(reply, row.error, row.field)
                elif op.feature and result.page is not None and result.page.is_count:
                    unserved += 1  # or an open console would make an idle fleet look busy and slow
        reply.at += len(outcome)
        return size, unserved

    # ---- room -----------------------------------------------------------------------

    def _wait_for_memory(self, reply: Reply) -> None:
        now, outcome = self._context.now(), reply.outcome
        # The results of a write exist since it was applied, so it cannot be refused any more.
        left_s = outcome.deadline - now if isinstance(outcome, Read) else math.inf
        refuse_at = now + limits.WAIT_SHARE * left_s
        self._large.append((reply, refuse_at))
        if self._check is not None and refuse_at < self._check_at:
            self._check_later(refuse_at)

    def _renew_ticket(self) -> None:
        """Is in the queue for memory exactly while a reply waits for it."""
        if not self._large:
            self._leave_queue()
        elif self._ticket is None:
            self._ticket = self._unsent.queue(self._wake)
            self._check_later(min(refuse_at for _, refuse_at in self._large))

    def _leave_queue(self) -> None:
        ticket, self._ticket = self._ticket, None
        if ticket is not None:
            self._unsent.leave(ticket)
        if self._check is not None:
            self._check.cancel()
            self._check = None

    def _check_later(self, refuse_at: float) -> None:
        if self._check is not None:
            self._check.cancel()
        now = self._context.now()
        pause_s = min(CHECK_S, max(CHECK_S_MIN, refuse_at - now))
        self._check_at = now + pause_s
        self._check = asyncio.get_running_loop().call_later(pause_s, self._check_queue)

    def _check_queue(self) -> None:
        now, waiting, self._large = self._context.now(), self._large, deque()
        self._unsent.skip_stalled(now)
        has_room = self._ticket is not None and self._ticket.granted
        for reply, refuse_at in waiting:
            if has_room or now < refuse_at:
                self._large.append((reply, refuse_at))
            else:
                reply.outcome = self._unsent.refusal()
                self.add(reply)
        self._check_later(min((refuse_at for _, refuse_at in self._large), default=math.inf))


def _is_at_page(reply: Reply) -> bool:
    return isinstance(reply.outcome, Read) and reply.ops[reply.at].kind in (SCAN, TAKE)


def _put_last(reply: Reply) -> bool:
    """Moves a large read behind the others of its batch, which may be small. False: none is left."""
    last = len(reply.ops) - 1 - reply.large
    if not isinstance(reply.outcome, Read) or reply.at >= last:
        return False
    ops = reply.outcome.ops  # the same list as `reply.ops`
    ops[reply.at], ops[last] = ops[last], ops[reply.at]
    reply.large += 1
    return True


def _next_results(reply: Reply, outcome: Outcomes, room: int, within: bool, alone: bool) -> Outcomes:
    """Selects the results of writes for the next response. Results with values may have to wait."""
    found: list[OpResult | HoldfastError] = []
    for op, result in zip(reply.ops[reply.at :], outcome[reply.at :], strict=True):
        size = 0 if isinstance(result, HoldfastError) else value_bytes(result)
        # The values that a transaction has read may fill a message, so it gets one of its own.
        must_be_alone = size > limits.VALUE_BYTES_MAX and (found or not alone)
        if must_be_alone or (within and size > room):
            break
        found.append(result if isinstance(result, HoldfastError) else _client_result(op, result, size))
        room -= size
        if room <= 0:
            break
    return found


def _client_result(op: Op, result: OpResult, size_bytes: int) -> OpResult | HoldfastError:
    """The result of a write as the client receives it: an error if its values cannot be returned.

    size_bytes: total size of the values in the result.
    """
    if size_bytes > limits.ANSWER_BYTES_MAX:
        if result.revision:
            message = f"the transaction took effect once; {too_large(size_bytes)}"
            return error(Reason.PREVIOUS_NOT_KEPT, message, revision=result.revision)
        return error(Reason.INVALID, f"the transaction changed nothing; {too_large(size_bytes)}", field="txn")
    if result.error == Reason.PREVIOUS_NOT_KEPT and not result.revision and op.kind == TXN:
        message = "the transaction changed nothing; the values it read are no longer kept: read them again"
        return error(Reason.PREVIOUS_NOT_KEPT, message)
    return result
