"""The rows of the standard load: 48 hashed shards, 95 % linearizable gets, 5 % puts, no leases.

goload calls each system through the Go client that its users install. A row is named FAMILY-LOAD. The family
`standard` is that load itself, beside etcd and Redis. Each other family changes the cluster or the client.
All rows with the same load take turns with one run of etcd.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from bench import go_driver, machine, percentiles, redis_side, turns
from bench.bench import Bench
from bench.driving import Run
from bench.go_driver import GoLoad
from bench.holdfast_side import Setup
from bench.rate_rows import MANY, latencies, notes
from bench.result import Measure, RowResult, cpu_medians, measure
from bench.turns import Entry, Runs, Start

KEYS = 2000
PUT_SHARE = 0.05
ETCD, REDIS = "etcd", "Redis"
CLIENTS = {
    "package": "Go package",
    "stub": "bare stub",
}


class Calls(NamedTuple):
    """A load: a fixed number of callers, or a fixed rate of calls at random times."""

    callers: int = 1
    rate: int = 0
    put_share: float = PUT_SHARE

    def __str__(self) -> str:
        kind = {0: "only gets", 1: "only puts"}.get(self.put_share, f"{100 * (1 - self.put_share):g} % gets")
        if self.rate:
            return f"{self.rate} calls a second, {kind}"
        return f"one caller, {kind}" if self.callers == 1 else f"{self.callers} callers, {kind}"

    def through(self, client: str) -> GoLoad:
        return GoLoad(client, self.callers, self.rate, self.put_share, KEYS)


LOADS = {
    "c1": Calls(),
    "r1000": Calls(rate=1000),
    "r4000": Calls(rate=4000),
    "c256g": Calls(MANY, put_share=0),
    "c256": Calls(MANY),
    "c1p": Calls(put_share=1),
    "r1000p": Calls(rate=1000, put_share=1),
    "c256p": Calls(MANY, put_share=1),
}
"""The loads by name. Puts come last, so that their snapshots do not disturb the other loads."""


class Variant(NamedTuple):
    """A cluster of Holdfast, and the client that calls it."""

    setup: Setup = Setup()
    client: str = "package"

    def __str__(self) -> str:
        return f"{CLIENTS[self.client]}, {self.setup}"


class StandardRow(NamedTuple):
    """A row of the standard load, given by a variant and the name of a load in `LOADS`."""

    variant: Variant
    load: str

    @property
    def calls(self) -> Calls:
        return LOADS[self.load]

    @property
    def go_load(self) -> GoLoad:
        return self.calls.through(self.variant.client)

    @property
    def plain(self) -> Variant | None:
        """The unsecured variant that a secured row is compared with, or None for other rows."""
        setup = self.variant.setup
        return self.variant._replace(setup=setup._replace(is_secured=False)) if setup.is_secured else None

    @property
    def has_redis(self) -> bool:
        return self.variant == Variant()


def _family(name: str, variant: Variant, loads: Sequence[str] = tuple(LOADS)) -> dict[str, StandardRow]:
    return {f"{name}-{load}": StandardRow(variant, load) for load in loads}


STANDARD = _family("standard", Variant())
ROWS = {
    **STANDARD,
    **_family("unary", Variant(client="stub"), ["c1", "c256g", "c256", "c256p"]),
    **_family("one-shard", Variant(Setup(shards=1))),
    **_family("leases", Variant(Setup(has_leases=True)), ["c1", "c256g"]),
    **_family("secured", Variant(Setup(is_secured=True))),
}


def in_order_of_loads(rows: Sequence[str]) -> list[str]:
    return [row for load in LOADS for row in rows if ROWS[row].load == load]


def entries(rows: Sequence[str]) -> dict[str, dict[str, Entry]]:
    """Returns the entries that take turns under each load: the rows and their baselines."""
    by_load: dict[str, dict[str, Entry]] = {}
    for row in (ROWS[name] for name in in_order_of_loads(rows)):
        of_load = by_load.setdefault(row.load, {})
        for variant in filter(None, (row.variant, row.plain)):
            of_load[str(variant)] = Entry(str(variant.setup), row.go_load)
        if row.plain is None:
            of_load[ETCD] = Entry(ETCD, row.calls.through("etcd"))
        if row.has_redis:
            of_load[REDIS] = Entry(REDIS, row.calls.through("redis"))
    return by_load


def beside_peers(bench: Bench, rows: Sequence[str]) -> list[RowResult]:
    """Measures the rows beside their peers on shared clusters. Raises PeerAbsentError if Go is missing."""
    go_driver.built()
    loads = entries(rows)
    available: dict[str, Start] = {ETCD: bench.etcd}
    if redis_side.is_installed():
        available[REDIS] = bench.redis
    for row in ROWS.values():
        available[str(row.variant.setup)] = partial(bench.for_standard_load, row.variant.setup)
    needed = {entry.side for of_load in loads.values() for entry in of_load.values()}
    starts = {side: start for side, start in available.items() if side in needed}

    def results(runs_by_load: dict[str, Runs]) -> list[RowResult]:
        return [result(row, runs_by_load[ROWS[row].load]) for row in rows]

    return results(turns.compared(bench.schedule, starts, loads, lambda found: bench.keep(results(found))))


class Figure(NamedTuple):
    unit: str
    of: Callable[[Run], float]


def _put_ms(percent: float, run: Run) -> float:
    return percentiles.at(run.put_samples, percent) * 1e3


FIGURES = {
    "rate": Figure("calls/s", lambda run: run.rate),
    "p50": Figure("ms", lambda run: run.ms(50)),
    "p99": Figure("ms", lambda run: run.ms(99)),
    "servers' CPU": Figure("us a call", lambda run: run.servers_cpu_us),
    "client's CPU": Figure("us a call", lambda run: run.client_cpu_us),
    "servers' memory": Figure("MB", lambda run: run.resident_bytes / 1e6),
}
"""The metrics of each row. Where gets and puts are mixed, p50 and p99 cover only the gets."""
FIGURES_OF_PUTS = {
    "put p50": Figure("ms", partial(_put_ms, 50)),
    "put p99": Figure("ms", partial(_put_ms, 99)),
}


def beside_redis(what: str) -> str:
    """Returns the name of the measure that compares a metric with Redis."""
    return f"{what} beside Redis"


def result(name: str, runs: Runs) -> RowResult:
    """Builds the result of a row from its runs.

    The row is not shown if a call failed on any side, because quick refusals would look like speed.
    """
    row = ROWS[name]
    baseline = str(row.plain) if row.plain else ETCD
    sides = {"Holdfast": runs[str(row.variant)], baseline: runs[baseline]}
    if row.has_redis:
        sides[REDIS] = runs[REDIS]
    problems = [note for side, of_side in sides.items() for note in notes(of_side, side)]
    if any(run.errors for of_side in sides.values() for run in of_side):
        return RowResult(name, [], notes=problems, skipped="calls have failed")
    if row.has_redis and not runs[REDIS]:
        problems.append(redis_side.ABSENT)
    return RowResult(
        name,
        _measures(name, sides["Holdfast"], sides[baseline], sides.get(REDIS, [])),
        cpu=cpu_medians([run.cpu_us for run in sides["Holdfast"]]),
        latency=latencies(sides),
        notes=[f"{row.calls}; {row.variant}", *problems],
    )


def _measures(name: str, ours: list[Run], baseline: list[Run], redis: list[Run]) -> list[Measure]:
    """Returns a row's measures, led by the rate if it has many callers and otherwise by p50."""
    row = ROWS[name]

    def compared(what: str, figure: Figure, theirs: list[Run], peer: str) -> Measure:
        return measure(what, figure.unit, [*map(figure.of, ours)], [*map(figure.of, theirs)], peer)

    main = "rate" if row.calls.callers > 1 else "p50"
    figures = {main: FIGURES[main], **FIGURES}
    if all(run.put_samples for run in (*ours, *baseline)):
        figures |= FIGURES_OF_PUTS
    peer = "plain" if row.plain else machine.etcd()
    measures = [compared(what, figure, baseline, peer) for what, figure in figures.items()]
    if redis:
        measures += [compared(beside_redis(what), FIGURES[what], redis, REDIS) for what in (main, "p99")]
    return measures
