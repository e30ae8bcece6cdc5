"""The classes that the stored values of one function may name.

Invariant: stored bytes cause no import. They can only name a class that the program has declared or cached.
"""

from __future__ import annotations

import builtins
import sys
from typing import Any
from weakref import WeakValueDictionary

from holdfast.patterns._values.classes import label_of
from holdfast.patterns._values.return_types import ReturnType

_cached_here: WeakValueDictionary[str, type] = WeakValueDictionary()


class KnownClasses:
    """Those of the return type, their subclasses, the types of their fields, and what this process cached."""

    def __init__(self, returned: ReturnType) -> None:
        self._by_label: dict[str, type] = {}
        self._declared: set[type] = set()
        self._names: set[str] = set()  # of classes that only type checkers import
        self._declare(returned)

    def add(self, kind: type) -> str:
        """Notes a class that the function has returned. Returns its label."""
        label = label_of(kind)
        self._by_label[label] = _cached_here[label] = kind
        return label

    def find(self, label: str) -> type:
        """Raises KeyError if the class is not loaded, is not expected, or has changed."""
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
