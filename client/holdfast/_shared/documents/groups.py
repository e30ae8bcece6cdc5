"""The groups of a namespace: rules that give the devices of a selection their defaults.

A rule has values, and above them the latest changes by rollouts, oldest first. A change is tried by some
members, and then stands or is aborted. Undoing it only leaves it out, so changes can be undone in any order.

All values here are immutable. `settings.py` applies them to a document. See docs/internals/groups.md.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from functools import cached_property
from hashlib import blake2s
from typing import Any, Final, NamedTuple, Protocol

from holdfast._shared.documents import patches
from holdfast._shared.documents.patches import Json, Path
from holdfast._shared.documents.path_set import PathSet
from holdfast._shared.protocol.argument_types import invalid
from holdfast.v1 import group_rules_pb2 as pb

GROUPS_MAX: Final = 2000
"""The most groups of a namespace. It also remembers as many deleted ones."""
BYTES_MAX: Final = 2_000_000
"""The size of all rules of a namespace. The oldest changes can no longer be undone if it is reached.

It is below the size of a log entry, so that a shard takes any edit at once.
"""
CHANGES_MAX: Final = 16
"""The most ended changes that a rule keeps for an undo."""
_FIELD_BYTES: Final = 64
"""What a rule or a change counts for its numbers."""


class State(IntEnum):
    """The state of a change. The values match holdfast.v1.GroupRule.Change.State."""

    TRYING, STANDING, ABORTED, UNDONE = range(1, 5)


_NEXT: Final = {
    State.TRYING: (State.STANDING, State.ABORTED, State.UNDONE),
    State.STANDING: (State.UNDONE,),
    State.ABORTED: (State.UNDONE,),
    State.UNDONE: (),
}


class GroupChange(NamedTuple):
    """The fields match holdfast.v1.GroupRule.Change."""

    id: int
    rollout: str
    patch: str
    state: State
    priority: int | None = None

    @property
    def is_candidate(self) -> bool:
        """Whether a member's trial record decides if it has the change."""
        return self.state in (State.TRYING, State.ABORTED)


class Default(NamedTuple):
    """A group's value for a field. `change` is None if it can no longer be undone."""

    value: Any
    change: GroupChange | None


Trials = Mapping[int, Collection[Path]]
"""For the id of a candidate, the fields of it that a device has."""


