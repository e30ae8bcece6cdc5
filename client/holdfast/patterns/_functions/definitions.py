"""Describes one use of `@cached`: its function, and the options that give its keys and values a meaning."""

from __future__ import annotations

import annotationlib
import functools
import inspect
from collections.abc import Callable
from types import CodeType, FrameType, FunctionType, MethodType
from typing import Any, Final

from holdfast.patterns._functions import imports
from holdfast.patterns._functions.sources import Sources, sources_of
from holdfast.patterns._values.classes import module_name
from holdfast.patterns._values.standard_types import SCALARS

_DEPTH_MAX: Final = 20  # of closures within closures; a function may also refer to itself


class Definition:
    """A function with its `key` and `serializer`. `site` is the frame that applies the decorator.

    Attributes:
        name: The function's module and qualified name.
        file: The file of the function below all other decorators, and `line` its line.
        owner: The qualified name of the class that defines it, if it takes `self` or `cls`.
    """

    def __init__(
        self, function: Any, key: Callable[..., Any] | None, serializer: Any, site: FrameType
    ) -> None:
        self._parts = function, key, serializer
        self.has_key = key is not None
        self._module = str(getattr(function, "__module__", None))
        qualified_name = getattr(function, "__qualname__", "<>")
        self.name = f"{module_name(self._module)}.{qualified_name}"

        self.signature = _signature(function)
        is_method = next(iter(self.signature.parameters), "") in {"self", "cls"}
        owner = qualified_name.rpartition(".")[0]
        self.owner: str = owner if is_method and not owner.endswith(">") else ""

        inner = inspect.unwrap(function)
        self._code: CodeType | None = inner.__code__ if inspect.isfunction(inner) else None
        self.file = self._code.co_filename if self._code else ""
        self.line = self._code.co_firstlineno if self._code else 0
        self._namespace = inner.__globals__ if self._code else imports.namespace_of(self._module)
        self._spec = self._namespace.get("__spec__")  # a reload makes a new one

        has_closure = bool(self._code and self._code.co_freevars)
        is_assembled = inner is not function or has_closure or key is not None or serializer is not None
        self._site = (site.f_globals, site.f_code) if is_assembled else None

    @property
    def label(self) -> str:
        """What tells this definition from others that have the same sources, in every process."""
        _, key, serializer = self._parts
        return f"{self.name}:{self.line} {_label(key)} {_label(getattr(serializer, 'loads', None))}"

    def sources(self) -> list[Sources]:
        """Returns the sources of the function, and of the module that adds to it. Raises NoSourceError."""
        found = []
        path = self._namespace.get("__file__") or (self.file if self._code else "built-in")
        if not imports.is_platform(str(self._namespace.get("__name__")), path):
            found.append(sources_of(self._namespace, self._code))
        if self._site is not None and self._site[0] is not self._namespace:
            namespace, code = self._site
            if not imports.is_library(str(namespace.get("__name__")), str(namespace.get("__file__"))):
                found.append(sources_of(namespace, code))
        return found

    def is_defined_by(self, kind: type) -> bool:
        return kind.__qualname__ == self.owner and kind.__module__ == self._module

    def is_beside(self, other: Definition) -> bool:
        """Returns whether both functions come from one run of one module."""
        return self._namespace is other._namespace and self._spec is other._spec

    def replaces(self, other: Definition) -> bool:
        """Returns whether this comes from a later run of the other's file, such as a reload."""
        is_same_place = (self.name, self.file) == (other.name, other.file)
        return is_same_place and not (self.is_beside(other) or self.file.startswith("<"))

    def is_same(self, other: Definition) -> bool:
        """Returns whether the two are certain to give the same results for the same keys."""
        if self.owner and self._parts[0] is not other._parts[0]:
            return False  # their classes have one name, but may have different attributes
        return self._are_same(self._parts, other._parts, _DEPTH_MAX)

    def _are_same(self, one: Any, other: Any, depth: int) -> bool:
        if one is other:
            return True
        if type(one) is not type(other) or not depth:
            return False
        if type(one) in SCALARS or type(one) is bytes:
            return repr(one) == repr(other)
        if type(one) is CodeType:
            return bool(one == other)
        mine, theirs = self._contents(one), self._contents(other)
        if mine is None or theirs is None or len(mine) != len(theirs):
            return False
        return all(self._are_same(*pair, depth - 1) for pair in zip(mine, theirs, strict=True))

    def _contents(self, value: Any) -> tuple[Any, ...] | None:
        """Returns all that decides how a value behaves, or None if only the same object behaves the same."""
        if type(value) is FunctionType:
            are_in_key = value.__code__ is self._code and not self.has_key
            defaults = () if are_in_key else (value.__defaults__, *(value.__kwdefaults__ or {}).items())
            return value.__code__, value.__globals__, *map(_captured, value.__closure__ or ()), *defaults
        if type(value) is MethodType:
            return value.__func__, value.__self__
        if type(value) is functools.partial:
            return value.func, value.args, *value.keywords.items()
        return tuple(value) if issubclass(type(value), tuple) else None


def _signature(function: Any) -> inspect.Signature:
    """Returns a signature without evaluating annotations, whose names may be undefined."""
    return inspect.signature(function, annotation_format=annotationlib.Format.FORWARDREF)
    return inspect.signature(function)


def _captured(cell: Any) -> Any:
    try:
        return cell.cell_contents
    except ValueError:  # its variable has no value yet
        return cell


def _label(function: Any) -> str:
    """Names a function. The lines of Python's own and of Holdfast's differ between their versions."""
    name = getattr(function, "__qualname__", type(function).__qualname__)
    code = function.__code__ if inspect.isfunction(function) else None
    if code is None or imports.is_platform(str(function.__module__), code.co_filename):
        return str(name)
    return f"{name}:{code.co_firstlineno}"
