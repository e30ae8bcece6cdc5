"""Refuses a change by which two groups of one priority would give a device the same field.

Only a field that a group newly gives at its priority counts. A tie that has come about later, as when a
device was relabelled, is won by the older group and stops no further change.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from holdfast._shared.documents import patches
from holdfast._shared.documents.document import Document
from holdfast._shared.documents.groups import GroupRule, Groups
from holdfast._shared.documents.patches import Path
from holdfast._shared.documents.path_set import PathSet
from holdfast._shared.protocol.argument_types import invalid

from holdfast_node.rollouts.group_edit import tried_changes
from holdfast_node.rollouts.pacing import paced

Shape = tuple[int, tuple[str, ...]]
"""The length of a prefix and the names of labels. No device is in two groups of one shape."""


class Ties:
    """The ties that an edit would bring. Methods raise INVALID.

    Attributes:
        open: The edited groups whose members must be checked, because the selections do not tell.
    """

    def __init__(self, after: Groups) -> None:
        self._after = after
        self.open: set[str] = set()
        self._added: dict[str, PathSet] = {}

    async def check_selections(self, before: Groups, edited: Iterable[str]) -> None:
        """Refuses the ties of a group with one that contains it, and finds the `open` groups."""
        added = {name: self._newly_given(before, name) async for name in paced(edited)}
        self._added = {name: PathSet(paths) for name, paths in added.items() if paths}
        given: dict[int, dict[Shape, set[Path]]] = defaultdict(lambda: defaultdict(set))
        if not self._added:
            return
        async for rule in paced(self._after.live):
            given[rule.present_priority][shape_of(rule)].update(_given_by(rule))
            self._check(rule, self._after.of_device(rule.prefix, rule.wanted_labels), "the same devices")
        by_shape = {it: {shape: PathSet(paths) for shape, paths in given[it].items()} for it in given}
        async for name in paced(self._added):
            rule = self._after.by_name[name]
            others = [it for shape, it in by_shape[rule.present_priority].items() if shape != shape_of(rule)]
            if any(paths.overlaps(path) for paths in others for path in added[name]):
                self.open.add(name)

    def _newly_given(self, before: Groups, name: str) -> set[Path]:
        old = before.by_name.get(name)
        new = self._after.by_name[name]
        if old is not None and old.present_priority == new.present_priority:
            return _given_by(new) - _given_by(old)
        return _given_by(new)

    def check_member(self, name: str, document: Document) -> None:
        if name in self.open:
            rules = self._after.of_device(document.device, document.values("labels"))
            self._check(self._after.by_name[name], rules, f"device {document.device!r}")

    def _check(self, rule: GroupRule, others: Iterable[GroupRule], whom: str) -> None:
        for other in others:
            if other is not rule and other.present_priority == rule.present_priority:
                self._check_pair(rule, other, whom)
                self._check_pair(other, rule, whom)

    def _check_pair(self, rule: GroupRule, other: GroupRule, whom: str) -> None:
        added = self._added.get(rule.name)
        if not added:
            return
        path = min(filter(added.overlaps, _given_by(other)), default=None)
        if path:
            priority = rule.present_priority
            raise invalid(
                "overlap",
                f"groups {other.name} and {rule.name} would both give {patches.where(path)} to {whom}, and"
                f" both have the priority {priority}: let one win, as with `--priority {priority + 1}`",
            )


def _given_by(rule: GroupRule) -> set[Path]:
    paths = set(rule.defaults)
    for change in tried_changes(rule):
        paths.update(path for path, value in rule.fields_of(change).items() if value is not None)
    return paths


def shape_of(rule: GroupRule) -> Shape:
    return len(rule.prefix), tuple(rule.wanted_labels)
