"""Prometheus metrics of all caches of the process. They cost nothing until `export_metrics` is called."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from holdfast._shared.system import elapsed_ms
from holdfast.patterns._loading.entries import Fetched

BUCKETS_S: Final = (0.0001, 0.00025, 0.001, 0.0025, 0.01, 0.025, 0.1, 0.25, 1, 2.5, 10, 30)


class _Metrics(NamedTuple):
    reads: Any
    stale: Any
    loads: Any


_exported: dict[object, _Metrics] = {}  # by registry


def export_metrics(registry: Any = None) -> None:
    """Exports Prometheus metrics for the reads and loads of all caches in this process.

    Call it once, before or after creating the caches. The metrics are listed in docs/guide/caching.md.

    Args:
        registry: A `prometheus_client.CollectorRegistry`. Defaults to the global registry.

    Raises:
        ImportError: The `prometheus-client` package is not installed.
    """
    try:
        from prometheus_client import REGISTRY, Counter, Histogram  # only programs that ask for it need it
    except ImportError as error:
        raise ImportError("metrics need another package: pip install prometheus-client") from error
    registry = REGISTRY if registry is None else registry
    if registry not in _exported:
        times: dict[str, Any] = {"buckets": BUCKETS_S, "registry": registry}
        _exported[registry] = _Metrics(
            Histogram(
                "holdfast_cached_read_seconds",
                "Reads, by where the answer came from.",
                ["cache", "source"],
                **times,
            ),
            Counter("holdfast_cached_stale", "Reads that got a stale value.", ["cache"], registry=registry),
            Histogram("holdfast_cached_load_seconds", "Calls of the loader.", ["cache", "outcome"], **times),
        )


def answered(prefix: bytes, fetched: Fetched[Any], began_ms: float) -> None:
    for each in _exported.values():
        each.reads.labels(_name(prefix), fetched.source).observe((elapsed_ms() - began_ms) / 1000)
        if fetched.stale:
            each.stale.labels(_name(prefix)).inc()


def loaded(prefix: bytes, began_ms: float, *, has_raised: bool) -> None:
    for each in _exported.values():
        outcome = "raised" if has_raised else "returned"
        each.loads.labels(_name(prefix), outcome).observe((elapsed_ms() - began_ms) / 1000)


def _name(prefix: bytes) -> str:
    return prefix.decode(errors="backslashreplace")
