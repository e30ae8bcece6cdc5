"""Finds the fields that a loader may have left at their defaults, which must not overwrite columns.

A field is "in doubt" if it may hold its default and the loader returns the same for that key. The key's
cached value shows what the loader returns; without one, the loader is called. No state is kept, so earlier
reads do not affect the result.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import sys
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Final

import msgspec

from holdfast._shared.cached_values import RESERVED
from holdfast._shared.row_json import DEFAULT, FieldPath, defaults_in
from holdfast.patterns._values import rows
from holdfast.patterns._values.standard_types import SCALARS

_REQUIRED: Final = object()
_COMPUTED: Final = object()
"""Stands for a computed default, such as the current time. Any value might be such a default."""
_Defaults = dict[FieldPath, bytes | None]
"""Maps each field that may hold its default to its content, or to None if the default is constant."""


def check(value: Any, data: bytes) -> None:
    """Raises ValueError if `data` marks a field as a possible default, but `value` treats it as loaded."""
    if DEFAULT in data and not data.startswith(RESERVED) and len(_unsure(value, data)) < data.count(DEFAULT):
        raise ValueError("this loader reads a field that the writer's may have left out")


async def doubts(
    own: _Defaults, cached: tuple[Any, bytes] | None, load: Callable[[], Awaitable[Any]]
) -> list[FieldPath]:
    """Returns the fields of a written value that the loader may have left at their defaults.

    Args:
        own: The `defaults` of the value that is being written.
        cached: The key's cached value and its stored form, if there is one.
        load: Calls the loader for the key.
    """
    before = _unsure(*cached) if cached else _unsure(await load(), RESERVED)
    same = [path for path in own if path in before and before[path] == own[path]]
    # The program has changed the other fields, unless each load recomputes them, as with a random id.
    computed = [path for path in own if path in before and path not in same]
    for _ in range(2):
        if computed:
            earlier, before = before, _unsure(await load(), RESERVED)
            computed = [path for path in computed if before.get(path, earlier[path]) != earlier[path]]
    return [path for path in own if path in same or path in computed]


def defaults(value: Any) -> _Defaults:
    """Returns the fields that may hold their defaults. Nested fields come after their parents."""
    return {
        path: _content(item) if default is _COMPUTED else None
        for path, item, default, _ in _optional(value)
        if default is _COMPUTED or item is default or (item == default) is True
    }


def _unsure(value: Any, data: bytes) -> _Defaults:
    """Returns the fields of a cached value that may hold defaults only because nobody set them.

    A field is excluded if the value's loader or writer is known to have set it.
    """
    is_loaded = data.startswith(RESERVED)
    marked = set(() if is_loaded else defaults_in(data))
    paths = {
        path
        for path, _, _, is_given in _optional(value)
        if path in marked or is_given is False or (is_loaded and is_given is None)
    }
    return {path: content for path, content in defaults(value).items() if path in paths} if paths else {}


def _content(item: Any) -> bytes:
    with contextlib.suppress(Exception):  # so it never reaches a row
        return rows.write(item)
    return b""


def _optional(value: Any, path: FieldPath = ()) -> Iterator[tuple[FieldPath, Any, Any, bool | None]]:
    """Yields the path, value and default of each optional field, and whether it was set (None if unknown)."""
    if isinstance(value, dict | list | tuple):
        for place, item in value.items() if isinstance(value, dict) else enumerate(value):
            if type(item) not in SCALARS:
                yield from _optional(item, (*path, rows.name_of(place)))
    for name, written, default in _fields(value.__class__):
        item, given = getattr(value, name, None), getattr(value, "__pydantic_fields_set__", None)
        if default is not _REQUIRED:
            yield (*path, written), item, default, None if given is None else name in given
        yield from _optional(item, (*path, written))


@functools.lru_cache(maxsize=1024)
def _fields(kind: Any) -> list[tuple[str, str, Any]]:
    """Returns the name, JSON name and default of each field of a class."""
    specs: list[tuple[str, str, Any, Any]]  # the last is a factory
    if declared := getattr(kind, "__pydantic_fields__", None) or _model_fields(kind):
        absent: Any = _REQUIRED
        specs = [
            (
                name,
                it.serialization_alias or name,
                absent if it.is_required() else it.default,
                it.default_factory,
            )
            for name, it in declared.items()
        ]
    elif hasattr(kind, "__struct_fields__"):
        absent = msgspec.NODEFAULT
        padded = (*[absent] * len(kind.__struct_fields__), *kind.__struct_defaults__)
        last = padded[len(kind.__struct_defaults__) :]
        specs = [
            (name, written, it, getattr(it, "factory", None))
            for name, written, it in zip(
                kind.__struct_fields__, kind.__struct_encode_fields__, last, strict=True
            )
        ]
    elif dataclasses.is_dataclass(kind):
        absent = dataclasses.MISSING
        specs = [
            (it.name, it.name, it.default, None if it.default_factory is absent else it.default_factory)
            for it in dataclasses.fields(kind)
        ]
    elif hasattr(kind, "__attrs_attrs__"):
        absent = sys.modules["attr"].NOTHING
        specs = [
            (
                it.name,
                it.name,
                it.default,
                getattr(it.default, "factory", it.default is not absent and it.converter),
            )
            for it in kind.__attrs_attrs__
        ]
    else:
        return []
    has_hook = hasattr(kind, "__post_init__") or hasattr(kind, "__attrs_post_init__")
    return [
        (
            name,
            written,
            _REQUIRED if default is absent and not factory else _default(default, factory, has_hook),
        )
        for name, written, default, factory in specs
    ]


def _model_fields(kind: Any) -> Any:
    """Returns a pydantic model's fields. Before 2.10, only dataclasses have `__pydantic_fields__`."""
    return kind.model_fields if hasattr(kind, "__pydantic_fields_set__") else None


def _default(default: Any, factory: Any, has_hook: bool) -> Any:
    """Returns a field's default, or `_COMPUTED` if a hook or a custom factory may compute it.

    The application's factories are never called, because they may count or run queries.
    """
    if has_hook or (factory and factory not in (list, dict, set)):
        return _COMPUTED
    return factory() if factory else default
