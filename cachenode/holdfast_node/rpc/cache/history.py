"""Cache.History: searches the change history of a shard for one key, in steps that do not block the node."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from itertools import islice
from typing import Any

from holdfast._shared import retry
from holdfast.errors import HoldfastError, Reason
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.keyspace.event_log import Change
from holdfast_node.cache.keyspace.history import EXPIRED, author_of, event_of
from holdfast_node.cache.keyspace.record import HEADER
from holdfast_node.cache.op import GET, Op
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call
from holdfast_node.requests.context import CUT_OFF, NodeContext
from holdfast_node.requests.gateway import POLICY
from holdfast_node.rpc.cache.device_operations import DeviceOperations
from holdfast_node.rpc.callbacks import caught_up
from holdfast_node.shard.shard import Shard

CHANGES_DEFAULT, CHANGES_MAX = 20, 1000
EVENTS_A_STEP, DOCUMENTS_A_STEP = 10_000, 100
TIMEOUT_S = 5.0


class HistoryCalls:
    """Serves Cache.History."""

    def __init__(self, context: NodeContext, forwarder: Forwarder) -> None:
        self._context = context
        self._forwarder = forwarder
        self.devices: DeviceOperations | None = None
        self._one_at_a_time = asyncio.Lock()  # each search holds a list of all events

    async def history(self, request: pb.HistoryRequest, call: Call) -> Any:
        """Returns a key's history, retrying through a reshape or an election as the gateway does."""
        attempts = retry.Attempts(POLICY, call.began, call.deadline, is_write=False)
        while True:
            try:
                return await self._attempt(request, call)
            except HoldfastError as error:
                is_changing = bool(error.shards)
                step = attempts.failed(error, self._context.now(), random.random(), is_changing=is_changing)
                if isinstance(step, retry.GiveUp) or call.is_forwarded or error.field == CUT_OFF:
                    raise
            await asyncio.sleep(step.after_ms / 1000)

    async def _attempt(self, request: pb.HistoryRequest, call: Call) -> Any:
        context, namespace = self._context, request.key.namespace or DEFAULT_NAMESPACE
        await context.formed()
        key = request.key.key or request.key.key_text.encode()
        call.caller.check(namespace, Op(0, GET, key), 0)
        if not 0 < len(key) <= limits.KEY_BYTES_MAX:
            raise messages.invalid("key", f"must have 1..{limits.KEY_BYTES_MAX} bytes, has {len(key)}")
        if request.limit > CHANGES_MAX:
            raise messages.invalid("limit", f"may be {CHANGES_MAX}, is {request.limit}")
        section = request.device_section
        is_wanted = self.devices.changes_of(section) if section and self.devices else None
        units = context.routing.hashed_by(namespace)
        place = key if units is None else units.placed(key)
        if (map_entry := context.routing.map.at(namespace, place)) and (
            refusal := context.cut_off_refusal(map_entry)
        ):
            raise refusal
        shard = context.routing.locate(namespace, place)
        if not isinstance(shard, HoldfastError):
            async with self._one_at_a_time:
                response = await _search(shard, key, place, request.limit or CHANGES_DEFAULT, is_wanted)
            if not call.caller.is_local:
                await context.authorizer.settled()
            call.caller.check(namespace, Op(0, GET, key), 0)  # it may have waited through a revocation
            return response
        if shard.reason is Reason.WRONG_SHARD and not call.is_forwarded:
            for replica in (replica for entry in shard.shards for replica in entry.replicas):
                if context.is_connected(replica.node):
                    return await self._forwarder.forward(
                        replica.address, request, TIMEOUT_S, caller=call.caller.forwarded()
                    )
        raise shard


async def _search(
    shard: Shard, key: bytes, place: bytes, limit: int, is_wanted: Callable[[bytes, bytes], bool] | None
) -> pb.HistoryResponse:
    await caught_up(shard)
    response, size = pb.HistoryResponse(oldest_revision=shard.state.oldest_revision), 0
    for events, _ in reversed(shard.state.history()):
        newest_first = reversed(events)
        while some := list(islice(newest_first, EVENTS_A_STEP)):
            for count, change in enumerate([change for change in some if change[1] == place], 1):
                if is_wanted is not None:
                    if count % DOCUMENTS_A_STEP == 0:
                        await asyncio.sleep(0)
                    if not is_wanted((event := event_of(change)).previous_value or b"", event.value or b""):
                        continue
                if len(response.changes) >= limit or size >= limits.MIB:
                    response.more = True
                    return response
                response.changes.append(_message(key, change))
                size += change[5]
            await asyncio.sleep(0)
    return response


def _message(key: bytes, change: Change) -> pb.KeyChange:
    event, (author, stamp_ms) = event_of(change), author_of(change)
    if event.kind == EXPIRED and event.previous is not None:
        stamp_ms = HEADER.unpack_from(event.previous)[2]
    message = pb.Event(
        kind=pb.Event.Kind.ValueType(event.kind), key=key, value=event.value, revision=event.revision,
        previous=event.previous_value, deadline_ms=event.deadline_ms,
    )  # fmt: skip
    return pb.KeyChange(event=message, author=author, stamp_ms=stamp_ms)
