"""Requests about users, roles, tokens and the history of a key. Answers are JSON fields."""

from __future__ import annotations

from typing import Any

from google.protobuf.message import Message
from holdfast.v1 import access_pb2, cache_pb2
from holdfast.v1.access_pb2_grpc import AccessStub
from holdfast.v1.cache_pb2_grpc import CacheStub

from holdfast_cli.output import bytes_field
from holdfast_cli.placement.connection import PlacementConnection


class AccessClient(PlacementConnection):
    """Use as an async context manager."""

    services = (AccessStub, CacheStub)

    async def ask(self, method: str, fields: dict[str, Any], *, writes: bool) -> dict[str, Any]:
        """Calls a method with the fields of its request."""
        request = getattr(cache_pb2 if method == "History" else access_pb2, f"{method}Request")(**fields)
        return _fields(await (self.change if writes else self.query)(method, request))


def _fields(message: Any) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for field in message.DESCRIPTOR.fields:
        name, value = field.name, getattr(message, field.name)
        if name == "sha256" or name.endswith("_text"):
            continue
        if isinstance(value, bytes):
            found |= bytes_field(name, None if field.has_presence and not message.HasField(name) else value)
        elif field.enum_type is not None:
            found[name] = field.enum_type.values_by_number[value].name.partition("_")[2].lower()
        elif field.is_repeated:
            found[name] = [_fields(each) if isinstance(each, Message) else each for each in value]
        else:
            found[name] = _fields(value) if isinstance(value, Message) else value
    return found
