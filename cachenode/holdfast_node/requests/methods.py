"""The methods of gRPC services, as services declare them and ports call them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple, Protocol

from google.protobuf.message_factory import GetMessageClass

from holdfast_node.requests.call import Call

Handler = Callable[[Any, Call], Awaitable[Any]]
"""Takes the request and returns the response. A stream of either is in `Call.stream`, and None here."""


class Method(NamedTuple):
    """One method. path: /package.Service/Method. request: its message class; None: it takes a stream."""

    path: str
    serve: Handler
    request: Any
    takes_stream: bool
    gives_stream: bool


class Methods(Protocol):
    """What a port serves: rpc/handlers.py."""

    def find(self, path: str) -> Method: ...

    async def serve(self, method: Method, data: bytes, call: Call) -> bytes | None: ...


def methods_of(module: Any, service: str, handlers: Mapping[str, Handler]) -> list[Method]:
    """The methods of a service in a generated module, given their handlers by name."""
    described = module.DESCRIPTOR.services_by_name[service]
    return [
        Method(
            path=f"/{described.full_name}/{method.name}",
            serve=handlers[method.name],
            request=None if method.client_streaming else GetMessageClass(method.input_type),
            takes_stream=method.client_streaming,
            gives_stream=method.server_streaming,
        )
        for method in described.methods
        if method.name in handlers
    ]
