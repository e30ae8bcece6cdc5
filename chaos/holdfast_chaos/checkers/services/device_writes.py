"""Device writes that race with deletes: each counts once, and gets the answer of its own effect.

One order of the calls on a device must fit their timing, and explain all that they returned: the version and
`created` of an update, whether a delete found a document, and the version and fields that a read saw. Each
write adds a field of its own, so a read shows which writes the document has. The namespace keeps the versions
of deleted documents, so a device's version rises by exactly one with each write, also across a delete.

A device that was first called before an upgrade was finalized has only the promises of release 0.6.0:
- a retry may return a later version, so versions are not judged;
- a write may take effect again after a delete;
- a delete reports what a read before it found, so it may report a document that another delete has removed.

In the record, with the device as key: notes `device-call` `{"call", "began_ns", "is_known", "field",
"version", "created", "deleted", "fields"}`. A call that was refused has no note.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from holdfast_chaos.history.operation import FOREVER
from holdfast_chaos.history.record import Event
from holdfast_chaos.linearizability.search import Budget, Call, SearchResult, search
from holdfast_chaos.verdict import CheckResult, Finding, conclude, label_of

CALL, FINALIZED = "device-call", "finalized"
UPDATE, REPORT, DELETE, GET = "update", "report", "delete", "get"
_ENSURE_GONE, _DELETE_UNCACHED = "ensure gone", "delete uncached"
_NEEDED: Final = ("deleted_documents", "recreated_documents")


class _Document(NamedTuple):
    """The state of the model. A missing document has no fields, and the version of the deleted one."""

    fields: frozenset[str] = frozenset()
    version: int = 0
    has_settings: bool = False


class _Op(NamedTuple):
    """A call and its answer. A part of the answer that is None is not judged."""

    call: str
    field: str = ""
    version: int | None = None
    created: bool | None = None
    deleted: bool | None = None
    fields: frozenset[str] | None = None


def level_8_since(notes: Iterable[Event], *, began_with_release: bool) -> float:
    """Returns the time in ns from which the promises of feature level 8 hold, which may be infinity."""
    if not began_with_release:
        return 0
    return min((note.time_ns for note in notes if note.f == FINALIZED), default=math.inf)


def check(notes: Iterable[Event], strict_since_ns: float = 0) -> CheckResult:
    """Checks the calls on each device. `strict_since_ns` is the result of `level_8_since`."""
    by_device: dict[str, list[Event]] = defaultdict(list)
    for note in notes:
        if note.f == CALL:
            by_device[note.key or ""].append(note)
    stats = Counter[str]()
    findings: dict[SearchResult, list[Finding]] = defaultdict(list)
    for device, own in by_device.items():
        is_strict = min(note.value["began_ns"] for note in own) >= strict_since_ns
        calls = list(map(_call, own) if is_strict else _weaker_calls(own))
        result = search(calls, _step, (_Document(),), Budget())
        if result is not SearchResult.LINEARIZABLE:
            findings[result].append(_finding(result, device, own))
        stats.update(
            {"devices" if is_strict else "devices_below_level_8": 1},
            calls=len(own),
            deleted_documents=sum(bool(note.value.get("deleted")) for note in own),
            recreated_documents=max(0, sum(bool(note.value.get("created")) for note in own) - 1),
        )
    missing = [Finding("too little", f"no {label_of(name)}") for name in _NEEDED if not stats[name]]
    if strict_since_ns < math.inf and not stats["devices"]:
        missing.append(Finding("too little", "no device was first called at feature level 8"))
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


def _weaker_calls(notes: Sequence[Event]) -> Iterator[Call]:
    """Yields the calls with only those answers that release 0.6.0 vouches for, and their repetitions."""
    calls = [_call(note) for note in notes]
    deletes = [call for call in calls if call.op.call == DELETE]
    for call in calls:
        op = _Op(call.op.call, call.op.field, fields=call.op.fields)
        if op.call == DELETE and call.required:
            yield from _weaker_delete(call)
            continue
        yield call._replace(op=op)
        # Only a delete during the call can have come between two of its attempts.
        if op.field and any(_overlap(call, each) for each in deletes):
            yield Call(call.start, FOREVER, False, None, op)


def _weaker_delete(call: Call) -> Iterator[Call]:
    """Yields the calls for a delete that begins with a read.

    At some moment it removes the document that it has found, or that document is gone. If it has found none,
    it may still remove one that a report has created meanwhile.
    """
    if call.op.deleted:
        yield call._replace(op=_Op(_ENSURE_GONE))
    else:
        yield call._replace(op=_Op(GET, fields=frozenset()))
        yield Call(call.start, FOREVER, False, None, _Op(_DELETE_UNCACHED))


def _overlap(one: Call, other: Call) -> bool:
    return one.start <= other.end and other.start <= one.end


def _step(document: _Document, op: _Op) -> tuple[_Document, ...]:
    """Returns the document after a call, or nothing if the call's answer does not fit."""
    exists = bool(document.fields)
    if op.call == GET:
        fits = op.fields == document.fields and (not exists or op.version in (None, document.version))
        return (document,) if fits else ()
    if op.call == DELETE:
        return (_Document(version=document.version),) if op.deleted in (None, exists) else ()
    if op.call == _ENSURE_GONE:  # the search would never postpone a call that leaves the state as it is
        return (_Document(version=document.version + 1),)
    if op.call == _DELETE_UNCACHED:
        return () if document.has_settings else (_Document(version=document.version),)
    after = _Document(
        document.fields | {op.field}, document.version + 1, document.has_settings or op.call == UPDATE
    )
    return (after,) if op.version in (None, after.version) and op.created in (None, not exists) else ()
