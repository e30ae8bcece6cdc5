"""The proto files of a node's public services, with their comments, and which of them declares each symbol.

Python's stubs lack the comments, so `make proto` writes the files of holdfast.v1 to `STORED`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from typing import Final

from google.protobuf import text_format
from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    EnumDescriptorProto,
    FileDescriptorProto,
    FileDescriptorSet,
)
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2

STORED: Final = Path(__file__).with_name("descriptors.binpb")


class Descriptors:
    """A set of proto files that includes all their imports.

    Attributes:
        services: The full names of their services, sorted.
    """

    def __init__(self, files: Iterable[FileDescriptorProto]) -> None:
        self._files = {file.name: file for file in files}
        self._file_names: dict[str, str] = {}  # by symbol
        self.services: list[str] = []
        for file in self._files.values():
            self._file_names |= dict.fromkeys(_symbols_of(file), file.name)
            self.services += [f"{file.package}.{service.name}" for service in file.service]
        self.services.sort()

    def __contains__(self, file_name: str) -> bool:
        return file_name in self._files

    def file_of(self, symbol: str) -> str | None:
        """Returns the name of the file that declares a symbol, or None if none does."""
        return self._file_names.get(symbol)

    def with_imports(self, file_name: str) -> list[bytes]:
        """Returns an encoded file, followed by all that it imports, directly or not."""
        names = [file_name]
        for name in names:  # the list grows meanwhile
            names += [imported for imported in self._files[name].dependency if imported not in names]
        return [self._files[name].SerializeToString() for name in names]


@cache
def public_descriptors() -> Descriptors:
    """Returns the files of holdfast.v1, of gRPC's health service and of both versions of reflection."""
    ours = FileDescriptorSet.FromString(STORED.read_bytes()).file
    health = FileDescriptorProto.FromString(health_pb2.DESCRIPTOR.serialized_pb)
    old_reflection = FileDescriptorProto.FromString(reflection_pb2.DESCRIPTOR.serialized_pb)
    return Descriptors([*ours, health, old_reflection, _current_version(old_reflection)])


def _current_version(old: FileDescriptorProto) -> FileDescriptorProto:
    """Derives grpc.reflection.v1, which the library lacks, from v1alpha."""
    current = text_format.Parse(str(old).replace("v1alpha", "v1"), FileDescriptorProto())
    current.name = "grpc/reflection/v1/reflection.proto"
    current.options.ClearField("deprecated")
    return current


def _symbols_of(file: FileDescriptorProto) -> Iterator[str]:
    for service in file.service:
        yield f"{file.package}.{service.name}"
        for method in service.method:
            yield f"{file.package}.{service.name}.{method.name}"
    yield from _symbols_in(file.package, file.message_type, file.enum_type)


def _symbols_in(
    scope: str, messages: Iterable[DescriptorProto], enums: Iterable[EnumDescriptorProto]
) -> Iterator[str]:
    for enum in enums:
        yield f"{scope}.{enum.name}"
        for value in enum.value:
            yield f"{scope}.{value.name}"  # protobuf's rule: a value is a sibling of its enum
            yield f"{scope}.{enum.name}.{value.name}"  # grpcurl's spelling
    for message in messages:
        name = f"{scope}.{message.name}"
        yield name
        for field in message.field:
            yield f"{name}.{field.name}"
        for oneof in message.oneof_decl:
            yield f"{name}.{oneof.name}"
        yield from _symbols_in(name, message.nested_type, message.enum_type)
