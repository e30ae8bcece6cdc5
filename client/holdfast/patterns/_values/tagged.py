"""JSON that names its types: `(1, 2)` is `{"$": "tuple", "v": [1, 2]}`.

It holds what a return type cannot describe: values without one, time zones, subclasses, private attributes.
Libraries that read by type lose those, and those that name types import whatever the bytes say.

The tag of an object is the digest of its layout: its class and the names of its attributes. A second line
lists the layouts. An object is rebuilt from its attributes, so its validators do not run again.
"""

from __future__ import annotations

import builtins
import dataclasses
import functools
import inspect
import json
import sys
from collections import OrderedDict
from collections.abc import Callable, Iterable
from enum import Enum
from typing import Any, Final
from weakref import WeakValueDictionary

import msgspec

from holdfast.patterns._values.classes import (
    GIVEN_FIELDS,
    attributes,
    digest,
    has_equality,
    label_of,
    native_base,
    slots_of,
)
from holdfast.patterns._values.return_types import ReturnType
from holdfast.patterns._values.standard_types import BUILDERS, SCALARS, STANDARD, Unsupported

_INT_BITS_MAX: Final = 14_000  # Python refuses to write more than 4300 digits
_LAYOUTS_MAX: Final = 1024  # per reader
_MUTABLE: Final = (list, dict, set, OrderedDict)
_IMMUTABLE: Final = (tuple, frozenset, str, bytes, int, float)
_cached_here: WeakValueDictionary[str, type] = WeakValueDictionary()


def is_url(kind: type) -> bool:
    """Returns whether a class is a pydantic URL, which keeps its state natively but is rebuilt from text."""
    return kind.__module__.startswith("pydantic") and hasattr(kind, "unicode_string")


def is_record(kind: type) -> bool:
    """Returns whether a class is a dataclass, or a pydantic, attrs or msgspec class."""
    marks = (*GIVEN_FIELDS, "__attrs_attrs__", "__struct_fields__")
    return dataclasses.is_dataclass(kind) or any(hasattr(kind, mark) for mark in marks)


def _has_only_attributes(kind: Any, base: Any) -> bool:
    """Returns whether copying the attributes reproduces an object, which is untrue if identity matters."""
    is_value = is_record(kind) or has_equality(kind)
    is_special = kind.__reduce__ is not base.__reduce__ or hasattr(kind, "__del__")
    return base in (object, *_MUTABLE, *_IMMUTABLE) and is_value and not is_special


class KnownClasses:
    """The classes that a function's stored values may name, so that stored bytes never cause an import.

    They are the classes of the return type, their subclasses, the types of their fields, and any class that
    this process has cached.
    """

    def __init__(self, returned: ReturnType) -> None:
        self._by_label: dict[str, type] = {}
        self._declared: set[type] = set()
        self._names: set[str] = set()  # of classes that only type checkers import
        self._declare(returned)

    def add(self, kind: type) -> str:
        """Registers a class found in the cached function's result, and returns the class's label."""
        label = label_of(kind)
        self._by_label[label] = _cached_here[label] = kind
        return label

    def find(self, label: str) -> type:
        """Returns the class for a label. Raises KeyError if it is not loaded, unexpected or changed."""
        if label not in self._by_label and (cached := _cached_here.get(label)):
            return cached
        if label not in self._by_label:
            module, name = label.rpartition(":")[0].split(":", 1)
            kind: Any = sys.modules[module]
            for part in name.split("."):
                kind = vars(kind)[part]  # getattr could import
            if isinstance(kind, type) and self._is_expected(kind):
                self._declare(ReturnType(kind, {}))
        return self._by_label[label]

    def _is_expected(self, kind: type) -> bool:
        return any(base in self._declared or base.__name__ in self._names for base in kind.__mro__[:-1])

    def _declare(self, returned: ReturnType) -> None:
        self._declared |= returned.classes
        self._names |= returned.names - vars(builtins).keys()
        self._by_label |= {label_of(kind): kind for kind in returned.classes}


