"""Predicts the settings of devices by the table in docs/guide/devices.md. It imports nothing of the product.

Settings are flat here: a dict from paths such as "net/mtu" to values. None is "no value".
"""

from __future__ import annotations

from collections import defaultdict


class Device:
    """own: by path, its values as (rollout, value), oldest first. The rollout of a row or patch is None."""

    def __init__(self):
        self.own, self.labels = defaultdict(list), {}
        self.version, self.is_deleted = -1, False


class Model:
    """groups: by standing rollout, its label, that label's value, and its defaults."""

    def __init__(self):
        self.devices, self.groups = defaultdict(Device), {}

    def row(self, name, version, values, labels, is_live):
        device = self.devices[name]
        if version >= device.version:
            device.own = defaultdict(list, {path: [(None, value)] for path, value in values.items()})
            device.version, device.is_deleted = version, not (values or is_live)
            device.labels = device.labels if labels is None else dict(labels)

    def patch(self, name, path, value):
        self.devices[name].own[path] = [(None, value)]
        self.devices[name].is_deleted = False

    def reset(self, name, prefix):
        own = self.devices[name].own
        for path in [path for path in own if f"{path}/".startswith(f"{prefix}/")]:
            del own[path]

    def move(self, name, label, value):
        self.devices[name].labels[label] = value

    def roll_out(self, rollout, values):
        for device in self.devices.values():
            for path, value in () if device.is_deleted else values.items():
                device.own[path].append((rollout, value))

    def undo(self, rollout):
        self.groups.pop(rollout, None)
        for device in self.devices.values():
            for values in device.own.values():
                values[:] = [each for each in values if each[0] != rollout]

    def empty(self):
        self.devices.clear()

    def defaults(self, name):
        device, defaults = self.devices[name], {}
        for label, value, given in () if device.is_deleted else self.groups.values():
            defaults |= given if device.labels.get(label) == value else {}
        return defaults

    def settings(self, name):
        own = {path: values[-1][1] for path, values in self.devices[name].own.items() if values}
        return {path: value for path, value in (self.defaults(name) | own).items() if value is not None}
