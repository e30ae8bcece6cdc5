"""Device documents: no device misses a change, gets one too many, or ends with a wrong document.

The acknowledged updates of a device, in the order of their revisions, give each version of its document.
Every value is written once, so a patch shows which updates it carries. Rules:
- *lost update*: two updates share a revision, or their order contradicts real time;
- *wrong version*: an update has no version, or one that is not above that of an earlier update;
- *wrong document*: the settings after a sync or a watch's change are not the version at its revision;
- *missed*: a sync lacks an update that ended before it began, or a device goes back;
- *inexact*: a patch has a field that did not change, or is the whole document after the first settings;
- *stalled watch*: an open watch lacks an update after STALL_S;
- *lost report*: a read lacks a report that was acknowledged before it began.

A device with an update of unknown outcome is judged up to the start of that update. The run is VOID unless
devices caught up on several updates, and on deleted fields. `device_writes.py` covers deleted documents.

In the record, with the device as key: notes `fleet-update` `{"patch", "began_ns", "revision", "version"}`
(revision None, or version 0: unknown), `fleet-changes` `{"since", "revision", "patch", "full", "settings",
"began_ns", "report"}` (began_ns None: from a watch), `fleet-idle` `{"revision", "began_ns"}` and `fleet-read`
`{"report", "began_ns"}`.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Any, Final

from holdfast_chaos.history.record import Event
from holdfast_chaos.verdict import CheckResult, Finding, conclude, label_of

UPDATE, CHANGES, IDLE, READ = "fleet-update", "fleet-changes", "fleet-idle", "fleet-read"
STALL_S: Final = 45


def merge(target: Any, patch: Any) -> Any:
    """Applies a JSON merge patch (RFC 7396).

    The harness has its own implementation, so that it cannot share a bug with the product.
    """
    if not isinstance(patch, dict):
        return patch
    before = target if isinstance(target, dict) else {}
    changed = {name: merge(before.get(name), value) for name, value in patch.items()}
    return {name: value for name, value in (before | changed).items() if value is not None}


def _leaves(value: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    if isinstance(value, dict) and (value or not path):
        for name, inner in value.items():
            yield from _leaves(inner, (*path, name))
    else:
        yield path, value


def _at(value: Any, path: tuple[str, ...]) -> Any:
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value


def check(notes: Iterable[Event]) -> CheckResult:
    """Checks the updates, syncs, watches and reports of each device."""
    by_device: dict[str, list[Event]] = defaultdict(list)
    for note in notes:
        if note.f in (UPDATE, CHANGES, IDLE, READ):
            by_device[note.key or ""].append(note)
    stats = Counter[str]()
    violations = [
        Finding(rule, text, device)
        for device, own in by_device.items()
        for rule, text in _Device(own, stats).faults()
    ]
    missing = [
        Finding("too little", f"no {label_of(name)}")
        for name in ("catch_ups", "deletions", "pushes")
        if not stats[name]
    ]
    if stats["not_judged"] > stats["syncs"] + stats["pushes"] + stats["updates"]:
        missing.append(Finding("too little", "most notes follow an update of unknown outcome"))
    return conclude("fleet", violations=violations, missing=missing, stats=dict(stats))


class _Device:
    def __init__(self, notes: list[Event], stats: Counter[str]) -> None:
        updates = [note for note in notes if note.f == UPDATE]
        unknown = [note.value["began_ns"] for note in updates if note.value["revision"] is None]
        self._judged = [note for note in notes if note.time_ns < min(unknown, default=math.inf)]
        self._updates = sorted((n for n in updates if n.value["revision"]), key=lambda n: n.value["revision"])
        self._stats = stats
        stats.update(updates=len(self._updates), not_judged=len(notes) - len(self._judged))
        version: Any = {}
        self._versions = {0: version}
        for update in self._updates:
            self._versions[update.value["revision"]] = version = merge(version, update.value["patch"])

    def _ended_before(self, time_ns: int) -> int:
        return int(max((n.value["revision"] for n in self._updates if n.time_ns < time_ns), default=0))

    def faults(self) -> Iterator[tuple[str, str]]:
        for one, later in pairwise(self._updates):
            if one.value["revision"] == later.value["revision"] or later.time_ns < one.value["began_ns"]:
                yield "lost update", f"{one.value} cannot come before {later.value}"
        yield from (("wrong version", text) for text in self._wrong_versions())
        reports = [
            (n.time_ns, n.value["report"]) for n in self._judged if n.f == CHANGES and n.value["report"]
        ]
        known = {0, *(number for _, number in reports)}  # a report without an answer may arrive at any time
        for note in self._judged:
            seen = note.value
            if note.f == CHANGES:
                yield from self._of_changes(seen)
            elif note.f == IDLE and seen["began_ns"] < (limit_ns := note.time_ns - STALL_S * 10**9):
                if seen["revision"] < (due := self._ended_before(limit_ns)):
                    yield "stalled watch", f"{seen} lacks revision {due}"
            elif (
                note.f == READ
                and seen["report"] in known
                and any(at < seen["began_ns"] and n > seen["report"] for at, n in reports)
            ):
                yield "lost report", str(seen)

    def _wrong_versions(self) -> Iterator[str]:
        for update in self._updates:
            if update.value.get("version") == 0:
                yield f"{update.value} has no version"
        for one, later in pairwise(n for n in self._updates if n.value.get("version")):
            if later.value["version"] <= one.value["version"]:
                yield f"{one.value} came before {later.value}"

    def _of_changes(self, seen: dict[str, Any]) -> Iterator[tuple[str, str]]:
        since, revision, fields = seen["since"], seen["revision"], dict(_leaves(seen["patch"]))
        self._stats["pushes" if seen["began_ns"] is None else "syncs"] += 1
        if seen["settings"] != self._versions.get(revision):
            yield "wrong document", f"{seen}, but that version is {self._versions.get(revision)}"
        if revision < (due := max(since or 0, self._ended_before(seen["began_ns"] or 0))):
            yield "missed", f"{seen} lacks revision {due}"
        if since is None:
            return
        passed = [version for at, version in self._versions.items() if since <= at <= revision]
        self._stats.update(catch_ups=len(passed) > 2, deletions=None in fields.values())
        if (seen["full"] and since) or any(
            all(_at(each, path) == value for each in passed) for path, value in fields.items()
        ):
            yield "inexact", str(seen)
