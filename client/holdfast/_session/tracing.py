"""Creates spans for the calls that a program makes within a sampled span.

This module is loaded only if the program uses OpenTelemetry. Spans go to the program's own provider, so the
SDK has no thread or queue that a fork could break. A span includes the reason of an error but not its
message, which may contain a key.
"""

from __future__ import annotations

import contextlib
import contextvars
from collections.abc import Callable, Iterator
from typing import Any, Final

from opentelemetry import context, trace

from holdfast._session.call import Call
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason

# The keys of a context: the current span, and the flag that all instrumentations obey.
(_SPAN,) = trace.set_span_in_context(trace.INVALID_SPAN, context.Context())
_SUPPRESSED: Final = getattr(context, "_SUPPRESS_INSTRUMENTATION_KEY", "suppress_instrumentation")
_FLAGS, _SAMPLED = 3, trace.TraceFlags.SAMPLED
"""The index of the flags in a SpanContext tuple, and the flag for sampling.

Using the SpanContext's properties instead would make every call 2 % more expensive.
"""

_shared = contextvars.ContextVar("holdfast_traceparent", default=b"")
"""The traceparent that all calls within `Tracer.span` share.

It is kept outside OpenTelemetry's context, because some vendors preserve only the span of that context.
"""


class Tracer:
    """Traces the calls of one session.

    Attributes:
        calls: The traced calls in progress, each with its traceparent.
        traceparent: Returns the traceparent of the enclosing `span` block, or empty bytes outside such a
            block.
    """

    def __init__(self) -> None:
        context.get_current()  # older versions make their variable at the first use
        # The private variable takes a quarter of the time of the public function. Some vendors have none.
        self._variable = getattr(getattr(context, "_RUNTIME_CONTEXT", None), "_current_context", None)
        self._current: Callable[[], Any] = self._variable.get if self._variable else context.get_current
        self._tracer = trace.get_tracer("holdfast")
        self.calls: dict[Call, bytes] = {}
        self.traceparent: Callable[[], bytes] = _shared.get

    def lacks_span(self) -> bool:
        """Returns whether the caller is in a sampled trace in which `span` would start a new span.

        It starts none under a span that has ended, because tasks can outlive their context.
        """
        current = self._current()
        if (outer := current.get(_SPAN)) is None or not (ids := outer.get_span_context())[_FLAGS] & _SAMPLED:
            return False
        return (outer.is_recording() or ids.is_remote) and not (current.get(_SUPPRESSED) or _shared.get())

    @contextlib.contextmanager
    def span(self, name: str, namespace: str = "") -> Iterator[None]:
        """Starts a single span for all calls within the block."""
        if not self.lacks_span():
            yield
            return
        span, error = self._start(name, namespace), None
        shared, attached = _shared.set(_traceparent(span)), context.attach(trace.set_span_in_context(span))
        try:
            yield
        except Exception as raised:
            error = raised
            raise
        finally:
            context.detach(attached)
            _shared.reset(shared)
            _end(span, error)

    def follow(self, call: Call) -> None:
        """Traces the call if the current span is sampled. This check runs for every call of the session."""
        outer = self._current().get(_SPAN)
        if outer is not None and outer.get_span_context()[_FLAGS] & _SAMPLED:
            self._follow_sampled(call)

    def _follow_sampled(self, call: Call) -> None:
        if parent := _shared.get():
            self.calls[call] = parent
            call.add_done_callback(self.calls.pop)
        elif self.lacks_span():
            span = self._start(wire.kind_name(call.kind), call.namespace)
            self.calls[call] = _traceparent(span)

            def ended(_: object) -> None:
                del self.calls[call]
                _end(span, None if call.cancelled() else call.exception())

            call.add_done_callback(ended)

    def background(self) -> contextvars.Context:
        """Returns a context without tracing, for the session's background tasks.

        Otherwise an instrumentation of gRPC would add the session's endless streams to a trace.
        """
        untraced = contextvars.copy_context()
        untraced.run(_shared.set, b"")
        if self._variable:
            untraced.run(self._variable.set, context.Context({_SUPPRESSED: True}))
        return untraced

    def _start(self, name: str, namespace: str) -> trace.Span:
        attributes = {"db.system.name": "holdfast", "db.operation.name": name}
        if namespace:
            attributes["db.namespace"] = namespace
        span = self._tracer.start_span(f"holdfast.{name}", kind=trace.SpanKind.CLIENT, attributes=attributes)
        # A program without a provider only passes on the context that it has received.
        has_id = span.get_span_context().span_id
        return span if has_id else trace.NonRecordingSpan(trace.get_current_span().get_span_context())


def _traceparent(span: trace.Span) -> bytes:
    """Encodes the span's traceparent and tracestate for `wire.trace_headers`."""
    ids = span.get_span_context()
    parent = b"00-%032x-%016x-%02x" % (ids.trace_id, ids.span_id, ids.trace_flags)
    return b"%b %b" % (parent, ids.trace_state.to_header().encode()) if ids.trace_state else parent


def _end(span: trace.Span, error: BaseException | None) -> None:
    """Ends the span and records the error, if any.

    A failed condition does not mark the span as failed, because locks and caches get that result in normal
    operation.
    """
    if error is not None:
        reason = error.reason if isinstance(error, HoldfastError) else None
        span.set_attribute("error.type", reason.name if reason else type(error).__name__)
        if reason is not Reason.CONDITION_FAILED:
            span.set_status(trace.Status(trace.StatusCode.ERROR))
    span.end()
