"""The methods of gRPC services, as services declare them and ports call them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple, Protocol

from google.protobuf.message_factory import GetMessageClass
from holdfast.errors import HoldfastError

from holdfast_node.requests.call import Call, Code, StatusError

Handler = Callable[[Any, Call], Awaitable[Any]]
"""Takes the request and returns the response. A stream of either is in `Call.stream`, and None here."""
Done = Callable[[bytes | Exception], None]
QuickHandler = Callable[[Any, Call, Done], None]
"""Of a unary method that needs no task. It passes the encoded response or the error to `Done`, or raises."""


class Method(NamedTuple):
    """One method.

    Attributes:
        path: /package.Service/Method.
        serve: a Handler, or with `is_quick` a QuickHandler. None: the port has no such method.
        request: its message class; None: it takes a stream.
        takes_bytes: its QuickHandler decodes the request itself.
        refusal: of a write that gRPC clients may retry. It makes the status for an error.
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
    """What a port serves: rpc/handlers.py."""

    def find(self, path: bytes) -> Method: ...
    def start(self, method: Method, data: bytes, call: Call) -> None: ...
    def status_of(self, problem: HoldfastError, code: Code | None = None) -> StatusError: ...


def methods_of(
    module: Any,
    service: str,
    handlers: Mapping[str, Handler],
    quick: Mapping[str, QuickHandler] | None = None,
) -> list[Method]:
    """The methods of a service in a generated module, given their handlers by name."""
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
