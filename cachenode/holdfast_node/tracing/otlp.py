"""Sends spans to a collector, as the OTEL_* variables say. Only this module of a node uses OpenTelemetry.

The library's thread encodes and sends them. Its queue is bounded, and drops the oldest spans. Its tracer is
not used: that is slower, and cannot tell an id before the span starts.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import logging
import os
import re
import threading
import time
from collections.abc import Mapping
from typing import Final

from holdfast._shared.distribution import install_command

from holdfast_node.tracing.slow import FORWARD
from holdfast_node.tracing.spans import Sampler, Span, Tracer

log = logging.getLogger(__name__)

CLOSE_S: Final = 1.0
"""How long to wait for the collector at shutdown."""
BATCH_SPANS: Final = 128
"""The default number of spans in an export batch.

Encoding a batch keeps the interpreter from the node's event loop, for about 30 us per span.
"""
CLOCK_NOISE_NS: Final = 20_000
CLOCK_READINGS: Final = 10
"""How often the clocks are compared at the start, because preemption can spoil a reading."""
ANSWERS: Final = frozenset(("", "CONDITION_FAILED"))
REDIRECTS: Final = frozenset(("NOT_LEADER", "WRONG_SHARD"))
"""The errors that redirect a call, which like ANSWERS are part of normal work.

