"""Finds the database sessions and connections that a function can reach, without running user code.

It looks at the arguments and their attributes. From there and from the function, it follows the names that
the code mentions: of globals, attributes, methods and keys. No property or lazy object is evaluated.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextvars import ContextVar, copy_context
from types import CodeType, FunctionType, MemberDescriptorType, MethodType
from typing import Any

from holdfast.patterns._transactions import drivers
from holdfast.patterns._transactions.records import Reader

OBJECTS_MAX = 200  # looked at in one search, nearest first
ATTRIBUTES_MAX = 100  # looked at in one argument

Finder = Callable[[Any], Sequence[Reader]]
Names = frozenset[str]

_finders: dict[str, Finder] = dict(drivers.FINDERS)
_PLAIN = frozenset({str, bytes, int, float, bool, type(None), list, tuple, set})
# Their functions lead to no connection of the caller, or to one that is followed anyway.
_LIBRARIES = sys.stdlib_module_names | {"holdfast", "sqlalchemy", "django"}
_WRAPPERS = frozenset({"__wrapped__", "__call__", "__getattr__"})


def recognize(name: str, finder: Finder) -> None:
    """Registers the function that finds the transactions of a session or connection class.

    `name` identifies the class, in the form `top_level_package.ClassName`.
    """
    _finders[name] = finder
    _finder_by_class.cache_clear()


def _finder_of(candidate: object) -> Finder | None:
    kind: type = type(candidate)
    return _finder_by_class(kind)


@functools.lru_cache(maxsize=1024)
def _finder_by_class(kind: type) -> Finder | None:
    names = (f"{str(base.__module__).partition('.')[0]}.{base.__name__}" for base in kind.__mro__)
    return next((_finders[name] for name in names if name in _finders), None)


def in_arguments(arguments: Sequence[object]) -> list[Reader] | None:
    """Returns the database sessions and connections in the arguments or their attributes, as readers.

    Returns None if there are none. The list can be empty if a connection has no transaction.
    """
    readers: list[Reader] | None = None
    for argument in arguments:
        if type(argument) in _PLAIN:
            continue
        attributes = () if _finder_of(argument) else _attributes(argument).values()
        for each in (argument, *itertools.islice(attributes, ATTRIBUTES_MAX)):
            if finder := _finder_of(each):
                readers = [*(readers or ()), *finder(each)]
    return readers


def in_reach(arguments: Sequence[object]) -> Iterator[Reader]:
    """Yields a `Reader` for each session or connection that the function `arguments[0]` can reach."""
    names = _WRAPPERS.union(*map(_names_of, arguments[:1]))
    queue = deque((each, names) for each in (*arguments, *_flask_globals()) if type(each) not in _PLAIN)
    seen: dict[tuple[int, Names], object] = {}  # holds the objects, so that their ids stay theirs
    while queue and len(seen) < OBJECTS_MAX:
        candidate, names = queue.popleft()
        if type(candidate) is FunctionType:
            names = _WRAPPERS | _names_of(candidate)
        if type(candidate) in _PLAIN or (id(candidate), names) in seen:
            continue
        seen[id(candidate), names] = candidate
        if finder := _finder_of(candidate):
            yield from finder(candidate)
        else:
            queue.extend(_next_to(candidate, names))


def is_in_context(readers: Sequence[Reader]) -> bool:
    """Returns whether a context variable or Flask's `g` holds one of the readers' driver connections."""
    if not (reached := _connections(readers)):
        return False
    held = in_arguments([*copy_context().values(), *_flask_globals()])
    return not reached.isdisjoint(_connections(held or ()))


def _connections(readers: Sequence[Reader]) -> set[int]:
    return {id(each.connection) for each in readers if isinstance(each, drivers.DriverConnection)}


def _flask_globals() -> list[object]:
    """Returns the values in Flask's `g`, where its documentation suggests keeping a database connection."""
    flask = sys.modules.get("flask")
    has_context = getattr(flask, "has_app_context", None)
    return list(vars(flask.g).values()) if flask and has_context and has_context() else []


def _next_to(candidate: Any, names: Names) -> Iterator[tuple[object, Names]]:
    kind = type(candidate)
    if kind is FunctionType:
        yield from ((each, names) for each in _variables(candidate, names))
    elif kind is MethodType:
        yield from ((candidate.__func__, names), (candidate.__self__, names | _names_of(candidate)))
    elif kind is functools.partial:
        names |= _names_of(candidate)
        yield from ((each, names) for each in (candidate.func, *candidate.args, *candidate.keywords.values()))
    elif kind is ContextVar:
        yield candidate.get(None), names
    else:
        attributes = _attributes(candidate)
        yield from ((attributes[name], names) for name in names & attributes.keys())
        for base in (candidate if issubclass(kind, type) else kind).__mro__[:-1]:
            for name in names & vars(base).keys():
                yield from _through_member(candidate, vars(base)[name], names)


def _through_member(owner: object, member: Any, names: Names) -> Iterator[tuple[object, Names]]:
    if type(member) is MemberDescriptorType:  # a slot
        with contextlib.suppress(AttributeError, TypeError):
            yield member.__get__(owner), names
        return
    if type(member) is property:
        member = member.fget
    elif type(member) in (classmethod, staticmethod):
        member = member.__func__
    yield member, names
    if mentioned := _names_of(member) - names:
        yield owner, names | mentioned


def _variables(function: FunctionType, names: Names) -> Iterator[object]:
    for cell in function.__closure__ or ():
        with contextlib.suppress(ValueError):  # not assigned yet
            yield cell.cell_contents
    yield from function.__defaults__ or ()
    yield from (function.__kwdefaults__ or {}).values()
    yield from (function.__globals__[name] for name in names & function.__globals__.keys())


def _attributes(candidate: Any) -> Mapping[Any, object]:
    kind: Any = type(candidate)
    if kind is dict:
        return candidate  # type: ignore[no-any-return]
    if issubclass(kind, threading.local):
        return threading.local.__getattribute__(candidate, "__dict__")  # type: ignore[no-any-return]
    return object.__getattribute__(candidate, "__dict__") if _has_plain_dict(kind) else {}


@functools.lru_cache(maxsize=1024)
def _has_plain_dict(kind: type) -> bool:
    """Returns whether a class has an ordinary `__dict__`. A proxy's `__dict__` would evaluate its target."""
    descriptor = next((vars(base)["__dict__"] for base in kind.__mro__ if "__dict__" in vars(base)), None)
    return type(descriptor).__name__ in ("getset_descriptor", "member_descriptor")


def _names_of(function: Any) -> Names:
    """Returns the names used in the code of a function and of the functions that it wraps."""
    kind = type(function)
    if kind is MethodType:
        return _names_of(function.__func__)
    if kind is functools.partial:
        return _names_of(function.func)
    if kind is not FunctionType:
        return frozenset()
    is_library = str(function.__globals__.get("__name__")).partition(".")[0] in _LIBRARIES
    own = frozenset() if is_library else _names_in(function.__code__)
    return own | _names_of(vars(function).get("__wrapped__"))


@functools.lru_cache(maxsize=1024)
def _names_in(code: CodeType) -> Names:
    keys = (each for each in code.co_consts if isinstance(each, str) and each.isidentifier())
    inner = (_names_in(each) for each in code.co_consts if isinstance(each, CodeType))
    return frozenset(code.co_names).union(keys, *inner)
