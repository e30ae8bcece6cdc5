"""Adds the changes of standing rollouts to the rules of their groups, and refuses those that do not fit."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from holdfast._shared.documents import patches, schema
from holdfast._shared.documents.groups import GroupChange, GroupRule, Groups, State, labels_text
from holdfast._shared.documents.path_set import PathSet
from holdfast._shared.protocol.argument_types import invalid
from holdfast.errors import HoldfastError, InvalidError, Reason, error
from holdfast.v1.devices_pb2 import DeviceSelection
from holdfast.v1.rollouts_pb2 import RolloutPlan

from holdfast_node.rollouts.records import AT_ONCE, Record

DELETES: Final = "deletes_group"
"""The setting of a rollout that deletes its group. That also ends what members kept of aborted changes."""


def key_of(selection: DeviceSelection) -> tuple[str, str]:
    """Returns `GroupRule.selection` for a selection."""
    return selection.prefix, labels_text(selection.labels)


def tried_changes(rule: GroupRule) -> list[GroupChange]:
    return [each for each in rule.changes if each.state is State.TRYING]


def after_passing(rule: GroupRule, changes: Iterable[GroupChange]) -> GroupRule:
    for change in changes:
        rule = rule.with_state(change.id, State.STANDING)
    return rule


def is_being_tried(namespace: str, rule: GroupRule, change: GroupChange, what: str) -> HoldfastError:
    return invalid(
        "overlap",
        f"rollout {change.rollout} is still trying {what} of group {rule.name}: wait for it, or run"
        f" `holdfast rollout abort {change.rollout} -n {namespace}`",
    )


class Edit:
    """An edit of a namespace's rules that has not been stored. Methods raise INVALID."""

    def __init__(self, groups: Groups) -> None:
        self._groups = groups
        self._edited: dict[str, GroupRule] = {}
        self._names = {selection: rule.name for selection, rule in groups.by_selection.items()}

    @property
    def rules(self) -> list[GroupRule]:
        return [*self._edited.values()]

    def result(self) -> Groups:
        """Returns the groups with this edit. They keep their revision, since no shard will get them."""
        if not self._edited:
            return self._groups
        return replace(self._groups.edited(self.rules), revision=self._groups.revision)

    def add(self, record: Record) -> None:
        """Adds a rollout's change to the group that its plan names."""
        plan = record.plan
        settings = record.job.settings
        known = self._edited.get(plan.group) or self._groups.by_name.get(plan.group)
        rule = _emptied(record, known) if settings.get(DELETES) else self._target(record, known)
        state = State.STANDING if settings.get(AT_ONCE) else State.TRYING
        has_new_priority = plan.HasField("priority") and plan.priority != rule.present_priority
        if has_new_priority and state is State.TRYING:
            what = f"from {rule.present_priority} to {plan.priority}"
            raise invalid(
                "priority", f"of group {rule.name} cannot change {what} in stages: use --canary 100%"
            )
        priority = plan.priority if has_new_priority else None
        change = GroupChange(record.change_id, record.job.name, plan.desired, state, priority)
        rule = rule.with_change(change)
        _check_fields(record, rule, change)
        self._edited[rule.name] = rule
        if not rule.is_deleted:
            self._names[rule.selection] = rule.name
        elif self._names.get(rule.selection) == rule.name:
            del self._names[rule.selection]

    def _target(self, record: Record, known: GroupRule | None) -> GroupRule:
        """Returns the rule that is to get a change, which is a new one unless the group exists."""
        plan = record.plan
        namespace = record.job.namespace
        selection = key_of(record.plan.selection)
        other = self._names.get(selection, plan.group)
        if other != plan.group:
            advice = (
                f"change that one, or delete it first with `holdfast group delete {other} -n {namespace}`"
            )
            raise invalid("group", f"group {other} already has the selection of {plan.group}: {advice}")
        if known is not None and not known.is_deleted:
            if known.selection != selection:
                raise invalid(
                    "group",
                    f"group {known.name} has another selection, which cannot be changed: choose another name"
                    f" for the new group, or see `holdfast group show {known.name} -n {namespace}`",
                )
            return known
        if all(value is None for value in patches.fields(patches.loads(plan.desired)).values()):
            advice = f"give it a value, or see `holdfast group list -n {namespace}`"
            raise invalid("desired", f"sets no value, and there is no group {plan.group} to change: {advice}")
        if known is not None and (known.selection, known.present_priority) == (selection, plan.priority):
            return replace(known, number=0)  # its earlier changes can still be undone
        return GroupRule(plan.group, *selection, plan.priority, revision=known.revision if known else 0)


def _emptied(record: Record, known: GroupRule | None) -> GroupRule:
    """Returns the rule that is to get a deletion."""
    if known is None:
        return GroupRule(record.plan.group)
    tried = tried_changes(known)
    if tried:
        raise is_being_tried(record.job.namespace, known, tried[0], "a change")
    for change in known.candidates:
        known = known.with_state(change.id, State.UNDONE)
    return known


def _check_fields(record: Record, rule: GroupRule, change: GroupChange) -> None:
    paths = PathSet(rule.fields_of(change))
    tried = tried_changes(rule)
    for other in tried:
        if other.id == change.id:
            continue
        path = next(filter(paths.overlaps, rule.fields_of(other)), None)
        if path:
            raise is_being_tried(record.job.namespace, rule, other, patches.where(path))
    passed = after_passing(rule, tried)
    verb = f"would give group {rule.name}"
    patches.check_count(len(passed.defaults), "desired", verb)
    patches.within_size(patches.encoded(passed.present_values), "desired", verb)


def check_values(plan: RolloutPlan, schema_text: str) -> None:
    """Raises INVALID for a default that no device could have, even if the group has no members yet."""
    values: patches.Json = {}
    for path, value in patches.fields(patches.loads(plan.desired)).items():
        if value is not None:
            patches.put(values, path, value)
    try:
        if values:
            schema.check_part(schema_text, values)
    except InvalidError as exc:
        raise error(Reason.INVALID, f"{exc.message} (in group {plan.group})", field=exc.field) from None


def check_staged(record: Record, groups: Groups) -> None:
    """Raises INVALID if a rollout would stage a group that replaces one of these."""
    plan = record.plan
    before = groups.by_selection.get(key_of(record.plan.selection))
    if before is not None and before.name != plan.group:
        why = f"group {plan.group} replaces {before.name}, whose members would be without values meanwhile"
        raise invalid("canary", f"{why}: keep the name, or use --canary 100%")
