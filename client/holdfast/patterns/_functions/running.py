"""Checks that a source file is the one that a module runs, because a deployment may have replaced it."""

from __future__ import annotations

import ast
import contextlib
import functools
import inspect
import os
import stat
import struct
import sys
import time
import warnings
from collections import Counter
from collections.abc import Iterable, Iterator
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any, Final

_SLACK_S: Final = 0.02  # the kernel rounds a process's start down, and Python imports nothing this early


def _process_start() -> float:
    """Returns the Unix time at which the process began. Without `/proc`, it is only a later estimate."""
    try:
        ticks = int(Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[19])
        age_s = time.clock_gettime(time.CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK") - _SLACK_S
    except OSError, AttributeError, ValueError, IndexError:
        age_s = 0
    return time.time() - max(age_s, time.process_time())


_STARTED: Final = _process_start()


def may_be_replaced(path: str) -> bool:
    """Returns whether a file, or a link on the way to it, has changed since the process began.

    Folders do not count, because a container's file system changes them when Python adds `__pycache__`.
    """
    while path != (folder := os.path.dirname(path)):  # noqa: PTH120 - pathlib takes several times as long
        with contextlib.suppress(OSError):  # it is inside a zip file
            for status in (os.lstat(path), os.stat(path)):  # noqa: PTH116 - a link, and its target
                if status.st_ctime > _STARTED and not stat.S_ISDIR(status.st_mode):
                    return True
        path = folder
    return False


def is_source_of(source: bytes, namespace: dict[str, Any], code: CodeType | None = None) -> bool:
    """Returns whether a source has the functions and constants of a module's globals, and also `code`."""
    try:
        compiled, constants = _compiled(source)
    except SyntaxError, ValueError:
        return False
    if (code is not None and code not in compiled) or _has_older_bytecode(namespace.get("__spec__")):
        return False
    file = namespace.get("__file__")
    for function in _functions(list(namespace.values())):
        if function.__code__.co_filename == file and function.__code__ not in compiled:
            return False
    return all(repr(namespace.get(name, value)) == repr(value) for name, value in constants)


@functools.lru_cache(maxsize=1)  # a script is checked for each of its cached functions
def _compiled(source: bytes) -> tuple[set[CodeType], list[tuple[str, Any]]]:
    with warnings.catch_warnings(action="ignore"):  # the import has shown them
        code = compile(source, "", "exec", dont_inherit=True)
        return set(_nested(code)), list(_constants(ast.parse(source)))


def _has_older_bytecode(spec: ModuleSpec | None) -> bool:
    """Returns whether the module's `.pyc` is for another file, which an import of this one would have mended.

    It also reveals changes outside functions and constants, until another process imports the new file.
    """
    if spec is None or spec.cached is None or spec.origin is None or sys.dont_write_bytecode:
        return False
    if not os.access(Path(spec.cached).parent, os.W_OK):
        return False
    try:
        is_hashed, modified, size = struct.unpack_from("<III", Path(spec.cached).read_bytes(), 4)
        status = Path(spec.origin).stat()
    except OSError, struct.error:
        return False
    return not is_hashed and (modified, size) != (int(status.st_mtime), status.st_size)


def _nested(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _nested(constant)


def _functions(values: Iterable[Any], *, is_in_class: bool = False) -> Iterator[FunctionType]:
    """Yields functions, methods and what they wrap. It runs no code of the values, which may be proxies."""
    for value in values:
        if type(value) is FunctionType:
            yield value
        if type(value) in (staticmethod, classmethod):
            yield from _functions([value.__func__])
        elif issubclass(type(value), type):
            yield from () if is_in_class else _functions(list(vars(value).values()), is_in_class=True)
        elif callable(value) and (wrapped := inspect.getattr_static(value, "__wrapped__", None)):
            yield from _functions([wrapped])


def _constants(tree: ast.Module) -> Iterator[tuple[str, Any]]:
    """Yields the globals that are assigned only once, to a number, a text or a boolean.

    Others may differ from the source for good reasons: a list grows, and `import *` overrides settings.
    """
    assignments: Counter[str] = Counter()
    for node in ast.walk(tree):
        match node:
            case ast.alias(name="*"):
                return
            case ast.Name(id=name, ctx=ast.Store()):
                assignments[name] += 1
            case ast.alias():
                assignments[node.asname or node.name] += 1
    for statement in tree.body:
        match statement:
            case (
                ast.Assign(targets=[ast.Name(id=name)], value=ast.Constant(value=value))
                | ast.AnnAssign(target=ast.Name(id=name), value=ast.Constant(value=value))
            ) if assignments[name] == 1 and value is not None:
                yield name, value
