"""Serves /healthz, /readyz and /metrics on the worker's HTTP port.

The server runs on the event loop, so health probes notice when the loop stalls.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack
from typing import Final, NamedTuple

from holdfast._shared.distribution import installed_version
from holdfast._shared.http.pages import METRICS_TYPE, Page, PageRequest, PageServer, text
from holdfast._shared.network.renewal import alert_times
from prometheus_client import CollectorRegistry, Info, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from holdfast_worker.destinations import Broker
from holdfast_worker.holder import Holder
from holdfast_worker.mqtt.expiries import chains
from holdfast_worker.worker import WorkerProcess

IDLE_S: Final = 30.0
CONNECTIONS_MAX: Final = 256
JOB_LABELS: Final = ("namespace", "name", "kind")
MQTT_EXPIRY: Final = "holdfast_mqtt_expiry_timestamp_seconds"
MQTT_ALERT: Final = "holdfast_mqtt_alert_timestamp_seconds"


class JobMetric(NamedTuple):
    """A metric of each job that the worker holds. One whose name ends with _total is a counter."""

    name: str
    text: str
    value: Callable[[Holder], float | None]


JOB_STATS: Final = (
    JobMetric(
        "holdfast_job_running",
        "1 while the job is working, 0 while it is starting or retrying.",
        lambda h: h.phase == "running",
    ),
    JobMetric("holdfast_job_failures_total", "Attempts that have failed.", lambda h: h.failures),
    JobMetric("holdfast_job_items_total", "Items that have reached the destination.", lambda h: h.items),
    JobMetric(
        "holdfast_job_lag_seconds",
        "Age of the oldest change that has not reached the destination.",
        lambda h: h.progress.lag_s,
    ),
    JobMetric(
        "holdfast_job_set_aside", "Items that the destination has refused.", lambda h: h.progress.set_aside
    ),
)


class _Stats:
    def __init__(self, worker: WorkerProcess) -> None:
        self._worker = worker

    def collect(self) -> Iterator[Metric]:
        worker = self._worker
        yield GaugeMetricFamily(
            "holdfast_worker_ready", "1 while the worker can take jobs.", not worker.why_not_ready
        )
        yield GaugeMetricFamily(
            "holdfast_worker_config_valid",
            "0 while the worker is still using an earlier configuration.",
            not worker.config_error,
        )
        for figure in JOB_STATS:
            form = CounterMetricFamily if figure.name.endswith("_total") else GaugeMetricFamily
            family = form(figure.name, figure.text, labels=JOB_LABELS)
            for holder in worker.holders.values():
                if holder.phase and (value := figure.value(holder)) is not None:
                    family.add_metric((holder.job.namespace, holder.job.name, holder.job.kind), value)
            yield family
        yield from self._expiries()

    def _expiries(self) -> tuple[Metric, Metric]:
        """Returns when the certificates of each broker destination expire, and when to alert.

        They are per destination, so that a standby worker reports its own certificate too.
        """
        meaning = "When the certificate of a bridge or its broker, or that certificate's CA, expires."
        ends = GaugeMetricFamily(MQTT_EXPIRY, meaning, labels=("destination", "of"))
        alerts = GaugeMetricFamily(
            MQTT_ALERT, "When its renewal is overdue.", labels=("destination", "of", "severity")
        )
        used = {holder.job.destination for holder in self._worker.holders.values() if holder.phase}
        for name, binding in self._worker._config.bindings.items():
            if isinstance(binding.destination, Broker):
                for whose, chain in chains(binding.destination, is_used=name in used).items():
                    ends.add_metric((name, whose), min(each.valid_until for each in chain))
                    for severity, at_s in alert_times(chain).items():
                        alerts.add_metric((name, whose, severity), at_s)
        return ends, alerts


async def serve(worker: WorkerProcess, host: str, port: int, stack: AsyncExitStack) -> None:
    """Starts serving health and metrics until `stack` is closed. Raises OSError if it cannot listen."""
    registry = CollectorRegistry()
    registry.register(_Stats(worker))
    ProcessCollector(registry=registry)
    Info("holdfast_build", "The Holdfast version.", registry=registry).info({"version": installed_version()})

    def page_of(request: PageRequest) -> Page:
        if request.path == "/metrics":
            return Page(200, METRICS_TYPE, generate_latest(registry))
        if request.path not in {"/healthz", "/readyz"}:
            return text(404, "a worker serves /healthz, /readyz and /metrics")
        problems = [worker.why_not_ready] if worker.why_not_ready and request.path == "/readyz" else []
        return Page(503 if problems else 200, "application/json", json.dumps({"problems": problems}).encode())

    pages = PageServer(page_of, CONNECTIONS_MAX, IDLE_S)
    stack.push_async_callback(pages.close)
    stack.callback((await asyncio.start_server(pages.serve_streams, host, port)).close)
