"""Plants a bug: edits the source text of product modules when they are imported, in this process only.

The product has no switch for this. An edit names a piece of a module's source that occurs exactly once, and
its replacement. An import finder compiles the edited text. Source files and .pyc caches are not changed. An
edit that does not fit is refused before anything runs, so a search never runs the correct program by mistake.

Forked children have the bug too. A process that the program starts by exec does not: start it with `python -m
tests.planted`.
"""

from __future__ import annotations

import importlib.util
import linecache
import sys
from collections.abc import Sequence
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import NamedTuple


class PlantingError(Exception):
    """The bug cannot be planted. The message names the bug, the module and the reason."""


class Edit(NamedTuple):
    """Replaces `before`, which occurs once in the source of `module`, by `after`."""

    module: str
    before: str
    after: str


class Bug(NamedTuple):
    """A known violation of a safety rule.

    Attributes:
        what: what the edits break.
        rule: the rule: D1..D30 (docs/internals/decisions.md), or a heading of
            docs/internals.
        shown_by: the events that reveal it.
        edits: in the order in which they are made.
    """

    name: str
    what: str
    rule: str
    shown_by: str
    edits: tuple[Edit, ...]

    @property
    def modules(self) -> tuple[str, ...]:
        """The edited modules, each once."""
        return tuple(dict.fromkeys(edit.module for edit in self.edits))


def source_of(bug: Bug, module: str) -> Path:
    """The source file of a module, found without importing it. Raises PlantingError."""
    try:
        spec = importlib.util.find_spec(module)
    except ModuleNotFoundError:
        spec = None
    if spec is None or spec.origin is None or not spec.has_location:
        raise PlantingError(f"bug {bug.name}: the module {module} does not exist")
    return Path(spec.origin)


def edited(bug: Bug, module: str, source: str) -> str:
    """The source of `module` with the bug's edits. Raises PlantingError if one does not fit."""
    for edit in bug.edits:
        if edit.module != module:
            continue
        count = source.count(edit.before)
        if count != 1:
            raise PlantingError(
                f"bug {bug.name}: this text must occur exactly once in {module}, but occurs"
                f" {count} times:\n{edit.before}"
            )
        source = source.replace(edit.before, edit.after)
    return source


def plant(bug: Bug) -> None:
    """Lets later imports of the bug's modules use the edited source. Raises PlantingError."""
    imported = [module for module in bug.modules if module in sys.modules]
    if imported:
        raise PlantingError(f"bug {bug.name}: {', '.join(imported)} was already imported without the bug")
    sources = {}
    for module in bug.modules:
        file = source_of(bug, module)
        text = edited(bug, module, file.read_text(encoding="utf-8"))
        try:
            compile(text, str(file), "exec")
        except SyntaxError as error:
            raise PlantingError(
                f"bug {bug.name}: {module} is not valid Python after its edits: {error}"
            ) from error
        sources[module] = text
    sys.meta_path.insert(0, _Finder(bug.name, sources))


def planted() -> str | None:
    """The name of the bug that this process has, if any."""
    return next((each.bug for each in sys.meta_path if isinstance(each, _Finder)), None)


class _Finder(MetaPathFinder):
    """Finds the edited modules like PathFinder, but with a loader for their edited text."""

    def __init__(self, bug: str, sources: dict[str, str]) -> None:
        self.bug = bug
        self._sources = sources

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name not in self._sources:
            return None
        spec = PathFinder.find_spec(name, path, target)
        assert spec is not None
        assert spec.origin is not None
        spec.loader = _Loader(name, spec.origin, self._sources[name])
        spec.cached = None
        return spec


class _Loader(SourceFileLoader):
    """Loads a module from a text, and still reports its real file."""

    def __init__(self, name: str, path: str, text: str) -> None:
        super().__init__(name, path)
        self._text = text

    def get_source(self, fullname: str) -> str:
        return self._text

    def get_code(self, fullname: str) -> CodeType:
        """Compiles the text. SourceLoader's method would look for a .pyc of the original source."""
        # For tracebacks. Without a modification time, linecache does not check the file.
        linecache.cache[self.path] = (len(self._text), None, self._text.splitlines(keepends=True), self.path)
        code = compile(self._text, self.path, "exec", dont_inherit=True)
        assert isinstance(code, CodeType)
        return code
