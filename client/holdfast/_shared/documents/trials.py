"""Keeps a document's *trial records*, the marks of changes to its groups, in line with the rules.

A device has a field of a candidate as long as its trial record holds that field. Once the change is aborted,
it must also have fetched it. A trial record has no predecessors, because the rule gives what lies below.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from holdfast._shared.documents import layers, marks, patches, withdrawal
from holdfast._shared.documents.composing import Composed
from holdfast._shared.documents.groups import GroupChange, GroupRule, State
from holdfast._shared.documents.marks import Mark, Marked, Restored
from holdfast._shared.documents.patches import Json, Path


def _open_trials(document: Marked) -> Iterator[tuple[Mark, GroupRule, GroupChange]]:
    for mark in document.record.marks[:]:
        if not mark.group or mark.withdrawn:
            continue
        rule = document.groups.by_change.get(mark.id)
        if rule is None:
            continue
        change = rule.find(mark.id)
        if change is not None:
            yield mark, rule, change


def _is_taken_back(mark: Mark, change: GroupChange) -> bool:
    return change.state is State.UNDONE or (change.state is State.ABORTED and marks.is_new(mark))


def candidates(document: Marked, *, only_fetched: bool = False) -> dict[int, Collection[Path]]:
    """Returns the fields that the device has of each candidate."""
    return {
        mark.id: set(marks.paths_of(mark))
        for mark, _, change in _open_trials(document)
        if change.is_candidate and not _is_taken_back(mark, change)
        if not (only_fetched and marks.is_new(mark))
    }


def unsent(document: Marked) -> list[Path]:
    """Returns the fields that are being taken back before the device has fetched them."""
    return [
        path
        for mark, _, change in _open_trials(document)
        if _is_taken_back(mark, change) and marks.is_new(mark)
        for path in marks.paths_of(mark)
    ]


def follow(document: Marked, rules: Collection[GroupRule], before: Json, composed: Composed) -> None:
    """Records what the device has lost by these settings. `rules` are those of its groups."""
    names = {rule.name for rule in rules}
    for mark, rule, change in reversed([*_open_trials(document)]):
        if _is_taken_back(mark, change):
            withdraw(document, mark, before, composed.desired)
        elif rule.name not in names:
            layers.lose(document, mark, marks.paths_of(mark))
        elif change.state is State.TRYING:
            values = rule.fields_of(change)
            given = [path for path in layers.held_paths(document, mark) if values.get(path) is not None]
            layers.lose(document, mark, [path for path in given if not _comes_from(change, composed, path)])
    _drop_forgotten(document)


def _comes_from(change: GroupChange, composed: Composed, path: Path) -> bool:
    return path in composed.sources and composed.sources[path][1].change == change


def withdraw(document: Marked, mark: Mark, before: Json, after: Json) -> None:
    """Withdraws a trial record, in a write that changes the settings from `before` to `after`."""
    given = {path: patches.at(before, path) for path in marks.paths_of(mark)}
    held = layers.held_paths(document, mark)
    changed = []
    for path in held:
        value = patches.at(after, path)
        if not patches.is_identical(value, given[path]) and not (mark.unchanged and value is None):
            changed.append(Restored(path, value, is_fallback=False))
    withdrawal.withdraw(document, mark, given, held, changed)


def _drop_forgotten(document: Marked) -> None:
    """Removes the trial records of the changes that their groups no longer keep."""
    groups = document.groups
    every = document.record.marks
    for mark in every[:]:
        if mark.group in groups.by_name and mark.id not in groups.by_change:
            every.remove(mark)
            document.must_be_stored = True
