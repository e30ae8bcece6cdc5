"""The Python SDK beside etcd's Go client, on one shard: the latency of one caller, and the rate of 256."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from bench import percentiles, turns
from bench.bench import Bench
from bench.driving import Run
from bench.go_driver import GoLoad, PeerAbsentError
from bench.load import Load
from bench.machine import etcd
from bench.result import RowResult, cpu_medians, measure
from bench.turns import Entry, Row, Runs

MANY = 256
BATCHERS = 16
BATCH = 100


@dataclass(frozen=True, slots=True)
class Pairing:
    """A row that pairs a load of the SDK with one of etcd.

    With `by_latency`, its main result is p50 instead of the rate.
    """

    kind: str
    of_etcd: GoLoad
    by_latency: bool = False

    @property
    def load(self) -> Load:
        return Load(self.kind, "", callers=self.of_etcd.callers, batch=self.of_etcd.batch)


SESSIONS = "sget-256"
PAIRINGS = {
    "lget-1": Pairing("lget", GoLoad("etcd"), by_latency=True),
    "lget-256": Pairing("lget", GoLoad("etcd", MANY)),
    SESSIONS: Pairing("sget", GoLoad("etcd", MANY, serializable=True)),
    "put-1": Pairing("put", GoLoad("etcd", put_share=1), by_latency=True),
    "put-256": Pairing("put", GoLoad("etcd", MANY, put_share=1)),
    "batch-put-100": Pairing("batch", GoLoad("etcd", BATCHERS, put_share=1, batch=BATCH)),
}
"""The rows by name. Reads come first, so that the snapshots that writes cause do not disturb them."""


def against_etcd(bench: Bench, rows: Sequence[str]) -> list[RowResult]:
    """Measures the rows beside etcd on shared clusters. Without etcd, Holdfast alone runs one round."""
    chosen = {row: entries(row) for row in PAIRINGS if row in rows}
    skipped = ""
    try:
        runs_by_row = turns.compared(bench.schedule, {"etcd": bench.etcd, "Holdfast": bench.ours}, chosen)
    except PeerAbsentError as error:
        skipped = str(error)
        runs_by_row = turns.compared(bench.schedule._replace(rounds=1), {"Holdfast": bench.ours}, chosen)
    return [(sessions if row == SESSIONS else paired)(row, runs_by_row[row], skipped) for row in rows]


def entries(row: str) -> Row:
    """Returns the loads that take turns in a row.

    Session gets are also compared with linearizable ones on the same cluster.
    """
    pairing = PAIRINGS[row]
    both = {"Holdfast": Entry("Holdfast", pairing.load), "etcd": Entry("etcd", pairing.of_etcd)}
    return {"linearizable": Entry("Holdfast", PAIRINGS["lget-256"].load), **both} if row == SESSIONS else both


def paired(row: str, runs: Runs, skipped: str) -> RowResult:
    mine, others = runs["Holdfast"], runs["etcd"]
    rate = measure("rate", "operations/s", [r.rate for r in mine], [r.rate for r in others], etcd())
    p50 = measure("p50", "ms", [r.ms(50) for r in mine], [r.ms(50) for r in others], etcd())
    p99 = measure("p99", "ms", [r.ms(99) for r in mine], [r.ms(99) for r in others], etcd())
    measures = [p50, rate, p99] if PAIRINGS[row].by_latency else [rate, p50, p99]
    return RowResult(
        row,
        measures,
        cpu={**cpu_medians([r.cpu_us for r in mine]), **prefixed("etcd's ", others)},
        latency=latencies({"Holdfast": mine, "etcd": others}),
        notes=[*notes(mine, "Holdfast"), *notes(others, "etcd")],
        skipped=skipped,
    )


def prefixed(prefix: str, runs: list[Run]) -> dict[str, float]:
    """Returns the CPU times of a peer's runs, with a prefix that tells its generator from ours."""
    return {
        name if name.startswith("etcd") else prefix + name: us
        for name, us in cpu_medians([run.cpu_us for run in runs]).items()
    }


def latencies(sides: dict[str, list[Run]]) -> dict[str, dict[str, float]]:
    """Returns the medians of the latency percentiles, for each side that ran."""
    return {name: percentiles.medians(run.points for run in runs) for name, runs in sides.items() if runs}


def notes(runs: list[Run], who: str) -> list[str]:
    """Returns warnings about failed requests and elections in these runs."""
    warnings = []
    if failed := [run for run in runs if run.errors]:
        warnings.append(
            f"{who}: {sum(run.errors for run in failed)} requests failed: {failed[-1].last_error}"
        )
    if elections := sum(run.elections for run in runs):
        warnings.append(f"{who}: {elections} elections disturbed the measurement")
    return warnings


def sessions(row: str, runs: Runs, skipped: str) -> RowResult:
    """Compares session gets with linearizable gets on the same cluster and etcd's serializable ones."""
    session, linearizable, others = runs["Holdfast"], runs["linearizable"], runs["etcd"]
    mine, peer = "our lget-256", f"{etcd()}, serializable"
    leaders = "leader's CPU against our lget-256"
    measures = [
        measure(
            "rate against our lget-256", "operations/s",
            [r.rate for r in session], [r.rate for r in linearizable], mine,
        ),
        measure(
            leaders, "us an operation",
            [r.cpu_us["leader"] for r in session], [r.cpu_us["leader"] for r in linearizable], mine,
        ),
        measure("rate", "operations/s", [r.rate for r in session], [r.rate for r in others], peer),
        measure("p99", "ms", [r.ms(99) for r in session], [r.ms(99) for r in others], peer),
    ]  # fmt: skip
    return RowResult(
        row,
        measures,
        cpu={**cpu_medians([r.cpu_us for r in session]), **prefixed("etcd's ", others)},
        latency=latencies({"session": session, "linearizable": linearizable, "etcd serializable": others}),
        notes=[*notes(session, "session"), *notes(linearizable, "linearizable"), *notes(others, "etcd")],
        skipped=skipped,
    )
