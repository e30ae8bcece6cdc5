"""The short path for a stream's writes: starts its plain puts, and encodes results that are only a revision.

requests/answers.py encodes all other outcomes. tests/virtual/test_puts.py checks that both give the same.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from holdfast_node import limits
from holdfast_node.cache.encoding.plain import Put, op_of
from holdfast_node.cache.op import Op
from holdfast_node.cache.results import Successes
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.executor import Executor, Reply, Times
from holdfast_node.requests.short_puts import ShortPuts
from holdfast_node.rpc.cache import short_answers
from holdfast_node.rpc.cache.queued_frame import Frame, note_reply
from holdfast_node.shard.puts import Puts
from holdfast_node.shard.shard import Shard

RESPONSE_BYTES: Final = limits.RESPONSE_FREE_BYTES // 2
"""With the answers of one more entry, a response still needs no reservation of memory."""
_new = tuple.__new__  # the constructor of a named tuple takes three times as long


class _Written(NamedTuple):
    """Writes of one frame and shard that have succeeded. The fields are those of a `Reply`."""

    frame: Frame
    shard: Shard
    writes: Sequence[Put | Op]
    revisions: range
    applied_index: int
    times: Times | None

    def as_reply(self) -> Reply:
        """A reply that has been encoded."""
        ops = [write if isinstance(write, Op) else op_of(write) for write in self.writes]
        reply = Reply(self.frame, self.shard, ops, Successes(self.revisions), self.times, self.applied_index)
        reply.at = len(ops)
        return reply


class FrameWrites:
    """The plain puts of one stream, and its other writes that have succeeded.

    Attributes:
        start: see `ShortPuts.start`. The puts must count in `frame.working`.
        ready: what can be answered.
    """

    def __init__(self, context: NodeContext, executor: Executor, wake: Callable[[], None]) -> None:
        """wake: called when answers are ready."""
        self.start = ShortPuts(context, executor, self._on_success).start
        self.ready: deque[_Written] = deque()
        self._context = context
        self._wake = wake
        self._is_closed = False

    def _on_success(self, frame: Any, shard: Shard, puts: Puts, outcome: Successes) -> None:
        if self._is_closed:
            return
        frame.working -= len(puts.rows)
        self._context.hold(frame.tenant, -len(puts.rows), 0)
        if not self.ready:
            self._wake()
        times = (0.0, self._context.now(), puts.times, None)
        self.ready.append(
            _new(_Written, (frame, shard, puts.rows, outcome.revisions, puts.applied_index, times))
        )

    def add(self, reply: Reply, revisions: range) -> None:
        """Takes a reply of the executor whose results are only these revisions."""
        assert reply.shard is not None, "a result has a shard"
        self.ready.append(
            _Written(reply.batch, reply.shard, reply.ops, revisions, reply.applied_index, reply.times)
        )
        self._wake()

    def take(self) -> tuple[bytes, dict[Frame, int]]:
        """The next response, and how many operations of each frame it answers."""
        context, ready = self._context, self.ready
        now, room = context.now(), RESPONSE_BYTES
        fields: list[bytes] = []
        answered: dict[Frame, int] = {}
        while ready and room > 0:
            written = ready.popleft()
            frame, shard, writes, revisions, index, _ = written
            field = short_answers.written_field(context.node, shard, writes, revisions, index, frame.tag)
            fields.append(field)
            room -= len(field)
            answered[frame] = answered.get(frame, 0) + len(writes)
            shard.traffic.writes.add(now - frame.began, len(writes))
            if frame.spans or now - frame.began >= context.slow.threshold_s:
                note_reply(context, written.as_reply(), now)
        context.traffic.writes += sum(answered.values())
        return b"".join(fields), answered

    def close(self) -> None:
        """Drops everything after the client has disconnected."""
        self._is_closed = True
        self.ready.clear()
        del self.start  # a cycle