@dataclass(frozen=True)
class GroupRule:
    """The fields match holdfast.v1.GroupRule."""

    name: str
    prefix: str = ""
    labels: str = "{}"
    priority: int = 0
    values: str = "{}"
    changes: tuple[GroupChange, ...] = ()
    number: int = 0
    revision: int = 0

    @cached_property
    def wanted_labels(self) -> dict[str, str]:
        return dict(patches.loads(self.labels))

    @property
    def selection(self) -> tuple[str, str]:
        """A key that is equal for rules with the same selection."""
        return self.prefix, self.labels

    @cached_property
    def present_priority(self) -> int:
        standing = (each.priority for each in reversed(self.changes) if each.state is State.STANDING)
        return next((each for each in standing if each is not None), self.priority)

    @cached_property
    def defaults(self) -> Mapping[Path, Default]:
        """The values of a member that has no candidate."""
        return self.defaults_with({})

    @property
    def present_values(self) -> Json:
        values: Json = {}
        for path, default in self.defaults.items():
            patches.put(values, path, default.value)
        return values

    @cached_property
    def candidates(self) -> tuple[GroupChange, ...]:
        return tuple(each for each in self.changes if each.is_candidate)

    @cached_property
    def is_deleted(self) -> bool:
        return not (self.defaults or self.candidates)

    @property
    def is_untried(self) -> bool:
        """Whether the group is new, and none of its changes stands."""
        stands = any(each.state is State.STANDING for each in self.changes)
        return bool(self.changes) and self.values == "{}" and not stands

    @cached_property
    def size(self) -> int:
        texts = [self.name, self.prefix, self.labels, self.values]
        texts += [each.rollout + each.patch for each in self.changes]
        return len("".join(texts).encode()) + _FIELD_BYTES * (1 + len(self.changes))

    @cached_property
    def digest(self) -> int:
        """A hash of all that decides the settings of its members."""
        data = replace(self, revision=0).message().SerializeToString()
        return int.from_bytes(blake2s(data, digest_size=8).digest())

    @cached_property
    def _fields(self) -> dict[int, dict[Path, Any]]:
        return {each.id: patches.fields(patches.loads(each.patch)) for each in self.changes}

    def fields_of(self, change: GroupChange) -> Mapping[Path, Any]:
        """Returns the values of one of its changes. None removes a default."""
        return self._fields[change.id]

    def defaults_with(self, trials: Trials) -> dict[Path, Default]:
        """Returns the values of a member that has these fields of candidates."""
        below = patches.fields(patches.loads(self.values))
        defaults = {path: Default(value, None) for path, value in below.items()}
        for change in self.changes:
            given = self.fields_of(change)
            if change.state is not State.STANDING:
                tried = trials.get(change.id, ()) if change.is_candidate else ()
                given = {path: value for path, value in given.items() if path in tried}
            replaced = PathSet(given)
            defaults = {path: it for path, it in defaults.items() if not replaced.overlaps(path)}
            defaults |= {path: Default(it, change) for path, it in given.items() if it is not None}
        return defaults

    def selects(self, device: str, labels: Mapping[str, str]) -> bool:
        return device.startswith(self.prefix) and self.wanted_labels.items() <= labels.items()

    def find(self, change_id: int) -> GroupChange | None:
        return next((each for each in self.changes if each.id == change_id), None)

    # ---- changing ----

    def with_change(self, change: GroupChange) -> GroupRule:
        rule = replace(self, changes=(*self.changes, change))
        while len(rule.changes) > CHANGES_MAX:
            shorter = rule.without_oldest()
            if shorter is None:
                break
            rule = shorter
        return rule

    def with_state(self, change_id: int, state: State) -> GroupRule:
        """Moves a change on. It returns the same rule if the change is unknown, or has ended otherwise."""
        change = self.find(change_id)
        if change is None or state not in _NEXT[change.state]:
            return self
        moved = change._replace(state=state)
        if state is State.UNDONE:
            moved = moved._replace(patch="{}")
        return replace(self, changes=tuple(moved if each is change else each for each in self.changes))

    def without_oldest(self) -> GroupRule | None:
        """Forgets the oldest change that has ended, or returns None if there is none.

        A standing one becomes part of the values. The devices that have kept an aborted one lose it.
        """
        change = next((each for each in self.changes if each.state is not State.TRYING), None)
        if change is None:
            return None
        alone = replace(self, changes=(change,))
        return replace(
            self,
            priority=alone.present_priority,
            values=patches.dumps(alone.present_values),
            changes=tuple(each for each in self.changes if each is not change),
        )

    def message(self) -> pb.GroupRule:
        changes: Any = [each._asdict() for each in self.changes]
        return pb.GroupRule(
            name=self.name, prefix=self.prefix, labels=self.labels, priority=self.priority,
            values=self.values, changes=changes, number=self.number, revision=self.revision,
        )  # fmt: skip

    @classmethod
    def of(cls, message: pb.GroupRule) -> GroupRule:
        changes = tuple(
            GroupChange(
                it.id, it.rollout, it.patch, State(it.state), it.priority if it.HasField("priority") else None
            )
            for it in message.changes
        )
        return cls(
            message.name, message.prefix, message.labels, message.priority, message.values, changes,
            message.number, message.revision,
        )  # fmt: skip


def labels_text(labels: Mapping[str, str]) -> str:
    """Returns `GroupRule.labels` for these labels."""
    return patches.dumps(dict(sorted(labels.items())))


def rank_of(rule: GroupRule) -> tuple[int, int]:
    """A key that sorts first the group that wins a field."""
    return -rule.present_priority, rule.number


