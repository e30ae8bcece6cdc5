"""Time to live: a key neither disappears early nor stays much longer than promised.

Promises, checked by LINEARIZABLE reads (weaker ones may be old):
- *early*: a key exists until its time to live has passed since the write began;
- *late*: it is gone when its time to live and a bound have passed since the write was acknowledged. Time
  without a leader does not count, and after it the bound applies again;
- *remaining*: the remaining time in an answer is not more than what was given.

How it decides: a read is checked only if it is certain which write it must show, so no other operation may
have changed the key in between, not even one of unknown outcome. The workload therefore writes a key once and
then only reads it.

The group's clock differs from the recorder's by up to 1 % (`drift`). If faults move wall clocks, the harness
allows more.
Source: docs/design/state-machine.md#time.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from holdfast_chaos.history.operation import Operation, text_of
from holdfast_chaos.history.record import Type
from holdfast_chaos.verdict import CheckResult, Finding, conclude

BOUND_MS: Final = 100.0
"""The promised bound: an expired key is removed within this time, while there is a leader."""


class Bounds(NamedTuple):
    """The tolerance of the check.

    Attributes:
        bound_ms: after its time to live, a key must be gone within this time.
        slack_ms: for what the bound excludes: the time of a read, or a thousand keys that expire together.
        drift: the relative error of the group's clock against the recorder's.
    """

    bound_ms: float = BOUND_MS
    slack_ms: float = 200.0
    drift: float = 0.01


class Span(NamedTuple):
    """A time span, in the recorder's clock."""

    begin_ns: int
    end_ns: int


def check(
    operations: Iterable[Operation], leaderless: Iterable[Span] = (), bounds: Bounds | None = None
) -> CheckResult:
    """Checks every read of a key with a time to live.

    Args:
        operations: of a record.
        leaderless: times in which a shard may have had no leader.
        bounds: None: the promised ones.
    """
    limits = bounds or Bounds()
    without = sorted(leaderless)
    keys: dict[str, list[Operation]] = {}
    for operation in operations:
        if operation.f in ("get", "put", "delete", "increment", "touch"):
            keys.setdefault(operation.key or "", []).append(operation)
    violations: list[Finding] = []
    judged_count = certain_gone = 0
    for key, own in keys.items():
        changes = _Changes(own)
        for read in own:
            given = changes.write_seen_by(read)
            if given is None:
                continue
            judged_count += 1
            certain_gone += read.revision == 0
            violations += _check_read(key, given, read, without, limits)
    figures = {"reads": judged_count, "found_gone": certain_gone}
    return conclude("ttl", violations=violations, figures=figures)


class _Changes:
    """The operations that may have changed a key, in the order of their invokes."""

    def __init__(self, own: Sequence[Operation]) -> None:
        writes = [o for o in own if o.is_write and o.outcome is not Type.FAIL]
        self._changes = sorted((o for o in writes if o.revision != 0), key=lambda o: o.start_ns)
        self._starts = [change.start_ns for change in self._changes]
        self._ends: list[int] = []  # the latest end of all changes up to this one
        for change in self._changes:
            self._ends.append(max(change.end_ns, self._ends[-1] if self._ends else 0))

    def write_seen_by(self, read: Operation) -> Operation | None:
        """The write whose time to live a read must show; None if that is uncertain."""
        if read.f != "get" or not read.is_ok or read.level != "LINEARIZABLE":
            return None
        at = bisect_right(self._starts, read.end_ns) - 1
        if at < 0:
            return None
        last = self._changes[at]
        overlaps = at > 0 and self._ends[at - 1] >= last.start_ns
        if overlaps or not last.is_ok or last.end_ns >= read.start_ns:
            return None
        return last if last.f in ("put", "touch") and last.invoke.ttl_ms else None


def _check_read(
    key: str, given: Operation, read: Operation, leaderless: Sequence[Span], limits: Bounds
) -> Iterator[Finding]:
    ttl_ms = given.invoke.ttl_ms or 0
    story = (text_of(given), text_of(read))
    if read.revision == 0:
        lived_ms = (read.end_ns - given.start_ns) / 1e6
        if lived_ms < ttl_ms * (1 - limits.drift):
            message = (
                f"the key was gone {lived_ms:.1f} ms after the write began, its time to live is {ttl_ms} ms"
            )
            yield Finding("early", message, key, story)
        return
    late_ms = ttl_ms * (1 + limits.drift) + limits.bound_ms + limits.slack_ms
    due_ns = given.end_ns + int(late_ms * 1e6)
    for span in leaderless:
        if span.begin_ns <= due_ns and span.end_ns > given.end_ns:
            due_ns = max(due_ns, span.end_ns + int((limits.bound_ms + limits.slack_ms) * 1e6))
    if read.start_ns > due_ns:
        message = (
            f"the key still existed {(read.start_ns - given.end_ns) / 1e6:.1f} ms after its write, its time"
            f" to live is {ttl_ms} ms"
        )
        yield Finding("late", message, key, story)
    left_ms = None if read.reply is None else read.reply.ttl_ms
    if left_ms is not None and left_ms > ttl_ms:
        yield Finding("remaining", f"{left_ms} ms remain of a time to live of {ttl_ms} ms", key, story)
