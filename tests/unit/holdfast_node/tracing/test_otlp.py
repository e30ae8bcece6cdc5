"""What the OTEL_* variables mean to a node."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import sys
from types import SimpleNamespace

import pytest
from holdfast_node.tracing import otlp
from holdfast_node.tracing.spans import Sampler, Span
from opentelemetry.exporter.otlp.proto.http import trace_exporter
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

ENDPOINT = {"OTEL_EXPORTER_OTLP_ENDPOINT": "http://127.0.0.1:4318"}


@pytest.mark.parametrize(
    ("variables", "is_wanted"),
    [
        ({"OTEL_SERVICE_NAME": "a", "OTEL_EXPORTER_OTLP_ENDPOINT": ""}, False),
        (ENDPOINT, True),
        ({"OTEL_TRACES_EXPORTER": "otlp"}, True),
        (ENDPOINT | {"OTEL_TRACES_EXPORTER": "none"}, False),
        (ENDPOINT | {"OTEL_SDK_DISABLED": "TRUE"}, False),
    ],
)
def test_an_endpoint_or_an_exporter_turns_tracing_on(variables, is_wanted):
    """An empty variable counts as absent."""
    assert otlp.is_wanted(variables) is is_wanted


def test_the_port_decides_the_protocol_unless_a_variable_does():
    """The variable for traces comes before the general one."""
    at_4317 = {"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": "http://127.0.0.1:4317/"}
    assert (otlp.protocol_of(ENDPOINT), otlp.protocol_of(ENDPOINT | at_4317)) == ("http/protobuf", "grpc")
    assert otlp.protocol_of(at_4317 | {"OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf"}) == "http/protobuf"


@pytest.mark.parametrize(
    ("name", "sampler"),
    [
        ("", Sampler(0, True)),
        ("always_off", Sampler(0, False)),
        ("parentbased_always_on", Sampler(1, True)),
        ("traceidratio", Sampler(0.25, False)),
        ("parentbased_traceidratio", Sampler(0.25, True)),
    ],
)
def test_the_standard_samplers_are_known(name, sampler):
    """Without one, a node only follows its callers."""
    assert otlp.sampler_of({"OTEL_TRACES_SAMPLER": name, "OTEL_TRACES_SAMPLER_ARG": "0.25"}) == sampler


@pytest.mark.parametrize(
    ("variables", "named"),
    [
        ({}, "[tracing]"),
        ({"OTEL_TRACES_EXPORTER": "zipkin"}, "'zipkin'"),
        ({"OTEL_EXPORTER_OTLP_PROTOCOL": "http/json"}, "'http/json'"),
        ({"OTEL_EXPORTER_OTLP_ENDPOINT": "127.0.0.1:4318"}, "http://"),
        ({"OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE": "Missing.pem"}, "'Missing.pem'"),
        ({"OTEL_TRACES_SAMPLER": "xray"}, "'xray'"),
        ({"OTEL_TRACES_SAMPLER": "traceidratio", "OTEL_TRACES_SAMPLER_ARG": "10%"}, "'10%'"),
    ],
)
def test_a_node_that_cannot_trace_says_why_and_goes_on(monkeypatch, caplog, variables, named):
    """The extra is missing, or a value is wrong."""
    monkeypatch.setitem(sys.modules, "opentelemetry", None)
    for name, value in (ENDPOINT | variables).items():
        monkeypatch.setenv(name, value)
    assert otlp.tracer_of("test", 1, contextlib.AsyncExitStack()) is None
    assert named in caplog.text


def exported(monkeypatch, variables, error="", attributes=None):
    """A span, as the library's exporter gets it."""
    exporter = InMemorySpanExporter()
    monkeypatch.setattr(trace_exporter, "OTLPSpanExporter", lambda: exporter)
    for name, value in (ENDPOINT | variables).items():
        monkeypatch.setenv(name, value)
    stack = contextlib.AsyncExitStack()
    monkeypatch.setattr(otlp, "CLOSE_S", 30)
    otlp.tracer_of("test", 1, stack).export(Span(1, 2, 3, 0.0, error=error), "put", attributes or {})
    asyncio.run(stack.aclose())
    return exporter.get_finished_spans()[0]


def test_a_pause_between_two_clock_readings_does_not_shift_spans(monkeypatch):
    """Correcting the offset later would move a span against its children."""
    steps = itertools.chain([0, 900_000, 900_000], itertools.repeat(30_000))
    ticks = itertools.accumulate(steps)
    clocks = SimpleNamespace(
        monotonic=float, monotonic_ns=lambda: next(ticks), time_ns=lambda: 10**18 + next(ticks)
    )
    monkeypatch.setattr(otlp, "time", clocks)
    assert abs(exported(monkeypatch, {}).start_time - 10**18) <= 30_000


def test_a_small_queue_gets_small_batches(monkeypatch):
    """The library would refuse our size."""
    assert exported(monkeypatch, {"OTEL_BSP_MAX_QUEUE_SIZE": "64"}).name == "put"


@pytest.mark.parametrize(
    ("error", "attributes", "is_ok"),
    [
        ("CONDITION_FAILED", {"rpc.method": "m"}, True),
        ("NOT_LEADER", {}, True),
        ("NOT_LEADER", {"rpc.method": "m"}, False),
        ("NO_QUORUM", {}, False),
    ],
)
def test_only_failures_have_the_status_error(monkeypatch, error, attributes, is_ok):
    """Backends count it. A failed condition is an answer, and the redirect of an attempt is followed."""
    span = exported(monkeypatch, {}, error, attributes)
    assert (span.status.is_ok, span.attributes["error.type"]) == (is_ok, error)
