"""The short path for the writes of single keys that any node may receive: collects and admits them.

1. `add` collects the writes of one pass of the event loop into groups, by caller and session.
2. `_admit` pays what a group shares: permissions, admission and the queue of its tenant.
3. write_attempts.py sends it to the leaders.

Invariants:
- A write that may have to be refused takes the general path, which makes its error. Only one that has waited
  in the queue for too long is refused here.
- Permissions are checked again after a wait in the queue.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from holdfast._shared import retry
from holdfast.errors import HoldfastError, Reason, error
from holdfast.types import Outcome

from holdfast_node import limits
from holdfast_node.cache.op import DELETE, INCREMENT, KIND_NAMES, PUT_MANY, TOUCH, Columns, Op
from holdfast_node.cache.sessions import IDEMPOTENT
from holdfast_node.feature_levels import IDEMPOTENCY_LEVEL
from holdfast_node.quotas.tenants.queue import CALL_COST, PIECE_COST, Piece, Work
from holdfast_node.quotas.tenants.tenants import Tenant
from holdfast_node.requests import admission
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import REFUSAL_S, Gateway
from holdfast_node.requests.request import BATCH_OPERATIONS_MAX
from holdfast_node.requests.stages import COLLECT
from holdfast_node.rpc.cache.write_attempts import CallGroup, KeyWrite, Responder, WriteAttempts

log = logging.getLogger(__name__)

REQUEST_BYTES_MAX: Final = 8 * limits.KIB
assert 2 * REQUEST_BYTES_MAX * BATCH_OPERATIONS_MAX <= limits.FRAME_BYTES_MAX, "a group must fit a frame"

_request_of = attrgetter("request")


class CallWrites:
    """The short path for writes of one kind."""

    def __init__(self, context: NodeContext, gateway: Gateway, kind: int, responder: Responder) -> None:
        """kind: as in `Op`."""
        self._context = context
        self._kind = kind
        self._responder = responder
        self._attempts = WriteAttempts(context, gateway, responder)
        self._open: dict[tuple[object, ...], list[KeyWrite]] = {}  # the writes of groups that take more
        self._collected: list[CallGroup] = []

    def add(self, namespace: str, session: bytes, write: KeyWrite) -> None:
        """Serves a valid write that returns no value. session: as in `CallGroup`."""
        call = write.call
        # A hurried write stays apart: the shard decides by a batch's deadline whether it would wait too long.
        hurry = int(1000 * (call.deadline - call.began)).bit_length()
        shared = namespace, session, hurry, call.caller.claim
        writes = self._open.get(shared)
        if writes is not None and len(writes) < BATCH_OPERATIONS_MAX:
            writes.append(write)
            return
        if not self._collected:
            self._context.stages.soon(COLLECT, self._admit_all)
        writes = self._open[shared] = [write]
        self._collected.append(CallGroup(namespace, session, writes))

    def _admit_all(self) -> None:
        collected, self._collected, self._open = self._collected, [], {}
        for group in collected:
            try:
                self._admit(group)
            except Exception:  # no timer may be set for these writes
                log.exception("writes.failed")
                message = "a write failed inside the node; its log has the stack: please report it"
                for write in group.writes:
                    self._responder.fail(write, error(Reason.INTERNAL, message, outcome=Outcome.UNKNOWN))

    def _admit(self, group: CallGroup) -> None:
        context, writes = self._context, group.writes
        self._keep_permitted(group)
        if not writes:
            return
        tenant, first = context.tenants.of(group.namespace), writes[0].call
        timeout_ms = int(1000 * (first.deadline - first.began))
        if admission.refusal(context, tenant, _size_bytes(writes), len(writes), timeout_ms):
            _pass_on(writes)
        elif not tenant.queue.is_needed:
            self._attempts.start(group, tenant, None)
        elif tenant.rates.buckets or self._kind in (DELETE, TOUCH):
            _pass_on(writes)  # the queue decides about each of them
        else:
            tenant.queue.enter(_QueuedWrites(self, group, tenant), may_go_first=False)

    def _keep_permitted(self, group: CallGroup) -> None:
        """Removes the writes that may have to be refused from the group, and passes them on."""
        context, gate, writes = self._context, self._context.gate, group.writes
        is_early = group.session == IDEMPOTENT and context.feature_level < IDEMPOTENCY_LEVEL
        # The audit log names the connection of each write, and a group has those of many.
        is_audited = gate.is_active and gate.settings_of(group.namespace).audit_writes
        if is_early or is_audited or context.closing:
            _pass_on(writes)
            writes.clear()
        elif gate.is_active:
            rights = writes[0].call.caller.usable(group.namespace)
            readable = rights.read if self._kind == INCREMENT else (b"",)
            permitted = []
            for write in writes:
                if write.key.startswith(rights.write) and write.key.startswith(readable):
                    permitted.append(write)
                else:
                    write.pass_on()
            writes[:] = permitted


class _QueuedWrites(Work):
    """A group that waits in the queue of its tenant while other tenants are active. It starts in pieces."""

    def __init__(self, owner: CallWrites, group: CallGroup, tenant: Tenant) -> None:
        writes, context = group.writes, owner._context
        deadline = min([write.call.deadline for write in writes])
        super().__init__(len(writes), _size_bytes(writes), context.now(), deadline)
        self._owner = owner
        self._context = context
        self._group = group
        self._tenant = tenant
        self._taken: list[KeyWrite] = []
        self.unary = Op(0, owner._kind, b"")
        context.hold(tenant, len(writes), _size_bytes(writes))

    def is_over(self) -> bool:
        return not self._group.writes

    def upkeep(self) -> None:
        return None

    def _pop(self, count: int) -> list[KeyWrite]:
        popped = self._group.writes[:count]
        del self._group.writes[:count]
        self.calls = len(popped)
        self._context.hold(self._tenant, -len(popped), -_size_bytes(popped))
        return popped

    def take(self, keys_max: float, bytes_max: float) -> Sequence[Op]:
        count = max(1, int(min(keys_max, PIECE_COST // CALL_COST)))
        while count > 1 and _size_bytes(self._group.writes[:count]) > bytes_max:
            count //= 2
        self._taken = self._pop(count)
        keys, changes = [write.key for write in self._taken], [write.change for write in self._taken]
        return (Op(0, PUT_MANY, b"", many=Columns(keys, values=changes)),)

    def start(self, piece: Piece) -> None:
        group = self._group._replace(writes=[write for write in self._taken if not write.call.is_over])
        if group.writes:
            self._owner._keep_permitted(group)
        if group.writes:
            self._owner._attempts.start(group, self._tenant, piece)
        else:
            self._tenant.queue.end(piece)

    def refuse(self, problem: HoldfastError) -> int:
        """One call at a time. The delay slows down a caller that ignores refusals."""
        loop, now = asyncio.get_running_loop(), self._context.now()
        (write,) = self._pop(1)
        left_s = write.call.deadline - now
        is_patient = left_s > 2 * (self.deadline - now)
        if is_patient and not retry.is_of_limit(problem):  # only a neighbour has run out of time
            loop.call_soon(write.pass_on)
            return CALL_COST
        namespace, kind = self._group.namespace, KIND_NAMES[self._owner._kind]
        self._context.slow.add_wait(namespace, kind, problem.reason.name, write.call.waits_since, now)
        self._context.count_refusal(namespace, problem)
        delay_s = min(self._tenant.queue.rest_until(REFUSAL_S) - now, left_s / 2)
        loop.call_later(delay_s, self._owner._responder.fail, write, problem)
        return CALL_COST


def _pass_on(writes: list[KeyWrite]) -> None:
    for write in writes:
        write.pass_on()


def _size_bytes(writes: list[KeyWrite]) -> int:
    return sum(map(len, map(_request_of, writes)))
