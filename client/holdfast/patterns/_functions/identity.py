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
import secrets
from typing import Any, Final

from holdfast._shared.protocol.argument_types import invalid
from holdfast.patterns._functions.definitions import Definition
from holdfast.patterns._functions.sources import NoSourceError, Sources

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

    def mark_of(self, key: bytes) -> str:
        """Returns the mark for a key, which may also be a key of a function with a longer prefix."""
        self._was_called = True
        if self._mark or not key.startswith(self._longer_prefixes):
            return self._mark
        return f"/{len(self._prefix)}"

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
        text = " ".join([self._definition.label, *(sources.digest for sources in self._sources)])
        self._mark = hashlib.sha256(text.encode()).hexdigest()[:MARK_DIGITS]

    def _keep_private(self, reason: str, remedy: str) -> None:
        if not self.is_private:
            self._mark = secrets.token_hex(MARK_DIGITS // 2)
            self.is_private = True
            name = self._definition.name
            _warn_once(f"{name} shares no cached values with other processes, because {reason}: {remedy}")

    def _may_meet(self, other: Identity) -> bool:
        return None in (self._namespace, other._namespace) or self._namespace == other._namespace

    def _tell_from(self, rivals: list[Identity]) -> bool:
        """Marks this function and those with its prefix. Returns False if only a random mark will do."""
        named = [rival for rival in rivals if rival._is_named and self._is_named]
        for each in (*named, self) if named or not self._is_named else ():
            each._mark_by_source()
        if named:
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
    new = Identity(definition, prefix, None if callable(client) else client.namespace, is_named)
    registry = _registry_of(client)
    known = registry.setdefault(prefix, [])
    known[:] = [each for each in known if not definition.replaces(each._definition)]
    rivals = list(filter(new._may_meet, known))
    for rival in rivals:
        if rival._is_named == is_named and definition.is_same(rival._definition):
            return rival
    if new._tell_from(rivals):
        known.append(new)
    for other_prefix, others in list(registry.items()):
        if other_prefix != prefix and (prefix.startswith(other_prefix) or other_prefix.startswith(prefix)):
            for other in filter(new._may_meet, others):
                shorter, longer = (new, other) if len(prefix) < len(other_prefix) else (other, new)
                shorter._avoid(longer)
    if len(registry) > _PREFIXES_MAX:
        registry.pop(next(iter(registry)), None)
    return new


def _registry_of(client: Any) -> _Registry:
    """Returns the functions that may use the same cluster. A fake client is a cluster of its own."""
    if any(kind.__module__ == "holdfast.testing" for kind in type(client).__mro__):
        own: _Registry = vars(client).setdefault("_cached_functions", {})
        return own
    return _registry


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
        remedy = f'pass prefix="{name}#{lines.index(definition.line) + 1}/", which it has had so far'
        raise invalid(
            "prefix", f"is needed, because the function in line {lines[0]} is also {name}: {remedy}"
        )
    return given or f"{name}/"


@functools.lru_cache(maxsize=1024)
def _warn_once(message: str) -> None:
    log.warning("%s", message)
