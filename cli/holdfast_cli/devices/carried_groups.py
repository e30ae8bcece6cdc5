"""Carries a namespace's groups in an export, and creates them in an import.

Invariants:
- An export of some devices has only their groups, because the values of others may be secrets.
- An import changes no group that exists. Unless it is told to, it gives no existing device a group.
- Whatever becomes of a group, imported devices keep its values as inherited ones.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final

import msgspec
from holdfast._shared.documents import patches
from holdfast._shared.documents.exporting import inherits_from_group
from holdfast._shared.documents.groups import GroupRule, Groups, labels_text
from holdfast._shared.documents.patches import Json
from holdfast._shared.retry import is_transient
from holdfast.client import Client
from holdfast.errors import HoldfastError, MethodNotSupportedError
from holdfast.groups import Group

from holdfast_cli.commands import note
from holdfast_cli.output import count_text, some_text

AT_ONCE: Final = "100%"
_KEPT: Final = "Their devices keep the values that they had inherited"


class _Member(msgspec.Struct):
    device: str
    labels: dict[str, str]


_member_of: Final = msgspec.json.Decoder(_Member).decode


class ExportedGroups:
    """The groups of one export. Call `read`, and then `add` with each page of devices."""

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace
        self._groups: list[Group] = []
        self._rules: Groups | None = None  # only for an export of some devices
        self._with_members: set[str] = set()
        self._are_needed = False
        self._problem = "only the format holdfast has them"

    async def read(self, client: Client, *, is_selection: bool) -> None:
        """Fetches the groups. The devices are exported even if that fails."""
        try:
            groups = await client.groups.list()
        except HoldfastError as error:
            self._problem = str(error)
            return
        self._groups = sorted((each for each in groups if each.values), key=lambda each: each.number)
        self._rules = Groups(tuple(map(_rule_of, self._groups))) if is_selection else None
        self._problem = ""

    def add(self, lines: Sequence[str]) -> None:
        self._are_needed = self._are_needed or any(map(inherits_from_group, lines))
        if self._rules is not None and self._groups:
            for member in map(_member_of, lines):
                self._with_members.update(
                    it.name for it in self._rules.of_device(member.device, member.labels)
                )

    def exported(self) -> list[Json]:
        """Returns the groups as a file of groups has them. The oldest, which wins a tie, comes first."""
        return [_fields(it) for it in self._groups if self._rules is None or it.name in self._with_members]

    def warn(self, devices: int) -> None:
        """Prints a warning if an export of so many devices lacks groups that belong to it."""
        remedy = f"To save them, run `holdfast group list -o json -n {self._namespace}`"
        if self._are_needed and self._problem:
            why = f"{self._problem}. {remedy}"
        elif self._are_needed and not self._groups:
            why = "the namespace does not know them, as before an upgrade is finalized"
        elif self.exported() and not devices:
            why = f"it has no device. {remedy}"
        else:
            return
        note(f"warning: the export lacks the groups: {why}")


def _rule_of(group: Group) -> GroupRule:
    return GroupRule(group.name, group.prefix, labels_text(group.labels), values=patches.dumps(group.values))


def _fields(group: Group) -> Json:
    selection = {"prefix": group.prefix, "labels": group.labels, "all_devices": group.all_devices}
    given = {name: value for name, value in selection.items() if value}
    return {"name": group.name, **given, "priority": group.priority, "values": group.values}


class ImportedGroups:
    """Creates the groups of an import's files that the namespace lacks.

    Attributes:
        created: The names of those that `create` has created, or would in a dry run.
        warnings: Why others were not.
    """

    def __init__(self, *, is_wanted: bool | None, dry_run: bool) -> None:
        """`is_wanted` is True for --groups, False for --no-groups, and None for neither."""
        self._is_wanted = is_wanted
        self._dry_run = dry_run
        self.created: list[str] = []
        self.warnings: list[str] = []

    async def create(self, client: Client, given: Collection[Group], inherited: Collection[str]) -> None:
        """Raises HoldfastError if the cluster is unavailable, or refuses groups that were asked for.

        `inherited` names the groups from which the imported devices have values.
        """
        if self._is_wanted is False or not (given or inherited):
            return
        try:
            present = await client.groups.list()
            unknown = {*inherited} - {each.name for each in (*given, *present)}
            if unknown:
                self._warn("are neither in the files nor in the namespace", sorted(unknown))
            await self._apply(client, self._lacking(given, present))
        except HoldfastError as error:
            if self._is_wanted or is_transient(error.reason):
                raise
            if isinstance(error, MethodNotSupportedError):
                self.warnings.append("this cluster has no groups yet, so inherited values become own ones")
            elif given:
                self._warn(f"are not created: {str(error).rstrip('.')}", [each.name for each in given])

    def _lacking(self, given: Iterable[Group], present: Sequence[Group]) -> list[Group]:
        by_name = {each.name: each for each in present}
        selections = {_rule_of(each).selection for each in present}
        lacking = []
        differing = []
        for group in given:
            own = by_name.get(group.name)
            if own is None and _rule_of(group).selection not in selections:
                lacking.append(group)
            elif own is None or _fields(own) != _fields(group):
                differing.append(group.name)
        if differing:
            self.warnings.append(
                f"the namespace keeps its own groups in place of {some_text(differing)}, which differ from"
                " those with their names or selections. The namespace's defaults apply"
            )
        return lacking

    async def _apply(self, client: Client, groups: list[Group]) -> None:
        if groups and (self._dry_run or not self._is_wanted):
            differences = await client.groups.apply(groups, canary=AT_ONCE, dry_run=True)
            with_members = {each.name for each in differences if each.rollout.total}
            if with_members and not self._is_wanted:
                why = "are created only with --groups, because existing devices would get the values at once"
                self._warn(why, sorted(with_members))
                groups = [each for each in groups if each.name not in with_members]
        if groups and not self._dry_run:
            await client.groups.apply(groups, canary=AT_ONCE)
        self.created = [each.name for each in groups]

    def _warn(self, why: str, names: Sequence[str]) -> None:
        self.warnings.append(f"the groups {some_text(names)} {why}. {_KEPT}")

    def notes(self) -> list[str]:
        notes = []
        if self.created:
            verb = "would create" if self._dry_run else "created"
            notes.append(f"{verb} {count_text(len(self.created), 'group')}: {some_text(self.created)}")
        return notes + [f"warning: {text}" for text in self.warnings]
