"""A placement service whose answers a test sets for each method.

The answer of a method is a message, a `types_pb2.Error` (the call is refused), a `grpc.StatusCode`
(the call fails), or a list of these for successive calls, of which the last one repeats. A method
without an answer is one that the node's version does not support.
"""

from __future__ import annotations

from typing import Any

import grpc
from holdfast.errors import Reason
from holdfast.types import Outcome
from holdfast.v1 import placement_pb2 as pb
from holdfast.v1 import types_pb2

from tests.unit.holdfast_cli.console import ScriptedPlacement, shard


class ScriptedAdmin(ScriptedPlacement):
    """Records every request."""

    def __init__(self, shards: Any = (), nodes: Any = (), replicas: Any = (), **scripts: Any) -> None:
        super().__init__(list(shards), list(nodes), list(replicas))
        self.scripts = scripts
        self.asked: list[tuple[str, Any]] = []

    def requests(self, method: str) -> list[Any]:
        """All requests to a method, in order."""
        return [request for name, request in self.asked if name == method]

    def answer(self, method: str, request: Any, context: grpc.ServicerContext) -> Any:
        self.asked.append((method, request))
        reply = self.scripts.get(method, grpc.StatusCode.UNIMPLEMENTED)
        if callable(reply):
            reply = reply(request)
        if isinstance(reply, list):
            reply = reply.pop(0) if len(reply) > 1 else reply[0]
        if isinstance(reply, types_pb2.Error):
            context.set_trailing_metadata((("holdfast-error-bin", reply.SerializeToString()),))
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, reply.message)
        if isinstance(reply, grpc.StatusCode):
            context.abort(reply, "scripted")
        return reply


def _handler(method: str) -> Any:
    def handle(self: ScriptedAdmin, request: Any, context: grpc.ServicerContext) -> Any:
        return self.answer(method, request, context)

    return handle


for _method in pb.DESCRIPTOR.services_by_name["Placement"].methods:
    if _method.name not in ("GetMap", "ListNodes", "ListReplicas", "TransferLeader"):
        setattr(ScriptedAdmin, _method.name, _handler(_method.name))


def refusal(reason: Reason = Reason.INVALID, outcome: Outcome = Outcome.REFUSED, **more: Any) -> Any:
    """The error that a node sends with a refusal."""
    return types_pb2.Error(reason=int(reason), outcome=int(outcome), **{"message": "scripted", **more})


def plan(phase: int = pb.Plan.PHASE_PREPARE, progress: str = "", **more: Any) -> Any:
    """Plan 7, which splits shard 2 at m."""
    fields: dict[str, Any] = {
        "id": 7, "kind": pb.Plan.KIND_SPLIT, "created_ms": 1000, "reason": "asked for",
        "sources": [shard(2)], "targets": [shard(4, b"", b"m"), shard(5, b"m")],
    }  # fmt: skip
    return pb.Plan(phase=phase, progress=progress, **{**fields, **more})
