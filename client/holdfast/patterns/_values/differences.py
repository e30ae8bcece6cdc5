"""Finds what a serializer of the caller has changed in a value."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from holdfast.patterns._values.classes import GIVEN_FIELDS, attributes, has_equality, native_base


class Difference(NamedTuple):
    """What has changed.

    Attributes:
        text: where and how, without contents, which may be secret.
        is_loss: an object has kept its class, but is no longer equal.
    """

    text: str
    is_loss: bool = False


def difference(value: Any, copy: Any) -> Difference | None:
    """The first one. None also if the values cannot be compared, as arrays cannot."""
    if type(copy).__module__ != "builtins" and not isinstance(value, type(copy)):
        return None  # `loads` was written to make this other class
    try:
        return next(_differences(value, copy, "value"), None)
    except Exception:  # noqa: BLE001 - `==` may raise anything
        return None


def _differences(value: Any, copy: Any, path: str) -> Iterator[Difference]:
    kind = type(value)
    if kind is not type(copy):
        yield Difference(f"{path} of type {kind.__qualname__} comes back as {type(copy).__qualname__}")
    elif isinstance(value, dict):
        yield from _of_items(value, copy, path, "[{!r}]")
    elif isinstance(value, list | tuple):
        yield from _of_items(dict(enumerate(value)), dict(enumerate(copy)), path, "[{}]")
    elif native_base(kind) is object:
        yield from _of_objects(value, copy, path)
    elif has_equality(kind) and value != copy and value == value:  # noqa: PLR0124 - NaN
        yield Difference(f"{path} comes back with other contents")
    elif str(getattr(value, "tzinfo", None)) != str(getattr(copy, "tzinfo", None)):
        yield Difference(f"{path} comes back with another time zone")


def _of_items(value: dict[Any, Any], copy: dict[Any, Any], path: str, step: str) -> Iterator[Difference]:
    keys = {key: key for key in copy}
    for key, item in value.items():
        if key not in copy or type(key) is not type(keys[key]):
            yield Difference(f"{path}{step.format(key)} does not come back under this name")
        else:
            yield from _differences(item, copy[key], path + step.format(key))
    if len(copy) > len(value):
        yield Difference(f"{path} comes back with more items")


def _of_objects(value: Any, copy: Any, path: str) -> Iterator[Difference]:
    """Without `__eq__`, an attribute that differs may be one that does not matter."""
    if value is not copy and value != copy:
        fields = {name: field for name, field in attributes(value).items() if name not in GIVEN_FIELDS}
        others = {name: field for name, field in attributes(copy).items() if name in fields}
        for found in _of_items(fields, others, path, ".{}"):
            yield found._replace(is_loss=has_equality(type(value)))
