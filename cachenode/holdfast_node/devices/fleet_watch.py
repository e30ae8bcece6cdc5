"""Serves Devices.WatchFleet: a call of Watch.WatchPrefix, whose events become changes of documents."""

from __future__ import annotations

import asyncio
import base64
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Final

from holdfast._shared.documents.fleet_changes import change_of
from holdfast.errors import HoldfastError, Reason, error
from holdfast.v1 import cache_pb2
from holdfast.v1 import devices_pb2 as pb

from holdfast_node import limits
from holdfast_node.requests.call import Call
from holdfast_node.requests.events import Events
from holdfast_node.requests.messages import invalid
from holdfast_node.rpc.prefix.watch import Rewrite

QUIET_S: Final = 1.0
"""The shortest interval between responses without changes.

It is needed because every contact of a device advances the point.
"""
SLICE_BYTES: Final = 16 * limits.KIB
"""How many bytes of events are converted before other work gets to run."""
RESPONSE_BYTES: Final = limits.MIB
_WRONG_POINT: Final = "must be `point` of an earlier watch of this fleet: same cluster, namespace and prefix"
_COMPACTED: Final = (
    "the changes to send are no longer kept, or the namespace was replaced, restored or promoted: start a"
    " watch without a point, and then list the devices"
)


async def watch_fleet(
    request: pb.DevicesWatchFleetRequest,
    call: Call,
    watch_prefix: Callable[[cache_pb2.WatchPrefixRequest, Call, Rewrite], Awaitable[None]],
    now: Callable[[], float],
) -> None:
    """Streams the changes of a fleet's documents, and raises the HoldfastError that ends the call.

    Some errors of WatchPrefix are reworded, because their advice names options that WatchFleet lacks.
    """
    try:
        point = base64.b64decode(request.point, validate=True)
    except ValueError:
        raise invalid("point", _WRONG_POINT) from None
    keys = cache_pb2.WatchPrefixRequest(
        namespace=request.namespace, prefix=request.prefix.encode(), point=point, with_previous=True
    )
    try:
        await watch_prefix(keys, call, _Fleet(request.point, now).responses)
    except HoldfastError as exc:
        if exc.reason is Reason.COMPACTED:
            raise error(Reason.COMPACTED, _COMPACTED) from None
        if exc.field == "point":
            raise invalid("point", _WRONG_POINT) from None
        raise


class _Fleet:
    """Turns the responses of WatchPrefix into those of WatchFleet."""

    def __init__(self, point: str, now: Callable[[], float]) -> None:
        self._point = point
        self._now = now
        self._sent_at = -math.inf

    async def responses(self, point: bytes, batches: Sequence[Events]) -> AsyncIterator[bytes]:
        changes = list[bytes]()
        size = 0
        for events in batches:
            await _convert(events)
            for change in filter(None, events.rewritten):
                if size >= RESPONSE_BYTES:  # This keeps the earlier point, because more changes follow.
                    yield self._response(changes)
                    changes = []
                    size = 0
                changes.append(change)
                size += len(change)
        if changes or self._now() - self._sent_at >= QUIET_S:
            self._point = base64.b64encode(point).decode()
            self._sent_at = self._now()
            yield self._response(changes)

    def _response(self, changes: list[bytes]) -> bytes:
        return b"".join([*changes, pb.DevicesWatchFleetResponse(point=self._point).SerializeToString()])


async def _convert(events: Events) -> None:
    """Converts each event to an encoded device change, and appends it to `events.rewritten`.

    Concurrent calls continue each other's work, so any of them may be cancelled.
    """
    examined = 0
    while len(events.rewritten) < len(events.encoded):
        data = events.encoded[len(events.rewritten)]
        events.rewritten.append(_change_field(cache_pb2.Event.FromString(data)))
        examined = examined + len(data)
        if examined >= SLICE_BYTES:
            examined = 0
            await asyncio.sleep(0)


def _change_field(event: cache_pb2.Event) -> bytes:
    """Encodes a response with only this change, or returns b'' if the document is unchanged."""
    if event.kind == cache_pb2.Event.KIND_TOUCHED:
        return b""
    before = event.previous if event.HasField("previous") else None
    after = event.value if event.kind == cache_pb2.Event.KIND_PUT else None
    change = change_of(event.key, before, after, event.revision)
    if not change:
        return b""
    return pb.DevicesWatchFleetResponse(changes=[change]).SerializeToString()
