"""The operations of get-or-load on one key. They run with the permissions of the call."""

from __future__ import annotations

from typing import Final

from holdfast.errors import ConditionFailedError, HoldfastError, Reason, error
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1.types_pb2 import LEVEL_ANY, LEVEL_LINEARIZABLE

from holdfast_node.loading.tickets import Ticket
from holdfast_node.requests.call import Call, Step
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.gateway import Gateway
from holdfast_node.requests.request import RequestSpec, Success, for_gets

_LINEARIZABLE: Final = pb.Get(level=LEVEL_LINEARIZABLE)
_ANY: Final = pb.Get(level=LEVEL_ANY)


class CachedKey:
    """Reads and writes one key on behalf of a Load or a Fill.

    Its coroutines raise HoldfastError. A rate limit can refuse only the first operation of a call.
    """

    def __init__(
        self, context: NodeContext, gateway: Gateway, call: Call, namespace: str, key: bytes
    ) -> None:
        self.call, self.namespace, self.key = call, namespace, key
        self._context, self._gateway = context, gateway

    def detached(self) -> CachedKey:
        """Returns a `CachedKey` for the same key whose operations can outlive the client's call."""
        call = Call(self.call.caller, self._context.now())
        call.is_admitted, call.spans = True, self.call.spans
        return CachedKey(self._context, self._gateway, call, self.namespace, self.key)

    @property
    def is_writable(self) -> bool:
        if not self._context.authorizer.enabled:
            return True
        return self.key.startswith(self.call.caller.permissions_to(self.namespace).write)

    @property
    def has_write_behind(self) -> bool:
        stored = self._context.stored
        return any(name == self.namespace and self.key.startswith(prefix) for name, prefix in stored)

    def ticket_for(self, marker: Success, *, is_claimed: bool = False) -> str:
        origin = marker.origin
        claimed_ms = origin.stamp_ms if is_claimed else 0
        ticket = Ticket(self._context.incarnation, origin.group, marker.raw.revision, claimed_ms)
        return ticket.encode(self.namespace, self.key)

    async def read(self) -> Success:
        """Reads the key linearizably, or at the level ANY on an old primary, whose values are never hits."""
        try:
            return await self._ask(for_gets(self.namespace, _LINEARIZABLE), self.key)
        except HoldfastError as refusal:
            if refusal.reason is not Reason.READ_ONLY:
                raise
        return await self._ask(for_gets(self.namespace, _ANY), self.key)

    async def replace(self, revision: int, value: bytes, ttl_ms: int) -> Success | None:
        """Writes a value that write-behind ignores. Returns None if the key has another revision."""
        put = pb.Put(value=value, ttl_ms=ttl_ms, if_revision=revision, cached=True)
        return await self._write(pb.Operation(key=self.key, put=put))

    async def delete(self, revision: int) -> None:
        await self._write(pb.Operation(key=self.key, delete=pb.Delete(if_revision=revision)))

    async def renew(self, revision: int, ttl_ms: int) -> bool:
        """Renews the key's TTL. Returns False if the key has another revision."""
        txn = pb.Txn(
            compares=[pb.Compare(key=self.key, revision=revision)],
            then=[pb.TxnOperation(key=self.key, touch=pb.Touch(ttl_ms=ttl_ms))],
        )
        return (await self._ask(RequestSpec(self.namespace, pb.Operation(txn=txn)))).result.txn.succeeded

    async def _write(self, operation: pb.Operation) -> Success | None:
        try:
            return await self._ask(RequestSpec(self.namespace, operation))
        except ConditionFailedError:
            return None

    async def _ask(self, request: RequestSpec, key: bytes = b"") -> Success:
        step = Step(self.call, self.call.caller, self._context.now())
        if step.deadline <= step.began:
            raise error(Reason.DEADLINE, "the deadline has passed; the call is safe to retry")
        step.is_admitted, self.call.is_admitted = self.call.is_admitted, True
        try:
            return await self._gateway.ask(request, step, key)
        finally:
            step.end()
