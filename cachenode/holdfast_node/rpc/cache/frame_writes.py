"""The short path for a stream's frames whose writes are all plain puts: starts them, and encodes successes.

requests/answers.py encodes all other outcomes. tests/virtual/test_puts.py checks that both give the same.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from holdfast_node import limits
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.executor import Executor
from holdfast_node.requests.short_puts import ShortPuts, reply_of
from holdfast_node.rpc.cache import short_answers
from holdfast_node.rpc.cache.queued_frame import Frame, note_reply
from holdfast_node.shard.puts import Puts
from holdfast_node.shard.shard import Shard

RESPONSE_BYTES: Final = limits.RESPONSE_FREE_BYTES // 2
"""With the answers of one more entry, a response still needs no reservation of memory."""


class FrameWrites:
    """The plain puts of one stream.

    Attributes:
        start: see `ShortPuts.start`. The puts must count in `frame.working`.
        ready: those that have succeeded, each with the time of that.
    """

    def __init__(self, context: NodeContext, executor: Executor, wake: Callable[[], None]) -> None:
        """wake: called when answers are ready."""
        self.start = ShortPuts(context, executor, self._on_success).start
        self.ready: deque[tuple[Frame, Shard, Puts, float]] = deque()
        self._context = context
        self._wake = wake
        self._is_closed = False

    def _on_success(self, frame: Any, shard: Shard, puts: Puts) -> None:
        if not self._is_closed:
            count = len(puts.rows)
            frame.working -= count
            self._context.hold(frame.tenant, -count, 0)
            if not self.ready:
                self._wake()
            self.ready.append((frame, shard, puts, self._context.now()))

    def take(self) -> tuple[bytes, dict[Frame, int]]:
        """The next response, and how many operations of each frame it answers."""
        context, ready = self._context, self.ready
        now, room = context.now(), RESPONSE_BYTES
        slow_before = now - context.slow.threshold_s
        fields: list[bytes] = []
        answered: dict[Frame, int] = {}
        while ready and room > 0:
            frame, shard, puts, applied_at = ready.popleft()
            field = short_answers.written_field(context.node, shard, puts, frame.tag)
            fields.append(field)
            room -= len(field)
            count = len(puts.rows)
            answered[frame] = answered.get(frame, 0) + count
            shard.traffic.writes.add(now - frame.began, count)
            if frame.began <= slow_before:
                reply = reply_of(frame, shard, puts, applied_at)
                reply.at = count
                note_reply(context, reply, now)
        context.traffic.writes += sum(answered.values())
        return b"".join(fields), answered

    def close(self) -> None:
        """Drops everything after the client has disconnected."""
        self._is_closed = True
        self.ready.clear()
