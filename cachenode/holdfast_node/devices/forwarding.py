"""Sends a device's write to the leader of its shard, through the gateway like a put.

A node of release 0.6.0 or earlier has no writer, and gets the unary call instead. It cannot see the session's
record of an earlier attempt. So a call that may have taken effect changes between the two ways only if its
document would recognise the retry.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any, Final, NamedTuple

from holdfast._shared import retry, system
from holdfast.errors import HoldfastError
from holdfast.types import Outcome
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.types_pb2 import LEVEL_LINEARIZABLE

from holdfast_node.devices import repeats
from holdfast_node.feature_levels import ANSWERS_LEVEL
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import OLDER_NODE, POLICY, Gateway
from holdfast_node.requests.request import Done, RequestSpec, Success, for_gets

_POLICY: Final = replace(POLICY, no_quorum_timeout_ms=0, disk_full_timeout_ms=0, always_pauses=True)
"""The retry policy for the unary call. The older node has already waited for its shard."""
_WITH_OUTCOME: Final = ("update_device", "import_device")
_WAITED_MS_MAX: Final = 2**32 - 1


def is_from_older_node(failure: HoldfastError) -> bool:
    return failure.field == OLDER_NODE


class Routes(NamedTuple):
    """A node's ways to a leader. `in_task` runs a coroutine, and passes its result or error to a callback."""

    context: NodeContext
    gateway: Gateway
    forwarder: Forwarder
    in_task: Callable[[Coroutine[Any, Any, Any], Callable[[Any], None]], None]

    async def ask_older_node(self, address: str, request: Any, call: Call) -> Any:
        """Makes the unary call of a request, for a caller whose permissions have been checked."""
        metadata = self.forwarder.forwarding(call.caller.forwarded().replace(":cleared ", " ", 1))
        timeout_s = max(0.001, call.deadline - self.context.now())
        return await self.forwarder.ask(address, request, timeout_s, metadata=metadata, is_write=True)


class ForwardedWrite:
    """One write on its way. `done` is called once, after `start` has returned, unless the call ends first."""

    def __init__(self, routes: Routes, spec: RequestSpec, call: Call, done: Done) -> None:
        self._routes, self._spec, self._call, self._done = routes, spec, call, done
        self._field = spec.operation.WhichOneof("kind") or ""
        self._request = request = getattr(spec.operation, self._field)
        self._waited_ms, self._is_in_doubt = getattr(request, "waited_ms", 0), False
        self._attempts: retry.Attempts | None = None  # those of the unary call
        if not spec.session and hasattr(request, "first_attempt") and not request.request_id:
            request.first_attempt = True  # for the node's own session, which records a retry
        has_answers = routes.context.feature_level >= ANSWERS_LEVEL
        if not has_answers and self._field in _WITH_OUTCOME and repeats.lacking_field(request):
            request.request_id = system.random_bytes(8).hex()  # only a receipt can tell a retry the outcome

    def start(self) -> None:
        """Raises HoldfastError if the operation is invalid."""
        self._spec.prepare = self._prepare
        self._routes.gateway.submit(self._spec, self._call, self._handle_outcome)

    def _prepare(self, is_in_doubt: bool) -> bool:
        """Tells the request about earlier attempts. Returns whether it has changed."""
        request, has_waited = self._request, self._waited_ms or self._is_in_doubt
        if not (has_waited or is_in_doubt) or not hasattr(request, "waited_ms"):
            return False
        if has_waited or not (request.request_id and hasattr(request, "first_attempt")):
            elapsed_ms = 1 + int(1000 * (self._routes.context.now() - self._call.waits_since))
            request.waited_ms = min(self._waited_ms + elapsed_ms, _WAITED_MS_MAX)
        else:  # the session knows the attempt, even if the receipts do not
            request.first_attempt = False
        return True

    def _handle_outcome(self, outcome: Success | HoldfastError) -> None:
        self._spec.prepare = None  # it refers to this object
        if isinstance(outcome, HoldfastError) and is_from_older_node(outcome) and self._may_repeat(outcome):
            self._routes.in_task(self._hand_over(outcome.leader), self._end)
        else:
            self._end(outcome)

    def _end(self, outcome: Success | HoldfastError | None) -> None:
        if isinstance(outcome, HoldfastError) and self._is_in_doubt:
            outcome = outcome.under(Outcome.UNKNOWN)
        if outcome is not None:
            self._done(outcome)

    def _may_repeat(self, failure: HoldfastError) -> bool:
        """Returns whether the call may take the other way after this failure."""
        if self._field == "step_device":  # its rollout hands over the whole step
            return False
        self._is_in_doubt |= failure.outcome is Outcome.UNKNOWN
        is_safe = self._field == "get_device" or not repeats.lacking_field(self._request)
        return (is_safe or not self._is_in_doubt) and not self._call.is_given_up(self._routes.context.now())

    async def _pause_after(self, failure: HoldfastError) -> bool:
        """Waits until the failed unary call may be retried. Returns False if the failure is the answer."""
        now = self._routes.context.now()
        self._attempts = self._attempts or retry.Attempts(_POLICY, now, self._call.deadline, is_write=True)
        if not isinstance(
            decision := self._attempts.failed(failure, now, random.random()), retry.RetryOtherNode
        ):
            return False
        await asyncio.sleep(decision.after_ms / 1000)
        return True

    async def _hand_over(self, address: str) -> Success | None:
        """Returns the older node's answer, or None if the call has gone back to the gateway."""
        routes, request, namespace = self._routes, self._request, self._spec.namespace
        request.namespace = namespace
        self._prepare(is_in_doubt=False)
        try:
            response = await routes.ask_older_node(address, request, self._call)
        except HoldfastError as failure:
            if not await self._pause_after(failure) or not self._may_repeat(failure):
                raise
            self.start()
            return None
        self._is_in_doubt = True
        read = for_gets(namespace, pb.Get(level=LEVEL_LINEARIZABLE))  # its session token covers the write
        origin = (await routes.gateway.ask(read, self._call, request.device.encode())).origin
        return Success(origin, pb.Result(**{self._field: response}))
