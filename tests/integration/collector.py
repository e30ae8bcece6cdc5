"""An OTLP receiver on loopback, which keeps the spans that it gets by HTTP or gRPC."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple

import grpc
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2 as otlp
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2_grpc as otlp_grpc


class Received(NamedTuple):
    """A span. Ids are hexadecimal, times in ns. attributes: with those of its resource."""

    name: str
    trace: str
    id: str
    parent: str
    start: int
    end: int
    attributes: dict[str, Any]
    state: str


def _attributes(pairs: Any) -> dict[str, Any]:
    return {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in pairs}


class Collector(otlp_grpc.TraceServiceServicer):
    """requests: the headers and the body of each."""

    def __init__(self) -> None:
        self.http_url = self.grpc_url = ""
        self.requests: list[tuple[dict[str, str], bytes]] = []

    def Export(self, request: Any, context: Any) -> Any:  # noqa: N802 - the name of the gRPC method
        self.requests.append((dict(context.invocation_metadata()), request.SerializeToString()))
        return otlp.ExportTraceServiceResponse()

    def spans(self, trace: str = "") -> list[Received]:
        """Those of one trace, or all, by their start."""
        found = [
            Received(
                span.name,
                span.trace_id.hex(),
                span.span_id.hex(),
                span.parent_span_id.hex(),
                span.start_time_unix_nano,
                span.end_time_unix_nano,
                _attributes([*of_resource.resource.attributes, *span.attributes]),
                span.trace_state,
            )
            for _, body in list(self.requests)
            if bytes.fromhex(trace) in body
            for of_resource in otlp.ExportTraceServiceRequest.FromString(body).resource_spans
            for of_scope in of_resource.scope_spans
            for span in of_scope.spans
            if trace in ("", span.trace_id.hex())
        ]
        return sorted(found, key=lambda span: span.start)


@contextmanager
def collecting() -> Iterator[Collector]:
    """A collector that listens."""
    collector = Collector()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            collector.requests.append((dict(self.headers), body))
            self.send_response(200 if self.path == "/v1/traces" else 404)
            self.end_headers()

        def log_message(self, *_: Any) -> None:
            pass

    by_grpc = grpc.server(ThreadPoolExecutor(2))
    otlp_grpc.add_TraceServiceServicer_to_server(collector, by_grpc)
    collector.grpc_url = f"http://127.0.0.1:{by_grpc.add_insecure_port('127.0.0.1:0')}"
    by_grpc.start()
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as by_http:
        collector.http_url = f"http://127.0.0.1:{by_http.server_port}"
        threading.Thread(target=by_http.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield collector
        finally:
            by_http.shutdown()
            by_grpc.stop(0).wait()
