"""Counts a shard's devices exactly, by the value of each label and named path."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from holdfast._shared.documents.patches import Path
from holdfast._shared.documents.search import BUCKETS_MAX, VALUE_BYTES_MAX

from holdfast_node.devices.index.terms import Field

FIELDS_MAX: Final = 64
_VALUE_OVERHEAD_BYTES: Final = 100


class _Counts:
    """The devices that have one field.

    Attributes:
        long: How many have a value that is too long to count.
        values: How many have each other value. It is None for good once the values were too many.
    """

    __slots__ = ("devices", "long", "size_bytes", "values")

    def __init__(self) -> None:
        self.devices = self.long = self.size_bytes = 0
        self.values: dict[str, int] | None = {}

    def change(self, text: str, by: int) -> None:
        self.devices += by
        if len(text) > VALUE_BYTES_MAX:
            self.long += by
            return
        values = self.values
        if values is None:
            return
        if text in values:
            values[text] += by
            if not values[text]:
                del values[text]
                self.size_bytes -= len(text) + _VALUE_OVERHEAD_BYTES
        elif len(values) < BUCKETS_MAX:
            values[text] = by
            self.size_bytes += len(text) + _VALUE_OVERHEAD_BYTES
        else:
            self.values = None
            self.size_bytes = 0


class Counters:
    """The counts of one shard.

    Attributes:
        devices: The number of documents.
        irregular: The number of those whose fields are not counted.
    """

    def __init__(self, paths: Sequence[Path]) -> None:
        self.devices = self.irregular = 0
        self._fields = {path: _Counts() for path in paths}

    @property
    def size_bytes(self) -> int:
        return sum([each.size_bytes for each in self._fields.values()])

    def change(self, fields: Iterable[Field] | None, by: int) -> None:
        """Adds a document's `Reader.fields` with 1, or removes them with -1."""
        self.devices += by
        if fields is None:
            self.irregular += by
            return
        known = self._fields
        for path, text, _ in fields:
            if path in known or len(known) < FIELDS_MAX:
                (known.get(path) or known.setdefault(path, _Counts())).change(text, by)

    def is_in_all(self, path: Path) -> bool:
        """Returns whether every regular document is known to have this label."""
        return (self._fields.get(path) or _Counts()).devices == self.devices - self.irregular

    def long_values(self, path: Path) -> int:
        """Returns how many regular documents have a value that `values` leaves out for its length."""
        return (self._fields.get(path) or _Counts()).long

    def values(self, path: Path) -> Mapping[str, int] | None:
        """Returns the number of regular documents for the JSON of each short value, if that is known."""
        field = self._fields.get(path)
        if field is None and path[0] == "labels" and len(path) == 2 and len(self._fields) < FIELDS_MAX:
            field = _Counts()
        if field is None or field.values is None:
            return None
        missing = self.devices - self.irregular - field.devices
        if missing:
            return field.values | {"null": missing}
        return field.values
