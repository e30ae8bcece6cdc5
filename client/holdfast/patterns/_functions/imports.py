"""Finds the modules that a source file imports, without running or importing anything.

The text is searched rather than parsed, which is many times faster and the same in every Python. An import in
a comment or a string counts too, which can only cause a miss.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import os
import re
import sys
from collections.abc import Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType
from typing import Any, Final

_IMPORT: Final = re.compile(r"import\b[ \t]*(\([^)]*\)|[^\n#;]*)")
_FROM: Final = re.compile(r"\bfrom\b([\w. \t]+)$")
_BY_NAME: Final = re.compile(r"""import(?:_module|__)\(\s*["']([\w.]+)["']""")
_COMMENT_IN_LIST: Final = re.compile(r"#[^\n]*")
_FIRST_NAME: Final = re.compile(r"(?:^\(?|,)\s*([\w.]+|\*)")
_INSTALLED: Final = frozenset({"site-packages", "dist-packages"})
_STANDARD_FOLDERS: Final = (
    str(Path(os.__file__).parent) + os.sep,
    str(Path(sys.base_exec_prefix, "DLLs")) + os.sep,
)


def imported_names(source: str, package: str) -> Iterator[str]:
    """Yields the full name of everything that a source imports. `from a import b` gives `a` and `a.b`."""
    source = source.replace("\\\n", " ")
    for name in _BY_NAME.findall(source):
        yield _absolute(name, package)
    for statement in _IMPORT.finditer(source):
        line_start = source.rfind("\n", 0, statement.start()) + 1
        before = source[line_start : statement.start()]
        names = _listed_names(source, statement)
        if origin := _FROM.search(before):
            module = _absolute("".join(origin[1].split()), package)
            yield module
            yield from (f"{module}.{name}" for name in names)
        else:
            yield from names


def _listed_names(source: str, statement: re.Match[str]) -> list[str]:
    listed, end = statement[1], statement.end()
    if listed.startswith("("):
        while ")" not in _COMMENT_IN_LIST.sub("", listed) and (end := source.find(")", end) + 1):
            listed = source[statement.start(1) : end]  # the last parenthesis was in a comment
        listed = _COMMENT_IN_LIST.sub("", listed)
    return _FIRST_NAME.findall(listed)


def _absolute(name: str, package: str) -> str:
    try:
        return importlib.util.resolve_name(name, package)
    except ImportError:
        return ""


def namespace_of(name: str) -> dict[str, Any]:
    """Returns the globals of an imported module, or an empty dict. It does not wake a lazy module."""
    module = sys.modules.get(name)
    if not issubclass(type(module), ModuleType):
        return {}
    namespace: dict[str, Any] = object.__getattribute__(module, "__dict__")
    return namespace


def find(name: str, folders: Sequence[str] | None) -> ModuleSpec | None:
    """Returns the spec of a module. `folders` are those of its package, or None if it is in none."""
    spec = namespace_of(name).get("__spec__")
    if isinstance(spec, ModuleSpec) and spec.name == name:
        return spec
    try:
        if folders is None:
            return importlib.util.find_spec(name)
        # With the full name, a namespace package would need its parent to be imported.
        return PathFinder.find_spec(name.rpartition(".")[2], folders)
    except ImportError, ValueError:
        return None


def is_platform(name: str, path: str) -> bool:
    """Returns whether a module with this name and file belongs to Python itself, or to Holdfast."""
    top = name.partition(".")[0]
    if top in sys.stdlib_module_names:
        return path in {"built-in", "frozen"} or path.startswith(_STANDARD_FOLDERS)
    return top == "holdfast"


def is_library(name: str, path: str) -> bool:
    """Returns whether a module's file belongs to Python, to Holdfast or to an installed package."""
    parts = Path(path).parts
    if is_platform(name, path) or not _INSTALLED.isdisjoint(parts):
        return True
    depth = len(name.split("."))  # how many parts of the path spell the name
    if parts[-1].startswith("__init__."):
        depth += 1
    if depth >= len(parts):
        return False
    folder, top = parts[:-depth], parts[-depth]
    return top in _installed_in(folder)


@functools.lru_cache(maxsize=256)
def _installed_in(folder: tuple[str, ...]) -> frozenset[str]:
    """Returns the names of the files and folders that `pip install --target` has put into a folder."""
    names: set[str] = set()
    for record in Path(*folder).glob("*.dist-info/RECORD"):
        with contextlib.suppress(OSError):
            names.update(re.findall(r"^[^/,\n]+", record.read_text(errors="replace"), re.MULTILINE))
    return frozenset(names)
