"""The standard load through near caches, whose gets are not linearizable, beside etcd and rueidis.

Each side runs alone on a fresh cluster, without a break. The short turns of the other rows
would freeze a cache until its proof is too old.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from functools import partial

from bench import machine, redis_side, turns
from bench.bench import Bench
from bench.go_driver import GoLoad
from bench.holdfast_side import Setup
from bench.rate_rows import MANY, notes
from bench.result import RowResult, measure
from bench.standard_rows import FIGURES, KEYS, PUT_SHARE

_STANDARD = GoLoad("", MANY, put_share=PUT_SHARE, keys=KEYS)
ROWS = {
    "near-c256": _STANDARD,
    "near-skewed": _STANDARD._replace(keys=100_000, skew=0.99),
    "near-20-clients": _STANDARD._replace(clients=20),
}
CAVEAT = (
    "gets from a near cache are not linearizable: ours may be 1 s old, and those of rueidis have no bound"
)


def beside_peers(bench: Bench, rows: Sequence[str]) -> list[RowResult]:
    return [_result(row, _runs(bench, ROWS[row])) for row in rows]


def _runs(bench: Bench, load: GoLoad) -> turns.Runs:
    sides = [
        (partial(bench.for_standard_load, Setup()), ["near", "near-values", "package"]),
        (bench.etcd, ["etcd"]),
    ]
    if redis_side.is_installed():
        sides.append((bench.redis, ["rueidis", "rueidis-cached"]))
    return without_turns(bench, sides, load)


def without_turns(bench: Bench, sides: Sequence[tuple[turns.Start, list[str]]], load: GoLoad) -> turns.Runs:
    """Starts each side afresh in each round, and returns the runs of the load through each of its clients."""
    runs, seconds = defaultdict(list), 2 * bench.turns * bench.turn_seconds
    for number in range(bench.rounds):
        for start, clients in turns.in_order(sides, number):
            with start() as side:
                for position, client in enumerate(turns.in_order(clients, number)):
                    with side.driven(load._replace(client=client), seconds, fill=not position) as driver:
                        runs[client].append(turns.reported(client, driver.measure(seconds)))
    return runs


def _result(row: str, runs: turns.Runs) -> RowResult:
    problems = [note for side, of_side in runs.items() for note in notes(of_side, side)]
    if any(run.errors for of_side in runs.values() for run in of_side):
        return RowResult(row, [], notes=problems, skipped="calls have failed")
    comparisons = [
        ("rate, not linearizable", "rate", "near", "etcd"),
        ("rate with ReceiveValues, not linearizable", "rate", "near-values", "etcd"),
        ("rate beside rueidis, not linearizable", "rate", "near", "rueidis"),
        ("rate beside cached rueidis, not linearizable", "rate", "near", "rueidis-cached"),
        ("nodes' CPU, not linearizable", "servers' CPU", "near", "package"),
        ("nodes' CPU with ReceiveValues, not linearizable", "servers' CPU", "near-values", "package"),
    ]
    peers = {"etcd": machine.etcd(), "package": "no near cache"}
    measures = []
    for what, name, ours, peer in comparisons:
        if peer in runs:
            unit, of = FIGURES[name]
            measures.append(
                measure(what, unit, [*map(of, runs[ours])], [*map(of, runs[peer])], peers.get(peer, peer))
            )
    return RowResult(row, measures, notes=[CAVEAT, *problems])
