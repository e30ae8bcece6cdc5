"""Labels of a node: the placement group keeps acknowledged changes, and every read shows them.

Promise: label changes and reads are linearizable. One operator sets and reads labels, one call after the
other. So a label has the value that was last acknowledged or read, or a value whose outcome is unknown: such
a change can take effect at any later time, once, and then replaces what was acknowledged since. Rule:
- *lost label*: a label has neither of these values.

The verdict is UNKNOWN if no node answered the final read (*no answer*).

What it cannot see: a lost value that was overwritten before the next read. Several labels are changed in
turn, to make this rare.

In the record: notes `label` `{"name": name, "value": text, "told": "ok" | "info"}` for each change, and
`labels` `{"found": {name: value}}` for each read that the placement group answered; `{"found": null}` if the
final read got no answer.
Source: docs/operations/maintenance.md; etcd's member lists, linearizable since 3.5.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from holdfast_chaos.history.record import Event, Type
from holdfast_chaos.verdict import CheckResult, Finding, conclude

SET: Final = "label"
READ: Final = "labels"
NOTES: Final = (SET, READ)


def check(notes: Iterable[Event]) -> CheckResult:
    """Checks that every read of the labels reflects the changes acknowledged before it."""
    expected: dict[str, str] = {}
    possible: dict[str, set[str]] = {}
    violations: dict[str, Finding] = {}
    unanswered: list[Finding] = []
    acknowledged = reads = 0
    for note in notes:
        if note.f == SET:
            name, value, outcome = note.value["name"], note.value["value"], note.value["told"]
            if outcome == Type.OK:
                acknowledged += 1
                expected[name] = value
            else:
                possible.setdefault(name, set()).add(value)
        elif note.f == READ:
            reads += 1
            if note.value["found"] is None:
                unanswered.append(Finding("no answer", "no node answered the final read"))
                continue
            for name in sorted({*expected, *possible}):
                actual = note.value["found"].get(name)
                wanted = expected.get(name)
                if actual in possible.get(name, ()):
                    possible[name].remove(actual)
                    expected[name] = actual
                elif actual != wanted:
                    message = (
                        f"{name} must be {wanted!r}, which was acknowledged, but is {actual!r} at"
                        f" {note.time_ns / 1e9:.3f} s"
                    )
                    violations.setdefault(name, Finding("lost label", message))
    stats = {"acknowledged": acknowledged, "reads": reads}
    return conclude("labels", violations=list(violations.values()), undecided=unanswered, stats=stats)
