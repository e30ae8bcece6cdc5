"""Encodes the replies of one stream as responses of bounded size, in order.

Invariants:
- Every reply is sent, whole or in parts. Each part names the applied index of the state it was read from.
- Values are copied from the state only when a response is encoded. A slow reader therefore costs the memory
  of its keys, not of its values.
- A response above RESPONSE_FREE_BYTES needs a memory reservation (unsent.py). While it waits, the replies
  before the first large one are still sent. A read that has waited for most of its time is refused with BUSY.

cache_stream.py receives the requests.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence

from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.op import PUT, TXN, Op, row_count
from holdfast_node.cache.results import OpResult
from holdfast_node.cache.sessions import value_bytes
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.unsent import SHARED, Place, Unsent
from holdfast_node.rpc import convert
from holdfast_node.shard.answer_size import too_large
from holdfast_node.shard.hot_keys import row_keys
from holdfast_node.shard.reads import Read
from holdfast_node.shard.shard import Shard
from holdfast_node.shard.writes import Outcomes

_PONG = pb.StreamResponse(pong=True).SerializeToString()
# Share of a read's timeout that it may wait for memory. The rest is for the refusal to arrive in time.
WAIT_SHARE = 0.9
# Interval of checks for stalled clients while this stream waits.
CHECK_S = 1.0


class Frame:
    """A frame with unanswered operations.

    Attributes:
        left: operations whose results have not been sent.
        working: operations that have no result yet, each row of columns counted as one.
    """

    __slots__ = ("began", "left", "size_bytes", "working")

    def __init__(self, size_bytes: int, operations: int, began: float) -> None:
        self.size_bytes = size_bytes
        self.left = operations
        self.working = 0
        self.began = began


class Reply:
    """The reply of one shard to its part of a frame.

    Attributes:
        outcome: the results; or a read that is ready to be taken; or the error for all remaining operations.
        owed: bytes reserved for values in the results of writes.
        at: how many of `ops` have been encoded.
    """

    __slots__ = ("applied_index", "at", "frame", "ops", "outcome", "owed", "shard")

    def __init__(
        self,
        frame: Frame,
        shard: Shard | None,
        ops: Sequence[Op],
        outcome: Outcomes | Read | HoldfastError,
        applied_index: int = 0,
        owed: int = 0,
    ) -> None:
        self.frame = frame
        self.shard = shard
        self.ops = ops
        self.outcome = outcome
        self.applied_index = applied_index
        self.owed = owed
        self.at = 0


class Answers:
    """The unsent replies of one stream. `wake` is called when there may be something to send."""

    def __init__(self, served: NodeContext, wake: Callable[[], None], unsent: Unsent = SHARED) -> None:
        self._served = served
        self._unsent = unsent
        self._wake = wake
        self._replies: deque[Reply] = deque()
        self._place: Place | None = None
        self._check: asyncio.TimerHandle | None = None
        self._refuse_at = 0.0
        self.welcome = b""
        self.goodbye = False
        self.pong = False

    def add(self, reply: Reply) -> None:
        """Appends a reply."""
        self._replies.append(reply)
        self._wake()

    def close(self) -> None:
        """Drops everything after the client has disconnected."""
        for reply in self._replies:
            self._unsent.settle(reply.owed)
        self._replies.clear()
        self._leave_queue()
        self.has_left()

    def has_left(self) -> None:
        """Releases the memory of the last response once it is sent."""
        self._unsent.release(self)

    # ---- responses ------------------------------------------------------------------

    def next_response(self) -> tuple[bytes | None, list[tuple[Frame, int]]]:
        """The next response, or None, and for each frame in it the number of operations answered."""
        if self.welcome:
            response, self.welcome = self.welcome, b""
            return response, []
        if self.pong:
            self.pong = False
            return _PONG, []
        if not self._replies and not self.goodbye:
            return None, []
        answered: list[tuple[Frame, int]] = []
        message = pb.StreamResponse(goodbye=self.goodbye)
        is_free = self._is_small_only()
        self._fill(message, answered, is_free=is_free)
        if not answered and not self.goodbye:
            self._join_queue()
            return None, []
        self.goodbye = False
        data = message.SerializeToString()
        if not is_free:
            self._leave_queue()
            if len(data) > limits.RESPONSE_FREE_BYTES:
                self._unsent.hold(self, len(data), self._served.now())
        return data, answered

    def _is_small_only(self) -> bool:
        if self._place is not None:
            return not self._place.granted
        return not self._unsent.has_room

    def _fill(self, message: pb.StreamResponse, answered: list[tuple[Frame, int]], *, is_free: bool) -> None:
        room = limits.RESPONSE_FREE_BYTES if is_free else limits.RESPONSE_BYTES
        replies = self._replies
        while replies and room > 0:
            reply = replies[0]
            before = reply.at
            # A result larger than the remaining room is sent in a response of its own.
            room -= self._encode(reply, message.answers.add(), room, within=is_free, alone=not answered)
            if reply.at == before:
                del message.answers[-1]
                return
            answered.append((reply.frame, reply.at - before))
            if reply.at == len(reply.ops):
                replies.popleft()
                if reply.owed:
                    self._unsent.settle(reply.owed)

    def _encode(self, reply: Reply, answers: pb.Answers, room: int, *, within: bool, alone: bool) -> int:
        """Encodes as much of the reply as there is room for. Returns the size.

        within: encode nothing that exceeds the room, even if the response stays empty.
        """
        served, shard, outcome = self._served, reply.shard, reply.outcome
        answers.node = served.node
        if shard is not None:
            answers.stamp_ms = shard.stamp_ms()
            answers.leader = shard.leader or 0
        applied_index = reply.applied_index
        if isinstance(outcome, Read):
            taken = outcome.take(room, within=within)
            if isinstance(taken, HoldfastError):
                return self._encode_error(reply, answers, taken)
            results, level, applied_index, age_ms = taken
            answers.level = level  # type: ignore[assignment]
            if shard is not None and shard.hot_reads.hot:
                skip = served.key_offset(shard.entry.namespace)
                hot = shard.hot_reads.hot.intersection(
                    row_keys(reply.ops[reply.at : reply.at + len(results)])
                )
                answers.hot_keys.extend(place[skip:] for place in hot)
            if age_ms is not None:
                answers.age_ms = age_ms
            served.traffic.reads += row_count(reply.ops[reply.at : reply.at + len(results)])
        elif isinstance(outcome, HoldfastError):
            return self._encode_error(reply, answers, outcome)
        else:
            results = outcome if not reply.owed else _next_results(reply, outcome, room, within, alone)
            served.traffic.writes += row_count(reply.ops[reply.at : reply.at + len(results)])
        assert shard is not None, "a result has a shard"
        answers.applied_index = applied_index
        token = answers.token
        token.start, token.end, token.group, token.index = shard.token_entry(applied_index)
        return self._encode_results(reply, shard, answers, results)

    def _encode_error(self, reply: Reply, answers: pb.Answers, problem: HoldfastError) -> int:
        message = convert.error_message(problem)
        add = answers.results.add
        left = reply.ops[reply.at :]
        for op in left:
            add(sequence=op.sequence, error=message)
        reply.at = len(reply.ops)
        self._served.traffic.failed(problem.reason, row_count(left))
        return len(left) * 16 + message.ByteSize() * len(left)

    def _encode_results(self, reply: Reply, shard: Shard, answers: pb.Answers, outcome: Outcomes) -> int:
        results, add_result, traffic = answers.results, convert.add_result, self._served.traffic
        units = shard.entry.units
        size = 0
        ops = reply.ops[reply.at :] if reply.at else reply.ops
        for op, result in zip(ops, outcome, strict=False):
            if isinstance(result, HoldfastError):
                results.add(sequence=op.sequence, error=convert.error_message(result))
                traffic.failed(result.reason)
            elif op[1] <= PUT and not result[0]:
                # The hot path: a successful Get or Put, inlined.
                value = result[2]
                results.add(sequence=op[0], revision=result[1], value=value, ttl_ms=result[4])
                size += 24 if value is None else 24 + len(value)
            else:
                size += add_result(results, op[0], result, units)
                if result[0]:
                    traffic.failed(result[0])
        reply.at += len(outcome)
        return size

    # ---- room -----------------------------------------------------------------------

    def _join_queue(self) -> None:
        if self._place is not None:
            return
        now, outcome = self._served.now(), self._replies[0].outcome
        # The results of a write exist since it was applied, so it cannot be refused any more.
        self._refuse_at = now + WAIT_SHARE * (outcome.deadline - now) if isinstance(outcome, Read) else 0.0
        self._place = self._unsent.queue(self._wake)
        self._check_later(now)

    def _leave_queue(self) -> None:
        if self._place is not None:
            self._unsent.leave(self._place)
            self._place = None
        if self._check is not None:
            self._check.cancel()
            self._check = None

    def _check_later(self, now: float) -> None:
        pause = min(CHECK_S, max(0.0, self._refuse_at - now)) if self._refuse_at else CHECK_S
        self._check = asyncio.get_running_loop().call_later(pause, self._check_queue)

    def _check_queue(self) -> None:
        now, unsent = self._served.now(), self._unsent
        unsent.skip_stalled(now)
        if not self._refuse_at or now < self._refuse_at:
            self._check_later(now)
            return
        self._leave_queue()
        self._replies[0].outcome = unsent.refusal()
        self._wake()


def _next_results(reply: Reply, outcome: Outcomes, room: int, within: bool, alone: bool) -> Outcomes:
    """Selects the results of writes for the next response. Results with values may have to wait."""
    found: Outcomes = []
    for op, result in zip(reply.ops[reply.at :], outcome[reply.at :], strict=True):
        size = 0 if isinstance(result, HoldfastError) else value_bytes(result)
        # The values that a transaction has read may fill a message, so it gets one of its own.
        must_be_alone = size > limits.VALUE_BYTES_MAX and (found or not alone)
        if must_be_alone or (within and size > room):
            break
        found.append(result if isinstance(result, HoldfastError) else client_result(op, result, size))
        room -= size
        if room <= 0:
            break
    return found


def client_result(op: Op, result: OpResult, size_bytes: int) -> OpResult | HoldfastError:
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
