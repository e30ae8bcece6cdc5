"""Completion: the run finished, and the cluster recovered from every fault.

Promises:
- *stuck*: a node becomes ready again after its fault is healed, and no node exits by itself;
- *unhealthy*: some time after healing, `holdfast cluster check` reports nothing, all plans have ended, and no
  node has a replica that the map does not name;
- *lost plan*: a split, merge or move that was acknowledged stays known;
- *served damage*: a node whose disk was damaged refuses to start or repairs it; it does not serve damaged
  data.

A nemesis that has waited in vain (*timeout*) makes the run SLOW if the run ends with a healthy cluster, and
counts as *stuck* otherwise.

The run is VOID if a nemesis itself failed (*nemesis*) or if the run ended before its final reads (*cut off*).

In the record: notes `fault` of phase `error`, `{"kind": "stuck" | "timeout" | "served" | "lost" | "nemesis",
"text": text}`; `unwell` and `broken-off`, `{"text": text}`; and `end` after the final reads, if the header's
settings have `has_end`.
"""

from __future__ import annotations

from collections.abc import Iterable

from holdfast_chaos.history.record import Event
from holdfast_chaos.verdict import CheckResult, Finding, conclude

_BROKEN = {"stuck": "stuck", "served": "served damage", "lost": "lost plan"}


def check(notes: Iterable[Event], *, has_end: bool) -> CheckResult:
    """Checks that the run finished and that the cluster recovered.

    If `has_end` is true, the run counts as finished only if it has an `end` note.
    """
    violations: list[Finding] = []
    missing: list[Finding] = []
    ended = not has_end
    faults = 0
    unwell: list[Finding] = []
    timeouts: list[str] = []
    for note in notes:
        ended = ended or note.f == "end"
        if note.f == "unwell":
            unwell.append(Finding("unhealthy", note.value["text"]))
        if note.f == "broken-off":
            missing.append(Finding("cut off", note.value["text"]))
        if note.f != "fault":
            continue
        faults += note.value["phase"] == "begin"
        if note.value["phase"] == "error":
            kind, text = note.value.get("kind"), f"{note.value['name']}: {note.value['text']}"
            if kind in _BROKEN:
                violations.append(Finding(_BROKEN[kind], text))
            elif kind == "timeout":
                timeouts.append(text)
            else:
                missing.append(Finding("nemesis", text))
    late: list[Finding] = []
    if ended and not unwell:
        late += [Finding("timeout", text) for text in timeouts]
    else:
        violations += [Finding("stuck", text) for text in timeouts]
    # After a nemesis failed, an unhealthy cluster may be the nemesis' fault.
    (missing or violations).extend(unwell)
    if not ended:
        missing.append(Finding("cut off", "the run ended before its final reads"))
    return conclude("completion", violations=violations, missing=missing, late=late, stats={"faults": faults})
