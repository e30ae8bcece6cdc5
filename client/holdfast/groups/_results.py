"""The types of `client.groups`."""

from __future__ import annotations

import json
from dataclasses import KW_ONLY, dataclass, field
from typing import Any

from holdfast.rollouts._results import Rollout, rollout_of
from holdfast.v1 import groups_pb2 as pb


@dataclass(frozen=True)
class Candidate:
    """A change of a group's values that only some members have.

    Attributes:
        rollout: The name of its rollout.
        patch: The values that it sets, with None for those that it removes.
        aborted: If True, the members that had fetched it keep it until the rollout is undone.
    """

    rollout: str
    patch: dict[str, Any]
    aborted: bool


@dataclass(frozen=True)
class Group:
    """A rule that gives the devices of a selection their defaults.

    Give `prefix`, `labels` or both, or else `all_devices`. The selection cannot be changed later, and no two
    groups have the same. A group that you have read equals the one that you have applied, once it stands.

    Attributes:
        name: The group's name, which follows the same rules as a namespace name.
        values: The defaults, without None and without empty dicts.
        prefix: The members' names have this prefix.
        labels: The members have all these labels.
        all_devices: Every device of the namespace is a member.
        priority: If two groups give a device the same field, the one with the higher priority wins.
        candidates: The changes that only some members have, oldest first. `Groups.apply` ignores them.
        number: Of two groups with one priority, that with the lower number is older, and wins. `Groups.apply`
            ignores it, and creates groups in the order in which they are given.
    """

    name: str
    values: dict[str, Any]
    _: KW_ONLY
    prefix: str = ""
    labels: dict[str, str] = field(default_factory=dict)
    all_devices: bool = False
    priority: int = 0
    candidates: tuple[Candidate, ...] = ()
    number: int = field(default=0, compare=False, repr=False)


@dataclass(frozen=True)
class Difference:
    """What `Groups.apply` or `Groups.delete` does to one group.

    Attributes:
        name: The group's name.
        before: The group as it was, or None if it is new.
        after: The group as it will be once the rollout stands, or None if it is deleted.
        rollout: The rollout that brings the difference to the members. Its `total` is their number, and its
            `desired` is the patch.
    """

    name: str
    before: Group | None
    after: Group | None
    rollout: Rollout


def group_of(message: pb.DeviceGroup) -> Group:
    candidates = (
        Candidate(it.rollout, json.loads(it.patch or "{}"), it.aborted) for it in message.candidates
    )
    return Group(
        message.name,
        json.loads(message.values or "{}"),
        prefix=message.selection.prefix,
        labels=dict(sorted(message.selection.labels.items())),
        all_devices=message.all_devices,
        priority=message.priority,
        candidates=tuple(candidates),
        number=message.number,
    )


def difference_of(message: pb.DeviceGroupDifference) -> Difference:
    before = group_of(message.before) if message.HasField("before") else None
    after = group_of(message.after) if message.HasField("after") else None
    return Difference(message.name, before, after, rollout_of(message.rollout))
