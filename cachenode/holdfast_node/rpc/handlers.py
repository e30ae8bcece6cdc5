"""Runs the handler of a call: checks the caller, parses the request, converts errors, measures time.

Every port passes its calls here. Handlers raise HoldfastError for expected failures. Any other exception is a
defect. It is logged with its stack and answered with INTERNAL and an unknown outcome, because the handler may
have done part of its work.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import Any

from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

from holdfast_node.access.gate import LOCAL
from holdfast_node.config import Config
from holdfast_node.requests.call import Call, StatusError
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Method
from holdfast_node.rpc import convert, errors, rights

log = logging.getLogger(__name__)

OURS = "/holdfast.v1."


class Handlers:
    """The methods of one port."""

    def __init__(self, context: NodeContext, config: Config, methods: Iterable[Method]) -> None:
        self._context = context
        self._methods = {method.path: method for method in methods}
        self._may_have_rights = config.tls is not None
        self._audits_always = config.audit.always
        self._open = {"health": config.open_health, "reflection": config.open_reflection}

    def find(self, path: str) -> Method:
        """The method with this path. If there is none, one that answers UNIMPLEMENTED."""
        return self._methods.get(path) or Method(path, _unknown, None, takes_stream=True, gives_stream=True)

    async def serve(self, method: Method, data: bytes, call: Call) -> bytes | None:
        """Returns the response of a unary method. Raises StatusError.

        data: the request, unless the method takes a stream.
        """
        if method.serve is _unknown:
            raise errors.unimplemented(method.path)
        name, traffic = method.path.removeprefix(OURS), self._context.traffic
        is_counted = name != method.path and not method.gives_stream
        try:
            request = None if method.takes_stream else convert.parsed(method.request, data)
            response = await self._authorized(name, method, request, call)
            return None if response is None else response.SerializeToString()
        except HoldfastError as problem:
            status = errors.status_of(problem.with_traceback(None))  # a frame may refer to its error
        except StatusError as problem:
            status = problem.with_traceback(None)
        except Exception:
            log.exception("rpc.failed method=%s", name)
            message = f"{name} failed inside the node; its log has the stack: please report it"
            status = errors.status_of(error(Reason.INTERNAL, message, outcome=Outcome.UNKNOWN))
        finally:
            if is_counted:
                traffic.called(name, self._context.now() - call.began)
        if is_counted:
            traffic.failed(status.reason)
        try:
            raise status
        finally:
            del status  # it refers to this frame, and each refused call would wait for the garbage collector

    async def _authorized(self, name: str, method: Method, request: Any, call: Call) -> Any:
        context, caller = self._context, call.caller
        if name in rights.DATA:
            return await method.serve(request, call)
        if name == method.path:  # health or reflection
            if self._may_have_rights and not self._open[name.split(".")[1]]:
                await context.formed()
                caller.grants(name)
            return await method.serve(request, call)
        if self._may_have_rights and caller.name != LOCAL:
            await context.formed()
        rights.authorize(caller, name, request)
        if not (context.gate.enabled or self._audits_always or name.startswith("Access/")):
            return await method.serve(request, call)
        with rights.recorded(caller, name, request):
            return await method.serve(request, call)


async def _unknown(*_: object) -> None:
    """Stands for a method that a port does not have."""
