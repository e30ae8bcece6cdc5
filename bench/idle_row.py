"""The rows `idle-64` and `idle-256`: the CPU time of an idle cluster with that many shards."""

from __future__ import annotations

from bench.bench import Bench
from bench.cuts import cuts
from bench.go_driver import PeerAbsentError
from bench.load import Load
from bench.processes import CpuMeter
from bench.quiet import wait
from bench.result import RowResult, measure

SHARDS = {"idle-64": 64, "idle-256": 256}
IDLE_S = 30.0
CALM_S = 5.0


def idle(bench: Bench, row: str) -> RowResult:
    """Measures the CPU time of idle nodes over half a minute, in percent of a core."""
    seconds = IDLE_S * bench.scale
    with bench.ours(splits=cuts(SHARDS[row], Load("put", ""))) as side:
        wait(CALM_S * bench.scale)
        before = side.terms()
        meter = CpuMeter({f"node {node.number}": node.pid for node in side.nodes})
        wait(seconds)
        used = meter.seconds()
        changed = sum(term != before.get(shard) for shard, term in side.terms().items())
    percents = [100 * spent / seconds for spent in used.values()]
    result = RowResult(
        row,
        [measure("CPU of a node", "% of a core", [max(percents)])],
        notes=[
            f"{SHARDS[row]} shards on 3 nodes, {seconds:g} s without a request; each node: "
            + ", ".join(f"{name} {percent:.2f} %" for name, percent in zip(used, percents, strict=True)),
            f"{changed} shards changed their leader during that time",
        ],
        details={"percent": dict(zip(used, percents, strict=True))},
    )
    try:
        with bench.etcd() as etcd:
            wait(CALM_S * bench.scale)
            meter = CpuMeter(etcd.pids())
            wait(seconds)
            shown = ", ".join(
                f"{name} {100 * spent / seconds:.2f} %" for name, spent in meter.seconds().items()
            )
        result.notes.append(f"for orientation, etcd's one group: {shown}")
    except PeerAbsentError:
        pass
    return result
