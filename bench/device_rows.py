"""Device documents in their default stored form, beside the same documents as plain jsonb in PostgreSQL.

A document has 13 settings, two of them nested, and a report. Both systems sync each write on two of three
servers. PostgreSQL does less: it keeps no stamps for fields, recognizes no retry, and asks no quorum to read.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from bench import go_driver, near_rows, postgres_side, turns
from bench.bench import Bench
from bench.go_driver import GoLoad
from bench.holdfast_side import Setup
from bench.rate_rows import MANY, latencies, notes
from bench.result import RowResult, cpu_medians, measure
from bench.standard_rows import FIGURES, FIGURES_OF_PUTS, KEYS, PUT_SHARE
from bench.turns import Entry, Runs

SETUP = Setup(shards=12, has_devices=True)
DEVICES = 20_000
OURS, PEER = "Holdfast", postgres_side.NAME


class DeviceRow(NamedTuple):
    """A load of 256 callers, with goload's client for each system."""

    what: str
    put_share: float
    client: str = "devices"
    peer_client: str = "postgres"
    devices: int = DEVICES

    def load(self, scale: float = 1.0) -> GoLoad:
        return GoLoad(
            self.client, MANY, put_share=self.put_share, keys=max(MANY, round(scale * self.devices))
        )


IN_TURNS = {
    "devices-c256g": DeviceRow("read the settings", 0),
    "devices-c256": DeviceRow("95 % reads, and changes of one setting", PUT_SHARE),
    "devices-c256p": DeviceRow("change one setting", 1),
    "devices-sync": DeviceRow("a sync that reports one setting", 1, "devices-sync", "postgres-sync"),
}
NEAR = "devices-near"
"""The row that takes no turns, for the reason that near_rows.py gives."""
ROWS = {
    **IN_TURNS,
    NEAR: DeviceRow(
        "95 % reads from a near cache, which are not linearizable, and reports by another client",
        PUT_SHARE,
        "devices-near",
        "postgres-sync",
        KEYS,
    ),
}


def entries(name: str, scale: float) -> dict[str, Entry]:
    row = ROWS[name]
    load = row.load(scale)
    return {OURS: Entry(OURS, load), PEER: Entry(PEER, load._replace(client=row.peer_client))}


def beside_postgres(bench: Bench, rows: Sequence[str]) -> list[RowResult]:
    """Measures the rows. Raises PeerAbsentError if Go or PostgreSQL is missing."""
    go_driver.built()
    starts = {PEER: bench.postgres, OURS: partial(bench.for_standard_load, SETUP)}

    def results(runs_by_row: dict[str, Runs]) -> list[RowResult]:
        return [result(row, runs) for row, runs in runs_by_row.items()]

    runs_by_row: dict[str, Runs] = {}
    if chosen := {row: entries(row, bench.scale) for row in rows if row in IN_TURNS}:
        runs_by_row = turns.compared(bench.schedule, starts, chosen, lambda runs: bench.keep(results(runs)))
    if NEAR in rows:
        clients = {side: entry.load.client for side, entry in entries(NEAR, bench.scale).items()}
        sides = [(start, [clients[side]]) for side, start in starts.items()]
        runs = near_rows.without_turns(bench, sides, ROWS[NEAR].load(bench.scale))
        runs_by_row[NEAR] = {side: runs[client] for side, client in clients.items()}
    return results(runs_by_row)


def result(name: str, runs: Runs) -> RowResult:
    """Builds the result of a row, which is not shown if a call failed on either side."""
    problems = [note for side, of_side in runs.items() for note in notes(of_side, side)]
    every_run = [run for of_side in runs.values() for run in of_side]
    if any(run.errors for run in every_run):
        return RowResult(name, [], notes=problems, skipped="calls have failed")
    figures = FIGURES | (FIGURES_OF_PUTS if all(run.put_samples for run in every_run) else {})
    del figures["servers' memory"]  # PostgreSQL's processes share theirs, so no sum would be right
    return RowResult(
        name,
        [
            measure(what, unit, [*map(of, runs[OURS])], [*map(of, runs[PEER])], PEER)
            for what, (unit, of) in figures.items()
        ],
        cpu=cpu_medians([run.cpu_us for run in runs[OURS]]),
        latency=latencies(runs),
        notes=[f"{MANY} callers: {ROWS[name].what}; {SETUP}", *problems],
    )
