"""Counters: every sum fits the additions that were made until then.

Promise: an acknowledged addition counts exactly once. Rules:
- *too small*, *too large*: a sum (of a LINEARIZABLE read, or the answer to an addition) includes everything
  acknowledged before the operation began, and nothing that began after it ended. Additions that are
  concurrent or have an unknown outcome may be included or not, which widens the bounds. A request that was
  applied twice shows as *too large*;
- *went back*: if there are only positive additions, a sum is never smaller than one known before it began;
- *same sum*: if all additions have the same sign, no two of them return the same sum. Otherwise one was lost.

What it cannot see: an error within the bounds while many outcomes are unknown.

In the record: `add` of a number, answered with the sum or nothing; `read` of the sum.
Source: docs/internals/chaos.md#what-is-judged; Jepsen's counter workload.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import accumulate

from holdfast_chaos.history.operation import Operation, text_of
from holdfast_chaos.history.record import Type
from holdfast_chaos.verdict import CheckResult, Finding, conclude


class Sums:
    """Computes the lowest and highest value that a counter can have at a given time.

    The bounds come from the additions that had certainly taken effect by then, and the ones that may have.
    """

    def __init__(self, adds: Iterable[tuple[Operation, int]]) -> None:
        """Indexes the (operation, amount) pairs by time, ignoring refused operations."""
        every = [(o, by) for o, by in adds if o.outcome is not Type.FAIL]
        self._begun = _Running((o.start_ns, by) for o, by in every)
        self._begun_down = _Running((o.start_ns, by) for o, by in every if by < 0)
        self._sure = _Running((o.end_ns, by) for o, by in every if o.is_ok)
        self._sure_down = _Running((o.end_ns, by) for o, by in every if o.is_ok and by < 0)

    def bounds(self, start_ns: int, end_ns: int) -> tuple[int, int]:
        """Returns the smallest and the largest sum that may be seen in [start_ns, end_ns]."""
        sure_up = self._sure.before(start_ns) - self._sure_down.before(start_ns)
        begun_up = self._begun.until(end_ns) - self._begun_down.until(end_ns)
        return sure_up + self._begun_down.until(end_ns), begun_up + self._sure_down.before(start_ns)


class _Running:
    """A running sum over time, built from (time, amount) pairs."""

    def __init__(self, steps: Iterable[tuple[int, int]]) -> None:
        ordered = sorted(steps)
        self._times = [at for at, _ in ordered]
        self._sums = [0, *accumulate(by for _, by in ordered)]

    def before(self, at: int) -> int:
        return self._sums[bisect_left(self._times, at)]

    def until(self, at: int) -> int:
        return self._sums[bisect_right(self._times, at)]


def check(operations: Iterable[Operation]) -> CheckResult:
    """Checks every counter. Counters start at 0."""
    counters: dict[str, list[Operation]] = {}
    for operation in operations:
        if operation.f in ("add", "read"):
            counters.setdefault(operation.key or "", []).append(operation)
    violations: list[Finding] = []
    sums_seen = 0
    for key, own in counters.items():
        adds = [(o, int(o.argument)) for o in own if o.f == "add"]
        sums = Sums(adds)
        for operation in own:
            answered = operation.is_ok and operation.result is not None
            if answered and (operation.f == "add" or operation.level == "LINEARIZABLE"):
                sums_seen += 1
                violations += _outside(key, operation, sums)
        violations += _went_back(key, own)
        violations += _same_sum(key, [o for o, _ in adds if o.is_ok and o.result is not None], adds)
    return conclude("counter", violations=violations, stats={"counters": len(counters), "sums": sums_seen})


def _outside(key: str, operation: Operation, sums: Sums) -> Iterator[Finding]:
    least, most = sums.bounds(operation.start_ns, operation.end_ns)
    if operation.f == "add":  # the sum in its answer certainly includes its own amount
        by = int(operation.argument)
        least, most = least + max(by, 0), most + min(by, 0)
    rule = "too small" if operation.result < least else "too large" if operation.result > most else ""
    if rule:
        message = f"the sum is {operation.result}; the additions allow {least} to {most}"
        yield Finding(rule, message, key, (text_of(operation),))


def _went_back(key: str, own: list[Operation]) -> Iterator[Finding]:
    if any(o.f == "add" and o.argument < 0 for o in own):
        return
    answered = [o for o in own if o.is_ok and o.result is not None]
    answered = [o for o in answered if o.f == "add" or o.level == "LINEARIZABLE"]
    edges = sorted(
        [(o.start_ns, 0, i) for i, o in enumerate(answered)]
        + [(o.end_ns, 1, i) for i, o in enumerate(answered)]
    )
    most: Operation | None = None
    for _, is_end, i in edges:
        operation = answered[i]
        if is_end and (most is None or operation.result > most.result):
            most = operation
        elif not is_end and most is not None and operation.result < most.result:
            message = f"the sum is {operation.result}, but {most.result} was known before the operation began"
            yield Finding("went back", message, key, (text_of(most), text_of(operation)))


def _same_sum(key: str, answered: list[Operation], adds: list[tuple[Operation, int]]) -> Iterator[Finding]:
    if not (all(by > 0 for _, by in adds) or all(by < 0 for _, by in adds)):
        return
    first: dict[int, Operation] = {}
    for operation in answered:
        known = first.setdefault(operation.result, operation)
        if known is not operation:
            message = f"two additions were answered with the same sum, {operation.result}"
            yield Finding("same sum", message, key, (text_of(known), text_of(operation)))
