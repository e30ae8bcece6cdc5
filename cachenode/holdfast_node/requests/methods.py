"""The methods of gRPC services, as services declare them and ports call them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple, Protocol

from google.protobuf.message_factory import GetMessageClass
from holdfast.errors import HoldfastError

from holdfast_node.requests.call import Call, Code, StatusError

Handler = Callable[[Any, Call], Awaitable[Any]]
"""A function that takes a request and returns the response.

If either is a stream, it is None here, and `Call.stream` carries the messages.
"""
Done = Callable[[bytes | Exception], None]
QuickHandler = Callable[[Any, Call, Done], None]
"""The handler of a unary method that needs no task.

It passes the encoded response or the error to `Done`, or raises.
"""


class Method(NamedTuple):
    """A gRPC method with its handler.

    Attributes:
        path: The path, in the form /package.Service/Method.
        serve: A Handler, a QuickHandler if `is_quick` is set, or None if the port has no such method.
        request: The request's message class, or None if the method takes a stream.
        takes_bytes: Whether the QuickHandler decodes the request itself.
        refusal: For a write that gRPC clients may retry, the function that converts an error to a status.
    """

    path: str
    serve: Any
    request: Any
    takes_stream: bool
    gives_stream: bool
    is_quick: bool = False
    takes_bytes: bool = False
    refusal: Callable[[Any, Call, HoldfastError], StatusError] | None = None


class Methods(Protocol):
    """The set of methods that a port serves. rpc/handlers.py implements it."""

    def find(self, path: bytes) -> Method: ...
    def start(self, method: Method, data: bytes, call: Call) -> None: ...
    def status_of(self, exc: HoldfastError, code: Code | None = None) -> StatusError: ...


def methods_of(
    module: Any,
    service: str,
    handlers: Mapping[str, Handler],
    quick: Mapping[str, QuickHandler] | None = None,
) -> list[Method]:
    """Returns the methods of a service in a generated module, given their handlers by name."""
    described = module.DESCRIPTOR.services_by_name[service]
    every = {**handlers, **(quick or {})}
    return [
        Method(
            path=f"/{described.full_name}/{method.name}",
            serve=every[method.name],
            request=None if method.client_streaming else GetMessageClass(method.input_type),
            takes_stream=method.client_streaming,
            gives_stream=method.server_streaming,
            is_quick=method.name not in handlers,
        )
        for method in described.methods
        if method.name in every
    ]
