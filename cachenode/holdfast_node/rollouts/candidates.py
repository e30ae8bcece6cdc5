"""Tells what a change of a group would do to one member, before it counts for that member."""

from __future__ import annotations

from collections.abc import Collection

from holdfast._shared.documents import layers, marks, patches, schema, trials
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.fitting import WITHHELD
from holdfast._shared.documents.groups import GroupRule
from holdfast._shared.documents.marks import Field
from holdfast._shared.documents.patches import Path
from holdfast._shared.documents.path_set import PathSet
from holdfast._shared.documents.settings import Composition, Conditions, Settings
from holdfast._shared.protocol.argument_types import invalid

from holdfast_node.rollouts.change import Change, Draft, check_unless_broken, draft_of


def draft_of_trial(change: Change, rule: GroupRule, document: Document, conditions: Conditions) -> Draft:
    """Returns the draft of a trial record, with the fields that the candidate would decide.

    Raises INVALID if they do not fit.
    """
    settings = Settings(document, conditions)
    own = settings.own
    others = trials.candidates(document)

    def with_fields(paths: Collection[Path]) -> Composition:
        return settings.compose(own, candidates=others | {change.id: paths})

    composition = with_fields(change.values)
    check_fit(change, rule, settings, composition, conditions)
    sources = composition.composed.sources
    paths = [path for path, (_, it) in sources.items() if it.change and it.change.id == change.id]
    removed = [path for path, value in change.values.items() if value is None]
    if removed:
        without = with_fields(()).composed.sources
        inherited = PathSet(path for path, (group, _) in without.items() if group == rule.name)
        paths += filter(inherited.overlaps, removed)
    if len(paths) < len(change.values):
        composition = with_fields(paths)
    given = {path: patches.at(composition.desired, path) for path in paths}
    fields = []
    for path, value in given.items():
        removed_value = None
        if value is None:  # a removed value is kept only to recognise it in the device's reports
            removed_value = patches.at(settings.before, path)
        fields.append(Field(path, len(path), removed_value))
    return draft_of(document, settings, composition, fields, given, change.id)


def check_fit(
    change: Change, rule: GroupRule, settings: Settings, composition: Composition, conditions: Conditions
) -> None:
    """Raises INVALID if settings lack values of the group, or break the schema by one that is removed.

    A member whose defaults were already withheld is passed over, or it would block each change of its group.
    """
    why = composition.withheld(rule.name)
    if why:
        if settings.notes.problems.get(rule.name, "").startswith(WITHHELD):
            return
        text = conditions.schema()
        if text:  # its error names the field
            schema.check(text, _with_values(change, settings, composition))
        raise invalid("desired", f"would be {why}: give fewer or smaller defaults, or remove own values")
    if None in change.values.values() and not rule.is_deleted:
        check_unless_broken(conditions.schema(), settings.before, composition.desired)


def _with_values(change: Change, settings: Settings, composition: Composition) -> patches.Json:
    own = patches.fields(settings.own)
    taken = {at: it for at, it in change.values.items() if not any(marks.overlap(at, path) for path in own)}
    return layers.laid_over(composition.desired, taken)
