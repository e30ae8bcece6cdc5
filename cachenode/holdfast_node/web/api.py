"""The entry point of JSON over HTTP: routes a request, and turns its failure into a response."""

from __future__ import annotations

import asyncio
import logging
from functools import cache
from importlib import resources

from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

from holdfast_node.requests.call import Code, StatusError
from holdfast_node.requests.messages import invalid
from holdfast_node.requests.methods import Method, Methods
from holdfast_node.web import connect, keys
from holdfast_node.web.calls import error_response
from holdfast_node.web.exchange import Exchange, Request, Response

log = logging.getLogger(__name__)

_CODES = {401: Code.UNAUTHENTICATED, 403: Code.PERMISSION_DENIED, 413: Code.RESOURCE_EXHAUSTED}


@cache
def _openapi() -> bytes:
    return (resources.files("holdfast_node.web") / "openapi.json").read_bytes()


class Api:
    """Serves API requests for site.py. Each request has a task, which is cancelled when its exchange ends."""

    def __init__(self, methods: Methods) -> None:
        self._methods = methods
        self._tasks: set[asyncio.Task[None]] = set()

    def _method(self, request: Request) -> Method:
        return self._methods.find(request.path.encode("latin-1"))

    def streams(self, request: Request) -> tuple[bool, bool]:
        method = self._method(request)
        return (False, False) if method.serve is None else (method.takes_stream, method.gives_stream)

    def refusal(self, request: Request, status: int, exc: HoldfastError) -> Response:
        return connect.failure(request, self._methods.status_of(exc, _CODES.get(status)), status)

    def serve(self, exchange: Exchange) -> None:
        self._tasks.add(task := asyncio.create_task(self._serve(exchange)))
        task.add_done_callback(self._tasks.discard)
        exchange.on_end(task.cancel)

    async def close(self) -> None:
        """Waits for the request tasks to finish, after the port has ended its HTTP exchanges."""
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _serve(self, exchange: Exchange) -> None:
        def fail(status: StatusError) -> None:
            exchange.respond(connect.failure(exchange.request, status))

        try:
            await self._route(exchange)
        except HoldfastError as exc:
            fail(self._methods.status_of(exc))
        except StatusError as status:
            fail(status)
        except Exception:
            log.exception("web.failed")
            message = "the request failed inside the node; its log has the stack: please report it"
            fail(self._methods.status_of(error(Reason.INTERNAL, message, outcome=Outcome.UNKNOWN)))

    async def _route(self, exchange: Exchange) -> None:
        methods, request = self._methods, exchange.request
        method = self._method(request)
        if path := keys.PATH.fullmatch(request.path):
            exchange.respond(await keys.serve(methods, exchange, path))
        elif request.path == "/openapi.json" and request.method in ("GET", "HEAD"):
            exchange.respond(Response(200, (("content-type", "application/json"),), _openapi()))
        elif method.serve is None:
            advice = "methods are at /holdfast.v1.SERVICE/METHOD, keys at /v1/namespaces/NAMESPACE/keys/KEY"
            refusal = invalid("path", f"{request.path!r:.100} is unknown to this node: {advice}")
            exchange.respond(error_response(methods.status_of(refusal, Code.UNIMPLEMENTED), 404))
        elif request.method != "POST":
            refusal = invalid("", f"a method is called with POST and a body, not {request.method:.20}")
            exchange.respond(error_response(methods.status_of(refusal), 405, ("allow", "POST")))
        else:
            await connect.serve(methods, method, exchange)