A redirect is a failure only if a whole call ends with it.
"""
_FILE_VARIABLE: Final = re.compile("OTEL_EXPORTER_OTLP_(TRACES_)?(CERTIFICATE|CLIENT_CERTIFICATE|CLIENT_KEY)")
_EXPORTERS: Final = {"grpc": "grpc", "http/protobuf": "http"}


def tracer_of(cluster_id: str, node: int, stack: contextlib.AsyncExitStack) -> Tracer | None:
    """Creates a tracer from the OTEL_* variables, or returns None if tracing is off.

    A node starts even if it cannot trace, because some platforms set these variables without being asked.
    """
    try:
        if not is_wanted(os.environ):
            return None
        check_files(os.environ)
        sampler = sampler_of(os.environ)
        defaults = {"service.name": "holdfast", "service.instance.id": f"{cluster_id}/{node}"}
        collector = _Collector(protocol_of(os.environ), defaults)
    except ImportError:
        extra = install_command("tracing")
        log.warning("tracing.off: OTEL_* variables ask for traces, which need: %s", extra)
    except Exception as error:  # noqa: BLE001 - the library has errors of its own for wrong variables
        log.warning("tracing.off: an OTEL_* variable is wrong: %s", error)
    else:
        log.info("tracing.on protocol=%s", protocol_of(os.environ))
        stack.push_async_callback(collector.close)
        return Tracer(collector.export, time.monotonic, sampler)
    return None


def _value(variables: Mapping[str, str], name: str) -> str:
    return variables.get(name, "").strip().lower()


def _otlp_value(variables: Mapping[str, str], name: str) -> str:
    general, of_traces = f"OTEL_EXPORTER_OTLP_{name}", f"OTEL_EXPORTER_OTLP_TRACES_{name}"
    return _value(variables, of_traces) or _value(variables, general)


def is_wanted(variables: Mapping[str, str]) -> bool:
    """Returns whether the variables ask for traces. Raises ValueError for an unsupported exporter."""
    exporters = _value(variables, "OTEL_TRACES_EXPORTER")
    if _value(variables, "OTEL_SDK_DISABLED") == "true" or exporters == "none":
        return False
    if exporters and "otlp" not in exporters:
        raise ValueError(f"OTEL_TRACES_EXPORTER must be otlp or none, is {exporters!r}")
    return bool(exporters or _otlp_value(variables, "ENDPOINT"))


def check_files(variables: Mapping[str, str]) -> None:
    """Raises ValueError if a variable names a certificate or key file that cannot be read.

    The library would start without the file, and then fail for each batch.
    """
    for name, path in variables.items():
        if _FILE_VARIABLE.fullmatch(name) and path and not os.access(path, os.R_OK):
            raise ValueError(f"{name} must name a file that the node can read, is {path!r}")


def protocol_of(variables: Mapping[str, str]) -> str:
    """Returns the OTLP protocol to use, or raises ValueError.

    The default differs between languages, so here the endpoint's port decides it.
    """
    endpoint = _otlp_value(variables, "ENDPOINT")
    is_grpc_port = endpoint.rstrip("/").endswith(":4317")
    protocol = _otlp_value(variables, "PROTOCOL") or ("grpc" if is_grpc_port else "http/protobuf")
    if protocol not in _EXPORTERS:
        raise ValueError(f"OTEL_EXPORTER_OTLP_PROTOCOL must be grpc or http/protobuf, is {protocol!r}")
    # Without a scheme, HTTP would fail for each batch. gRPC takes TLS, unless a variable says otherwise.
    if endpoint and protocol != "grpc" and not endpoint.startswith(("http://", "https://")):
        raise ValueError(f"OTEL_EXPORTER_OTLP_ENDPOINT must begin with http:// or https://, is {endpoint!r}")
    return protocol


def sampler_of(variables: Mapping[str, str]) -> Sampler:
    """Returns the configured sampler, or raises ValueError. By default, a node starts no traces."""
    name = _value(variables, "OTEL_TRACES_SAMPLER") or "parentbased_always_off"
    root = name.removeprefix("parentbased_")
    if root in ("always_on", "always_off"):
        return Sampler(float(root == "always_on"), root != name)
    if root != "traceidratio":
        known = "always_on, always_off or traceidratio, with or without parentbased_"
        raise ValueError(f"OTEL_TRACES_SAMPLER must be {known}, is {name!r}")
    ratio = _value(variables, "OTEL_TRACES_SAMPLER_ARG") or "1"
    with contextlib.suppress(ValueError):
        if 0 <= float(ratio) <= 1:
            return Sampler(float(ratio), root != name)
    raise ValueError(f"OTEL_TRACES_SAMPLER_ARG must be a number from 0 to 1, is {ratio!r}")


def batch_size_of(variables: Mapping[str, str]) -> int | None:
    """Returns the export batch size, or None if a variable sets it.

    The library refuses a batch that is larger than its queue.
    """
    if _value(variables, "OTEL_BSP_MAX_EXPORT_BATCH_SIZE"):
        return None
    queue_size = _value(variables, "OTEL_BSP_MAX_QUEUE_SIZE")
    return min(BATCH_SPANS, int(queue_size)) if queue_size.isdecimal() else BATCH_SPANS


class _Collector:
    def __init__(self, protocol: str, defaults: Mapping[str, str]) -> None:
        """Starts the exporter. `defaults` are resource attributes that the variables may override."""
        # These imports are late because the extra may not be installed.
        from opentelemetry import trace
        from opentelemetry.sdk.resources import OTELResourceDetector, Resource
        from opentelemetry.sdk.trace import ReadableSpan
        from opentelemetry.sdk.trace.export import BatchSpanProcessor
        from opentelemetry.sdk.util.instrumentation import InstrumentationScope

        path = f"opentelemetry.exporter.otlp.proto.{_EXPORTERS[protocol]}.trace_exporter"
        exporter = importlib.import_module(path).OTLPSpanExporter()
        self._processor = BatchSpanProcessor(exporter, max_export_batch_size=batch_size_of(os.environ))

        class OnlyResource(Resource):
            __hash__ = object.__hash__  # the library would print it as JSON for each span

        resource = Resource.create({**defaults, **OTELResourceDetector().detect().attributes})
        self._resource = OnlyResource(resource.attributes)
        self._api, self._readable, self._scope = trace, ReadableSpan, InstrumentationScope("holdfast")
        logging.getLogger("opentelemetry.trace.span").disabled = True  # it logs each malformed tracestate
        self._sampled = trace.TraceFlags(trace.TraceFlags.SAMPLED)
        self._unset, self._failed = trace.Status(), trace.Status(trace.StatusCode.ERROR)
        _, self._wall_ahead_ns = min(_compare_clocks() for _ in range(CLOCK_READINGS))

    def export(self, span: Span, name: str, attributes: Mapping[str, str | int]) -> None:
        self._follow_wall_clock()
        ids, kinds = self._api.SpanContext, self._api.SpanKind
        has_failed = span.error not in ANSWERS and (span.error not in REDIRECTS or "rpc.method" in attributes)
        state = self._api.TraceState.from_header([span.state.decode("latin-1")]) if span.state else None
        readable = self._readable(
            name,
            ids(span.trace_id, span.span_id, False, self._sampled, state),
            ids(span.trace_id, span.parent_id, span.is_entry, self._sampled) if span.parent_id else None,
            self._resource,
            {**attributes, "error.type": span.error} if span.error else attributes,
            kind=kinds.SERVER if span.is_entry else kinds.CLIENT if name == FORWARD else kinds.INTERNAL,
            status=self._failed if has_failed else self._unset,
            start_time=self._wall_ahead_ns + int(1e9 * span.began),
            end_time=self._wall_ahead_ns + int(1e9 * span.ended),
            instrumentation_scope=self._scope,
        )
        self._processor.on_end(readable)

    def _follow_wall_clock(self) -> None:
        """Updates the offset of the wall clock from the monotonic clock.

        The offset changes only when the clock has been set, so that spans fit together exactly.
        """
        noise_ns, wall_ahead_ns = _compare_clocks()
        if noise_ns < CLOCK_NOISE_NS and abs(wall_ahead_ns - self._wall_ahead_ns) > 2 * CLOCK_NOISE_NS:
            self._wall_ahead_ns = wall_ahead_ns

    async def close(self) -> None:
        # The library waits up to 30 s, and the process would wait for a thread of asyncio's.
        flushing = threading.Thread(target=self._processor.shutdown, daemon=True)
        flushing.start()
        await asyncio.to_thread(flushing.join, CLOSE_S)


def _compare_clocks() -> tuple[int, int]:
    """Returns the error bound of one reading, and how far the wall clock is ahead of the monotonic one."""
    before, wall, after = time.monotonic_ns(), time.time_ns(), time.monotonic_ns()
    return after - before, wall - before
