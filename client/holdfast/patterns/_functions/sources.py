"""Computes a digest of a module's source and of the application's modules that it imports, at any depth.

Invariant: the digest depends only on the names and texts of those modules. It does not depend on where they
lie, on their line endings, on the version of Python, or on which of them have been imported so far.
"""

from __future__ import annotations

import functools
import hashlib
import operator
import pkgutil
import sys
from dataclasses import dataclass, field
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec
from pathlib import Path
from types import CodeType
from typing import Any, Final

from holdfast.patterns._functions import imports, running
from holdfast.patterns._values.classes import module_name

_NATIVE: Final = tuple(EXTENSION_SUFFIXES)
_IS_REPLACED: Final = operator.attrgetter("is_replaced")


class NoSourceError(Exception):
    """The source of the code that runs is not available. The message says why."""


@dataclass(eq=False, slots=True)
class _Module:
    """A module's file as it was first read.

    Attributes:
        spec: The spec of the import that ran this text, or None if there has been none. A reload makes a new
            one.
        line: The module's name and the hash of its text.
        imported: The names of the application's modules that it imports.
        loaded: Its entry in `sys.modules` at the last check, and `namespace` its globals.
    """

    name: str
    spec: ModuleSpec | None
    line: str
    imported: frozenset[str]
    is_replaced: bool = False
    loaded: object = None
    namespace: dict[str, Any] = field(default_factory=dict)

    def check(self) -> None:
        """Sets `is_replaced` if the module has been imported or reloaded from another text than was read."""
        loaded, namespace = sys.modules.get(self.name), imports.namespace_of(self.name)
        spec = namespace.get("__spec__")
        if spec is not self.spec and spec is not None:
            try:
                self.is_replaced |= _line(self.name, _read(spec.origin, spec.loader)) != self.line
            except NoSourceError:
                self.is_replaced = True
        self.spec, self.loaded, self.namespace = spec, loaded, namespace


class Sources:
    """The digest of some modules."""

    def __init__(self, modules: list[_Module], application: _Application) -> None:
        lines = sorted({module.line for module in modules})
        self.digest = hashlib.sha256("\n".join(lines).encode()).hexdigest()
        self._modules, self._application = modules, application

    def are_current(self) -> bool:
        """Returns False if a module has been imported or reloaded from another text than the digest has."""
        self._application.check()
        return not any(map(_IS_REPLACED, self._modules))


def sources_of(namespace: dict[str, Any], code: CodeType | None) -> Sources:
    """Returns the sources of the module that has these globals and this code. Raises NoSourceError."""
    name = module_name(str(namespace.get("__name__")), namespace)
    is_installed = imports.is_library(name, str(namespace.get("__file__")))
    top = name.partition(".")[0] if is_installed else ""
    application = _application(top, tuple(sys.path))
    return application.sources_of(name, namespace, code)


