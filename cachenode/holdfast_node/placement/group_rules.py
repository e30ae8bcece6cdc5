"""The rules by which the placement group stores the groups of devices.

A namespace keeps its groups until it is deleted, or replaced by a restore. Deleting its keys, or letting it
evict, does not touch them.

Invariants:
- Each change takes the next revision of the cluster, and so does each rule that it changes.
- Every stored rule can be applied to a document without an error.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from holdfast._shared.documents.groups import BYTES_MAX, GroupRule, Groups
from holdfast.errors import HoldfastError, Reason

from holdfast_node.placement.cluster import Refusal
from holdfast_node.placement.commands import EditGroups, SetGroups
from holdfast_node.placement.content import Answer, Content, Result
from holdfast_node.placement.namespaces import unknown_namespace

CLUSTER_BYTES_MAX: Final = 16 * BYTES_MAX
"""The size of the groups of all namespaces together. Every node holds them in memory."""


def edit(content: Content, c: EditGroups) -> Result:
    """Replaces rules. The answer says `changed=False` if one of them is not current."""
    if c.name not in content.namespaces:
        return unknown_namespace(content, c.name)
    before = content.groups_of(c.name)
    if not before.is_adopted:
        return Refusal(Reason.CONDITION_FAILED, f"namespace {c.name} was just replaced: retry the call")
    if refusal := rules_refusal(c.rules):
        return refusal
    if not before.is_current(c.rules):
        return Answer(content.epoch, changed=False)
    try:
        groups = replace(before, revision=content.groups_revision).edited(c.rules)
    except HoldfastError as failure:
        return Refusal(failure.reason, failure.message, failure.field)
    return _store(content, c.name, groups)


def set_all(content: Content, c: SetGroups) -> Result:
    """Replaces all groups. The answer says `changed=False` if they are the same, or have another revision."""
    if c.name not in content.namespaces:
        return unknown_namespace(content, c.name)
    before = content.groups_of(c.name)
    if c.if_revision not in (None, before.revision):
        return Answer(content.epoch, changed=False)
    if refusal := _size_refusal(c.groups.rules) or rules_refusal(c.groups.rules):
        return refusal
    revision, rules = content.groups_revision + 1, []
    for rule in sorted(c.groups.rules, key=lambda rule: rule.name):
        known = before.by_name.get(rule.name)
        is_same = known is not None and replace(rule, revision=known.revision) == known
        rules.append(known if known and is_same else replace(rule, revision=revision))
    groups = Groups(tuple(rules), revision, c.groups.is_adopted)
    if before.revision and replace(groups, revision=before.revision) == before:
        return Answer(content.epoch, changed=False)
    return _store(content, c.name, groups)


def _size_refusal(rules: Sequence[GroupRule]) -> Refusal | None:
    if (size := sum(rule.size for rule in rules)) <= BYTES_MAX:
        return None
    message = (
        f"the groups would have {size} bytes, at most {BYTES_MAX} are allowed: move what they share to a"
        " group with a lower priority"
    )
    return Refusal(Reason.INVALID, message, "groups")


def rules_refusal(rules: Sequence[GroupRule]) -> Refusal | None:
    """Returns why these rules cannot be stored together, whatever else the namespace has."""
    if len({rule.name for rule in rules}) < len(rules):
        return Refusal(Reason.INVALID, "two of them have the same name", "groups")
    if (damaged := next((rule for rule in rules if not _is_readable(rule)), None)) is not None:
        return Refusal(Reason.INVALID, f"the rule of group {damaged.name!r:.80} is damaged", "groups")
    return None


def _is_readable(rule: GroupRule) -> bool:
    try:
        labels, _ = rule.wanted_labels, rule.defaults
    except HoldfastError, ValueError, TypeError, AttributeError, RecursionError:
        return False
    return all(isinstance(value, str) for value in labels.values())


def _store(content: Content, name: str, groups: Groups) -> Result:
    """Stores groups that have the next revision, unless they grow beyond the cluster's limit."""
    growth = groups.size - content.groups_of(name).size
    size = sum(each.size for each in content.groups.values()) + growth
    if growth > 0 and size > CLUSTER_BYTES_MAX:
        message = (
            f"the groups of all namespaces would have {size} bytes, at most {CLUSTER_BYTES_MAX} are allowed:"
            " move what groups share to one with a lower priority, or delete a namespace"
        )
        return Refusal(Reason.INVALID, message, "groups")
    content.groups[name], content.groups_revision = groups, groups.revision
    return Answer(content.epoch)
