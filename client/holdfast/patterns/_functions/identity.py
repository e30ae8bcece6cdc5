"""Gives each cached function a prefix, and a mark that keeps others with that prefix from its values.

The mark goes into the `shape` of each value and never into its key, so all functions with one prefix
invalidate each other's values. It is one of three things:

- empty, if the user has named the function by a prefix that no other function of the process has;
- a digest of the function's sources, which every process with the same sources shares;
- random, if the sources are unknown or do not tell the function from another. No other process shares it.
"""

from __future__ import annotations

import functools
import hashlib
import logging
import re
import weakref
from typing import Any, Final

from holdfast._shared import system
from holdfast._shared.protocol.argument_types import invalid
from holdfast.patterns._functions import imports
from holdfast.patterns._functions.definitions import Definition
from holdfast.patterns._functions.sources import NoSourceError, Sources, sources_of
from holdfast.patterns._values.classes import module_name

log = logging.getLogger("holdfast.patterns")

MARK_DIGITS: Final = 16
_PREFIXES_MAX: Final = 10_000  # a program may build its prefixes from data
_WORD: Final = re.compile(rb"/?[A-Za-z_][\w.#-]*[/:]")  # no key that is built from arguments begins like this

_Registry = dict[bytes, list["Identity"]]
_registry: Final[_Registry] = {}
_lines: Final[dict[tuple[str, str], tuple[Definition, list[int]]]] = {}  # of the functions with one name


class Identity:
    """The mark of one cached function.

    Attributes:
        is_private: Whether the mark is random.
    """

    def __init__(self, definition: Definition, prefix: bytes, namespace: str | None, is_named: bool) -> None:
        self.is_private = False
        self._definition, self._prefix, self._namespace = definition, prefix, namespace
        self._is_named, self._was_called, self._mark = is_named, False, ""
        self._sources: list[Sources] = []
        self._longer_prefixes: tuple[bytes, ...] = ()
        self._class_marks: weakref.WeakKeyDictionary[type, str] = weakref.WeakKeyDictionary()

    def mark_of(self, key: bytes) -> str:
        """Returns the mark for a key, which may also be a key of a function with a longer prefix."""
        self._was_called = True
        if self._mark or not key.startswith(self._longer_prefixes):
            return self._mark
        return f"/{len(self._prefix)}"

    def mark_of_class(self, kind: type) -> str:
        """Returns what a method's mark gains in a subclass, whose attributes and methods may differ."""
        if self._definition.is_defined_by(kind):
            return ""
        if kind not in self._class_marks:
            self._class_marks.setdefault(kind, self._new_class_mark(kind))
        return self._class_marks[kind]

    def _new_class_mark(self, kind: type) -> str:
        namespace = imports.namespace_of(kind.__module__)
        name = f"{module_name(kind.__module__, namespace)}.{kind.__qualname__}"
        outermost, *inner_names = kind.__qualname__.split(".")
        named = namespace.get(outermost)
        for inner_name in inner_names:
            named = getattr(named, inner_name, None)
        if named is not kind:
            return _private_mark(name, "other classes may have its name", "define it at a module's top level")
        if self._is_named:
            return _mark(name)
        try:
            sources = sources_of(namespace, None)
        except NoSourceError as error:
            return _private_mark(name, str(error), "pass a `prefix=` to its cached methods")
        self._sources.append(sources)
        return _mark(name, sources.digest)

    def is_outdated(self) -> bool:
        """Returns whether a module now runs another text than was read, and then makes the mark random."""
        if all(sources.are_current() for sources in self._sources):
            return False
        self._keep_private("one of its modules has changed", "restart the process")
        return True

    def _mark_by_source(self) -> None:
        if self._sources or self.is_private:
            return
        try:
            self._sources = self._definition.sources()
        except NoSourceError as error:
            self._keep_private(str(error), "pass a `prefix=` of its own")
            return
        self._mark = _mark(self._definition.label, *(sources.digest for sources in self._sources))

    def _keep_private(self, reason: str, remedy: str) -> None:
        if not self.is_private:
            self._mark = _private_mark(self._definition.name, reason, remedy)
            self.is_private = True

    def _may_meet(self, other: Identity) -> bool:
        return None in (self._namespace, other._namespace) or self._namespace == other._namespace

    def _tell_from(self, rivals: list[Identity]) -> bool:
        """Marks this function and those with its prefix. Returns False if only a random mark will do."""
        if not self._is_named:
            self._mark_by_source()
        elif named := [rival for rival in rivals if rival._is_named]:
            for each in (*named, self):
                each._mark_by_source()
            names = f"{named[0]._definition.name} and {self._definition.name}"
            loss = "so each release loads their values again"
            _warn_once(f"{names} have the same prefix, {loss}: give each a `prefix=` of its own")
        for rival in rivals:
            if not self._definition.is_beside(rival._definition):
                continue  # another copy of a module is like another process
            is_alike = rival.is_private and rival._definition.label == self._definition.label
            if is_alike or (self._mark and self._mark == rival._mark):
                for each in (rival, self):  # another process may define them in another order
                    each._keep_private("another function has its source", "give each a `prefix=` of its own")
                return False
        return True

    def _avoid(self, longer: Identity) -> None:
        """Keeps this function from the values of one whose prefix begins with its own."""
        if longer._prefix not in self._longer_prefixes:
            self._longer_prefixes += (longer._prefix,)
        may_have_its_keys = self._definition.has_key or not _WORD.match(longer._prefix, len(self._prefix))
        if self._was_called and may_have_its_keys and not (self._mark or longer._mark):
            longer._mark = f"/{len(longer._prefix)}"  # values without a mark are stored already


