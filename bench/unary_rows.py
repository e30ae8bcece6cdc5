"""The rows of unary calls, as generated stubs make them. One Go program calls Holdfast and etcd."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from bench import go_driver
from bench.bench import Bench
from bench.cuts import cuts
from bench.driving import Run
from bench.etcd_side import Etcd
from bench.go_driver import Asked, PeerAbsentError
from bench.holdfast_side import Holdfast
from bench.load import TIMEOUT_S, Load
from bench.rate_rows import CONNS, MANY, latencies, notes, prefixed, report_round
from bench.result import Measure, RowResult, cpu_medians, measure

SERVERS = 3
SHARDS = 16
PLAIN_SHARE = 1 / 12
"""Of a secured run: the duration of the plain runs before and after it."""


class Calls(NamedTuple):
    """The load of a row. to_all: each caller takes the servers in turn; otherwise all call the leader."""

    kind: str
    callers: int
    to_all: bool = False

    def asked(self, side: Holdfast | Etcd) -> Asked:
        return Asked(
            load=f"{side.name.lower()}-{self.kind}",
            callers=self.callers,
            conns=CONNS // SERVERS if self.to_all else CONNS,
            to_all=self.to_all,
            deadline_s=TIMEOUT_S,
        )


PAIRED = {
    "unary-get-256": Calls("lget", MANY),
    "unary-get-all": Calls("lget", MANY, to_all=True),
    "unary-get-1": Calls("lget", 1),
    "unary-put-1": Calls("put", 1),
    "unary-put-256": Calls("put", MANY),
    "unary-put-all": Calls("put", MANY, to_all=True),
}
"""Many puts come last, so that the snapshots that they cause do not disturb the other rows."""
SHARDED = {"unary-get-shards": PAIRED["unary-get-all"], "unary-put-shards": PAIRED["unary-put-all"]}
"""In these rows, Holdfast's keys are spread evenly over SHARDS shards."""
SECURED = {"secured-get": PAIRED["unary-get-all"], "secured-put": PAIRED["unary-put-all"]}


def servers_cpu_us(run: Run) -> float:
    return sum(us for name, us in run.cpu_us.items() if name != "generator")


FIGURES: dict[str, tuple[str, Callable[[Run], float]]] = {
    "rate": ("calls/s", lambda run: run.rate),
    "p50": ("ms", lambda run: run.ms(50)),
    "p99": ("ms", lambda run: run.ms(99)),
    "servers' CPU": ("us a call", servers_cpu_us),
}


def measures(row: str, mine: Sequence[Run], others: Sequence[Run], peer: str) -> list[Measure]:
    """All FIGURES. Those with a target come first, because the first one is the main figure of a row."""
    found = [
        measure(row, what, unit, [*map(of, mine)], [*map(of, others)], peer)
        for what, (unit, of) in FIGURES.items()
    ]
    return sorted(found, key=lambda each: each.target is None)


def against_etcd(bench: Bench, rows: Sequence[str], shards: int = 1) -> list[RowResult]:
    """Alternating rounds. Each measures all the rows on one fresh cluster."""
    calls, splits = PAIRED | SHARDED, cuts(shards, Load("put", ""))

    def one_round(side: Holdfast | Etcd) -> dict[str, Run]:
        runs: dict[str, Run] = {}
        for row in rows:
            run = side.call(calls[row].asked(side), bench.seconds, bench.warmup, fill=not runs)
            runs[row] = report_round(bench, f"{row}, {side.name}", run)
        return runs

    go_driver.built()
    skipped = ""
    try:
        ours, theirs = bench.in_turn(one_round, one_round, splits)
    except PeerAbsentError as problem:
        with bench.ours(splits=splits) as side:
            ours, theirs, skipped = [one_round(side)], [], str(problem)
    return [
        paired(row, [runs[row] for runs in ours], [runs[row] for runs in theirs], skipped) for row in rows
    ]


def paired(row: str, mine: list[Run], others: list[Run], skipped: str = "") -> RowResult:
    return RowResult(
        row,
        measures(row, mine, others, "etcd"),
        cpu={**cpu_medians([run.cpu_us for run in mine]), **prefixed("etcd's ", others)},
        latency=latencies({"Holdfast": mine, "etcd": others}),
        notes=[*notes(mine, "Holdfast"), *notes(others, "etcd")],
        skipped=skipped,
    )


def secured(bench: Bench, row: str) -> RowResult:
    """One long run with TLS, a token, trace ids and request ids, between two short ones without them.

    It has no pause, because the table of repeats would empty meanwhile.
    """
    go_driver.built()
    with bench.ours() as plain, bench.secured() as (side, credentials):
        asked = SECURED[row].asked(side)
        short = partial(plain.call, asked, max(1.0, PLAIN_SHARE * bench.secured_seconds), bench.warmup)
        before = report_round(bench, "plain", short())
        run = side.call(
            asked, bench.secured_seconds, bench.warmup, traced=True, request_ids=True, **credentials
        )
        report_round(bench, "secured", run)
        after = report_round(bench, "plain", short(fill=False))
    return RowResult(
        row,
        measures(row, [run, run], [before, after], "plain"),
        cpu=run.cpu_us,
        latency=latencies({"secured": [run], "plain": [before, after]}),
        notes=[
            f"{run.seconds:.0f} s with TLS, a token, trace ids and request ids; plain: before and after it",
            *notes([run], "secured"),
            *notes([before, after], "plain"),
        ],
    )
