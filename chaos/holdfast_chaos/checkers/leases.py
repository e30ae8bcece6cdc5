"""Counts the reads that a lease has served. Without any, a run with leases proves nothing about them.

Whether those reads were right is for the checkers of the workload.
"""

from __future__ import annotations

from collections.abc import Iterable

from holdfast_chaos.history.operation import Operation
from holdfast_chaos.verdict import CheckResult, Finding, conclude


def check(operations: Iterable[Operation]) -> CheckResult:
    """VOID if a lease has served no read."""
    replies = (each.reply for each in operations if each.reply is not None)
    proofs = [bool(reply.by_lease) for reply in replies if reply.level == "LINEARIZABLE"]
    figures = {"linearizable_reads": len(proofs), "served_by_a_lease": sum(proofs)}
    none = Finding("no lease", f"a lease has served none of the {len(proofs)} linearizable reads")
    return conclude("leases", missing=[] if any(proofs) else [none], figures=figures)
