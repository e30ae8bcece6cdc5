"""Server reflection: tools like grpcurl and `buf curl` ask a node for its services and messages.

The protocol exists as grpc.reflection.v1 and, older, as v1alpha, with the same messages.
gRPC's own servicer is not used: it finds no methods or fields, and its descriptors have no comments.
"""

from __future__ import annotations

from typing import Final

import grpc
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest, ServerReflectionResponse
from holdfast._shared.network.direct import EOF
from holdfast.errors import Reason, error

from holdfast_node.requests.call import Call
from holdfast_node.requests.methods import Method
from holdfast_node.rpc import convert
from holdfast_node.rpc.descriptors import Descriptors, public_descriptors

METHOD: Final = "ServerReflectionInfo"
OLD_SERVICE: Final = "grpc.reflection.v1alpha.ServerReflection"
SERVICE: Final = "grpc.reflection.v1.ServerReflection"
REQUEST_BYTES_MAX: Final = 1024
"""The maximum size of a reflection request, which names only one file or symbol."""


def methods() -> list[Method]:
    """Returns the reflection methods of both versions, which describe all public services of a node."""
    paths = (f"/{service}/{METHOD}" for service in (SERVICE, OLD_SERVICE))
    return [Method(path, _serve, None, takes_stream=True, gives_stream=True) for path in paths]


async def _serve(_: None, call: Call) -> None:
    while (data := await call.stream.read()) is not EOF:
        if len(data) > REQUEST_BYTES_MAX:
            message = f"a request for reflection may have {REQUEST_BYTES_MAX} bytes, this one has {len(data)}"
            raise error(Reason.INVALID, message)
        request = convert.parsed(ServerReflectionRequest, data)
        await call.send(_answer(public_descriptors(), request))


def _answer(descriptors: Descriptors, request: ServerReflectionRequest) -> ServerReflectionResponse:
    response = ServerReflectionResponse(original_request=request)
    file_name = None
    match request.WhichOneof("message_request"):
        case "list_services":
            for name in descriptors.services:
                response.list_services_response.service.add(name=name)
            return response
        case "all_extension_numbers_of_type" if descriptors.file_of(request.all_extension_numbers_of_type):
            response.all_extension_numbers_response.base_type_name = request.all_extension_numbers_of_type
            return response
        case "file_by_filename":
            file_name = request.file_by_filename
        case "file_containing_symbol":
            file_name = descriptors.file_of(request.file_containing_symbol)
        case None:
            return _failed(response, grpc.StatusCode.INVALID_ARGUMENT, "the request asks for nothing")
    if file_name is None or file_name not in descriptors:
        return _failed(response, grpc.StatusCode.NOT_FOUND, "not found")
    response.file_descriptor_response.file_descriptor_proto.extend(descriptors.with_imports(file_name))
    return response


def _failed(response: ServerReflectionResponse, code: grpc.StatusCode, text: str) -> ServerReflectionResponse:
    response.error_response.error_code = code.value[0]
    response.error_response.error_message = text
    return response
