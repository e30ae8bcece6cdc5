"""Describes the SDK as plain data: the names that a program can import, call and read.

It holds the names of the API reference (docs/reference/api.md), and the types that they expose. A parameter's
default is shown as `...`: its existence is promised, its value is not.
"""

from __future__ import annotations

import ast
import builtins
import enum
import inspect
import sys
import textwrap
from collections.abc import Iterable
from importlib import import_module
from types import ModuleType
from typing import Any, TypeVar
from unittest import mock

WHOLE_MODULES = (
    "holdfast",
    "holdfast.patterns",
    "holdfast.devices",
    "holdfast.changes",
    "holdfast.groups",
    "holdfast.rollouts",
    "holdfast.django",
    "holdfast.admin",
)
"""Every name in their `__all__` is documented."""
PARTLY_DOCUMENTED = {"holdfast.testing": ("FakeBlockingClient", "FakeClient")}
HOMES = ("holdfast.errors", "holdfast.types", "holdfast.client", "holdfast.blocking", "holdfast.watch")
"""They define the names of `holdfast`, which programs may also import from there. The rest is internal."""
IN_SIGNATURES = {"holdfast.shardmap": "Shard", "holdfast.units": "Units"}
"""The types of `HoldfastError.shard` and `Mark.units`. Programs only read their fields."""
INTERNAL_MODULES = ("holdfast.keys", "holdfast.token", "holdfast.v1")
INTERNAL_MEMBERS = {
    "Watch": (
        "drop_foreign", "events_in", "fail", "feed", "given", "given_point", "is_full", "keys", "over",
        "parts", "shown", "shows_events", "units",
    ),
    "ChangePage": ("message",),
    "FakeClient": ("backend",),
}  # fmt: skip
"""Only other modules of the SDK use these."""
MADE_BY_THE_SDK = (
    "AdminClient", "ChangePage", "ChangeQueues", "Client", "Devices", "DeviceWatch", "FleetWatch", "Groups",
    "Lease", "Rollouts", "Watch",
)  # fmt: skip
"""Programs get these and their blocking forms from calls, so their constructors are internal."""
# Special methods for `with`, `for` and `in`, and their async versions.
PROTOCOLS = (
    "__aenter__", "__aexit__", "__aiter__", "__anext__", "__await__", "__bool__", "__contains__", "__enter__",
    "__exit__", "__getitem__", "__iter__", "__len__", "__next__",
)  # fmt: skip
PLAIN = (bool, int, float, str, bytes, tuple, frozenset, dict)

Described = dict[str, Any]


def describe() -> Described:
    """Module -> name -> description."""
    documented = {name: import_module(name).__all__ for name in WHOLE_MODULES} | PARTLY_DOCUMENTED
    found = {module_name: _described_names(module_name, names) for module_name, names in documented.items()}
    _forget_private_bases(found)
    for module_name, name in IN_SIGNATURES.items():
        kind = getattr(import_module(module_name), name)
        found[module_name] = {name: {"attributes": sorted(inspect.get_annotations(kind))}}
    for module_name in HOMES:
        exported = found["holdfast"].keys() & import_module(module_name).__all__
        found[module_name] = {"exports": sorted(exported)}
    return {**found, "OPTIONS": _django_options(), "metrics": _metrics()}


def _described_names(module_name: str, names: Iterable[str]) -> Described:
    module = import_module(module_name)
    return {name: _described(getattr(module, name)) for name in sorted(names) if hasattr(module, name)}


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
    if kind.__name__.removeprefix("Blocking") not in MADE_BY_THE_SDK:
        found["call"] = signature(kind)
    ours = [base for base in kind.__mro__ if _is_ours(base)]
    names = {name for base in ours for name in vars(base) if not name.startswith("_")}
    internal = set(INTERNAL_MEMBERS.get(kind.__name__, ()))
    names -= internal
    methods = {name for name in names if inspect.isroutine(getattr(kind, name))}
    found["methods"] = {name: signature(getattr(kind, name)) for name in sorted(methods)}
    attributes = names - methods | {name for base in ours for name in _assigned(base)}
    attributes |= {name for base in ours for name in inspect.get_annotations(base) if name[0] != "_"}
    found["attributes"] = sorted(attributes - internal - set(found.get("fields", ())))
    found["protocols"] = [name for name in PROTOCOLS if any(name in vars(base) for base in ours)]
    return {name: value for name, value in found.items() if value or name == "call"}


_UNINTERESTING = {"object", "Generic", "Protocol", "ReprEnum"}


def _assigned(kind: type) -> set[str]:
    """Public attributes that a class's methods set on `self`."""
    try:
        source = textwrap.dedent(inspect.getsource(kind))
    except OSError, TypeError:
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
