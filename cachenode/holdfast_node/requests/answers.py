"""The queue of results of one stream, or of the gateway. It hands them out as responses of bounded size.

Invariants:
- Every reply is taken, whole or in chunks. Each chunk names the applied index of the state it was read from.
- Values are copied from the state only when a response is taken. A slow reader therefore costs the memory
  of its keys, not of its values.
- If the permissions have changed while a read waited, they are checked again before its values are taken.
- A response above RESPONSE_FREE_BYTES needs a memory reservation (unsent.py). While large results wait for
  it, small ones pass them, and then the two take turns. A read that has waited for most of its time is
  refused with BUSY.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections import deque
from collections.abc import Callable, Sequence
from typing import Protocol

from holdfast.errors import HoldfastError, Reason, error

from holdfast_node import limits
from holdfast_node.cache.estimates import too_large
from holdfast_node.cache.op import PAGED_KINDS, TXN, Op, operation_count
from holdfast_node.cache.results import (
    RESULT_BYTES,
    OpResult,
    size_of,
)
from holdfast_node.cache.sessions import value_bytes
from holdfast_node.monitoring.namespace_traffic import ANSWERS
from holdfast_node.requests import messages
from holdfast_node.requests.batch import Reply, Settled
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.responses import VALUE_KINDS
from holdfast_node.requests.unsent import Ticket
from holdfast_node.shard.origin import Origin
from holdfast_node.shard.reads import Read
from holdfast_node.shard.writes import Outcomes

log = logging.getLogger(__name__)

# How often a waiting stream checks for stalled clients.
CHECK_S = 1.0
CHECK_S_MIN = 0.02
# The most results that may turn out to be too large before the event loop gets a turn. Each may have been
# read.
DEFERRED_MAX = 256
_PERMISSIONS_CHANGED = error(
    Reason.STOPPED, "the permissions may have changed while the read waited: try again"
)
_DEFECT = error(Reason.INTERNAL, "a read failed inside the node; its log has the stack: please report it")


Chunk = tuple[Reply, Sequence[Op], Outcomes, Origin]
"""Some operations of one reply with their results, which are sent together."""


class Relayed(Protocol):
    """A result that the gateway has fetched for a stream. It is encoded, and its memory is counted."""

    @property
    def unsent_bytes(self) -> int: ...


class Response[R: Relayed]:
    """The results for one response.

    Attributes:
        size_bytes: The approximate size of its chunks.
        access_table: The permissions at the time the response was built, or None if they are in doubt.
    """

    __slots__ = ("access_table", "chunks", "relayed", "size_bytes", "taken_at")

    def __init__(self, context: NodeContext) -> None:
        self.taken_at = context.now()
        self.access_table = None if context.authorizer.awaits_leader else context.authorizer.table
        self.chunks: list[Chunk] = []
        self.relayed: list[R] = []
        self.size_bytes = 0

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to send."""
        return not (self.chunks or self.relayed)


