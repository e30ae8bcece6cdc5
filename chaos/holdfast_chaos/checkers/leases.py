"""Counts the reads that were served by a lease.

A run without such reads proves nothing about leases. The workload's own checkers decide whether the reads
were correct.
"""

from __future__ import annotations

from collections.abc import Iterable

from holdfast_chaos.history.operation import Operation
from holdfast_chaos.verdict import CheckResult, Finding, conclude


def check(operations: Iterable[Operation]) -> CheckResult:
    """Counts the reads served by a lease, and returns VOID if there were none."""
    replies = (each.reply for each in operations if each.reply is not None)
    proofs = [bool(reply.by_lease) for reply in replies if reply.level == "LINEARIZABLE"]
    stats = {"linearizable_reads": len(proofs), "served_by_a_lease": sum(proofs)}
    none = Finding("no lease", f"a lease has served none of the {len(proofs)} linearizable reads")
    return conclude("leases", missing=[] if any(proofs) else [none], stats=stats)
