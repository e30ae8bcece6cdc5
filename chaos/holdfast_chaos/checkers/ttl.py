"""Checks that keys expire on time, according to the recorder's monotonic clock.

LINEARIZABLE reads and touches show whether a key exists (weaker reads may be old). Rules:
- *early*: a key exists until its time to live has passed since its write was sent;
- *late*: it is gone for a call that begins LATE_MS after that time, counted from the write's answer. No
  fault excuses this: a cluster that cannot decide must not answer;
- *remaining*: the remaining time in an answer is not more than what was given.

How it decides: any write that may have been the last one can explain an answer, also one of unknown outcome.
A rule is broken only if none of them does.

While a nemesis makes a wall clock wrong, and for SETTLE_MS after it, both times may be off by WRONG_MS. While
two do, a majority may be wrong, and nothing is judged. The run is VOID unless enough answers came so close to
the two times that an error of CLOSE_MS would have shown.
Source: docs/internals/state-machine.md#time.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import combinations
from typing import Final, NamedTuple

from holdfast_chaos.history.operation import Operation, text_of
from holdfast_chaos.history.record import Type
from holdfast_chaos.verdict import CheckResult, Finding, conclude, label_of

LATE_MS: Final = 200.0
ROUNDING_MS: Final = 1.0
"""The tolerance for rounding, since stamps are whole milliseconds."""
WRONG_MS, SETTLE_MS = 250.0, 20_000.0
CLOSE_MS: Final = 100.0
CLOSE_MIN: Final = 5
"""The number of answers that a run needs on each side of the expiry time."""


class Span(NamedTuple):
    """A time span, in the recorder's clock."""

    begin_ns: int
    end_ns: int


class Clocks:
    """The periods in which wall clocks were wrong.

    `wrong` has one span for each clock fault, and each fault changes the clock of one node.
    """

    def __init__(self, wrong: Iterable[Span] = ()) -> None:
        self._one = sorted(wrong)
        pairs = combinations(self._one, 2)
        self._two = [Span(b.begin_ns, max(a.end_ns, b.end_ns)) for a, b in pairs if b.begin_ns < a.end_ns]

    def error_ms(self, begin_ns: int, end_ns: int) -> float:
        """Returns how much the cluster may mismeasure the time between two moments."""
        for spans, error_ms in ((self._two, math.inf), (self._one, WRONG_MS)):
            if any(span.begin_ns <= end_ns and begin_ns <= span.end_ns + SETTLE_MS * 1e6 for span in spans):
                return error_ms
        return 0.0


def check(operations: Iterable[Operation], clocks: Clocks | None = None) -> CheckResult:
    """Checks every answer about a key that has a time to live.

    If `clocks` is None, all clocks are assumed to have been correct.
    """
    keys: dict[str, list[Operation]] = {}
    for operation in operations:
        if operation.f in ("get", "put", "delete", "increment", "touch"):
            keys.setdefault(operation.key or "", []).append(operation)
    violations: list[Finding] = []
    stats = Counter(answers=0, just_before_the_end=0, just_after_it=0, under_wrong_clocks=0)
    for own in keys.values():
        # A revision of 0 marks a touch or delete that found no key.
        writes = [o for o in own if o.is_write and o.outcome is not Type.FAIL and o.revision != 0]
        for answer in filter(_shows_existence, own):
            if last := _possibly_last(writes, answer):
                violations += _judge(answer, last, clocks or Clocks(), stats)
    missing = [
        Finding("too little", f"{stats[name]} {label_of(name)}, but {CLOSE_MIN} are needed")
        for name in ("just_before_the_end", "just_after_it")
        if stats[name] < CLOSE_MIN
    ]
    return conclude("ttl", violations=violations, missing=missing, stats=dict(stats))


def _shows_existence(operation: Operation) -> bool:
    is_current = operation.f == "touch" or (operation.f == "get" and operation.level == "LINEARIZABLE")
    return is_current and operation.is_ok and operation.revision is not None


def _possibly_last(writes: Sequence[Operation], answer: Operation) -> list[Operation]:
    """Returns the writes that may have been the last to set the key's expiry time.

    The list is empty if the key may have no expiry time, or may not exist.
    """
    begun = [write for write in writes if write is not answer and write.start_ns <= answer.end_ns]
    ended = [write.start_ns for write in begun if write.end_ns < answer.start_ns]
    if not ended:
        return []
    latest_ns = max(ended)
    last = [write for write in begun if write.end_ns >= latest_ns]
    return last if all(write.f in ("put", "touch") and write.invoke.ttl_ms for write in last) else []


def _judge(
    answer: Operation, last: Sequence[Operation], clocks: Clocks, stats: Counter[str]
) -> Iterator[Finding]:
    key, story = answer.key or "", tuple(map(text_of, (*last, answer)))
    error_ms = clocks.error_ms(last[0].start_ns, answer.end_ns)
    early_ms = min((w.start_ns - answer.end_ns) / 1e6 + _ttl_ms(w) for w in last)
    late_ms = min((answer.start_ns - w.end_ns) / 1e6 - _ttl_ms(w) for w in last)
    stats["answers"] += 1
    stats["under_wrong_clocks"] += error_ms > 0
    if error_ms < math.inf:
        stats["just_before_the_end"] += 0 < early_ms <= CLOSE_MS
        stats["just_after_it"] += 0 <= late_ms - LATE_MS <= CLOSE_MS
    if not answer.revision and early_ms > ROUNDING_MS + error_ms:
        yield Finding("early", f"the key was gone at least {early_ms:.1f} ms before its time", key, story)
    if answer.revision and late_ms >= LATE_MS + error_ms:
        yield Finding("late", f"the key still existed at least {late_ms:.1f} ms after its time", key, story)
    left_ms, given_ms = answer.reply and answer.reply.ttl_ms, max(map(_ttl_ms, last))
    if left_ms and left_ms > given_ms:
        yield Finding("remaining", f"{left_ms} ms remain of a time to live of {given_ms} ms", key, story)


def _ttl_ms(write: Operation) -> int:
    return write.invoke.ttl_ms or 0
