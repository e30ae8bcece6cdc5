"""The rules that a namespace sets for its devices. See docs/internals/devices.md#rules."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1 import types_pb2

DELETED_MS: Final = 48 * 3600_000
"""How long the version of a deleted document is kept, which is the same as at AWS."""


class OwningTable(NamedTuple):
    """The fields match holdfast.v1.OwningTable."""

    name: str
    job: str
    job_id: str
    has_labels: bool
    prefix: str

    def refusal(self, what: str, namespace: str) -> HoldfastError:
        """Returns the error for a write of something that this table owns."""
        return error(
            Reason.INVALID,
            f"the namespace follows the table {self.name}, which owns {what}: change the rows instead. To"
            f" stop following it, run `holdfast follow delete {namespace}/{self.job}`",
            field="namespace",
        )


class DeviceRules(NamedTuple):
    """The fields match holdfast.v1.DeviceRules. Until `is_adopted`, a write must read the keys too."""

    schema: str = ""
    keeps_versions: bool = False
    is_adopted: bool = False
    table: OwningTable | None = None

    def message(self) -> types_pb2.DeviceRules | None:
        table = self.table and types_pb2.OwningTable(**self.table._asdict())
        fields: dict[str, Any] = self._asdict() | {"table": table}
        return types_pb2.DeviceRules(**fields) if any(self) else None

    @classmethod
    def of(cls, message: types_pb2.DeviceRules) -> DeviceRules:
        given = message.table
        table = OwningTable(*(getattr(given, name) for name in OwningTable._fields)) if given.job else None
        return cls(message.schema, message.keeps_versions, message.is_adopted, table)


NO_RULES: Final = DeviceRules()
