"""Describes the SDK as plain data: the names that a program can import, call and read.

It works with any installed version, so that releases can be recorded and compared with today's code.
Only names without a leading underscore count. A parameter's default is shown as `...`: its existence is
promised, its value is not.
"""

from __future__ import annotations

import ast
import builtins
import enum
import inspect
import sys
import textwrap
from importlib import import_module
from types import ModuleType
from typing import Any, TypeVar
from unittest import mock

PUBLIC_MODULES = (
    "holdfast.testing",
    "holdfast.errors",
    "holdfast.types",
    "holdfast.keys",
    "holdfast.units",
    "holdfast.shardmap",
    "holdfast.token",
    "holdfast.client",
    "holdfast.blocking",
    "holdfast.watch",
    "holdfast.patterns",
    "holdfast.devices",
    "holdfast.changes",
    "holdfast.rollouts",
    "holdfast.django",
    "holdfast.admin",
)
# Special methods for `with`, `for` and `in`, and their async versions.
PROTOCOLS = (
    "__aenter__", "__aexit__", "__aiter__", "__anext__", "__await__", "__bool__", "__contains__", "__enter__",
    "__exit__", "__getitem__", "__iter__", "__len__", "__next__",
)  # fmt: skip
STAR_IMPORTS = "import * from"
PLAIN = (bool, int, float, str, bytes, tuple, frozenset, dict)

Described = dict[str, Any]


def describe(*, own_names_only: bool = False) -> Described:
    """Module -> name -> description.

    own_names_only: leave out names that a public module only imports. A record lists a module's own names,
    while today's code may import the same name from another module.
    """
    package = import_module("holdfast")
    found: Described = {"holdfast": {name: _described(getattr(package, name)) for name in package.__all__}}
    for name in PUBLIC_MODULES:
        module = import_module(name)
        names = own_names(module) if own_names_only else _all_names(module)
        found[name] = {n: _described(getattr(module, n)) for n in sorted(names)}
    if own_names_only:
        _forget_private_bases(found)
    public = {name for names in found.values() for name in names}
    return {
        **found,
        STAR_IMPORTS: {name: sorted(_star_import(name) & public) for name in PUBLIC_MODULES},
        "Django's OPTIONS": _django_options(),
        "metrics of caches": _metrics(),
    }


def _star_import(module_name: str) -> set[str]:
    """The names that `from MODULE import *` gives. Without `__all__`, the module's imports are among them."""
    module = import_module(module_name)
    return set(getattr(module, "__all__", vars(module)))


def _django_options() -> list[str]:
    from holdfast.django._options import Options

    return [name.upper() for name in Options._fields if name != "location"]


def _metrics() -> Described:
    """What `export_metrics` adds to a program's registry."""
    from holdfast.patterns import export_metrics

    found: Described = {}

    class Registry:
        def register(self, metric: Any) -> None:
            found[metric._name] = {"type": metric._type, "labels": list(metric._labelnames)}

    # In a copy of the module's state, or all later caches of this process would report to that registry.
    with mock.patch.dict(sys.modules[export_metrics.__module__]._exported):
        export_metrics(Registry())
    return found


def _forget_private_bases(found: Described) -> None:
    """A base class that no program can name is not promised."""
    known = {*vars(builtins), *vars(enum), *(name for names in found.values() for name in names)}
    for names in found.values():
        for described in names.values():
            if "bases" in described:
                described["bases"] = [base for base in described["bases"] if base in known]
                if not described["bases"]:
                    del described["bases"]


def _all_names(module: ModuleType) -> set[str]:
    """Public names that can be imported from a module, without names of other libraries."""
    return {
        name
        for name, thing in vars(module).items()
        if not name.startswith("_")
        and not inspect.ismodule(thing)
        and (not (inspect.isclass(thing) or inspect.isroutine(thing)) or _is_ours(thing))
    }


def _is_ours(thing: Any) -> bool:
    return str(thing.__module__).partition(".")[0] == "holdfast"


def own_names(module: ModuleType) -> set[str]:
    """Public names that a module defines or exports, without type variables."""
    names: set[str] = set(getattr(module, "__all__", ()))
    for node in ast.parse(inspect.getsource(module)).body:
        match node:
            case ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef():
                names.add(node.name)
            case ast.Assign():
                names.update(target.id for target in node.targets if isinstance(target, ast.Name))
            case ast.AnnAssign(target=ast.Name() as target):
                names.add(target.id)
    return {n for n in names if not n.startswith("_") and not _is_type_variable(getattr(module, n))}


def _is_type_variable(thing: object) -> bool:
    return isinstance(thing, TypeVar) or type(thing).__name__ == "ParamSpec"


def _described(thing: Any) -> Described:
    if inspect.isclass(thing):
        return _class(thing)
    if inspect.isroutine(thing):
        return {"call": signature(thing)}
    kind = next((plain.__name__ for plain in PLAIN if type(thing) is plain), "object")
    return {"constant": kind}


def signature(function: Any) -> str:
    """The parameters as in a stub file, without annotations: `(key, value, *, ttl=...)`."""
    try:
        known = inspect.signature(function)
    except ValueError:  # a plain exception
        return "(*args)"
    parameters = [
        parameter.replace(
            annotation=parameter.empty,
            default=parameter.empty if parameter.default is parameter.empty else _Ellipsis(),
        )
        for parameter in known.parameters.values()
        if parameter.name != "self"
    ]
    return str(inspect.Signature(parameters))


class _Ellipsis:
    def __repr__(self) -> str:
        return "..."


def _class(kind: type) -> Described:
    found: Described = {"bases": sorted({base.__name__ for base in kind.__mro__[1:]} - _UNINTERESTING)}
    if issubclass(kind, enum.Enum):
        return {**found, "members": {name: member.value for name, member in kind.__members__.items()}}
    if hasattr(kind, "_fields"):
        found["fields"] = list(kind._fields)
    found["call"] = signature(kind)
    ours = [base for base in kind.__mro__ if _is_ours(base)]
    names = {name for base in ours for name in vars(base) if not name.startswith("_")}
    methods = {name for name in names if inspect.isroutine(getattr(kind, name))}
    found["methods"] = {name: signature(getattr(kind, name)) for name in sorted(methods)}
    attributes = names - methods | {name for base in ours for name in _assigned(base)}
    attributes |= {name for base in ours for name in inspect.get_annotations(base) if name[0] != "_"}
    found["attributes"] = sorted(attributes - set(found.get("fields", ())))
    found["protocols"] = [name for name in PROTOCOLS if any(name in vars(base) for base in ours)]
    return {name: value for name, value in found.items() if value or name == "call"}


_UNINTERESTING = {"object", "Generic", "Protocol", "ReprEnum"}


def _assigned(kind: type) -> set[str]:
    """Public attributes that a class's methods set on `self`."""
    try:
        source = textwrap.dedent(inspect.getsource(kind))
    except (OSError, TypeError):
        return set()
    return {
        node.attr
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Attribute)
        and isinstance(node.ctx, ast.Store)
        and isinstance(node.value, ast.Name)
        and node.value.id == "self"
        and not node.attr.startswith("_")
    }
