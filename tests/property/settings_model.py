"""Predicts the settings of devices by docs/guide/groups.md. It imports nothing of the product.

Settings are flat here: a dict from paths such as "net/mtu" to values. None is "no value".
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field

ALL = ("tz", "net", "level")


def overlaps(path, paths):
    return any(f"{path}/".startswith(f"{each}/") or each.startswith(f"{path}/") for each in paths)


def laid(*layers):
    """A later layer wins. "net" replaces "net/mtu", and the reverse."""
    result = {}
    for layer in layers:
        result = {path: value for path, value in result.items() if not overlaps(path, layer)} | layer
    return result


def present(values):
    return {path: value for path, value in values.items() if value is not None}


@dataclass
class Device:
    """own: its values as (rollout, path, value), oldest first. The rollout of a row or patch is None."""

    own: list = field(default_factory=list)
    unset: set = field(default_factory=set)
    labels: dict = field(default_factory=dict)
    version: int = -1
    is_deleted: bool = False


@dataclass
class Change:
    """tried: each (device, path) for which it counts. None: it stands, and counts for all members."""

    values: dict
    priority: int | None = None
    tried: set | None = None
    is_running: bool = False

    def of(self, name):
        return {at: it for at, it in self.values.items() if self.tried is None or (name, at) in self.tried}


@dataclass(eq=False)
class Group:
    """changes: by rollout, oldest first."""

    labels: dict
    first_priority: int
    changes: dict = field(default_factory=dict)

    def priority(self):
        return [
            self.first_priority,
            *(it.priority for it in self.changes.values() if it.priority is not None),
        ][-1]

    def values(self, name=None):
        return present(laid(*(change.of(name) for change in self.changes.values())))

    def is_gone(self):
        return not self.values() and all(change.tried is None for change in self.changes.values())

    def paths(self):
        running = [path for change in self.changes.values() if change.is_running for path in change.values]
        return [*self.values(), *running]


class Model:
    """groups: by name, oldest first."""

    def __init__(self):
        self.devices, self.groups = defaultdict(Device), {}

    def groups_of(self, name):
        """The winner comes first."""
        device = self.devices[name]
        selecting = [it for it in self.groups.values() if it.labels.items() <= device.labels.items()]
        return [] if device.is_deleted else sorted(selecting, key=lambda group: -group.priority())

    def own(self, name):
        return laid(*({path: value} for _, path, value in self.devices[name].own))

    def settings(self, name):
        settings = dict.fromkeys(self.devices[name].unset) | self.own(name)
        for group in self.groups_of(name):
            settings |= {path: it for path, it in group.values(name).items() if not overlaps(path, settings)}
        return present(settings)

    def row(self, name, version, values, labels, is_live):
        device = self.devices[name]
        if version >= device.version:
            device.own, device.unset = [(None, *each) for each in values.items()], set()
            device.version, device.is_deleted = version, not (values or is_live)
            device.labels = device.labels if labels is None else dict(labels)
            self.end_trials(name, values)

    def reset(self, name, path):
        device = self.devices[name]
        device.own = [each for each in device.own if not overlaps(each[1], [path])]
        device.unset = {each for each in device.unset if not overlaps(each, [path])}

    def offered(self, name):
        """The fields that its groups have, or are trying, or that it has kept from an aborted change."""
        shown, groups = self.settings(name).items(), self.groups_of(name)
        kept = [path for group in groups for path, _ in group.values(name).items() & shown]
        return {*kept, *(path for group in groups for path in group.paths())}

    def patch(self, name, values):
        """An unset keeps away only the defaults that the device's groups have now."""
        device = self.devices[name]
        device.is_deleted = False
        for path in values.keys() - present(values):
            device.unset |= {max(path, it, key=len) for it in self.offered(name) if overlaps(it, [path])}
        device.own = [each for each in device.own if not overlaps(each[1], values)]
        device.own += [(None, *each) for each in present(values).items()]
        device.unset -= present(values).keys()
        self.end_trials(name, values)

    def replace(self, name, values):
        self.devices[name].unset |= self.offered(name)
        self.devices[name].own = []
        self.end_trials(name, ALL)
        self.patch(name, values)

    def roll_out(self, rollout, values):
        for device in self.devices.values():
            device.own += [] if device.is_deleted else [(rollout, *each) for each in values.items()]

    def reimport(self, name):
        """An export has the values of rollouts as own ones, and no trial."""
        self.devices[name].own = [(None, path, value) for _, path, value in self.devices[name].own]
        self.devices[name].unset -= self.own(name).keys()
        self.end_trials(name, ALL)

    def revive(self, name):
        """A group that has no values is gone, and comes back as the youngest."""
        if self.groups[name].is_gone():
            self.groups[name] = self.groups.pop(name)

    def undo(self, rollout):
        for name in [name for name, group in self.groups.items() if rollout in group.changes]:
            self.revive(name)
            del self.groups[name].changes[rollout]
        for device in self.devices.values():
            device.own = [each for each in device.own if each[0] != rollout]

    def end_trials(self, name, paths=()):
        """A device loses a candidate by a write of its field or a move, or if a stage is outranked."""
        settings, covered = self.settings(name), [path for by, path, _ in self.devices[name].own if by]
        for group in self.groups.values():
            for change in (each for each in group.changes.values() if each.tried):
                for path, value in change.of(name).items():
                    is_shown = value in (None, settings.get(path)) or overlaps(path, covered)
                    is_kept = group in self.groups_of(name) and (is_shown or not change.is_running)
                    if overlaps(path, paths) or not is_kept:
                        change.tried.remove((name, path))