class _Application:
    """The modules that are not libraries, or are in the installed package `top`. Each is read only once."""

    def __init__(self, top: str) -> None:
        self._top = top
        self._specs: dict[str, ModuleSpec | None] = {}
        self._modules: dict[str, _Module] = {}

    def sources_of(self, name: str, namespace: dict[str, Any], code: CodeType | None) -> Sources:
        self.check()
        first = self._first(name, namespace, code)
        return Sources([first, *self._imported_by(first)], self)

    def check(self) -> None:
        """Forgets the modules that now run another text. It follows every load, so it must be quick."""
        loaded = sys.modules.get
        for module in list(self._modules.values()):
            if loaded(module.name) is module.loaded and module.namespace.get("__spec__") is module.spec:
                continue
            module.check()
            if module.is_replaced:
                self._modules.pop(module.name, None)
                self._specs = {}

    def _first(self, name: str, namespace: dict[str, Any], code: CodeType | None) -> _Module:
        """Reads a module by its globals, because a script cannot be found by its name."""
        path, spec = namespace.get("__file__"), namespace.get("__spec__")
        if not isinstance(path, str):
            return self._scanned(name, "", _command(namespace, code), None)
        if code is not None and Path(code.co_filename).name != Path(path).name:
            raise NoSourceError("it has no source file")
        is_script = spec is None or namespace is not imports.namespace_of(name)
        known = None if is_script else self._modules.get(name)
        if known is not None:
            return known
        source = _read(path, namespace.get("__loader__"))
        _check(name, path, source, namespace, code)
        module = self._scanned(name, path, source, spec, namespace.get("__package__"))
        if not is_script:
            self._modules[name] = module
        return module

    def _imported_by(self, first: _Module) -> list[_Module]:
        modules: list[_Module] = []
        seen: set[str] = set()
        names = set(first.imported)
        while names:
            seen |= names
            found = [self._modules.get(name) or self._module(name) for name in names]
            modules += found
            names = set().union(*(module.imported for module in found)) - seen
        return modules

    def _module(self, name: str) -> _Module:
        spec = self._spec(name)
        if spec is None or spec.origin is None:
            raise NoSourceError(f"the file of {name} is gone")
        source, namespace = _read(spec.origin, spec.loader), imports.namespace_of(name)
        if namespace:
            _check(name, spec.origin, source, namespace, None)
        package = name if spec.submodule_search_locations is not None else None
        module = self._scanned(name, spec.origin, source, namespace.get("__spec__"), package)
        return self._modules.setdefault(name, module)

    def _scanned(
        self, name: str, path: str, source: bytes, spec: ModuleSpec | None, package: str | None = None
    ) -> _Module:
        text = "" if path.endswith(_NATIVE) else source.decode(errors="replace")
        parent = name.rpartition(".")[0]
        names = {parent, *imports.imported_names(text, package or parent)}
        for everything in [each for each in names if each.endswith(".*")]:
            names.update(self._submodules(everything.removesuffix(".*")))
        imported = frozenset(filter(None, map(self._nearest, names)))
        return _Module(name, spec, _line(name, source), imported)

    def _submodules(self, package: str) -> list[str]:
        """Returns what `from package import *` may import through `__all__`."""
        spec = self._spec(package)
        folders = list(spec.submodule_search_locations or ()) if spec else []
        return [f"{package}.{each.name}" for each in pkgutil.iter_modules(folders)]

    def _nearest(self, name: str) -> str:
        """Returns the longest start of a dotted name that is a file of the application, or an empty text."""
        while name:
            spec = self._spec(name)
            if spec is not None and spec.origin is not None:
                break
            name = name.rpartition(".")[0]
        return name

    def _spec(self, name: str) -> ModuleSpec | None:
        specs = self._specs
        if name not in specs:
            specs[name] = self._find(name)
        return specs[name]

    def _find(self, name: str) -> ModuleSpec | None:
        package, _, last = name.rpartition(".")
        if not last.isidentifier() or name == "__main__":
            return None
        folders = None
        if package:
            parent = self._spec(package)
            if parent is None or parent.submodule_search_locations is None:
                return None
            folders = list(parent.submodule_search_locations)
        spec = imports.find(name, folders)
        if spec is None or spec.origin is None:  # a namespace package may have files of both kinds
            return spec
        is_own = name.partition(".")[0] == self._top
        return spec if is_own or not imports.is_library(name, spec.origin) else None


@functools.lru_cache(maxsize=64)
def _application(top: str, _search_path: tuple[str, ...]) -> _Application:
    return _Application(top)


def _line(name: str, source: bytes) -> str:
    return f"{name} {hashlib.sha256(source).hexdigest()}"


def _read(path: str | None, loader: Any) -> bytes:
    """Reads a module's file, which may be in a zip file, and unifies its line endings."""
    if path is None or path.endswith(".pyc"):
        raise NoSourceError(f"{path} has no source file")
    try:
        source: bytes = loader.get_data(path) if hasattr(loader, "get_data") else Path(path).read_bytes()
    except Exception:  # noqa: BLE001 - a zip file that was replaced raises all kinds
        raise NoSourceError(f"{path} cannot be read") from None
    return source.replace(b"\r\n", b"\n")


def _check(name: str, path: str, source: bytes, namespace: dict[str, Any], code: CodeType | None) -> None:
    """Raises NoSourceError if the file of an imported module is no longer what it runs."""
    is_in_doubt = running.may_be_replaced(path) and not path.endswith(_NATIVE)
    if is_in_doubt and not running.is_source_of(source, namespace, code):
        raise NoSourceError(f"the file of {name} has changed since it was imported")


def _command(namespace: dict[str, Any], code: CodeType | None) -> bytes:
    """Returns the program of `python -c`, if `code` is a part of it."""
    if code is not None and namespace is imports.namespace_of("__main__") and "-c" in sys.orig_argv[:-1]:
        source = sys.orig_argv[sys.orig_argv.index("-c") + 1].encode(errors="replace")
        if running.is_source_of(source, {}, code):
            return source
    raise NoSourceError("it has no source file")
