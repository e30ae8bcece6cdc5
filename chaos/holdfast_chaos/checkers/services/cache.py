"""A cache in front of a database: no read returns a row that was invalidated before it.

Each row has a version, which every write raises before it invalidates the key. Rules:
- *lost invalidation*: a read without a bound is older than a write that ended before it began;
- *own write*: the same for a read with a bound, and a write of the same client;
- *bound*: a read is older than a write that ended more than its bound before it began.

The run is VOID without reads from memory, or without a write that ended during a load.

In the record: notes `cache-write` `{"client", "version"}` when a write has ended, `cache-read` `{"client",
"version", "began_ns", "source"}` with `bound_ms`, and `cache-overtaken` for such a load.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Final

from holdfast_chaos.history.record import Event
from holdfast_chaos.verdict import CheckResult, Finding, conclude, label_of

WRITE, READ, OVERTAKEN = "cache-write", "cache-read", "cache-overtaken"
_ANYBODY: Final = -1


def check(notes: Iterable[Event]) -> CheckResult:
    """Checks every read against the writes before it."""
    ended: dict[tuple[str | None, int], list[tuple[int, int]]] = defaultdict(lambda: [(-(2**63), 0)])
    stats, violations = Counter[str](), []
    for note in notes:
        stats["overtaken_loads"] += note.f == OVERTAKEN
        if note.f == WRITE:
            stats["writes"] += 1
            for writes in (ended[note.key, _ANYBODY], ended[note.key, note.value["client"]]):
                writes.append((note.time_ns, max(writes[-1][1], note.value["version"])))
        elif note.f == READ:
            read, bound_ns = note.value, (note.bound_ms or 0) * 10**6
            stats[f"reads_from_{read['source']}"] += 1
            rules = (
                ("bound" if bound_ns else "lost invalidation", _ANYBODY, bound_ns),
                ("own write", read["client"], 0),
            )
            for rule, writer, slack_ns in rules:
                writes = ended[note.key, writer]
                at_ns, version = writes[bisect_left(writes, (read["began_ns"] - slack_ns, 0)) - 1]
                if read["version"] < version:
                    message = (
                        f"{read} with bound {note.bound_ms} lacks version {version}, written at {at_ns} ns"
                    )
                    violations.append(Finding(rule, message, note.key or ""))
                    break
    missing = [
        Finding("too little", f"no {label_of(name)}")
        for name in ("reads_from_memory", "overtaken_loads")
        if not stats[name]
    ]
    return conclude("cache", violations=violations, missing=missing, stats=dict(stats))
