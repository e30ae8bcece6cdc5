"""Finds the fields that a loader may leave to their default None, which must empty no column.

Only pydantic's models record which fields they were given. For other classes, a field is in doubt while it
has been None in every loaded value.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import inspect
import json
import operator
from collections.abc import Iterator
from typing import Any

from holdfast._shared.row_json import UNLOADED
from holdfast.patterns._values.rows import FieldPath


class Unloaded:
    """What one cache has seen of its loader. Any thread may use it."""

    def __init__(self) -> None:
        self._empty: set[FieldPath] = set()
        self._filled: set[FieldPath] = set()

    def note_loaded(self, value: Any) -> None:
        for path, item in _optional(value):
            (self._empty if item is None else self._filled).add(path)

    def note_written(self, value: Any, data: bytes) -> None:
        """Takes over the doubts of the process that wrote it. Raises ValueError if they would be lost."""
        if UNLOADED in data:
            self._empty.update(paths := unwritten([path for path, _ in _optional(value)], data))
            if len(paths) < data.count(UNLOADED):
                raise ValueError("this loader reads a field that the writer's may have left out")

    def doubts(self, value: Any) -> list[FieldPath]:
        return [
            path
            for path, item in _optional(value)
            if item is None and path in self._empty and path not in self._filled
        ]


def unwritten(paths: list[FieldPath], data: bytes) -> list[FieldPath]:
    """Those to which the stored value of a key gives no content that somebody wrote, not even null."""
    try:
        root = json.loads(data.replace(UNLOADED, b"NaN"), parse_constant=lambda _: ...)
    except (ValueError, RecursionError):  # it was loaded, or is absent
        return paths
    return [path for path in paths if _at(root, path) is ...]


def _at(root: Any, path: FieldPath) -> Any:
    with contextlib.suppress(KeyError, TypeError):
        return functools.reduce(operator.getitem, path, root)
    return ...


def _optional(value: Any, path: FieldPath = ()) -> Iterator[tuple[FieldPath, Any]]:
    """The fields whose default is None, also in nested objects."""
    for name, written, is_optional in _fields(value.__class__):
        item = getattr(value, name, None)
        if is_optional:
            yield (*path, written), item
        yield from _optional(item, (*path, written))


@functools.lru_cache(maxsize=1024)
def _fields(kind: Any) -> list[tuple[str, str, bool]]:
    """For each: its name, its name in JSON, and whether its default is None."""
    if names := getattr(kind, "__struct_fields__", ()):
        given = inspect.signature(kind).parameters
        pairs = zip(names, kind.__struct_encode_fields__, strict=True)
        return [(name, written, given[name].default is None) for name, written in pairs]
    fields = (
        dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else getattr(kind, "__attrs_attrs__", ())
    )
    return [(field.name, field.name, field.default is None) for field in fields]
