"""A site's devices: they run what their operator has set, and the cluster says only true things of them.

The checker replays the operator's acknowledged changes in its own books, and compares each answer with them.
No call races with one that could change its answer, so each answer has one right value. Rules:
- *wrong settings*: after a sync, the firmware does not run its own values over its groups' defaults;
- *wrong document*: a document is missing, or has other settings, labels or reports than the books;
- *wrong query*: a list or a count by a label or an indexed path has other devices than the books;
- *wrong differs*: `differs` does not list exactly the devices that have not reported their settings. A report
  from a backup does not count;
- *busy idle sync*: a sync with nothing to fetch or report gets a change, or raises the document's version;
- *wrong contact*: a device is said to have been heard although it never spoke, or the other way round;
- *schema*: an update that breaks the schema is stored;
- *lost key*: a key without a TTL is gone from a namespace for which nobody has chosen a policy;
- *lost setting*: a restore has changed the namespace's eviction or its indexed paths;
- *failed*: a valid call is refused for good, or gets no answer although no fault is active.

The run is VOID unless all of `NEEDED` has happened.

In the record: notes `site`, `{"step": name, ...}`. Each step is a method of `_Books`, and the other fields
are its arguments. Settings are flat.
"""

from __future__ import annotations

import copy
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from holdfast_chaos.history.record import Event
from holdfast_chaos.verdict import CheckResult, Finding, conclude, label_of

NOTE: Final = "site"
NEEDED: Final = ("group_changes", "idle_syncs", "queries", "schema_refusals", "full_nodes", "restores")

type Values = dict[str, Any]


def check(notes: Iterable[Event]) -> CheckResult:
    """Replays the notes of a site, and checks every answer in them."""
    books = _Books()
    violations = []
    for note in notes:
        if note.f == NOTE:
            facts = dict(note.value)
            step = getattr(books, facts.pop("step"))
            for rule, text in step(**facts) or ():
                message = f"{text} (line {note.line}, {books.phase})"
                violations.append(Finding(rule, message, facts.get("device", "")))
    missing = [Finding("too little", f"no {label_of(name)}") for name in NEEDED if not books.stats[name]]
    return conclude("site", violations=violations, missing=missing, stats=dict(books.stats))


@dataclass
class _Document:
    """What the cluster must know of a device.

    Attributes:
        reported: The last report, or None if the device has never spoken.
        is_copied: Whether that report comes from a backup.
        is_current: Whether it was written or synced since the groups last changed. No worker runs, so a get
            may show earlier defaults until then.
    """

    own: Values = field(default_factory=dict)
    labels: Values = field(default_factory=dict)
    reported: Values | None = None
    is_heard: bool = False
    is_copied: bool = False
    is_current: bool = True


