"""Describes `holdfast.v1` as plain data, from the descriptors of the generated stubs."""

from __future__ import annotations

import pkgutil
from collections.abc import Iterator
from importlib import import_module
from typing import Any

from google.protobuf.descriptor import Descriptor, EnumDescriptor, FieldDescriptor, MethodDescriptor

PACKAGE = "holdfast.v1"
TYPES = {
    getattr(FieldDescriptor, name): name.removeprefix("TYPE_").lower()
    for name in dir(FieldDescriptor)
    if name.startswith("TYPE_")
}

Described = dict[str, Any]


def describe() -> Described:
    """Services with their methods, messages with their fields, enums with their values."""
    names = [module.name for module in pkgutil.iter_modules(import_module(PACKAGE).__path__)]
    files = [import_module(f"{PACKAGE}.{n}").DESCRIPTOR for n in sorted(names) if n.endswith("_pb2")]
    messages = [inner for file in files for m in file.message_types_by_name.values() for inner in _nested(m)]
    enums = [e for file in files for e in file.enum_types_by_name.values()]
    enums += [e for message in messages for e in message.enum_types]
    return {
        "services": {
            service.full_name: {method.name: _method(method) for method in service.methods}
            for file in files
            for service in file.services_by_name.values()
        },
        "messages": {m.full_name: {field.name: field_of(field) for field in m.fields} for m in messages},
        "enums": {e.full_name: values_of(e) for e in enums},
    }


def _nested(message: Descriptor) -> Iterator[Descriptor]:
    yield message
    for inner in message.nested_types:
        yield from _nested(inner)


def _method(method: MethodDescriptor) -> Described:
    return {
        "request": ("stream " if method.client_streaming else "") + method.input_type.full_name,
        "response": ("stream " if method.server_streaming else "") + method.output_type.full_name,
    }


def field_of(field: FieldDescriptor) -> Described:
    of = field.message_type or field.enum_type
    found: Described = {"number": field.number, "type": of.full_name if of else TYPES[field.type]}
    if field.is_repeated:
        found["cardinality"] = "repeated"
    elif field.is_required:
        found["cardinality"] = "required"
    else:
        found["cardinality"] = "optional" if field.has_presence else "singular"
    # The compiler creates a oneof for each `optional` field, named after it.
    if field.containing_oneof is not None and not field.containing_oneof.name.startswith("_"):
        found["oneof"] = field.containing_oneof.name
    return found


def values_of(kind: EnumDescriptor) -> dict[str, int]:
    return {value.name: value.number for value in kind.values}