class Answers[R: Relayed]:
    """A queue of unsent replies. It calls `wake` when a response may be ready."""

    def __init__(
        self,
        context: NodeContext,
        wake: Callable[[], None],
        *,
        for_gateway: bool = False,
        for_node: bool = False,
    ) -> None:
        """Creates an empty queue.

        If `for_gateway` is set, errors are not counted, because each ends only one attempt. If `for_node` is
        set, the responses go to another node's gateway, which counts the refusals for each namespace itself.
        """
        self._context = context
        self._unsent = context.unsent
        self._wake = wake
        self._count_error: Callable[..., None] = (lambda *_: None) if for_gateway else context.traffic.failed
        self._is_for_client = not (for_gateway or for_node)
        self._free_bytes = limits.UNARY_FREE_BYTES if for_gateway else limits.RESPONSE_FREE_BYTES
        self._replies: deque[Reply | R] = deque()
        # Replies that wait for memory, each with the time at which it is refused.
        self._large: deque[tuple[Reply, float]] = deque()
        self._ticket: Ticket | None = None
        self._has_many_callers = for_gateway  # then small results also pass large ones of their own reply
        self._is_turn_of_small = False
        self._check: asyncio.TimerHandle | None = None
        self._check_at = math.inf

    @property
    def is_empty(self) -> bool:
        """Whether the queue has no replies waiting to be sent."""
        return not (self._replies or self._large)

    def add(self, reply: Reply | R) -> None:
        """Queues a reply for sending, and wakes the sender."""
        self._replies.append(reply)
        self._wake()

    def drop(self, reply: Reply | R) -> None:
        """Releases the memory that was reserved for the results of a reply."""
        if isinstance(reply, Settled):
            self._unsent.settle(reply.owed)

    def close(self) -> None:
        """Drops everything after the client has disconnected."""
        for reply in (*self._replies, *(reply for reply, _ in self._large)):
            self.drop(reply)
        self._replies.clear()
        self._large.clear()
        self._leave_queue()
        self.release()

    # ---- responses ------------------------------------------------------------------

    def next_response(self) -> Response[R]:
        """Returns the next response, which may be empty. Its memory counts until `release`."""
        has_capacity = self._unsent.has_capacity if self._ticket is None else self._ticket.granted
        if has_capacity and self._is_turn_of_small and self._replies:
            response = self._build_response(has_capacity=False, tries_pages=False)
            if not response.is_empty:
                return response
            has_capacity = self._ticket is None or self._ticket.granted
        return self._build_response(has_capacity=has_capacity, tries_pages=True)

    def _build_response(self, *, has_capacity: bool, tries_pages: bool) -> Response[R]:
        """Builds one response from the queued replies.

        Without `tries_pages`, a page counts as large, because it would have to be read to find its size.
        """
        response: Response[R] = Response(self._context)
        had_large, deferred = bool(self._large), 0
        full = limits.SHARED_RESPONSE_BYTES if self._context.tenants.is_shared else limits.RESPONSE_BYTES
        capacity = full if has_capacity else self._free_bytes
        while capacity > response.size_bytes and (self._replies or (has_capacity and self._large)):
            has_waited = has_capacity and bool(self._large)
            reply = self._large[0][0] if has_waited else self._replies[0]
            if isinstance(reply, Read):
                if tries_pages or reply.outcome or reply.ops[reply.at].kind not in PAGED_KINDS:
                    self._add_reads(response, reply, capacity - response.size_bytes, has_capacity)
            elif isinstance(reply, Settled):
                self._add_writes(response, reply, capacity - response.size_bytes, has_capacity)
            else:
                capacity = self._add_relayed(response, reply, capacity)
                continue
            if reply.at == len(reply.ops):
                (self._large if has_waited else self._replies).popleft()
            elif not response.is_empty:  # A result that does not fit starts the next response.
                break
            else:
                self._defer(reply)
                if (deferred := deferred + 1) == DEFERRED_MAX:
                    asyncio.get_running_loop().call_soon(self._wake)
                    break
        is_full = response.size_bytes >= full
        self._is_turn_of_small = has_capacity and (
            had_large or (is_full and (self._has_many_callers or len(self._replies) > 1))
        )
        self._hold(response, has_used_capacity=has_capacity)
        return response

    def _hold(self, response: Response[R], *, has_used_capacity: bool) -> None:
        if response.size_bytes > limits.RESPONSE_FREE_BYTES:
            self._unsent.hold(self, response.size_bytes, response.taken_at)
        if self._ticket is not None and has_used_capacity and not response.is_empty:
            self._leave_queue()
        if self._large or self._ticket is not None:
            self._renew_ticket()

    def release(self) -> None:
        """Releases the memory of the last response."""
        self._unsent.release(self)

    def _add_relayed(self, response: Response[R], relayed: R, capacity: int) -> int:
        """Adds a relayed result if it fits, and returns the capacity that is left for chunks.

        A response with relayed results reserves no memory, so it stays small.
        """
        capacity = min(capacity, self._free_bytes) - relayed.unsent_bytes
        if capacity >= response.size_bytes or response.is_empty:
            response.relayed.append(relayed)
            self._replies.popleft()
        return capacity

    def _add_reads(self, response: Response[R], read: Read, capacity: int, has_capacity: bool) -> None:
        """Adds the values of a read until they fill `capacity`.

        The last value may exceed it only if `has_capacity` is true.
        """
        context, shard = self._context, read.shard
        if read.batch.access_table is not response.access_table and not self._is_still_permitted(read):
            read.outcome = read.outcome or _PERMISSIONS_CHANGED
        try:
            outcome = read.outcome or shard.reads.read_values(read, capacity, not has_capacity)
        except Exception:  # a defect must not cost the other replies their answers
            log.exception("read.failed")
            outcome = _DEFECT
        if not isinstance(outcome, tuple):
            self._add_refusal(response, read, outcome)
            return
        ops, results, origin, size = outcome
        if not ops:
            return
        if size is None:
            size, count, served = self._measure(read, ops, results)
        else:
            count = served = len(ops)
            size += RESULT_BYTES * count
        response.chunks.append((read, ops, results, origin))
        response.size_bytes += size
        context.traffic.reads += count
        shard.traffic.reads.add(response.taken_at - read.batch.began, served)
        shard.traffic.read_bytes += size
        if read.by_lease:
            shard.traffic.lease_reads += served

    def _add_writes(self, response: Response[R], reply: Settled, capacity: int, has_capacity: bool) -> None:
        """Adds the results of writes to the response. Only results with values may have to wait."""
        context, shard, results = self._context, reply.shard, reply.outcome
        if reply.owed and not isinstance(results, HoldfastError):
            results = _next_results(reply, results, capacity, not has_capacity, response.is_empty)
        if isinstance(results, HoldfastError):
            self._add_refusal(response, reply, results)
        elif results:
            assert shard is not None, "a result has a shard"
            ops = reply.ops[reply.at : reply.at + len(results)]
            reply.at += len(results)
            origin = Origin(
                context.node, shard.group.leader or 0, shard.stamp_ms(), shard.span, shard.entry.group,
                reply.applied_index,
            )  # fmt: skip
            response.chunks.append((reply, ops, results, origin))
            size, count, served = self._measure(reply, ops, results)
            response.size_bytes += size
            if reply.is_read:
                context.traffic.reads += count
            else:
                context.traffic.writes += count
            latencies = shard.traffic.reads if reply.is_read else shard.traffic.writes
            latencies.add(response.taken_at - reply.batch.began, served)
        if reply.owed and reply.at == len(reply.ops):
            self.drop(reply)

    def _is_still_permitted(self, reply: Reply) -> bool:
        authorizer, caller, namespace = self._context.authorizer, reply.batch.caller, reply.batch.namespace
        if not (authorizer.is_active or authorizer.awaits_leader) or caller.is_local:
            return True
        # A cleared batch has many callers. The next attempt checks each of them, and each operation.
        if authorizer.awaits_leader or caller.is_cleared:
            return False
        return bool(caller.usable(namespace).permit_all(reply.ops, self._context.key_offset(namespace)))

    def _add_refusal(self, response: Response[R], reply: Reply, exc: HoldfastError) -> None:
        """Answers all remaining operations of the reply with the error."""
        node, shard, ops = self._context.node, reply.shard, reply.ops[reply.at :]
        reply.at = len(reply.ops)
        origin = Origin(node) if shard is None else Origin(node, shard.leader or 0, shard.stamp_ms())
        response.chunks.append((reply, ops, [exc] * len(ops), origin))
        response.size_bytes += len(ops) * (RESULT_BYTES + messages.error_message(exc).ByteSize())
        self._count_error(exc.reason, count := operation_count(ops))
        self._count_refusal(reply, exc.reason, exc.field, count)

    # ---- statistics -----------------------------------------------------------------

    def _measure(self, reply: Reply, ops: Sequence[Op], results: Outcomes) -> tuple[int, int, int]:
        """Returns the results' approximate size, the number of items, and how many were served.

        It also counts the errors.
        """
        count = len(ops)
        size, unserved = RESULT_BYTES * count, 0
        for at, result in enumerate(results):
            if isinstance(result, OpResult) and not result.error and ops[at].kind in VALUE_KINDS:
                size += len(result.value or b"")
            else:
                size += size_of(result) if isinstance(result, OpResult) else len(result.message)
                count += operation_count((ops[at],)) - 1
                unserved += self._count_unserved(reply, ops[at], result)
        return size, count, count - unserved

    def _count_unserved(self, reply: Reply, op: Op, result: OpResult | HoldfastError) -> int:
        """Records errors, and returns how many items were refused, left out, or only counted devices."""
        reason = result.error if isinstance(result, OpResult) else result.reason
        if reason or isinstance(result, HoldfastError):
            self._count_error(reason)
            if reason in ANSWERS and isinstance(result, OpResult):
                return 0
            self._count_refusal(reply, reason, result.field, count := operation_count((op,)))
            return count
        if op.many is not None and result.many is not None:
            for failure in result.many.errors:
                self._count_refusal(reply, failure.error, failure.field)
            return len(op.many.keys) - len(result.many.revisions) + len(result.many.errors)
        # An open console must not make an idle fleet look busy and slow.
        return int(result.page is not None and result.page.is_count)

    def _count_refusal(self, reply: Reply, reason: int, field: str, count: int = 1) -> None:
        if self._is_for_client:
            self._context.traffic.namespaces.of(reply.batch.namespace).refused(reason, field, count)

    # ---- memory ---------------------------------------------------------------------

    def _defer(self, reply: Reply) -> None:
        """Defers the first reply's next result, which needs memory, so that other results can pass it."""
        if _put_last(reply):
            return
        self._replies.popleft()
        now = self._context.now()
        # A write has already been applied, so it can no longer be refused.
        left_s = reply.ends_at - now if isinstance(reply, Read) else math.inf
        refuse_at = now + limits.WAIT_SHARE * left_s
        self._large.append((reply, refuse_at))
        if self._check is not None and refuse_at < self._check_at:
            self._check_later(refuse_at)

    def _renew_ticket(self) -> None:
        """Joins the queue for memory if a reply needs memory, and otherwise leaves it."""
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
        has_capacity = self._ticket is not None and self._ticket.granted
        for reply, refuse_at in waiting:
            if has_capacity or now < refuse_at:
                self._large.append((reply, refuse_at))
            else:
                reply.outcome = self._unsent.refusal()
                self.add(reply)
        self._check_later(min((refuse_at for _, refuse_at in self._large), default=math.inf))


