"""The pages of the HTTP port, once the node has opened its replicas."""

from __future__ import annotations

from collections.abc import Callable

from holdfast._shared.http.pages import METRICS_TYPE, Page

from holdfast_node.monitoring import health
from holdfast_node.monitoring.metrics import Metrics
from holdfast_node.process.start_progress import StartProgress


def probe_pages(
    metrics: Metrics,
    condition: Callable[[], health.NodeCondition],
    is_open: Callable[[], bool],
    progress: StartProgress,
) -> dict[str, Callable[[], Page]]:
    """Returns the HTTP port's pages by path.

    The node is not ready until `is_open` says the main port is open.
    """

    def liveness() -> Page:
        assessment = health.assess(condition())
        return health.page(assessment, assessment.alive)

    def readiness() -> Page:
        if not is_open():
            return health.starting_pages(lambda: progress.text)["/readyz"]()
        assessment = health.assess(condition())
        return health.page(assessment, assessment.ready)

    return {
        "/metrics": lambda: Page(200, METRICS_TYPE, metrics.page()),
        "/healthz": liveness,
        "/readyz": readiness,
    }
