"""Checks that no caller saw an error, in runs whose header has the setting `no_errors`.

A condition that did not hold counts as an answer. Every other refusal is a *failed call*. So is an unknown
outcome, and so is a write that took effect but whose result was lost. A call that only ran into its deadline
makes the run SLOW; `availability.py` decides whether the cluster was stuck.
"""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_chaos.checkers.latency import is_answered
from holdfast_chaos.history.operation import Operation
from holdfast_chaos.verdict import CheckResult, Finding, conclude


def check(operations: Sequence[Operation]) -> CheckResult:
    """Checks that every operation was answered."""
    failed = [o for o in operations if not is_answered(o) or (o.is_ok and o.error)]
    slowest_ns = max((o.reply.time_ns - o.invoke.time_ns for o in operations if o.reply), default=0)
    stats = {"calls": len(operations), "failed": len(failed), "slowest_ms": round(slowest_ns / 1e6)}
    violations = [_finding(o) for o in failed if o.error != "DEADLINE"]
    late = [_finding(o) for o in failed if o.error == "DEADLINE"]
    return conclude("calls", violations=violations, late=late, stats=stats)


def _finding(operation: Operation) -> Finding:
    invoke, reply = operation.invoke, operation.reply
    end = f"{operation.ending}, {reply.error} at {reply.time_ns / 1e9:.3f} s" if reply else "no reply"
    return Finding("failed call", f"{invoke.f} at {invoke.time_ns / 1e9:.3f} s: {end}", invoke.key or "")
