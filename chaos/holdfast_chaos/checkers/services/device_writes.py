"""Device writes that race with deletes: each counts once, and gets the answer of its own effect.

One order of the calls on a device must fit their timing, and explain all that they returned: the version and
`created` of an update, whether a delete found a document, and the version and fields that a read saw. Each
write adds a field of its own, so a read shows which writes the document has. The namespace keeps the versions
of deleted documents, so a device's version rises by exactly one with each write, also across a delete.

In the record, with the device as key: notes `device-call` `{"call", "began_ns", "is_known", "field",
"version", "created", "deleted", "fields"}`. A call that was refused has no note.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from holdfast_chaos.history.operation import FOREVER
from holdfast_chaos.history.record import Event
from holdfast_chaos.linearizability.search import Budget, Call, SearchResult, search
from holdfast_chaos.verdict import CheckResult, Finding, conclude, label_of

CALL: Final = "device-call"
UPDATE, REPORT, DELETE, GET = "update", "report", "delete", "get"
_NEEDED: Final = ("deleted_documents", "recreated_documents")


class _Document(NamedTuple):
    """The state of the model. A missing document has no fields, and the version of the deleted one."""

    fields: frozenset[str] = frozenset()
    version: int = 0


class _Op(NamedTuple):
    """A call and its answer. A part of the answer that is None is not judged."""

    call: str
    field: str = ""
    version: int | None = None
    created: bool | None = None
    deleted: bool | None = None
    fields: frozenset[str] | None = None


def check(notes: Iterable[Event]) -> CheckResult:
    """Checks the calls on each device."""
    by_device: dict[str, list[Event]] = defaultdict(list)
    for note in notes:
        if note.f == CALL:
            by_device[note.key or ""].append(note)
    stats = Counter[str]()
    findings: dict[SearchResult, list[Finding]] = defaultdict(list)
    for device, own in by_device.items():
        calls = [_call(note) for note in own]
        result = search(calls, _step, (_Document(),), Budget())
        if result is not SearchResult.LINEARIZABLE:
            findings[result].append(_finding(result, device, own))
        stats.update(
            devices=1,
            calls=len(own),
            deleted_documents=sum(bool(note.value.get("deleted")) for note in own),
            recreated_documents=max(0, sum(bool(note.value.get("created")) for note in own) - 1),
        )
    missing = [Finding("too little", f"no {label_of(name)}") for name in _NEEDED if not stats[name]]
    return conclude(
        "device writes",
        violations=findings[SearchResult.VIOLATION],
        undecided=findings[SearchResult.OUT_OF_BUDGET],
        missing=missing,
        stats=dict(stats),
    )


def _finding(result: SearchResult, device: str, notes: Sequence[Event]) -> Finding:
    story = tuple(f"{note.value} ended at {note.time_ns}" for note in notes)
    if result is SearchResult.OUT_OF_BUDGET:
        return Finding("budget", f"the search for an order of the calls on {device} took too long", device)
    return Finding("wrong answer", f"no order explains the calls on {device}", device, story=story)


def _call(note: Event) -> Call:
    seen = note.value
    op = _Op(seen["call"], seen.get("field", ""))
    if not seen["is_known"]:
        return Call(seen["began_ns"], FOREVER, False, None, op)
    answer = {name: seen.get(name) for name in ("version", "created", "deleted")}
    fields = frozenset(seen["fields"]) if op.call == GET else None
    return Call(seen["began_ns"], note.time_ns, True, None, op._replace(fields=fields, **answer))


def _step(document: _Document, op: _Op) -> tuple[_Document, ...]:
    """Returns the document after a call, or nothing if the call's answer does not fit."""
    exists = bool(document.fields)
    if op.call == GET:
        fits = op.fields == document.fields and (not exists or op.version in (None, document.version))
        return (document,) if fits else ()
    if op.call == DELETE:
        return (_Document(version=document.version),) if op.deleted in (None, exists) else ()
    after = _Document(document.fields | {op.field}, document.version + 1)
    return (after,) if op.version in (None, after.version) and op.created in (None, not exists) else ()
