"""The handler of holdfast.v1.Tracing. The node that receives a call queries the other nodes."""

from __future__ import annotations

from typing import Any, Final

from holdfast.v1 import tracing_pb2 as pb

from holdfast_node.node.forwarder import Forwarder
from holdfast_node.node.node import NodeCore
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Method, methods_of
from holdfast_node.requests.other_nodes import ask_nodes
from holdfast_node.tracing.slow import ADVICE, Timed

LIMIT_DEFAULT, LIMIT_MAX = 100, 1000
PEER_S: Final = 1.2
"""How long another node may take. The command line waits 2 s for all of them."""
_US_MAX: Final = 2**32 - 1


class TracingService:
    """Lists the latest slow operations of all nodes, or of one."""

    def __init__(self, context: NodeContext, core: NodeCore, forwarder: Forwarder) -> None:
        self._context = context
        self._core = core
        self._forwarder = forwarder

    def methods(self) -> list[Method]:
        """Returns the gRPC methods of the Tracing service."""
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
        operations = [self._message(timed) for timed in own[:limit]]
        slowest = [self._message(max(own, key=lambda timed: timed.seconds))] if own else []
        count = len(own)
        targets = [node for node in peers if request.node in (0, node)]
        response = pb.ListSlowOperationsResponse(threshold_ms=context.slow.threshold_ms)
        for reply in await ask_nodes(context, self._forwarder, targets, request, PEER_S, caller=call.caller):
            if reply.answer is None:
                response.silent_nodes.add(node=reply.node, problem=reply.why_missing())
                continue
            operations += reply.answer.operations
            count += len(reply.answer.operations) + reply.answer.omitted
            if reply.answer.HasField("slowest"):
                slowest.append(reply.answer.slowest)
        operations.sort(key=lambda operation: -operation.began_ms)
        response.operations.extend(operations[:limit])
        response.omitted = count - len(response.operations)
        if operations:  # a node of 0.7.0 names no slowest one
            response.slowest.CopyFrom(max(slowest + operations, key=lambda operation: operation.duration_us))
        return response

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
