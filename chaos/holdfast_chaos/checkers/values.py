"""Values: every value that is read, at any level, was written by a client.

Promise: weak reads may be old, but they never show something that did not happen. Rules, for keys whose
values are unique and written by puts (incremented keys are left out):
- *never written*, *refused*, *from the future*: a value that is read was written to this key, the write was
  not refused, and it had begun before the read ended;
- *ran twice*: a write has one revision, so it was applied once;
- *two values*: a revision of a key has one value.

What it cannot see: whether a read returned the right value. Linearizability and the session guarantees check
that.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from holdfast_chaos.history.key_access import KeyRead, puts_of, reads_of, writes_of
from holdfast_chaos.history.operation import Operation, text_of
from holdfast_chaos.history.record import Type
from holdfast_chaos.verdict import CheckResult, Finding, conclude


def check(operations: Iterable[Operation]) -> CheckResult:
    """Checks that every value that was read came from a write and has a single revision."""
    every = tuple(operations)
    writers: dict[tuple[str, Any], list[Operation]] = {}
    for operation in every:
        for key, value in puts_of(operation):
            writers.setdefault((key, value), []).append(operation)
    summed = {operation.key for operation in every if operation.f == "increment"}
    summed |= {step[1] for o in every if o.f == "txn" for step in _steps(o) if step[0] == "increment"}
    violations: list[Finding] = []
    looked_at = 0
    for operation in every:
        for read in reads_of(operation):
            if read.value is None or read.key in summed:
                continue
            looked_at += 1
            violations += _origin(operation, read, writers.get((read.key, read.value), []))
    violations += _versions(every, writers, summed)
    return conclude(
        "values", violations=violations, stats={"values_read": looked_at, "values_written": len(writers)}
    )


def _steps(operation: Operation) -> Iterator[Any]:
    yield from operation.argument.get("then", ())
    yield from operation.argument.get("otherwise", ())


def _origin(reader: Operation, read: KeyRead, writers: list[Operation]) -> Iterator[Finding]:
    """Yields a finding if no client's write can have produced the value that was read."""
    if not writers:
        rule, why = "never written", "no client wrote it"
    elif all(writer.outcome is Type.FAIL for writer in writers):
        rule, why = "refused", "its write was refused"
    elif all(writer.start_ns > reader.end_ns for writer in writers if writer.outcome is not Type.FAIL):
        rule, why = "from the future", "its write had not begun yet"
    else:
        return
    story = (*(text_of(writer) for writer in writers[:3]), text_of(reader))
    yield Finding(rule, f"{read.value!r} was read, but {why}", read.key, story)


def _versions(
    operations: Iterable[Operation], writers: dict[tuple[str, Any], list[Operation]], summed: set[Any]
) -> Iterator[Finding]:
    """Checks that each value has one revision, and each revision one value."""
    revision_of: dict[tuple[str, Any], tuple[int, Operation]] = {}
    value_at: dict[tuple[str, int], tuple[Any, Operation]] = {}
    reported: set[tuple[str, Any]] = set()
    for operation in operations:
        pairs = [(c.key, c.value, c.revision) for c in writes_of(operation) if operation.is_ok]
        pairs += [(s.key, s.value, s.revision) for s in reads_of(operation)]
        for key, value, revision in pairs:
            if value is None or not revision or key in summed:
                continue
            known, first = revision_of.setdefault((key, value), (revision, operation))
            is_one_write = len(writers.get((key, value), ())) == 1
            if known != revision and is_one_write and (key, value) not in reported:
                reported.add((key, value))
                message = f"{value!r} was written once, but has revisions {known} and {revision}"
                yield Finding("ran twice", message, key, (text_of(first), text_of(operation)))
            other, first = value_at.setdefault((key, revision), (value, operation))
            if other != value and (key, revision) not in reported:
                reported.add((key, revision))
                message = f"revision {revision} has two values, {other!r} and {value!r}"
                yield Finding("two values", message, key, (text_of(first), text_of(operation)))
