"""Finds a gRPC method from the type of its request, so that no call spells a method's name."""

from __future__ import annotations

from functools import cache
from typing import Any, NamedTuple

from google.protobuf import message_factory
from google.protobuf.message import Message


class Rpc(NamedTuple):
    """A method of a service.

    Attributes:
        name: The method's name, such as GetMap.
        path: The full path, such as /holdfast.v1.Placement/GetMap.
        response: The class of the response.
    """

    name: str
    path: str
    response: Any


def rpc_of(request: Message | type[Message]) -> Rpc:
    """Returns the method that takes this type of request."""
    return _rpc_of(request.DESCRIPTOR)


@cache
def _rpc_of(request: Any) -> Rpc:
    (rpc,) = (
        Rpc(each.name, f"/{service.full_name}/{each.name}", message_factory.GetMessageClass(each.output_type))
        for service in request.file.services_by_name.values()
        for each in service.methods
        if each.input_type.full_name == request.full_name
    )
    return rpc
