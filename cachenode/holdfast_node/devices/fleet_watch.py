"""Serves Devices.WatchFleet: a call of Watch.WatchPrefix, whose events become changes of documents."""

from __future__ import annotations

import asyncio
import base64
import math
from collections.abc import Callable
from typing import Any, Final

from holdfast._shared.documents.fleet_changes import change_of
from holdfast.v1 import cache_pb2
from holdfast.v1 import devices_pb2 as pb

from holdfast_node import limits
from holdfast_node.requests.call import Call
from holdfast_node.requests.messages import invalid

QUIET_S: Final = 1.0
"""Contacts advance the point all the time. Without a change, it is sent at most once in this time."""
SLICE_BYTES: Final = 16 * limits.KIB
"""Other work runs after so many bytes of events."""
RESPONSE_BYTES: Final = limits.MIB


def keys_request(request: pb.DevicesWatchFleetRequest) -> cache_pb2.WatchPrefixRequest:
    """Raises INVALID."""
    try:
        point = base64.b64decode(request.point, validate=True)
    except ValueError:
        raise invalid("point", "must be `point` of an earlier watch of this fleet") from None
    return cache_pb2.WatchPrefixRequest(
        namespace=request.namespace, prefix=request.prefix.encode(), point=point, with_previous=True
    )


class FleetCall(Call):
    """Takes the responses of WatchPrefix, and sends those of WatchFleet to the client's call."""

    def __init__(self, call: Call, point: str, now: Callable[[], float]) -> None:
        super().__init__(call.caller, call.began, call.timeout_s)
        self._call, self._point, self._now = call, point, now
        self._sent_at = -math.inf

    async def send(self, response: Any) -> None:
        changes, size, examined = list[pb.FleetChange](), 0, 0
        for event in response.events:
            if size >= RESPONSE_BYTES:  # with the earlier point, because the rest is still to come
                await self._call.send(pb.DevicesWatchFleetResponse(changes=changes, point=self._point))
                changes, size = [], 0
            if event.kind == cache_pb2.Event.KIND_TOUCHED:
                continue
            before = event.previous if event.HasField("previous") else None
            after = event.value if event.kind == cache_pb2.Event.KIND_PUT else None
            if change := change_of(event.key, before, after, event.revision):
                changes.append(change)
                size += change.ByteSize()
            if (examined := examined + event.ByteSize()) >= SLICE_BYTES:
                examined = 0
                await asyncio.sleep(0)
        if changes or self._now() - self._sent_at >= QUIET_S:
            self._point, self._sent_at = base64.b64encode(response.point).decode(), self._now()
            await self._call.send(pb.DevicesWatchFleetResponse(changes=changes, point=self._point))
