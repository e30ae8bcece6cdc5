"""Converts plain values to protobuf messages and back, by the names of their fields.

A value is a named tuple or a dataclass. The annotation of a field decides how it is converted:

    a number, text or bytes     as it is
    an IntEnum                  its number; reading raises ValueError for an unknown one
    a value                     a message
    tuple[X, ...]               a repeated field
    frozenset[X]                a repeated field, sorted
    tuple[X, Y]                 a message with these two fields
    Mapping[K, V]               a map
    X | None                    a field with presence

Invariants: equal values give equal bytes, unless they contain a map. No field is lost silently: one that the
message lacks raises KeyError, unless the caller gives it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import IntEnum
from functools import cache
from operator import attrgetter
from typing import Any, Final, NamedTuple, get_args, get_origin, get_type_hints

from google.protobuf.message import Message
from holdfast._shared.device_rules import DeviceRules
from holdfast._shared.documents.groups import GroupRule, Groups
from holdfast._shared.protocol.shard_messages import units_message, units_of
from holdfast.units import Units

from holdfast_node.cache.group_rules import Update
from holdfast_node.cache.policy import Mirror
from holdfast_node.namespace_limits import LimitChanges, Limits, limits_message, present_limits, read_limits
from holdfast_node.placement.cluster import Labels, labels_of


class _Converter(NamedTuple):
    """A pair of functions that convert a value to its protobuf form and back.

    `write` returns what a message's constructor accepts, with None for an absent field and a dict for a
    message.
    """

    write: Callable[[Any], Any]
    read: Callable[..., Any]


_OWN_CONVERTERS: Final[dict[Any, _Converter]] = {
    Labels: _Converter(
        lambda labels: [{"name": name, "value": value} for name, value in labels],
        lambda messages: labels_of({each.name: each.value for each in messages}),
    ),
    Limits: _Converter(limits_message, read_limits),
    LimitChanges | None: _Converter(dict, lambda message: present_limits(message) or None),
    Mirror: _Converter(Mirror.message, Mirror.of),  # absent without a role, unlike `Mirror | None`
    DeviceRules: _Converter(DeviceRules.message, DeviceRules.of),
    Groups: _Converter(Groups.message, Groups.of),
    tuple[GroupRule, ...]: _Converter(
        lambda rules: [rule.message() for rule in rules], lambda messages: tuple(map(GroupRule.of, messages))
    ),
    Update: _Converter(Update.message, Update.of),
    tuple[str, ...] | None: _Converter(lambda paths: {"paths": paths}, lambda message: tuple(message.paths)),
    Units | None: _Converter(units_message, units_of),
}
"""Custom converters, keyed by the whole annotation of a field."""


def write[M: Message](form: type[M], value: Any, **given: Any) -> M:
    """Converts a value to a message of the type `form`.

    Keyword arguments add or replace fields of the message, and None omits a field.
    """
    kind: Any = type(value)
    fields = _of_value(kind, form.DESCRIPTOR, tuple(given)).write(value)
    return form(**fields, **{name: each for name, each in given.items() if each is not None})


def read[V](kind: Callable[..., V], message: Message, **given: Any) -> V:
    """Converts a message to a value of the type `kind`, or raises ValueError.

    Keyword arguments supply fields that should not be read from the message.
    """
    value: V = _of_value(kind, message.DESCRIPTOR, tuple(given)).read(message, **given)
    return value


@cache
def _of_value(kind: Any, descriptor: Any, given: tuple[str, ...] = ()) -> _Converter:
    """Compiles the protobuf converter for a value type, the way `dataclasses` compiles its methods.

    A report holds a thousand messages, and looping over the fields of each would take 50% longer.
    """
    scope, written, arguments = {"kind": kind}, [], []
    for name, hint in get_type_hints(kind).items():
        if name in given:
            arguments.append(f"given[{name!r}]")
            continue
        to_field, to_value = f"value.{name}", f"message.{name}"
        if converter := _of_field(hint, descriptor.fields_by_name[name]):
            scope[f"write_{name}"], scope[f"read_{name}"] = converter
            to_field, to_value = f"write_{name}({to_field})", f"read_{name}({to_value})"
        if type(None) in get_args(hint):
            to_field = f"None if value.{name} is None else {to_field}"
            to_value = f"{to_value} if message.HasField({name!r}) else None"
        written.append(f"{name!r}: {to_field}")
        arguments.append(to_value)
    source = f"lambda value: {{{', '.join(written)}}}, lambda message, **given: kind({', '.join(arguments)})"
    return _Converter(*eval(source, scope))  # noqa: S307 - it has only the names of our own fields


def _of_field(hint: Any, field: Any) -> _Converter | None:
    """Returns the converter for a field, or None if the field needs no conversion."""
    origin, parts = get_origin(hint), get_args(hint)
    if hint in _OWN_CONVERTERS:
        return _OWN_CONVERTERS[hint]
    if origin is Mapping:
        return _Converter(dict, dict)
    if origin in (tuple, frozenset):
        collect: Any = sorted if origin is frozenset else tuple
        if (each := _of_item(parts[0], field)) is None:
            return _Converter(collect, origin)
        return _Converter(  # most are empty, and those are quicker to skip
            lambda values: collect(map(each.write, values)) if values else None,
            lambda repeated: origin(map(each.read, repeated) if repeated else ()),
        )
    return _of_item(parts[0] if parts else hint, field)


def _of_item(hint: Any, field: Any) -> _Converter | None:
    if get_origin(hint) is tuple:
        names = [each.name for each in field.message_type.fields]
        return _Converter(lambda pair: dict(zip(names, pair, strict=True)), attrgetter(*names))
    if field.message_type is not None:
        return _of_value(hint, field.message_type)
    return _Converter(int, hint) if issubclass(hint, IntEnum) else None
