"""Inspects the fields of classes, and computes a label that changes when the fields do."""

from __future__ import annotations

import annotationlib
import contextlib
import functools
import hashlib
import inspect
import re
import sys
from collections.abc import Iterable
from enum import Enum
from pathlib import Path
from typing import Any, Final

GIVEN_FIELDS: Final = ("__pydantic_fields_set__", "__fields_set__")
"""The attributes in which pydantic 2 and 1 record the fields that were set explicitly."""
_IMMUTABLE_TYPE: Final = 1 << 8  # Py_TPFLAGS_IMMUTABLETYPE


def native_base(kind: type) -> type:
    """Returns the nearest base class that is written in C, whose state is not stored in attributes."""
    return next(
        base
        for base in kind.__mro__
        if base.__flags__ & _IMMUTABLE_TYPE or inspect.isbuiltin(vars(base).get("__new__"))
    )


@functools.lru_cache(maxsize=1024)
def slots_of(kind: type) -> tuple[str, ...]:
    """Returns the slot names of a class and its bases."""
    return tuple(name for name, _ in inspect.getmembers_static(kind, inspect.ismemberdescriptor))


def has_equality(kind: Any) -> bool:
    """Returns whether a class defines equality, rather than comparing by identity."""
    return kind.__eq__ is not object.__eq__


def attributes(value: Any) -> dict[str, Any]:
    """Returns the contents of an object's `__dict__` and slots, by name."""
    fields = dict(getattr(value, "__dict__", {}))
    for name in slots_of(value.__class__):
        with contextlib.suppress(AttributeError):
            fields[name] = object.__getattribute__(value, name)
    fields.pop("__orig_class__", None)  # `Page[int](...)` leaves it, for type checkers
    if "_attrs_cached_hash" in fields:  # it holds only in this process
        fields["_attrs_cached_hash"] = None
    return fields


def declared_fields(kind: type) -> list[tuple[type, str, Any]]:
    """Returns the declaring class, name and annotation of each field of a class and its bases."""
    return [
        (base, name, annotation)
        for base in reversed(kind.__mro__)
        if base.__module__.partition(".")[0] != "pydantic"
        for name, annotation in annotations_of(base).items()
        if "ClassVar" not in str(annotation)
    ]


def annotations_of(owner: Any) -> dict[str, Any]:
    """Returns the annotations of a class or function, without failing on undefined names."""
    return annotationlib.get_annotations(owner, format=annotationlib.Format.FORWARDREF)
    return inspect.get_annotations(owner)


def module_name(name: str, namespace: dict[str, Any] | None = None) -> str:
    """Returns a module's name, with a script's import name in place of `__main__`."""
    if name not in {"__main__", "__mp_main__"}:
        return name
    known = vars(sys.modules[name]) if namespace is None else namespace
    return str(known["__spec__"].name if known.get("__spec__") else Path(known.get("__file__", name)).stem)


def digest(texts: Iterable[str]) -> str:
    """Hashes texts, ignoring their order and any memory addresses, so that all processes agree."""
    text = re.sub(r" at 0x\w+", "", "\n".join(sorted(texts)))
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()[:12]


@functools.lru_cache(maxsize=1024)
def label_of(kind: type) -> str:
    """Returns `module:name:digest`. The digest changes with the fields, so that older values are not read."""
    if issubclass(kind, Enum):
        fields = [f"{name}={member.value!r}" for name, member in kind.__members__.items()]
    else:
        fields = [f"{name}:{annotation}" for _, name, annotation in declared_fields(kind)]
    if issubclass(kind, tuple):
        fields.append(str(getattr(kind, "_fields", "")))
    if not fields and inspect.isfunction(constructor := inspect.getattr_static(kind, "__init__")):
        fields += constructor.__code__.co_names  # among them, the attributes that it sets
    return f"{kind.__module__.replace('__mp_main__', '__main__')}:{kind.__qualname__}:{digest(fields)}"
