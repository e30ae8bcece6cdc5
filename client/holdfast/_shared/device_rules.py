"""The rules that a namespace sets for its devices. See docs/internals/devices.md#rules."""

from __future__ import annotations

from typing import Final, NamedTuple

from holdfast.v1 import types_pb2

RULES_LEVEL: Final = 8
"""The feature level from which namespaces have rules, and tombstones keep versions."""
DELETED_MS: Final = 48 * 3600_000
"""How long the version of a deleted document is kept, which is the same as at AWS."""


class DeviceRules(NamedTuple):
    """The fields match holdfast.v1.DeviceRules. Until `is_adopted`, a write must read the keys too."""

    schema: str = ""
    keeps_versions: bool = False
    is_adopted: bool = False

    def message(self) -> types_pb2.DeviceRules | None:
        return types_pb2.DeviceRules(**self._asdict()) if any(self) else None

    @classmethod
    def of(cls, message: types_pb2.DeviceRules) -> DeviceRules:
        return cls(message.schema, message.keeps_versions, message.is_adopted)


NO_RULES: Final = DeviceRules()
