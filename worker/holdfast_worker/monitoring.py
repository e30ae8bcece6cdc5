"""The worker's HTTP port: /healthz, /readyz and /metrics. It runs on the event loop, so a stall shows."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from http import HTTPStatus
from typing import Final, NamedTuple

from prometheus_client import CONTENT_TYPE_LATEST, CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from tornado import httpserver, httputil

from holdfast_worker.holder import Holder
from holdfast_worker.worker import WorkerProcess

IDLE_S: Final = 30.0
REQUEST_BYTES_MAX: Final = 16 << 10
JOB_LABELS: Final = ("namespace", "name", "kind")


class Figure(NamedTuple):
    """A metric of each job that the worker holds. One whose name ends with _total is a counter."""

    name: str
    text: str
    value: Callable[[Holder], float | None]


JOB_FIGURES: Final = (
    Figure(
        "holdfast_job_running", "1: the job works. 0: it starts or retries.", lambda h: h.phase == "running"
    ),
    Figure("holdfast_job_failures_total", "Attempts that have failed.", lambda h: h.failures),
    Figure("holdfast_job_items_total", "Items that have reached the destination.", lambda h: h.items),
    Figure("holdfast_job_lag_seconds", "Age of the oldest change that has not.", lambda h: h.progress.lag_s),
    Figure(
        "holdfast_job_set_aside", "Items that the destination has refused.", lambda h: h.progress.set_aside
    ),
)


class _Figures:
    def __init__(self, worker: WorkerProcess) -> None:
        self._worker = worker

    def collect(self) -> Iterator[Metric]:
        worker = self._worker
        yield GaugeMetricFamily("holdfast_worker_ready", "1: it can take jobs.", not worker.problem)
        yield GaugeMetricFamily(
            "holdfast_worker_config_valid", "0: it uses an earlier configuration.", not worker.config_problem
        )
        for figure in JOB_FIGURES:
            form = CounterMetricFamily if figure.name.endswith("_total") else GaugeMetricFamily
            family = form(figure.name, figure.text, labels=JOB_LABELS)
            for holder in worker.holders.values():
                if holder.phase and (value := figure.value(holder)) is not None:
                    family.add_metric((holder.job.namespace, holder.job.name, holder.job.kind), value)
            yield family


def serve(worker: WorkerProcess, host: str, port: int) -> httpserver.HTTPServer:
    """Starts to listen. Raises OSError."""
    registry = CollectorRegistry()
    registry.register(_Figures(worker))
    ProcessCollector(registry=registry)

    def page(path: str) -> tuple[int, str, bytes]:
        if path == "/metrics":
            return 200, CONTENT_TYPE_LATEST, generate_latest(registry)
        if path not in {"/healthz", "/readyz"}:
            return 404, "text/plain", b"a worker serves /healthz, /readyz and /metrics\n"
        problems = [worker.problem] if worker.problem and path == "/readyz" else []
        return 503 if problems else 200, "application/json", json.dumps({"problems": problems}).encode()

    def answer(request: httputil.HTTPServerRequest) -> None:
        code, content_type, body = page(request.path)
        assert request.connection is not None
        request.connection.write_headers(
            httputil.ResponseStartLine("HTTP/1.1", code, HTTPStatus(code).phrase),
            httputil.HTTPHeaders({"Content-Type": content_type, "Content-Length": str(len(body))}),
            None if request.method == "HEAD" else body,
        )
        request.connection.finish()

    server = httpserver.HTTPServer(
        answer, idle_connection_timeout=IDLE_S, body_timeout=IDLE_S, max_header_size=REQUEST_BYTES_MAX,
        max_body_size=REQUEST_BYTES_MAX,
    )  # fmt: skip
    server.listen(port, host)
    return server