def identify(definition: Definition, client: Any, prefix: bytes, *, is_named: bool) -> Identity:
    """Registers a function, and tells it apart from the others of this process that may have its keys."""
    namespace = None if callable(client) else client.namespace
    new = Identity(definition, prefix, namespace, is_named)
    # A client whose data no other client can reach has a registry of its own.
    registry: _Registry = getattr(client, "_cached_functions", _registry)
    known = registry.setdefault(prefix, [])
    known[:] = [each for each in known if not definition.replaces(each._definition)]
    rivals = [each for each in known if new._may_meet(each)]
    for rival in rivals:
        if rival._is_named == is_named and definition.is_same(rival._definition):
            return rival
    if new._tell_from(rivals):
        known.append(new)
    _separate_overlapping(new, registry)
    if len(registry) > _PREFIXES_MAX:
        registry.pop(next(iter(registry)), None)
    return new


def _separate_overlapping(new: Identity, registry: _Registry) -> None:
    """Separates a function from those whose prefix begins with its own, or is the beginning of it."""
    for prefix, others in list(registry.items()):
        if prefix == new._prefix:
            continue
        if prefix.startswith(new._prefix):
            for other in filter(new._may_meet, others):
                new._avoid(other)
        elif new._prefix.startswith(prefix):
            for other in filter(new._may_meet, others):
                other._avoid(new)


def prefix_of(definition: Definition, given: str | bytes | None) -> str | bytes:
    """Returns a function's prefix. Raises InvalidError if none is given and another function has its name.

    Release 0.7.0 numbered such functions. The error names that prefix, so that both invalidate the same keys.
    """
    name = definition.name
    is_numbered = isinstance(given, str) and re.fullmatch(rf"{re.escape(name)}(#\d+)?/", given)
    if given is not None and not is_numbered:
        return given
    place = name, definition.file
    if place not in _lines or definition.replaces(_lines[place][0]):
        _lines[place] = definition, []
    lines = _lines[place][1]
    if definition.line not in lines:
        lines.append(definition.line)
    if given is None and definition.line != lines[0]:
        number = lines.index(definition.line) + 1
        reason = f"the function in line {lines[0]} is also {name}"
        remedy = f'pass prefix="{name}#{number}/", which it has had so far'
        raise invalid("prefix", f"is needed, because {reason}: {remedy}")
    return given or f"{name}/"


def _mark(*texts: str) -> str:
    return hashlib.sha256(" ".join(texts).encode()).hexdigest()[:MARK_DIGITS]


def _private_mark(name: str, reason: str, remedy: str) -> str:
    _warn_once(f"{name} shares no cached values with other processes, because {reason}: {remedy}")
    return system.random_bytes(MARK_DIGITS // 2).hex()


@functools.lru_cache(maxsize=1024)
def _warn_once(message: str) -> None:
    log.warning("%s", message)
