"""Converts between the groups of the API and their rules."""

from __future__ import annotations

from holdfast._shared.documents import patches
from holdfast._shared.documents.groups import GroupRule, State
from holdfast._shared.documents.patches import Json
from holdfast._shared.documents.selection import Selection
from holdfast._shared.protocol.argument_types import invalid
from holdfast.v1 import groups_pb2 as pb
from holdfast.v1.devices_pb2 import DeviceSelection


def selection_of(rule: GroupRule) -> DeviceSelection:
    return DeviceSelection(prefix=rule.prefix, labels=rule.wanted_labels)


def group_of(rule: GroupRule | None) -> pb.DeviceGroup | None:
    """Returns None unless the group exists."""
    if rule is None or rule.is_deleted:
        return None
    group = pb.DeviceGroup(
        name=rule.name, selection=selection_of(rule), all_devices=not (rule.prefix or rule.wanted_labels),
        priority=rule.present_priority, values=patches.dumps(rule.present_values), number=rule.number,
    )  # fmt: skip
    for change in rule.candidates:
        group.candidates.add(
            rollout=change.rollout, patch=change.patch, aborted=change.state is State.ABORTED
        )
    return group


def checked_values(group: pb.DeviceGroup) -> Json:
    """Returns the values of a group in a request, or raises INVALID if the group is not valid."""
    selection = group.selection
    if any(field.name not in ("prefix", "labels") for field, _ in selection.ListFields()):
        why = "a device could join the group by what it reports, and receive the group's settings"
        raise invalid("selection", f"may have only a prefix and labels. With conditions, {why}")
    Selection(selection)
    if group.all_devices and selection.ListFields():
        raise invalid("all_devices", "cannot be combined with a prefix or labels")
    if not (group.all_devices or selection.ListFields()):
        raise invalid("selection", "is empty: give a prefix or a label. For the whole fleet, set all_devices")
    values = patches.patch_of(group.values or "{}", "values")
    for path, value in patches.fields(values).items():
        if value is None or value == {}:
            raise invalid(patches.where(("values", *path)), f"is {patches.dumps(value)}: leave the field out")
    return values
