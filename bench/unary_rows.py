"""The rows of unary calls, as generated stubs make them. One Go program calls Holdfast and etcd."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import NamedTuple

from bench import go_driver, turns
from bench.bench import Bench
from bench.cuts import cuts
from bench.driving import Run
from bench.go_driver import Asked
from bench.load import TIMEOUT_S, Load
from bench.rate_rows import CONNS, MANY, latencies, notes, prefixed
from bench.result import Measure, RowResult, cpu_medians, measure
from bench.turns import Entry

SERVERS = 3
SHARDS = 16


class Calls(NamedTuple):
    """The load of a row. to_all: each caller takes the servers in turn; otherwise all call the leader."""

    kind: str
    callers: int
    to_all: bool = False

    def asked(self, system: str) -> Asked:
        return Asked(
            load=f"{system.lower()}-{self.kind}",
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
    """The rows of a round share its clusters."""
    go_driver.built()
    calls = PAIRED | SHARDED
    entries = {
        row: {name: Entry(name, calls[row].asked(name)) for name in ("Holdfast", "etcd")} for row in rows
    }
    found, skipped = bench.beside("etcd", entries, cuts(shards, Load("put", "")))
    return [paired(row, runs["Holdfast"], runs["etcd"], skipped) for row, runs in found.items()]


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
    """Calls with TLS, a token, trace ids and request ids, against calls without them.

    One long run without a pause first fills the table of repeats. All rounds then use these two clusters,
    because the table of a fresh one would be empty.
    """
    go_driver.built()
    asked = SECURED[row].asked("Holdfast")
    with ExitStack() as stack:
        plain = stack.enter_context(bench.ours())
        stack.enter_context(turns.frozen(plain.processes()))
        side, credentials = stack.enter_context(bench.secured())
        guarded = asked._replace(flags=(("traced", True), ("request_ids", True), *credentials.items()))
        with side.driven(guarded, bench.warmup, fill=True) as driver:
            long = turns.reported("secured, without a pause", driver.measure(bench.secured_seconds))
        stack.enter_context(turns.frozen(side.processes()))
        sides, empty = {"secured": side, "plain": plain}, {"plain"}
        entries = {"secured": Entry("secured", guarded), "plain": Entry("plain", asked)}
        rounds = [turns.one_round(bench.schedule, sides, entries, n, empty) for n in range(bench.rounds)]
    runs = {name: [turns.reported(name, each[name]) for each in rounds] for name in entries}
    return RowResult(
        row,
        measures(row, runs["secured"], runs["plain"], "plain"),
        cpu=cpu_medians([run.cpu_us for run in runs["secured"]]),
        latency=latencies({**runs, "secured, without a pause": [long]}),
        notes=[
            "with TLS, a token, trace ids and request ids",
            f"before the turns, {long.seconds:.0f} s without a pause gave {long.rate:.0f} calls/s",
            *notes([long, *runs["secured"]], "secured"),
            *notes(runs["plain"], "plain"),
        ],
    )
