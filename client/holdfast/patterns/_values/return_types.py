"""Resolves a function's return annotation. Anything that cannot be resolved counts as Any."""

from __future__ import annotations

import collections.abc
import datetime as dt
import decimal
import functools
import inspect
import re
import sys
import types
import typing
import uuid
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import Annotated, Any, Final, ForwardRef, Literal, NotRequired, Required, get_args, get_origin

from holdfast.patterns._values.classes import annotations_of, declared_fields

# Linters move these imports under TYPE_CHECKING.
_STANDARD_NAMES: Final[dict[str, Any]] = {
    **{name: vars(typing)[name] for name in ("Any", "Annotated", "Literal", "Optional", "Union")},
    **{name: vars(collections.abc)[name] for name in collections.abc.__all__},
    **{name: vars(dt)[name] for name in ("date", "datetime", "time", "timedelta")},
    "Decimal": decimal.Decimal,
    "UUID": uuid.UUID,
}
_NO_NAMES: Final[dict[str, Any]] = {}
_UNIONS: Final = (typing.Union, types.UnionType)
_JSON_TYPES: Final = (types.NoneType, bool, int, float, str, list, dict, object, Any, Annotated, *_UNIONS)


class ReturnType:
    """A resolved annotation, and everything that it refers to at any depth.

    With `is_batch`, the given annotation describes a mapping, and its value type is used.

    Attributes:
        annotation: The resolved annotation, or Any if it cannot be resolved.
        classes: All classes that it refers to, except the JSON types.
        names: The identifiers in annotations that cannot be resolved.
        is_json: Whether `json.loads` already produces values of this type.
    """

    def __init__(self, annotation: Any, namespace: dict[str, Any], *, is_batch: bool = False) -> None:
        self.classes: set[type] = set()
        self.names: set[str] = set()
        self.is_json = True
        self._seen: dict[int, Any] = {}
        self._typed_dicts: dict[Any, dict[str, Any]] = {}
        self.annotation = _awaited(self._resolved(annotation, namespace))
        if is_batch:
            self.annotation = _value_type(self.annotation)
        self._visit(self.annotation)

    def lacks_key(self, value: Any) -> bool:
        """Returns whether a dict in the value lacks a key that its `TypedDict` requires."""
        return bool(self._typed_dicts) and self._lacks_key(self.annotation, value)

    def _lacks_key(self, annotation: Any, value: Any) -> bool:
        origin, inner = get_origin(annotation), get_args(annotation)
        if origin in (Annotated, Required, NotRequired):
            return self._lacks_key(inner[0], value)
        if origin in _UNIONS:
            return all(self._lacks_key(each, value) for each in inner if each is not types.NoneType)
        if isinstance(value, list | tuple) and (len(inner) == 1 or inner[1:] == (...,)):
            return any(self._lacks_key(inner[0], item) for item in value)
        if not isinstance(value, dict):
            return False
        if _is_mapping(annotation):
            return any(self._lacks_key(inner[1], item) for item in value.values())
        kind = origin or annotation
        return any(
            self._lacks_key(field, value[name]) if name in value else _is_required(kind, name, field)
            for name, field in self._typed_dicts.get(kind, {}).items()
        )

    def _resolved(self, annotation: Any, namespace: dict[str, Any]) -> Any:
        holder = types.SimpleNamespace(__annotations__={"it": annotation})
        try:
            # With local names of its own, typing does not reuse what `List["X"]` meant in another module.
            return typing.get_type_hints(holder, _STANDARD_NAMES | namespace, {}, include_extras=True)["it"]
        except Exception:  # noqa: BLE001 - an annotation is any expression
            self.names.update(re.findall(r"\w+", str(annotation)))
            return Any

    def _visit(self, annotation: Any) -> None:
        if id(annotation) in self._seen:
            return
        self._seen[id(annotation)] = annotation
        origin, inner = get_origin(annotation), get_args(annotation)
        if origin is Annotated:
            inner = inner[:1]
        elif origin is Literal:
            inner = tuple(map(type, inner))
        elif origin is not None:
            self.is_json &= not _is_mapping(annotation) or inner[0] in (str, Any)
            inner = (origin, *inner)
        elif isinstance(annotation, type):
            inner = self._visit_class(annotation)
        elif not isinstance(annotation, str | ForwardRef):  # a NewType, a TypeVar or a `type` statement
            meant = (getattr(annotation, name, None) for name in ("__supertype__", "__bound__", "__value__"))
            inner = tuple(self._resolved(each, _globals_of(annotation)) for each in meant if each is not None)
        for each in inner:
            self._visit(each)

    def _visit_class(self, kind: type) -> tuple[Any, ...]:
        """Records that the return type refers to this class, and returns the types of its fields."""
        if kind in _JSON_TYPES or kind.__module__ == "collections.abc":
            self.is_json &= not issubclass(kind, collections.abc.Set)
            return ()
        fields = [
            (name, self._resolved(each, _globals_of(owner))) for owner, name, each in declared_fields(kind)
        ]
        if hasattr(kind, "__required_keys__"):  # a TypedDict is a dict
            self._typed_dicts[kind] = dict(fields)
        else:
            self.is_json = False
            self.classes.add(kind)
        arguments = getattr(kind, "__pydantic_generic_metadata__", {}).get("args", ())
        return *(each for _, each in fields), *arguments


def _is_required(kind: Any, name: str, field: Any) -> bool:
    """With postponed annotations, `__required_keys__` also has the keys that are `NotRequired`."""
    return name in kind.__required_keys__ and field is not Any and get_origin(field) is not NotRequired


def annotation_of(function: Callable[..., Any] | None) -> tuple[Any, dict[str, Any]]:
    """Returns the return annotation of any callable, and the namespace in which to resolve it."""
    target: Any = function
    while isinstance(target := inspect.unwrap(target), functools.partial):
        target = target.func
    if isinstance(target, type):
        return target, _NO_NAMES
    if callable(target) and not inspect.isroutine(target):
        target = inspect.unwrap(type(target).__call__)
    target = getattr(target, "__func__", target)
    if inspect.isfunction(target) and "return" in (annotations := annotations_of(target)):
        return annotations["return"], target.__globals__
    return Any, _NO_NAMES


def _globals_of(owner: Any) -> dict[str, Any]:
    module = sys.modules.get(getattr(owner, "__module__", ""))
    return {**getattr(module, "__dict__", {}), getattr(owner, "__name__", ""): owner}


def _awaited(annotation: Any) -> Any:
    origin = get_origin(annotation)
    is_awaitable = origin is Coroutine or (isinstance(origin, type) and issubclass(origin, Awaitable))
    return get_args(annotation)[-1] if is_awaitable and get_args(annotation) else annotation


def _is_mapping(annotation: Any) -> bool:
    origin = get_origin(annotation)
    return isinstance(origin, type) and issubclass(origin, Mapping) and len(get_args(annotation)) == 2


def _value_type(mapping: Any) -> Any:
    if get_origin(mapping) in (Annotated, *_UNIONS):
        return _value_type(get_args(mapping)[0])
    return get_args(mapping)[1] if _is_mapping(mapping) else Any
