"""Formats a benchmark's rates, latencies, errors and reads by node, as JSON and as tables.

Latencies only include answered operations. Failures are counted by operation, reason and outcome.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from holdfast.types import Level

from holdfast_cli.tools.bench.counts import Counts
from holdfast_cli.tools.bench.latencies import Latencies
from holdfast_cli.tools.bench.plan import GET, KINDS, Plan
from holdfast_cli.tools.bench.timeline import Timeline

PERCENTILES = (("p50_ms", 50.0), ("p90_ms", 90.0), ("p99_ms", 99.0), ("p999_ms", 99.9))
COLUMNS = (
    "OPERATION", "ANSWERED", "OPS/S", "MEAN MS", "P50 MS", "P90 MS", "P99 MS", "P99.9 MS", "MAX MS", "ERRORS",
)  # fmt: skip


class Table(NamedTuple):
    columns: tuple[str, ...]
    rows: list[tuple[object, ...]]


def latency_fields(latencies: Latencies) -> dict[str, float | None]:
    """Returns the mean, the percentiles and the maximum as JSON fields, in ms."""
    fields = {"mean_ms": _ms(latencies.mean())}
    fields |= {name: _ms(latencies.percentile(percent)) for name, percent in PERCENTILES}
    return {**fields, "max_ms": _ms(latencies.max_us if latencies.count else None)}


def error_percent(counts: Counts) -> float:
    """Returns the percentage of started operations that failed."""
    errors = counts.error_count()
    return 100 * errors / max(errors + counts.all_latencies().count, 1)


def missed_percent(counts: Counts) -> float:
    """Returns the percentage of due operations that failed or never started."""
    missed = counts.error_count() + counts.not_begun
    return 100 * missed / max(missed + counts.all_latencies().count, 1)


def summary_fields(timeline: Timeline) -> dict[str, Any]:
    """Returns the result of a benchmark as JSON fields. `operations` counts only answered operations."""
    counts = timeline.whole
    latencies = counts.all_latencies()
    return {
        "seconds": round(counts.seconds, 3),
        **_counted(latencies, counts.seconds),
        "errors": counts.error_count(),
        "error_percent": round(error_percent(counts), 3),
        "not_begun": counts.not_begun,
        **latency_fields(latencies),
        "by_operation": [_of_kind(counts, kind) for kind in kinds(counts)],
        "errors_by_reason": [
            {**failed._asdict(), "count": count} for failed, count in counts.failed.most_common()
        ],
        "reads_found": counts.found if GET in counts.latencies else None,
        "reads_by_node": [
            {"node": node, "level": Level(level).name, "count": count}
            for (node, level), count in sorted(counts.served.items())
        ],
        "by_second": [second_fields(number, second) for number, second in enumerate(timeline.seconds, 1)],
    }


def second_fields(number: int, counts: Counts) -> dict[str, Any]:
    """Returns one second's benchmark stats as JSON fields. The last second of a run may be shorter."""
    latencies = counts.all_latencies()
    return {
        "second": number,
        "seconds": round(counts.seconds, 3),
        **_counted(latencies, counts.seconds),
        "errors": counts.error_count(),
        "p50_ms": _ms(latencies.percentile(50)),
        "p99_ms": _ms(latencies.percentile(99)),
        "max_ms": _ms(latencies.max_us if latencies.count else None),
    }


def setting_fields(plan: Plan, processes: int, loop: str) -> dict[str, Any]:
    """Returns the settings as JSON fields, so that the benchmark can be repeated."""
    level = plan.level or ("LINEARIZABLE" if plan.bound_ms is None else "BOUNDED")
    return {
        "weights": dict(plan.weights),
        "callers": plan.callers,
        "processes": processes,
        "rate_per_s": plan.rate,
        "warmup_s": plan.warmup_s,
        "level": level if GET in plan.weights else None,
        "bound_ms": plan.bound_ms,
        "namespace": plan.namespace,
        "keys": plan.keys,
        "value_bytes": plan.value_bytes,
        "ttl_ms": plan.ttl_ms,
        "zipf": plan.zipf,
        "seed": plan.seed,
        "event_loop": loop,
    }


