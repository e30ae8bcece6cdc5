"""Sends a device's write to the leader of its shard, through the gateway like a put."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.request import Done, RequestSpec

_WAITED_MS_MAX: Final = 2**32 - 1


def forward_write(context: NodeContext, gateway: Gateway, spec: RequestSpec, call: Call, done: Done) -> None:
    """Starts a write, or raises HoldfastError if its operation is invalid.

    `done` is called once, after this function has returned, unless the call ends first.
    """
    request = getattr(spec.operation, spec.operation.WhichOneof("kind") or "")
    if not spec.session and hasattr(request, "first_attempt") and not request.request_id:
        request.first_attempt = True  # for the node's own session, which records a retry
    if hasattr(request, "waited_ms"):
        spec.prepare = partial(_prepare, context, call, request, request.waited_ms)
    gateway.submit(spec, call, done)


def _prepare(context: NodeContext, call: Call, request: Any, waited_ms: int, is_in_doubt: bool) -> bool:
    """Tells a request about earlier attempts, and returns whether it has changed.

    `waited_ms` is the value with which the request has arrived.
    """
    if not (waited_ms or is_in_doubt):
        return False
    if waited_ms or not (request.request_id and hasattr(request, "first_attempt")):
        elapsed_ms = 1 + int(1000 * (context.now() - call.waits_since))
        request.waited_ms = min(waited_ms + elapsed_ms, _WAITED_MS_MAX)
    else:  # the session knows the attempt, even if the receipts do not
        request.first_attempt = False
    return True
