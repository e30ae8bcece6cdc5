"""Checks that no lock has two holders at once, according to the recorder's monotonic clock.

A hold lasts from the first to the last moment at which `lease.is_held` was certainly true. Rules:
- *two holders*: two holds of a lock overlap. This is not judged while a majority of clocks may be wrong;
- *token*: a later hold has no greater fencing token, even with wrong clocks.

The run is VOID unless a lock has changed hands, also after a lease that was not renewed.

In the record: a note `lock-held` `{"client", "token", "from_ns", "until_ns", "lost"}` at the end of a hold.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Any, Final

from holdfast_chaos.checkers.ttl import Clocks
from holdfast_chaos.history.record import Event
from holdfast_chaos.verdict import CheckResult, Finding, conclude, label_of

HELD: Final = "lock-held"
TTL_MS: Final = 1000


def check(notes: Iterable[Event], clocks: Clocks | None = None) -> CheckResult:
    """Checks each hold of a lock against the earlier holds.

    If `clocks` is None, all clocks are assumed to have been correct.
    """
    locks: dict[str, list[dict[str, Any]]] = defaultdict(list)
    for note in notes:
        if note.f == HELD:
            locks[note.key or ""].append(note.value)
    stats, violations = Counter(handovers=0, handovers_of_lost_leases=0), []
    for key, holds in locks.items():
        before, *later = sorted(holds, key=lambda hold: hold["from_ns"])
        for hold in later:
            stats["handovers"] += 1
            stats["handovers_of_lost_leases"] += before["lost"]
            story = (_text(before), _text(hold))
            overlap_ms = (min(before["until_ns"], hold["until_ns"]) - hold["from_ns"]) / 1e6
            error_ms = (clocks or Clocks()).error_ms(hold["from_ns"] - TTL_MS * 10**6, hold["from_ns"])
            if overlap_ms >= error_ms:
                violations.append(Finding("two holders", f"for {overlap_ms:.1f} ms", key, story))
            elif overlap_ms < 0 and hold["token"] <= before["token"]:
                violations.append(Finding("token", "the later holder has no greater token", key, story))
            before = max(before, hold, key=lambda each: each["until_ns"])
    missing = [Finding("too little", f"no {label_of(name)}") for name in stats if not stats[name]]
    return conclude("locks", violations=violations, missing=missing, stats=dict(stats))


def _text(hold: dict[str, Any]) -> str:
    times = f"[{hold['from_ns'] / 1e6:.3f}, {hold['until_ns'] / 1e6:.3f}] ms"
    return f"{times}  client {hold['client']} holds it with token {hold['token']}"