def tables(counts: Counts) -> Iterator[Table]:
    """Yields the summary's tables: operations, and then errors and reads by node if there are any."""
    rows = [_row(counts, kind) for kind in kinds(counts)]
    if len(rows) != 1:
        fields = {
            **_counted(counts.all_latencies(), counts.seconds),
            **latency_fields(counts.all_latencies()),
            "errors": counts.error_count(),
        }
        rows.append(_cells("all", fields))
    yield Table(COLUMNS, rows)
    if counts.failed:
        failed = [(*failed, count) for failed, count in counts.failed.most_common()]
        yield Table(("OPERATION", "ERROR", "OUTCOME", "COUNT"), [tuple(row) for row in failed])
    if counts.served:
        reads = sum(counts.served.values())
        served = [
            (f"node {node}", Level(level).name, f"{count:,}", f"{100 * count / reads:.1f} %")
            for (node, level), count in sorted(counts.served.items())
        ]
        yield Table(("READS FROM", "LEVEL", "COUNT", "SHARE"), [tuple(row) for row in served])


def remarks(plan: Plan, counts: Counts) -> Iterator[str]:
    """Yields warnings about reads that missed and operations that never started."""
    reads = sum(counts.served.values())
    if counts.found < reads:
        yield f"{reads - counts.found:,} of {reads:,} reads found no key"
    if counts.not_begun:
        yield (
            f"{counts.not_begun:,} operations were due but never started: the cluster or the {plan.callers}"
            f" callers could not keep up with {plan.rate:g}/s. The latencies do not include them, so they are"
            " too low"
        )


def second_text(number: int, counts: Counts) -> str:
    """Formats the stats of one second on one line."""
    latencies = counts.all_latencies()
    rate = latencies.count / counts.seconds if counts.seconds else 0
    parts = [
        f"{number} s: {rate:,.0f}/s",
        f"p50 {ms_text(latencies.percentile(50))}, p99 {ms_text(latencies.percentile(99))} ms",
    ]
    if counts.failed:
        parts.append(errors_text(counts))
    return ", ".join(parts)


def errors_text(counts: Counts) -> str:
    """Formats the error counts by reason on one line."""
    return "errors: " + (" ".join(f"{reason} {n:,}" for reason, n in counts.by_reason().items()) or "none")


def ms_text(micros: float | None) -> str:
    """Formats a latency in milliseconds, or as "-" if there is none."""
    if micros is None:
        return "-"
    return f"{micros / 1000:.2f}" if micros < 100_000 else f"{micros / 1000:,.0f}"


def kinds(counts: Counts) -> Sequence[str]:
    """Returns the kinds of operations that were answered or failed, in the order of KINDS."""
    seen = {*counts.latencies, *(failed.operation for failed in counts.failed)}
    return [kind for kind in KINDS if kind in seen]


def _of_kind(counts: Counts, kind: str) -> dict[str, Any]:
    latencies = counts.latencies.get(kind) or Latencies()
    errors = sum(count for failed, count in counts.failed.items() if failed.operation == kind)
    counted = _counted(latencies, counts.seconds)
    return {"operation": kind, **counted, "errors": errors, **latency_fields(latencies)}


def _row(counts: Counts, kind: str) -> tuple[object, ...]:
    return _cells(kind, _of_kind(counts, kind))


def _cells(name: str, fields: dict[str, Any]) -> tuple[object, ...]:
    times = [fields[column] for column in ("mean_ms", *(name for name, _ in PERCENTILES), "max_ms")]
    return (
        name, f"{fields['operations']:,}", f"{fields['operations_per_s']:,.0f}",
        *(ms_text(None if time is None else time * 1000) for time in times), f"{fields['errors']:,}",
    )  # fmt: skip


def _counted(latencies: Latencies, seconds: float) -> dict[str, Any]:
    rate = latencies.count / seconds if seconds else 0.0
    return {"operations": latencies.count, "operations_per_s": round(rate, 1)}


def _ms(micros: float | None) -> float | None:
    return None if micros is None else round(micros / 1000, 3)
