"""Decides which calls are traced, and makes their spans.

A span is exported when its work has ended, with the times that the list of slow operations needs anyway. A
node traces a limited number of calls a second, whatever its callers sample.
"""

from __future__ import annotations

import math
import random
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from holdfast_node.tracing.slow import ANSWER, APPLY, BARRIER, FORWARD, QUEUE, Timed

TRACES_A_SECOND: Final = 200
TRACES_BURST: Final = 400
STATE_BYTES_MAX: Final = 512
"""How much of a tracestate is passed on, as W3C asks. Whole entries are dropped from its end."""
BRIEF_S: Final = {QUEUE: 500e-6, APPLY: 500e-6, BARRIER: 100e-6, ANSWER: math.inf}
"""The duration below which a part gets no span. Each span costs as much CPU as several operations."""
SAMPLED_DIGITS: Final = frozenset(bytes((digit,)) for digit in b"13579bdf")
"""The values of `traceparent[54:55]` that have the flag `sampled`."""
# W3C Trace Context. Only a later version may have further fields.
_HEADER: Final = re.compile(
    rb"(?:00(?=.{53}\Z)|(?!00|ff)[0-9a-f]{2})"
    rb"-(?!0{32})(?P<trace>[0-9a-f]{32})-(?!0{16})(?P<parent>[0-9a-f]{16})-[0-9a-f]{2}(?:-|\Z)"
)


@dataclass(slots=True)
class Span:
    """One span of a trace, with monotonic times.

    Attributes:
        parent_id: The id of the parent span, or 0 if this span starts the trace.
        is_entry: Whether this is the first span of a call on this node.
        has_attempt: Whether this is the span of a call, and has a child.
        forward_id: The span id of the part `forward`, which is the parent of another node's span.
        state: The caller's tracestate.
    """

    trace_id: int
    parent_id: int
    span_id: int
    began: float
    is_entry: bool = False
    ended: float = 0.0
    error: str = ""
    has_attempt: bool = False
    forward_id: int = 0
    state: bytes = b""

    def forward(self) -> bytes:
        """Returns the traceparent for the node to which the span's operation is forwarded."""
        self.forward_id = self.forward_id or _new_id()
        return b"00-%032x-%016x-01" % (self.trace_id, self.forward_id)


Export = Callable[[Span, str, Mapping[str, str | int]], None]
"""A non-blocking function that exports a finished span with its name and attributes."""


class Sampler(NamedTuple):
    """Sampling settings that correspond to OpenTelemetry's samplers.

    Attributes:
        ratio: The share of calls that are traced when the node decides.
        is_parent_based: Whether the node decides only for calls without a traceparent.
    """

    ratio: float = 0.0
    is_parent_based: bool = True


class Tracer:
    """Samples calls at a limited rate, and creates and exports their spans.

    Attributes:
        has_ratio: Whether calls without a sampled traceparent can get a span.
    """

    def __init__(self, export: Export, now: Callable[[], float], sampler: Sampler) -> None:
        self.export = export
        self.has_ratio = sampler.ratio > 0
        self._is_parent_based = sampler.is_parent_based
        self._bound = round(sampler.ratio * 2**64)  # compared with the lower half of a trace id
        self._now = now
        self._paid_until = 0.0

    def start(self, traceparent: bytes, began: float, state: bytes = b"") -> Span | None:
        """Starts the first span of a call, or returns None if the call is not traced.

        A malformed header counts as absent.
        """
        if not traceparent or not (ids := _HEADER.match(traceparent)):
            if (lower := random.getrandbits(64)) >= self._bound:
                return None
            trace_id, parent_id, state = _new_id() << 64 | lower, 0, b""
        elif self._is_parent_based and traceparent[54:55] not in SAMPLED_DIGITS:
            return None
        else:
            trace_id, parent_id = int(ids["trace"], 16), int(ids["parent"], 16)
            if not self._is_parent_based and trace_id % 2**64 >= self._bound:
                return None
        if len(state) > STATE_BYTES_MAX:
            state = state[: STATE_BYTES_MAX + 1].rpartition(b",")[0]
        return Span(trace_id, parent_id, _new_id(), began, True, state=state) if self._pay() else None

    def start_attempt(self, call: Span, began: float) -> Span | None:
        """Starts the span of one attempt at an operation of the call.

        Every attempt but the first counts against the limit on traces, and gets None if that is reached.
        """
        if call.has_attempt and not self._pay():
            return None
        call.has_attempt = True
        return Span(call.trace_id, call.span_id, _new_id(), max(began, call.began), state=call.state)

    @property
    def is_exhausted(self) -> bool:
        return self._paid_until - self._now() >= TRACES_BURST / TRACES_A_SECOND

    def _pay(self) -> bool:
        if self.is_exhausted:
            return False
        self._paid_until = max(self._paid_until, self._now()) + 1 / TRACES_A_SECOND
        return True

    def end(self, span: Span, timed: Timed) -> None:
        """Exports the span of an operation, with a child span for each part that took long enough.

        The part `answer` gets no child, and is the remainder of the span.
        """
        start = span.began
        for name, part_end in timed.parts:
            end = max(start, part_end)
            if end - start >= BRIEF_S.get(name, 0.0):
                span_id = span.forward_id if name == FORWARD and span.forward_id else _new_id()
                self.export(
                    Span(span.trace_id, span.span_id, span_id, start, ended=end, state=span.state), name, {}
                )
            start = end
        span.ended, span.error = start, timed.error
        attributes: dict[str, str | int] = {
            "db.namespace": timed.namespace,
            "holdfast.shard": timed.group,
            "holdfast.rows": timed.rows,
        }
        self.export(span, timed.kind, attributes)


def _new_id() -> int:
    return random.getrandbits(64) or 1
