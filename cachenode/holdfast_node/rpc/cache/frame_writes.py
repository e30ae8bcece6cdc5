"""The short path for the answers to a stream's writes: those that have succeeded, and return only a revision.

requests/answers.py encodes all other replies. tests/virtual/test_puts.py checks that both give the same.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from holdfast_node import limits
from holdfast_node.cache.results import Successes
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.executor import Reply
from holdfast_node.rpc.cache import short_answers
from holdfast_node.rpc.cache.queued_frame import Frame, note_reply

RESPONSE_BYTES: Final = limits.RESPONSE_FREE_BYTES // 2
"""With the answers of one more entry, a response still needs no reservation of memory."""


class WriteAnswers:
    """The unsent answers of one stream. ready: replies whose outcome is `Successes`."""

    def __init__(self, context: NodeContext) -> None:
        self.ready: deque[Reply] = deque()
        self._context = context

    def take(self) -> tuple[bytes, list[tuple[Frame, int]]]:
        """The next response, and how many operations of which frames it answers."""
        context, ready = self._context, self.ready
        now, room = context.now(), RESPONSE_BYTES
        fields: list[bytes] = []
        answered: list[tuple[Frame, int]] = []
        while ready and room > 0:
            reply = ready.popleft()
            frame, shard, outcome = reply.batch, reply.shard, reply.outcome
            assert shard is not None, "a result has a shard"
            assert type(outcome) is Successes, "the stream gives other replies to the general path"
            field = short_answers.written_field(context, reply, shard, outcome.revisions)
            fields.append(field)
            room -= len(field)
            count = len(reply.ops)
            reply.at = count
            answered.append((frame, count))
            context.traffic.writes += count
            shard.traffic.writes.add(now - frame.began, count)
            if frame.spans or now - frame.began >= context.slow.threshold_s:
                note_reply(context, reply, now)
        return b"".join(fields), answered
