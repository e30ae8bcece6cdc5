"""Keeps `Inheritance.fallbacks`: what a device had reported before it got a default.

A shadow's delta cannot delete a field, so the device gets that value back when it loses the default.
Invariant: a value that a device was given never becomes a fallback.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from holdfast._shared.documents import marks, patches
from holdfast._shared.documents.composing import Composed
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.inheritance import Inheritance
from holdfast._shared.documents.patches import Json, Path
from holdfast._shared.documents.path_set import PathSet


def end_fallbacks(notes: Inheritance, is_meant: Callable[[Path], bool]) -> None:
    notes.fallbacks = {path: it for path, it in notes.fallbacks.items() if it is None or not is_meant(path)}


def trusts_report(notes: Inheritance, path: Path) -> bool:
    """Returns False if the device may be reporting a default for this field."""
    doubted = [at for at, value in notes.fallbacks.items() if value is None]
    doubted += filter(notes.is_default, notes.inherited)
    return not any(marks.overlap(path, each) for each in doubted)


def fallbacks_after(offered: Mapping[Path, Any], desired: Json, gone: Iterable[Path]) -> dict[Path, Any]:
    """Returns the fallbacks that outlast a write of `desired`. `gone` are the defaults that it has lost."""
    kept = {path: it for path, it in offered.items() if it is None or patches.at(desired, path) is not None}
    return kept | dict.fromkeys(gone)


def add_reported(
    fallbacks: dict[Path, Any], document: Document, notes: Inheritance, before: Json, composed: Composed
) -> None:
    """Adds what the device reports for the fields that get their first value.

    `notes` and `before` are from before the write.
    """
    if not document.record.reported.json:
        return
    reported = document.values("reported")
    found = {}
    for path, (_, default) in composed.sources.items():
        is_first = path not in fallbacks and patches.at(before, path) is None
        value = patches.at(reported, path) if is_first else None
        if value is not None and not patches.agrees(default.value, value) and trusts_report(notes, path):
            found[path] = value
    if found:  # it may still report an own value that was deleted
        deleted = PathSet(document.section("desired").deletions())
        fallbacks |= {path: value for path, value in found.items() if not deleted.overlaps(path)}
