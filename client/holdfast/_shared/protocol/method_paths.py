"""Finds the path of a gRPC method from its request type, so that no call spells a method's name."""

from __future__ import annotations

from google.protobuf.message import Message


def path_of(request: type[Message]) -> str:
    """The path of the one method that takes this request, such as /holdfast.v1.Placement/GetMap."""
    (path,) = (
        f"/{service.full_name}/{method.name}"
        for service in request.DESCRIPTOR.file.services_by_name.values()
        for method in service.methods
        if method.input_type.full_name == request.DESCRIPTOR.full_name
    )
    return path