def _put_last(reply: Reply) -> bool:
    """Moves a large read behind the others of its batch, which may be small.

    Returns False if there are no others left.
    """
    if not isinstance(reply, Read) or reply.at >= (last := len(reply.ops) - 1 - reply.large):
        return False
    ops = reply.ops
    ops[reply.at], ops[last] = ops[last], ops[reply.at]
    reply.large += 1
    return True


def _next_results(reply: Reply, outcome: Outcomes, capacity: int, within: bool, alone: bool) -> Outcomes:
    """Selects the results of writes for the next response. Results with values may have to wait."""
    selected: list[OpResult | HoldfastError] = []
    for op, result in zip(reply.ops[reply.at :], outcome[reply.at :], strict=True):
        size = 0 if isinstance(result, HoldfastError) else value_bytes(result)
        # The values that a transaction has read may fill a message, so it gets one of its own.
        must_be_alone = size > limits.VALUE_BYTES_MAX and (selected or not alone)
        if must_be_alone or (within and size > capacity):
            break
        selected.append(result if isinstance(result, HoldfastError) else _client_result(op, result, size))
        capacity -= size
        if capacity <= 0:
            break
    return selected


def _client_result(op: Op, result: OpResult, size_bytes: int) -> OpResult | HoldfastError:
    """Returns a write's result for the client, or an error if its values cannot be returned.

    `size_bytes` is the total size of the values in the result.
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