@dataclass(frozen=True)
class Groups:
    """The fields match holdfast.v1.GroupRules."""

    rules: tuple[GroupRule, ...] = ()
    revision: int = 0
    is_adopted: bool = False

    @cached_property
    def by_name(self) -> Mapping[str, GroupRule]:
        """All rules, also those of deleted groups."""
        return {rule.name: rule for rule in self.rules}

    @cached_property
    def live(self) -> Sequence[GroupRule]:
        return [rule for rule in self.rules if not rule.is_deleted]

    @cached_property
    def tried(self) -> Sequence[GroupChange]:
        """The changes of all groups that are being tried."""
        return [change for rule in self.rules for change in rule.changes if change.state is State.TRYING]

    @cached_property
    def by_selection(self) -> Mapping[tuple[str, str], GroupRule]:
        return {rule.selection: rule for rule in self.live}

    @cached_property
    def by_change(self) -> Mapping[int, GroupRule]:
        """The rule that has each change, by the change's id."""
        return {change.id: rule for rule in self.rules for change in rule.changes}

    @cached_property
    def size(self) -> int:
        return sum(rule.size for rule in self.rules)

    @cached_property
    def _shapes(self) -> dict[tuple[int, tuple[str, ...]], dict[tuple[str | None, ...], list[GroupRule]]]:
        """The groups by the length of their prefix and the names of their labels, and then by those texts.

        A thousand groups usually have two or three shapes, so a device finds its own in as many lookups.
        """
        shapes: dict[Any, dict[Any, list[GroupRule]]] = defaultdict(dict)
        for rule in self.live:
            labels = rule.wanted_labels
            alike = shapes[len(rule.prefix), tuple(labels)]
            alike.setdefault((rule.prefix, *labels.values()), []).append(rule)
        return shapes

    def of_device(self, device: str, labels: Mapping[str, str]) -> list[GroupRule]:
        """Returns the groups that select a device, with the winner first."""
        found: list[GroupRule] = []
        for (length, names), alike in self._shapes.items():
            found += alike.get((device[:length], *map(labels.get, names)), ())
        return sorted(found, key=rank_of)

    # ---- changing ----

    def is_current(self, edited: Iterable[GroupRule]) -> bool:
        """Returns whether no other edit has changed these rules since they were read."""
        known = self.by_name
        return all(it.revision == (known[it.name].revision if it.name in known else 0) for it in edited)

    def edited(self, edited: Iterable[GroupRule]) -> Groups:
        """Returns the groups with these rules in place of those with the same names.

        A rule with the number 0 becomes the youngest. Raises INVALID if a limit is exceeded, or if a new
        group has the selection of another.
        """
        revision = self.revision + 1
        rules = dict(self.by_name)
        number = max((rule.number for rule in self.rules), default=0)
        added = []
        for rule in edited:
            if not rule.number:
                number += 1
                added.append(rule.name)
            rules[rule.name] = replace(rule, number=rule.number or number, revision=revision)
        _check_selections(rules, added)
        _forget_deleted(rules)
        _make_room(rules, revision)
        return Groups(tuple(rules[name] for name in sorted(rules)), revision, self.is_adopted)

    def message(self) -> pb.GroupRules:
        rules = [rule.message() for rule in self.rules]
        return pb.GroupRules(rules=rules, revision=self.revision, is_adopted=self.is_adopted)

    @classmethod
    def of(cls, message: pb.GroupRules) -> Groups:
        return cls(tuple(map(GroupRule.of, message.rules)), message.revision, message.is_adopted)


NO_GROUPS: Final = Groups()


def _check_selections(rules: Mapping[str, GroupRule], added: Collection[str]) -> None:
    live = sorted((rule for rule in rules.values() if not rule.is_deleted), key=lambda rule: rule.number)
    if added and len(live) > GROUPS_MAX:
        message = f"the namespace would have {len(live)} groups, at most {GROUPS_MAX} are allowed"
        raise invalid("groups", f"{message}: delete some, or give devices values of their own")
    first: dict[tuple[str, str], str] = {}
    for rule in live:
        other = first.setdefault(rule.selection, rule.name)
        if other != rule.name and rule.name in added:
            raise invalid("selection", f"group {other} already selects the devices of {rule.name}: change it")


def _forget_deleted(rules: dict[str, GroupRule]) -> None:
    deleted = sorted((rule for rule in rules.values() if rule.is_deleted), key=lambda rule: rule.revision)
    for rule in deleted[:-GROUPS_MAX]:
        del rules[rule.name]


def _make_room(rules: dict[str, GroupRule], revision: int) -> None:
    """Forgets ended changes until the rules fit, beginning with the groups that have rested longest."""
    size = sum(rule.size for rule in rules.values())
    for rule in sorted(rules.values(), key=lambda rule: rule.revision):
        while size > BYTES_MAX:
            shorter = rules[rule.name].without_oldest()
            if shorter is None:
                break
            size += shorter.size - rules[rule.name].size
            rules[rule.name] = replace(shorter, revision=revision)
    if size > BYTES_MAX:
        message = f"the groups of the namespace would have {size} bytes, at most {BYTES_MAX} are allowed"
        raise invalid("groups", f"{message}: move what they share to a group with a lower priority")


class GroupStore(Protocol):
    """The interface through which one call reads and edits the groups of its namespace.

    Methods raise HoldfastError if they fail, at the latest at the call's deadline.
    """

    async def read(self) -> Groups:
        """Returns the groups with every edit that was stored before."""

    async def write(self, edited: Sequence[GroupRule], *, dry_run: bool = False) -> bool:
        """Stores `Groups.edited`, which each shard then takes in one entry.

        Returns False unless `Groups.is_current`, and stores nothing then.
        """

    async def confirm(self) -> None:
        """Returns once every shard has the edits that were stored before."""


def digest_of(rules: Iterable[GroupRule]) -> int:
    digest = 0
    for rule in rules:
        digest ^= rule.digest
    return digest
