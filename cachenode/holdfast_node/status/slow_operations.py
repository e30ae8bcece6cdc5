"""The handler of holdfast.v1.Tracing. The node that is asked asks the others."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from holdfast.errors import HoldfastError, MethodNotSupportedError
from holdfast.v1 import tracing_pb2 as pb

from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node.node import NodeCore
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Method, methods_of
from holdfast_node.tracing.slow import ADVICE, Timed

LIMIT_DEFAULT, LIMIT_MAX = 100, 1000
PEER_S: Final = 1.2
"""How long another node may take. The command line waits 2 s for all of them."""
_US_MAX: Final = 2**32 - 1


class TracingService:
    """See the module docstring."""

    def __init__(self, context: NodeContext, core: NodeCore, forwarder: Forwarder) -> None:
        self._context = context
        self._core = core
        self._forwarder = forwarder

    def methods(self) -> list[Method]:
        """What the main port serves."""
        return methods_of(pb, "Tracing", {"ListSlowOperations": self._list})

    async def _list(self, request: pb.ListSlowOperationsRequest, call: Call) -> Any:
        context, limit = self._context, request.limit or LIMIT_DEFAULT
        if limit > LIMIT_MAX:
            raise messages.invalid("limit", f"may be {LIMIT_MAX}, is {limit}")
        if request.namespace and request.namespace not in context.traffic.namespaces.by_name:
            raise context.routing.unknown_namespace(request.namespace[:80])
        peers = [] if call.is_forwarded else list(self._core.addresses.peers_of(context.node))
        if request.node not in (0, context.node, *peers):
            raise messages.invalid("node", f"{request.node} is not in this cluster: see `holdfast node list`")
        own = context.slow.latest() if request.node in (0, context.node) else []
        own = [timed for timed in own if request.namespace in ("", timed.namespace)]
        found = [self._message(timed) for timed in own[:limit]]
        asked = [node for node in peers if request.node in (0, node)]
        answers = await asyncio.gather(*(self._ask(node, request, call) for node in asked))
        found += [operation for answer in answers for operation in answer.operations]
        found.sort(key=lambda operation: -operation.began_ms)
        return pb.ListSlowOperationsResponse(
            operations=found[:limit],
            threshold_ms=context.slow.threshold_ms,
            silent_nodes=[silent for answer in answers for silent in answer.silent_nodes],
        )

    async def _ask(self, node: int, request: Any, call: Call) -> Any:
        why = "it is down"
        if self._context.is_connected(node) and (address := self._context.address_of(node)):
            try:
                return await self._forwarder.forward(address, request, PEER_S, caller=call.caller.forwarded())
            except HoldfastError as problem:
                is_old = isinstance(problem, MethodNotSupportedError)
                why = "it runs a release without this list" if is_old else problem.message
        silent = pb.ListSlowOperationsResponse.SilentNode(node=node, problem=why)
        return pb.ListSlowOperationsResponse(silent_nodes=[silent])

    def _message(self, timed: Timed) -> pb.SlowOperation:
        context, parts = self._context, timed.seconds_by_part()
        return pb.SlowOperation(
            node=context.node,
            began_ms=context.wall_ms() - int(1000 * (context.now() - timed.began)),
            duration_us=_microseconds(timed.seconds),
            namespace=timed.namespace,
            group=timed.group,
            kind=timed.kind,
            count=timed.rows,
            level=timed.level,  # type: ignore[arg-type]  # the numbers are the same
            error=timed.error,
            parts=[
                pb.SlowOperation.Part(name=name, duration_us=_microseconds(parts[name])) for name in parts
            ],
            advice=ADVICE[max(parts, key=parts.__getitem__)],
            forwarded_to=timed.forwarded_to,
            trace_id=f"{timed.trace_id:032x}" if timed.trace_id else "",
        )


def _microseconds(seconds: float) -> int:
    return max(0, min(_US_MAX, round(1e6 * seconds)))