class Tree:
    """A value converted to lists, dicts and scalars, with tags that name all other types.

    The constructor raises Unsupported or RecursionError if the value cannot be converted.
    """

    def __init__(self, value: Any) -> None:
        self.layouts: dict[str, tuple[type, tuple[str, ...]]] = {}  # outer objects first
        self.root = self._node(value)

    def describes(self, value: Any) -> bool:
        """Returns whether `value` has the same types and contents as the value that this tree represents.

        Unlike `==`, it distinguishes 1 from True.
        """
        return repr(Tree(value).root) == repr(self.root)

    def _node(self, value: Any) -> Any:
        kind = type(value)
        if kind in SCALARS and (kind is not int or value.bit_length() <= _INT_BITS_MAX):
            return value
        if kind is list:
            return self._nodes(enumerate(value), "[{}]")
        if kind is dict:
            items = self._nodes(value.items(), "[...]")
            if "$" not in value and all(type(key) is str for key in value):
                return dict(zip(value, items, strict=True))
            return {"$": "dict", "v": list(zip(map(self._node, value), items, strict=True))}
        if kind in STANDARD:
            parts = self._node(STANDARD[kind][0](value))
            return {"$": kind.__name__, "v": sorted(parts, key=repr) if kind in (set, frozenset) else parts}
        content, fields = _parts(value)
        layout: tuple[type, tuple[str, ...]] = kind, tuple(fields)
        self.layouts[tag := _tag_of(*layout)] = layout
        return {"$": tag, "v": [self._node(content), *self._nodes(fields.items(), ".{}")]}

    def _nodes(self, items: Iterable[tuple[Any, Any]], step: str) -> list[Any]:
        nodes = []
        for name, item in items:
            try:
                nodes.append(self._node(item))
            except Unsupported as error:
                error.path = step.format(name) + error.path
                raise
        return nodes


class Tagged:
    """Serializes the values of one function as JSON with type tags, and rebuilds them."""

    def __init__(self, classes: KnownClasses) -> None:
        self._classes = classes
        self._builders: dict[str, Callable[[Any], Any]] = dict(BUILDERS)
        self._decoder = json.JSONDecoder(object_hook=self._built)

    def dumps(self, tree: Tree) -> bytes:
        """Serializes a value's `Tree` as tagged JSON, and registers the classes that it uses."""
        self._learn(tree.layouts.values())
        layouts = [(self._classes.add(kind), names) for kind, names in tree.layouts.values()]
        return "\n".join(json.dumps(line, separators=(",", ":")) for line in (tree.root, layouts)).encode()

    def loads(self, data: bytes) -> Any:
        """Rebuilds a value from tagged JSON. May raise any exception."""
        root, layouts = data.decode().split("\n")
        try:
            return self._decoder.decode(root)
        except KeyError:
            self._learn([(self._classes.find(label), tuple(names)) for label, names in json.loads(layouts)])
            return self._decoder.decode(root)

    def _learn(self, layouts: Iterable[tuple[type, tuple[str, ...]]]) -> None:
        if len(self._builders) > _LAYOUTS_MAX:
            self._builders = dict(BUILDERS)
        self._builders |= {_tag_of(*layout): _builder(*layout) for layout in layouts}

    def _built(self, node: dict[str, Any]) -> Any:
        return self._builders[node["$"]](node["v"]) if "$" in node else node


@functools.lru_cache(maxsize=_LAYOUTS_MAX)
def _tag_of(kind: type, names: tuple[str, ...]) -> str:
    return digest([repr((label_of(kind), names))])


def _parts(value: Any) -> tuple[Any, dict[str, Any]]:
    """Splits an object into the value of its built-in base class and a dict of its attributes."""
    kind = type(value)
    if isinstance(value, Enum):
        return value.value, {}
    if is_url(kind):
        return str(value), {}
    if isinstance(value, msgspec.Struct):
        return None, msgspec.structs.asdict(value)
    base = native_base(kind)
    if not _has_only_attributes(kind, base):
        raise Unsupported(kind)
    if base is object:
        return None, attributes(value)
    return str.__str__(value) if base is str else base(value), attributes(value)  # not its own `__str__`


def _builder(kind: Any, names: tuple[str, ...]) -> Callable[[list[Any]], Any]:
    """Returns a function that rebuilds an object of this class from the values that `_parts` extracted."""
    if issubclass(kind, Enum) or is_url(kind):
        return lambda parts: kind(parts[0])
    if issubclass(kind, msgspec.Struct):
        return lambda parts: kind(**dict(zip(names, parts[1:], strict=True)))
    base: Any = native_base(kind)
    if not _has_only_attributes(kind, base):
        raise Unsupported(kind)
    slots = [(name, inspect.getattr_static(kind, name).__set__) for name in slots_of(kind) if name in names]
    takes_content, is_filled = base in _IMMUTABLE, base in _MUTABLE

    def build(parts: list[Any]) -> Any:
        value = base.__new__(kind, parts[0]) if takes_content else base.__new__(kind)
        if is_filled:
            base.__init__(value, parts[0])
        fields = dict(zip(names, parts[1:], strict=True))
        for name, fill in slots:
            fill(value, fields.pop(name))
        if fields:
            value.__dict__.update(fields)
        return value

    return build
