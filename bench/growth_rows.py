"""Rows that compare a larger cluster with a small one: more shards, or more nodes."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from bench import go_driver, turns
from bench.bench import Bench
from bench.cuts import cuts
from bench.driving import Run
from bench.go_driver import GoLoad
from bench.load import Load
from bench.rate_rows import PAIRINGS, notes
from bench.result import RowResult, cpu_medians, measure
from bench.standard_rows import PUT_SHARE
from bench.turns import Entry

SHARDS = 64
SHARDED = {"shards-lget": PAIRINGS["lget-256"].load, "shards-put": PAIRINGS["put-256"].load}
SERVERS = 3
NODES = {"nodes-6": 6, "nodes-12": 12}
NODE_SHARDS = 4
NODE_RATE = 40
"""The calls per second for each node.

Twelve nodes must not saturate two cores, or calls would share their work.
"""


def more_shards(bench: Bench, rows: Sequence[str]) -> list[RowResult]:
    """Compares the rate of the SDK's 256 callers on `SHARDS` shards with their rate on one."""
    many, one = f"{SHARDS} shards", "1 shard"
    starts = {many: partial(bench.ours, splits=cuts(SHARDS, Load("put", ""))), one: partial(bench.ours)}
    entries = {row: {side: Entry(side, SHARDED[row]) for side in starts} for row in rows}
    return [
        RowResult(
            row,
            [measure("rate", "operations/s", _rates(runs[many]), _rates(runs[one]), one)],
            cpu=cpu_medians([run.cpu_us for run in runs[many]]),
            notes=[note for side in starts for note in notes(runs[side], side)],
        )
        for row, runs in turns.compared(bench.schedule, starts, entries).items()
    ]


def _rates(runs: Sequence[Run]) -> list[float]:
    return [run.rate for run in runs]


def more_nodes(bench: Bench, rows: Sequence[str]) -> list[RowResult]:
    """Measures the nodes' CPU time per call as nodes, shards and rate grow together, with 95 % gets.

    Stubs call any node, which forwards what it has no replica for. The SDK calls the right one.
    """
    go_driver.built()
    few = f"{SERVERS} nodes"
    sizes = {few: SERVERS} | {row: NODES[row] for row in rows}
    starts = {
        side: partial(bench.ours, nodes=nodes, splits=cuts(NODE_SHARDS * nodes, Load("put", "")))
        for side, nodes in sizes.items()
    }
    rates = {side: NODE_RATE * nodes for side, nodes in sizes.items()}
    loads = {  # goload comes first, because it checks for the values that it has put
        "stubs": {side: Entry(side, GoLoad("stub", rate=rates[side], put_share=PUT_SHARE)) for side in sizes},
        "SDK": {side: Entry(side, Load("mixed", "", rate=rates[side])) for side in sizes},
    }
    runs_by_client = turns.compared(bench.schedule, starts, loads)
    cpu = {
        who: {side: [run.servers_cpu_us for run in runs[side]] for side in sizes}
        for who, runs in runs_by_client.items()
    }
    return [
        RowResult(
            row,
            [measure(f"CPU, {who}", "us a call", us[row], us[few], few) for who, us in cpu.items()],
            notes=[
                note
                for runs in runs_by_client.values()
                for side in (row, few)
                for note in notes(runs[side], side)
            ],
        )
        for row in rows
    ]
