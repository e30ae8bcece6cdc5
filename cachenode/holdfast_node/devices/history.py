"""Serves Devices.History, which lists a document's changed fields, in steps that do not block the node."""

from __future__ import annotations

import json
from typing import Final

from holdfast._shared.documents import history, methods, patches
from holdfast._shared.documents.document import SECTIONS
from holdfast._shared.documents.section import Stamp
from holdfast._shared.protocol.argument_types import invalid
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1 import devices_pb2 as pb

from holdfast_node.devices.store import ClusterStore
from holdfast_node.limits import MIB
from holdfast_node.requests.call import Call
from holdfast_node.requests.methods import Handler

CHANGES_DEFAULT = 100
CHANGES_MAX = 1000
WRITES_PER_TURN: Final = 20


async def device_history(
    request: pb.DevicesHistoryRequest, call: Call, store: ClusterStore, key_history: Handler
) -> pb.DevicesHistoryResponse:
    """Returns the recent changes of a device's fields, or raises HoldfastError.

    `key_history` is the handler of Cache.History.
    """
    if request.section not in ("", *SECTIONS):
        raise invalid("section", f"must be desired, reported or labels, not {request.section[:40]!r}")
    if request.limit > CHANGES_MAX:
        raise invalid("limit", f"may be {CHANGES_MAX}, is {request.limit}")
    current = await methods.get(store, pb.DevicesGetRequest(device=request.device))
    sections = SECTIONS if current.HasField("document") else ()
    stamped = {name: _stamped(getattr(current.document, name)) for name in sections}
    key = cache.Key(namespace=request.namespace, key=request.device.encode())
    writes = {}
    asked_sections = [request.section] if request.section else SECTIONS
    for name in asked_sections:
        asked = cache.HistoryRequest(key=key, limit=history.WRITES_MAX, device_section=name)
        writes[name] = [*map(_write, (await key_history(asked, call)).changes)]
    response = pb.DevicesHistoryResponse()
    size = 0
    for count, changes in enumerate(history.rows(request.device, writes, stamped), 1):
        for change in changes:
            if len(response.changes) >= (request.limit or CHANGES_DEFAULT) or size >= MIB:
                response.more = True
                return response
            texts = {name: patches.dumps(change[name]) for name in ("value", "previous") if name in change}
            size += response.changes.add(**change | texts).ByteSize()
        if count % WRITES_PER_TURN:
            await store.make_way(0)
        else:
            await store.take_turn()
    return response


def _stamped(section: pb.DeviceSection) -> history.Stamped:
    stamps = {field.path: Stamp(field.revision, field.time_ms) for field in section.fields}
    return json.loads(section.json or "{}"), stamps


def _write(change: cache.KeyChange) -> history.Write:
    event = change.event
    is_touch = event.kind == event.KIND_TOUCHED
    return history.Write(
        event.revision, change.author, change.stamp_ms, event.previous, event.value, is_touch
    )
