"""Runs the handler of a call: checks the caller, parses the request, converts errors, measures time.

Every port passes its calls here. Handlers raise HoldfastError for expected failures. Any other exception is a
defect. It is logged with its stack and answered with INTERNAL and an unknown outcome, because the handler may
have done part of its work.

A handler runs in a task, which is cancelled when the call ends. Quick methods start without one.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import Any

from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

from holdfast_node.access.authorizer import LOCAL
from holdfast_node.config import Config
from holdfast_node.requests.call import Call, Code, StatusError
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Method
from holdfast_node.rpc import convert, errors, metadata, permissions
from holdfast_node.tracing.spans import SAMPLED_DIGITS, Tracer

log = logging.getLogger(__name__)

OURS = "/holdfast.v1."


def _may_write(method: Method) -> bool:
    """Returns whether the method is unary and may have an effect.

    Only such calls are refused after a pause. A late read does no harm, and its caller may still be waiting.
    """
    if method.is_quick:
        return method.refusal is not None
    return not (method.gives_stream or method.path.rpartition("/")[2].startswith(("Get", "List")))


class Handlers:
    """Dispatches the calls of one port to their handlers."""

    def __init__(
        self,
        context: NodeContext,
        config: Config,
        methods: Iterable[Method],
        check_majority: Callable[[], None] = lambda: None,
    ) -> None:
        """Registers the methods.

        `check_majority` raises HoldfastError if this node is outside the majority.
        """
        self._context = context
        self._check_majority = check_majority
        self._authorizer = context.authorizer
        self._methods = {method.path.encode(): method for method in methods}
        self._names = {method.path: method.path.removeprefix(OURS) for method in self._methods.values()}
        self._may_have_permissions = config.tls is not None
        self._audits_always = config.audit.always
        self._open = {"health": config.open_health, "reflection": config.open_reflection}
        self._is_formed = False
        self._tasks: set[asyncio.Task[None]] = set()

    def find(self, path: bytes) -> Method:
        """Returns the method with this path, or else a method that answers UNIMPLEMENTED."""
        return self._methods.get(path) or Method(
            path[:200].decode(errors="replace"), None, None, takes_stream=True, gives_stream=True
        )

    def status_of(self, exc: HoldfastError, code: Code | None = None) -> StatusError:
        """Counts a call that its port has refused, and returns the status for it."""
        self._context.traffic.failed(exc.reason)
        return errors.status_of(exc, code)

    def start(self, method: Method, data: bytes, call: Call) -> None:
        """Serves a call, and ends it with `Call.finish`.

        `data` is the request, unless the method takes a stream.
        """
        tracer = self._context.tracer
        if tracer is not None and (call.traceparent[54:55] in SAMPLED_DIGITS or tracer.has_ratio):
            self._trace(tracer, method, call)
        if (call.metadata or call.paused_s) and method.serve is not None and method.path.startswith(OURS):
            try:
                if call.metadata:
                    data = metadata.applied(call.metadata, self._names[method.path], method, data)
                if call.paused_s and _may_write(method):
                    call.deduct_pauses()
            except HoldfastError as exc:  # an earlier attempt may have had other metadata
                is_in_doubt = call.is_repeated and method.refusal
                self._finish(method, call, exc.under(Outcome.UNKNOWN) if is_in_doubt else exc)
                return
        if (
            method.is_quick
            and (self._is_formed or self._check_formed())
            and not self._authorizer.is_in_doubt()
        ):
            self._start_quick(method, data, call)
        elif method.serve is None:
            call.finish(errors.unimplemented(method.path))
        else:
            self._spawn(self._serve(method, data, call), call)

    def _trace(self, tracer: Tracer, method: Method, call: Call) -> None:
        """Starts a span for a sampled unary call, and exports it when the call ends.

        A node starts new traces only for keys and devices, not for probes or for the calls of other nodes.
        """
        if method.gives_stream or not (call.traceparent or method.is_quick):
            return
        if (span := tracer.start(call.traceparent, call.began, call.tracestate)) is None:
            return
        call.spans = (span,)

        def export() -> None:
            if not span.ended:
                span.ended, span.error = self._context.now(), "CANCELLED"
            tracer.export(span, method.path[1:], {"rpc.method": method.path[1:]})

        call.on_end(export)

    def _check_formed(self) -> bool:
        self._is_formed = self._context.is_formed  # once true, it stays true
        return self._is_formed

    def _spawn(self, work: Coroutine[Any, Any, None], call: Call) -> None:
        self._tasks.add(task := asyncio.create_task(work))
        task.add_done_callback(self._tasks.discard)
        call.on_end(task.cancel)

    async def close(self) -> None:
        """Waits for the running handlers to finish, after the ports have ended their calls."""
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _start_quick(self, method: Method, data: bytes, call: Call) -> None:
        done = partial(self._finish, method, call)
        try:
            method.serve(data if method.takes_bytes else convert.parsed(method.request, data), call, done)
        except Exception as exc:  # noqa: BLE001 - `_finish` logs defects
            done(exc)

    async def _start_when_formed(self, method: Method, data: bytes, call: Call) -> None:
        try:
            await self._context.formed()
        except HoldfastError as exc:
            if method.refusal is None:
                raise
            raise method.refusal(convert.parsed(method.request, data), call, exc) from None
        self._start_quick(method, data, call)

    def _needs_sure_permissions(self, method: Method, call: Call) -> bool:
        """Returns whether the call must wait while the local access table may be out of date.

        Probes, the local administrator and the nodes themselves do not wait, because they must be able to
        repair a cluster.
        """
        name, caller = self._names[method.path], call.caller
        if name == method.path and self._open[name.split(".")[1]]:
            return False
        with contextlib.suppress(HoldfastError):  # a node that is not known yet
            if caller.is_node and not call.is_forwarded and name not in permissions.DATA:
                return False
        return not caller.is_local

    async def _serve(self, method: Method, data: bytes, call: Call) -> None:
        try:
            if call.needs_majority:
                self._check_majority()
            if self._authorizer.is_in_doubt() and self._needs_sure_permissions(method, call):
                await self._authorizer.settled()
            if method.is_quick:
                await self._start_when_formed(method, data, call)
                return
            request = None if method.takes_stream else convert.parsed(method.request, data)
            response = await self._authorized(self._names[method.path], method, request, call)
            self._finish(method, call, None if response is None else response.SerializeToString())
        except Exception as exc:  # noqa: BLE001 - `_finish` logs defects
            self._finish(method, call, exc)
        except asyncio.CancelledError:
            if call.is_over:
                raise
            # Something that the handler awaited was cancelled, rather than the call itself.
            lost = error(Reason.STOPPED, "the node is shutting down", outcome=Outcome.UNKNOWN)
            self._finish(method, call, lost)

    def _finish(self, method: Method, call: Call, outcome: bytes | Exception | None) -> None:
        name, context = self._names[method.path], self._context
        is_counted = name != method.path and not method.gives_stream
        if is_counted:
            context.traffic.called(name, context.now() - call.began)
        for span in call.spans:
            span.ended, span.error = context.now(), ""
        if not isinstance(outcome, Exception):
            call.finish(outcome)
            return
        if not isinstance(outcome, HoldfastError | StatusError):
            log.error("rpc.failed method=%s", name, exc_info=outcome)
            message = f"{name} failed inside the node; its log has the stack: please report it"
            outcome = error(Reason.INTERNAL, message, outcome=Outcome.UNKNOWN)
        outcome.__traceback__ = None  # or each refused call would wait for the garbage collector
        if isinstance(outcome, StatusError):
            status = outcome
        elif call.is_repeated and method.refusal and outcome.reason is not Reason.INVALID:
            status = errors.status_of(outcome.under(Outcome.UNKNOWN), errors.code_of(outcome))
        else:
            status = errors.status_of(outcome)
        if is_counted:
            context.traffic.failed(status.reason)
        for span in call.spans:
            span.error = Reason(status.reason).name if status.reason else status.code.name
        call.finish(status)

    async def _authorized(self, name: str, method: Method, request: Any, call: Call) -> Any:
        context, caller = self._context, call.caller
        if name in permissions.DATA:
            return await method.serve(request, call)
        if name == method.path:  # health or reflection
            if self._may_have_permissions and not self._open[name.split(".")[1]]:
                await context.cluster_known()
                caller.grants(name)
            return await method.serve(request, call)
        if name in ("Placement/JoinCluster", "Placement/ListNodes"):
            call.caller = caller = caller.joining(request if name == "Placement/JoinCluster" else None)
        # Without a placement group, only a recovery can bring the permissions to a node that lacks them.
        is_trusted = caller.name == LOCAL or (name == "Recovery/StepRecovery" and caller.is_node)
        if self._may_have_permissions and not is_trusted:
            await context.cluster_known()
        permissions.authorize(caller, name, request)
        call.clearance = caller.passed(partial(permissions.authorize, caller, name, request))
        if not (context.authorizer.enabled or self._audits_always or name.startswith("Access/")):
            return await method.serve(request, call)
        with permissions.recorded(caller, name, request):
            return await method.serve(request, call)
