"""The rows of unary calls, as generated stubs make them. One Go program calls Holdfast and etcd."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import NamedTuple

from bench import go_driver, machine, turns
from bench.bench import Bench
from bench.cuts import cuts
from bench.driving import Run
from bench.go_driver import Asked
from bench.load import TIMEOUT_S, Load
from bench.rate_rows import CONNS, MANY, latencies, notes, prefixed
from bench.result import Measure, RowResult, cpu_medians, measure
from bench.search import Search
from bench.turns import Entry, Runs, Start

SERVERS = 3
OPEN_CALLS_MAX = 1024
"""Of an open load. A call that arrives while so many are under way counts as failed."""


class Calls(NamedTuple):
    """A load.

    Attributes:
        to_all: each caller takes the servers in turn; otherwise all call the leader.
        rate: calls a second, at random times; 0: closed loop. search: finds the rate instead.
        put_share: of the calls of an open load are puts, and are not timed.
    """

    what: str
    kind: str
    callers: int
    to_all: bool = False
    rate: float = 0.0
    put_share: float = 0.0
    search: Search | None = None

    def asked(self, system: str) -> Asked:
        return Asked(
            load=f"{system.lower()}-{self.kind}",
            callers=self.callers,
            conns=CONNS // SERVERS if self.to_all else CONNS,
            to_all=self.to_all,
            deadline_s=TIMEOUT_S,
            flags=(("rate", self.rate), ("put_share", self.put_share)) if self.rate else (),
        )


class Paired(NamedTuple):
    """A load, and the namespace that serves it. The keys are spread evenly over its shards."""

    calls: Calls
    shards: int = 1
    leases: bool = False

    @property
    def side(self) -> str:
        return f"{self.shards} shard{'s' * (self.shards > 1)}{', leases' * self.leases}"

    @property
    def what(self) -> str:
        return self.calls.what + f", {self.shards} shards" * (self.shards > 1) + ", leases" * self.leases

    def start(self, bench: Bench) -> Start:
        return partial(bench.ours, splits=cuts(self.shards, Load("put", "")), leases=self.leases)


_GET = Calls("one caller, get at the leader", "lget", 1)
_GET_ANY = Calls("one caller, get at any node", "lget", 1, to_all=True)
_GETS = Calls("256 callers, gets at the leader", "lget", MANY)
_GETS_ALL = Calls("256 callers, gets at all nodes", "lget", MANY, to_all=True)
_PUT_ANY = Calls("one caller, put at any node", "put", 1, to_all=True)
_PUTS_ALL = Calls("256 callers, puts at all nodes", "put", MANY, to_all=True)
MIXED = Calls("95 % gets, 99 % of them in 5 ms", "lget", OPEN_CALLS_MAX, True, 1000, 0.05, Search())
PAIRED = {
    "unary-get-1": Paired(_GET),
    "unary-get-1-leases": Paired(_GET, leases=True),
    "unary-get-any": Paired(_GET_ANY),
    "unary-get-any-leases": Paired(_GET_ANY, leases=True),
    "unary-get-any-48": Paired(_GET_ANY, 48),
    "unary-get-any-48-leases": Paired(_GET_ANY, 48, leases=True),
    "unary-get-256": Paired(_GETS),
    "unary-get-256-leases": Paired(_GETS, leases=True),
    "unary-get-all": Paired(_GETS_ALL),
    "unary-get-all-leases": Paired(_GETS_ALL, leases=True),
    "unary-get-shards": Paired(_GETS_ALL, 16),
    "unary-get-shards-leases": Paired(_GETS_ALL, 16, leases=True),
    "unary-get-48": Paired(_GETS_ALL, 48),
    "unary-get-48-leases": Paired(_GETS_ALL, 48, leases=True),
    "unary-mixed": Paired(MIXED, 48),
    "unary-mixed-leases": Paired(MIXED, 48, leases=True),
    "unary-put-1": Paired(Calls("one caller, put at the leader", "put", 1)),
    "unary-put-any": Paired(_PUT_ANY),
    "unary-put-any-48": Paired(_PUT_ANY, 48),
    "unary-put-1000": Paired(Calls("1000 puts a second at all nodes", "put", OPEN_CALLS_MAX, True, 1000)),
    "unary-put-256": Paired(Calls("256 callers, puts at the leader", "put", MANY)),
    "unary-put-all": Paired(_PUTS_ALL),
    "unary-put-shards": Paired(_PUTS_ALL, 16),
    "unary-put-48": Paired(_PUTS_ALL, 48),
}
"""Many puts come last, so that the snapshots that they cause do not disturb the other rows."""
SECURED = {"secured-get": _GETS_ALL, "secured-put": _PUTS_ALL}


def servers_cpu_us(run: Run) -> float:
    return sum(us for name, us in run.cpu_us.items() if name != "generator")


FIGURES: dict[str, tuple[str, Callable[[Run], float]]] = {
    "rate": ("calls/s", lambda run: run.rate),
    "p50": ("ms", lambda run: run.ms(50)),
    "p99": ("ms", lambda run: run.ms(99)),
    "servers' CPU": ("us a call", servers_cpu_us),
}


def measures(row: str, mine: Sequence[Run], others: Sequence[Run], peer: str) -> list[Measure]:
    """All FIGURES. The main one is first: p50 if the load leaves the servers idle, otherwise the rate."""
    found = [
        measure(row, what, unit, [*map(of, mine)], [*map(of, others)], peer)
        for what, (unit, of) in FIGURES.items()
    ]
    calls = SECURED.get(row) or PAIRED[row].calls
    main = "p50" if calls.callers == 1 or (calls.rate and not calls.search) else "rate"
    return sorted(found, key=lambda each: (each.what != main, each.target is None))


def against_etcd(bench: Bench, rows: Sequence[str]) -> list[RowResult]:
    """The rows of a round share its clusters. Those with the same load take turns with one run of etcd."""
    go_driver.built()
    chosen = {row: PAIRED[row] for row in rows}
    loads: dict[str, dict[str, Entry]] = {}
    for each in chosen.values():
        calls = each.calls
        entries = loads.setdefault(calls.what, {"etcd": Entry("etcd", calls.asked("etcd"), calls.search)})
        entries[each.side] = Entry(each.side, calls.asked("Holdfast"), calls.search)

    def results(found: dict[str, Runs], skipped: str = "") -> list[RowResult]:
        return [
            paired(row, found[each.calls.what][each.side], found[each.calls.what]["etcd"], skipped)
            for row, each in chosen.items()
        ]

    sides = {each.side: each.start(bench) for each in chosen.values()}
    return results(*bench.beside("etcd", loads, sides, lambda found: bench.keep(results(found))))


def paired(row: str, mine: list[Run], others: list[Run], skipped: str = "") -> RowResult:
    return RowResult(
        row,
        measures(row, mine, others, machine.etcd()),
        cpu={**cpu_medians([run.cpu_us for run in mine]), **prefixed("etcd's ", others)},
        latency=latencies({"Holdfast": mine, "etcd": others}),
        notes=[*notes(mine, "Holdfast"), *notes(others, "etcd")],
        details={"rounds": len(mine)},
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