class _Books:
    """Each public method takes one step, and yields the rule and a message for what is wrong with it."""

    def __init__(self) -> None:
        self.stats = Counter[str]()
        self.phase = "under load"
        self._groups: list[Values] = []
        self._documents: dict[str, _Document] = {}
        self._backup = self._groups, self._documents

    def _settings(self, device: str) -> Values:
        document = self._documents[device]
        settings: Values = {}
        for group in sorted(self._groups, key=lambda group: group["priority"]):
            if group["labels"].items() <= document.labels.items():
                settings |= group["values"]
        return settings | document.own

    # ---- what the operator does ----

    def groups(self, groups: list[Values]) -> None:
        self.stats["group_changes"] += 1
        self._groups = groups
        for document in self._documents.values():
            document.is_current = False

    def update(self, device: str, own: Values, labels: Values) -> None:
        self.stats["updates"] += 1
        document = self._documents.setdefault(device, _Document())
        document.own |= own
        document.labels |= labels
        document.is_current = True

    def reset(self, device: str, name: str) -> None:
        self._documents[device].own.pop(name, None)

    def invalid_update(self, device: str, own: Values, is_refused: bool) -> Iterator[tuple[str, str]]:
        self.stats["schema_refusals"] += is_refused
        if not is_refused:
            self.update(device, own, {})
            yield "schema", f"{own} breaks the schema, but was stored"

    def full(self, refusal: str | None) -> None:
        self.stats["full_nodes"] += refusal is not None
        self.phase = "on a full node"

    def backup(self) -> None:
        self._backup = copy.deepcopy((self._groups, self._documents))
        self.phase = "after the backup"

    def restore(self, before: Values, after: Values) -> Iterator[tuple[str, str]]:
        self.stats["restores"] += 1
        self.phase = "after the restore"
        self._groups, self._documents = self._backup
        for document in self._documents.values():
            document.is_copied = True
        if after != before:
            yield "lost setting", f"the namespace had {before}, and has {after}"

    def failure(self, text: str) -> Iterator[tuple[str, str]]:
        yield "failed", text

    # ---- what devices do ----

    def sync(self, device: str, reported: Values | None, runs: Values) -> Iterator[tuple[str, str]]:
        self.stats["syncs"] += 1
        document = self._documents[device]
        document.is_heard = document.is_current = True
        if reported is not None:
            document.reported, document.is_copied = reported, False
        if runs != (settings := self._settings(device)):
            yield "wrong settings", f"it runs {runs} after a sync, but should run {settings}"

    def idle_sync(self, device: str, patch: Values | None, versions: list[int]) -> Iterator[tuple[str, str]]:
        self.stats["idle_syncs"] += 1
        if patch is not None:
            yield "busy idle sync", f"{device} had missed nothing, but got {patch}"
        before, after = versions
        if before != after:
            yield "busy idle sync", f"the version of {device} went from {before} to {after}"

    # ---- what the cluster says ----

    def get(self, device: str, found: Values | None) -> Iterator[tuple[str, str]]:
        self.stats["documents"] += 1
        document = self._documents[device]
        if found is None:
            yield "wrong document", "it is missing"
            return
        wanted = {"labels": document.labels, "reported": document.reported or {}}
        if document.is_current:
            wanted["desired"] = self._settings(device)
        for section, values in wanted.items():
            if found[section] != values:
                yield "wrong document", f"{section} is {found[section]}, but should be {values}"
        if found["is_heard"] != document.is_heard:
            said = "heard, but has never spoken" if found["is_heard"] else "unheard, but has synced"
            yield "wrong contact", f"it is said to be {said}"

    def find(self, path: str, value: Any, names: list[str]) -> Iterator[tuple[str, str]]:
        self.stats["queries"] += 1
        wanted = sorted(name for name in self._documents if self._value(name, path) == value)
        if sorted(names) != wanted:
            yield "wrong query", f"{path}={value} finds {sorted(names)}, but should find {wanted}"

    def count(self, path: str, counts: list[tuple[Any, int]]) -> Iterator[tuple[str, str]]:
        self.stats["queries"] += 1
        wanted = dict(Counter(self._value(name, path) for name in self._documents))
        found = dict(counts)
        if found != wanted:
            yield "wrong query", f"the counts by {path} are {found}, but should be {wanted}"

    def _value(self, device: str, path: str) -> Any:
        """Returns a device's value. Queries name no desired field that has a default."""
        document, (section, name) = self._documents[device], path.split("/")
        sections = {"desired": document.own, "labels": document.labels, "reported": document.reported or {}}
        return sections[section].get(name)

    def differs(self, names: list[str]) -> Iterator[tuple[str, str]]:
        self.stats["queries"] += 1
        for name, document in self._documents.items():
            settings = self._settings(name)
            if document.is_copied and name not in names:
                yield "wrong differs", f"{name} is not listed, but has not reported since the restore"
            elif not document.is_copied and (name in names) != (document.reported != settings):
                said = "listed" if name in names else "not listed"
                yield (
                    "wrong differs",
                    f"{name} is {said}; it should run {settings}, and reports {document.reported}",
                )

    def permanent_keys(self, written: int, lost: list[str]) -> Iterator[tuple[str, str]]:
        self.stats["permanent_keys"] += written
        if lost:
            yield "lost key", f"{len(lost)} of {written} keys without a TTL are gone, such as {lost[0]}"
