"""The row `redis-256`: beside Redis, which promises less (see redis_side.py)."""

from __future__ import annotations

from bench.bench import Bench
from bench.go_driver import Asked
from bench.rate_rows import MANY, PAIRINGS, notes
from bench.redis_side import SET_WAIT
from bench.result import RowResult, measure
from bench.turns import Entry

ROW = "redis-256"
FIGURES = {"puts": ("puts", "SET"), "gets": ("gets", "GET"), "puts, acknowledged": ("puts", "SET + WAIT 1")}
"""For each, the load of Holdfast and that of Redis."""


def beside(bench: Bench) -> RowResult:
    """Puts and gets of 256 callers, compared with Redis' SET, GET and SET + WAIT 1."""

    def theirs(load: str) -> Entry:
        return Entry("Redis", Asked(load, MANY, conns=MANY, to_all=False))

    rows = {
        "gets": {"Holdfast": Entry("Holdfast", PAIRINGS["lget-256"].load), "GET": theirs("GET")},
        "puts": {
            "SET": theirs("SET"),
            "Holdfast": Entry("Holdfast", PAIRINGS["put-256"].load),
            "SET + WAIT 1": theirs(SET_WAIT),
        },
    }
    found, skipped = bench.beside("Redis", rows)

    def rates(kind: str, name: str) -> list[float]:
        return [run.rate for run in found[kind][name]]

    return RowResult(
        ROW,
        [
            measure(ROW, what, "operations/s", rates(kind, "Holdfast"), rates(kind, name), f"Redis {name}")
            for what, (kind, name) in FIGURES.items()
        ],
        notes=[
            "for orientation: SET is acknowledged before it is on a disk or a replica",
            *(note for runs in found.values() for name in runs for note in notes(runs[name], name)),
        ],
        skipped=skipped,
    )
