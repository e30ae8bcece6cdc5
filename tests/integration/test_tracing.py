"""Traces and slow operations, on real nodes with a real receiver of OTLP."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import socket
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import holdfast
import pytest
from holdfast.errors import HoldfastError
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import tracing_pb2
from holdfast.v1.cache_pb2_grpc import CacheStub
from holdfast.v1.tracing_pb2_grpc import TracingStub
from holdfast_chaos.cluster.control_client import command
from opentelemetry import propagate, trace
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor

from tests.integration.collector import collecting
from tests.integration.command_line import Holdfast
from tests.integration.process_cluster import eventually, running

pytestmark = pytest.mark.slow

PUT = pb.PutRequest(key={"key": b"secret"}, put={"value": b"secret"})
PARENT = "cd" * 8
CLOCK_NS = 50_000
"""How much two processes may differ when they convert their times."""


@pytest.fixture(scope="module")
def collector():
    with collecting() as found:
        yield found
    assert not [body for _, body in found.requests if b"secret" in body]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, collector):
    variables = {
        "OTEL_EXPORTER_OTLP_ENDPOINT": collector.http_url,
        "OTEL_BSP_SCHEDULE_DELAY": "20",
        "HOLDFAST_WEB_MODE": "on",
    }
    home = tmp_path_factory.mktemp("traced")
    with running(home, module="holdfast_chaos.node", environment=variables) as found:
        assert Holdfast(found.endpoints)("plan", "pause", "--all").status == 0
        yield found


@pytest.fixture
def program(collector, monkeypatch):
    """The tracer of a program that samples everything."""
    provider = TracerProvider()
    exporter = OTLPSpanExporter(f"{collector.http_url}/v1/traces")
    provider.add_span_processor(BatchSpanProcessor(exporter, schedule_delay_millis=20))
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)  # it can be set only once
    yield provider.get_tracer("program")
    provider.shutdown()


@contextmanager
def traced(program):
    with program.start_as_current_span("request", record_exception=False) as span:
        yield f"{span.get_span_context().trace_id:032x}"


def new_header():
    trace_id = os.urandom(16).hex()
    return trace_id, [("traceparent", f"00-{trace_id}-{PARENT}-01")]


def paths(collector, trace_id):
    """Each span after its ancestors, as "a > b > c", with its error. Checks that parents contain children."""
    spans = {span.id: span for span in collector.spans(trace_id)}

    def path(span):
        name = f"{span.name} {span.attributes.get('error.type', '')}".strip()
        if (parent := spans.get(span.parent)) is None:
            return name if span.parent in ("", PARENT) else "incomplete"
        assert parent.start - CLOCK_NS <= span.start <= span.end
        assert span.end <= parent.end + CLOCK_NS or "error.type" in parent.attributes
        return f"{path(parent)} > {name}"

    return [path(span) for span in spans.values()]


def wait_for(collector, trace_id, *wanted):
    try:
        eventually(lambda: set(wanted) <= set(paths(collector, trace_id)), "the spans arrive", within=20)
    except AssertionError as error:
        error.add_note(f"{wanted} in {paths(collector, trace_id)}")
        raise


def followers_of(cluster):
    leader = cluster.leader()
    return [node for node in cluster.nodes.values() if node is not leader]


def slow_operations(node, trace_id):
    """Those of a trace, each as its node, its longest part and its error."""
    with node.channel() as channel:
        request = tracing_pb2.ListSlowOperationsRequest(limit=1000)
        answer = TracingStub(channel).ListSlowOperations(request, timeout=20)
    assert b"secret" not in answer.SerializeToString()
    for each in answer.operations:
        assert sum(part.duration_us for part in each.parts) == pytest.approx(each.duration_us, abs=8)
    return [
        (each.node, max(each.parts, key=lambda part: part.duration_us).name, each.error)
        for each in answer.operations
        if each.trace_id == trace_id
    ]


def slow_down(node, seconds):
    """Each sync of its disk takes so much longer."""
    asyncio.run(command(int(node.address.rpartition(":")[2]), "slow", seconds=seconds))


def test_the_span_of_a_stub_continues_through_gateway_leader_disk_and_quorum(cluster, collector):
    """The node that is asked is not the leader. The same holds for HTTP."""
    gateway, (by_grpc, metadata), (by_http, headers) = followers_of(cluster)[0], new_header(), new_header()
    metadata, headers = ([*each, ("tracestate", "ot=th:8,vendor=x")] for each in (metadata, headers))
    with gateway.channel() as channel:
        CacheStub(channel).Put(PUT, metadata=metadata, timeout=20)
    url = f"http://{gateway.address}/v1/namespaces/default/keys/secret"
    request = urllib.request.Request(url, b"secret", dict(headers), method="PUT")
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=20).close()

    for trace_id in (by_grpc, by_http):
        at_leader = "holdfast.v1.Cache/Put > put > forward > put"
        wait_for(collector, trace_id, f"{at_leader} > disk", f"{at_leader} > quorum")
        nodes = {span.name: span.attributes["service.instance.id"] for span in collector.spans(trace_id)}
        assert nodes["forward"] == f"test/{gateway.number}" != nodes["disk"]
        assert {span.state for span in collector.spans(trace_id)} == {"ot=th:8,vendor=x"}


def test_each_of_many_calls_that_share_an_operation_has_its_own_trace(cluster, collector):
    """Unary calls that arrive together become rows. Unsampled and malformed headers are served too."""
    headers = [new_header() for _ in range(20)]
    unsampled = "ab" * 16
    others = [[("traceparent", text)] for text in (f"00-{unsampled}-{PARENT}-00", "nonsense", "0" * 500)]
    with cluster.leader().channel() as channel:
        put = CacheStub(channel).Put.future
        every = [*others, *(metadata for _, metadata in headers)]
        assert all(call.result().revision for call in [put(PUT, metadata=each, timeout=20) for each in every])

    for trace_id, _ in headers:
        wait_for(collector, trace_id, "holdfast.v1.Cache/Put > put > disk")
    assert not collector.spans(unsampled)


def test_the_sdk_traces_keys_lists_and_devices(cluster, collector, program):
    """Also one call among rows that are not traced, and a failure, whose message is left out."""
    assert Holdfast(cluster.endpoints)("namespace", "create", "fleet", "--hashed", "--noevict").status == 0

    async def act():
        async with holdfast.connect(cluster.endpoints, namespace="fleet", timeout_s=20) as client:
            await client.put("secret", "secret")
            await client.devices.update("secret-device", {"secret": 0})
            await client.devices.sync("secret-device")  # the next one writes nothing
            others = asyncio.gather(*(client.put(f"secret{n}", "") for n in range(20)))
            await asyncio.sleep(0)
            with traced(program) as trace_id:
                await client.put("secret", "secret")
                await client.get_many(["secret"] * 10)
                await client.devices.update("secret-device", {"secret": 1})
                await client.devices.sync("secret-device")
                with pytest.raises(HoldfastError):
                    await client.increment("secret")
            await others
            return trace_id

    trace_id = asyncio.run(act())
    wait_for(
        collector,
        trace_id,
        "request > holdfast.put > put > disk",
        "request > holdfast.get_many > get",
        "request > holdfast.Devices/Update > device > disk",
        "request > holdfast.Devices/Sync > device > barrier",
        "request > holdfast.increment WRONG_TYPE > increment WRONG_TYPE",
    )
    assert paths(collector, trace_id).count("request > holdfast.put") == 1


def test_the_sdk_passes_on_tracestate(cluster, collector, program):
    """Vendors keep their sampling decisions there."""
    trace_id, headers = new_header()
    parent = propagate.extract({**dict(headers), "tracestate": "vendor=x y"})
    with (
        holdfast.connect_blocking(cluster.endpoints, timeout_s=20) as client,
        program.start_as_current_span("request", parent),
    ):
        client.put("secret", "secret")

    wait_for(collector, trace_id, "request > holdfast.put > put > disk")
    assert {span.state for span in collector.spans(trace_id)} == {"vendor=x y"}


def test_the_blocking_client_traces_on_its_own_thread_and_on_the_loop(cluster, collector, program):
    """A call has one span, whichever way it takes."""
    with holdfast.connect_blocking(cluster.endpoints, timeout_s=20) as client:
        for _ in range(3):
            client.put("secret", "secret")
        with traced(program) as trace_id:
            client.put("secret", "secret")
            client.put("secret", bytes(500_000))
            client.put_many({f"secret{n}": "" for n in range(10)})

    wait_for(collector, trace_id, "request > holdfast.put_many > put > disk")
    eventually(lambda: paths(collector, trace_id).count("request > holdfast.put > put > disk") == 2, "both")
    assert paths(collector, trace_id).count("request > holdfast.put") == 2


def test_a_slow_disk_shows_as_disk_and_slow_followers_as_quorum(cluster):
    """A follower reports what the leader has listed, and so does the command."""
    leader, followers = cluster.leader(), followers_of(cluster)
    for node in followers:
        slow_down(node, 0.4)
    for leader_s, part in ((0, "quorum"), (0.8, "disk")):
        trace_id, metadata = new_header()
        slow_down(leader, leader_s)
        with leader.channel() as channel:
            CacheStub(channel).Put(PUT, metadata=metadata, timeout=20)
        assert slow_operations(followers[0], trace_id) == [(leader.number, part, "")]
    for node in cluster.nodes.values():
        slow_down(node, 0)

    run = Holdfast(cluster.endpoints)
    assert "quorum" in run("cluster", "slow", "-n", "default").out
    listed = json.loads(run("cluster", "slow", "-o", "json").out)
    assert trace_id in [each["trace_id"] for each in listed["operations"]]


def test_a_retry_through_a_dead_leader_stays_one_write_in_one_trace(cluster, collector, program):
    """The gateway lists the earlier attempts as `retry`, and the list names the node that is missing."""
    with holdfast.connect_blocking(cluster.endpoints, timeout_s=30) as client:
        client.increment("counter")
        leader, gateway, (of_stub, metadata) = cluster.leader(), followers_of(cluster)[0], new_header()
        leader.signal(signal.SIGSTOP)
        with gateway.channel() as channel, ThreadPoolExecutor() as pool, traced(program) as trace_id:
            put = pool.submit(CacheStub(channel).Put, PUT, metadata=metadata, timeout=30)
            assert client.increment("counter").value == 2
            put.result()
    leader.kill()

    wait_for(collector, trace_id, "request > holdfast.increment > increment > disk")
    assert paths(collector, trace_id).count("request > holdfast.increment") == 1
    assert (gateway.number, "retry", "") in slow_operations(gateway, of_stub)
    assert f"node {leader.number} is missing" in Holdfast(gateway.address)("cluster", "slow").err
    cluster.start()


def test_the_standard_variables_apply_and_a_stop_sends_what_is_left(tmp_path, collector):
    """Protocol, headers, resource and sampler. With this sampler, calls without a header start traces."""
    variables = {
        "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": collector.grpc_url,
        "OTEL_EXPORTER_OTLP_PROTOCOL": "grpc",
        "OTEL_EXPORTER_OTLP_HEADERS": "x-team=cache",
        "OTEL_SERVICE_NAME": "sessions",
        "OTEL_RESOURCE_ATTRIBUTES": "zone=north",
        "OTEL_TRACES_SAMPLER": "parentbased_always_on",
        "OTEL_BSP_SCHEDULE_DELAY": "600000",
    }
    with running(tmp_path, nodes=1, environment=variables) as alone:
        with alone.leader().channel() as channel, holdfast.connect_blocking(alone.endpoints) as client:
            CacheStub(channel).Put(PUT, timeout=20)
            client.get("secret")
        assert alone.nodes[1].stop() == 0

    spans = [span for span in collector.spans() if span.attributes["service.name"] == "sessions"]
    assert {span.name for span in spans if not span.parent} == {"holdfast.v1.Cache/Put", "get"}
    assert {span.attributes["zone"] for span in spans} == {"north"}
    assert "cache" in [headers.get("x-team") for headers, _ in collector.requests]


def test_a_collector_that_never_answers_holds_up_neither_calls_nor_the_stop(tmp_path):
    """The exporter would wait for ten minutes."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        variables = {
            "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://127.0.0.1:{silent.getsockname()[1]}",
            "OTEL_EXPORTER_OTLP_TIMEOUT": "600",
            "OTEL_BSP_MAX_QUEUE_SIZE": "128",
        }
        with running(tmp_path, nodes=1, environment=variables) as alone, alone.leader().channel() as channel:
            for _ in range(100):
                CacheStub(channel).Put(PUT, metadata=new_header()[1], timeout=20)
            assert alone.nodes[1].stop() == 0
