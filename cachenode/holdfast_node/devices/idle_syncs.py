"""Answers an idle sync from the result of a linearizable get at the leader, and leaves its contact there."""

from __future__ import annotations

from typing import Final

from holdfast._shared.documents import idle
from holdfast._shared.documents.document import HEARD_EVERY_MS
from holdfast._shared.documents.home import Home
from holdfast._shared.documents.selection import DAMAGE
from holdfast._shared.documents.stored import StoredDocument
from holdfast.errors import HoldfastError
from holdfast.v1.devices_pb2 import DevicesSyncRequest, DevicesSyncResponse

from holdfast_node.cache.op import Op
from holdfast_node.cache.results import OpResult
from holdfast_node.shard.shard import Shard

DOCUMENT_BYTES_MAX: Final = 16 << 10
"""A larger one is left to the writer, which bounds the work of a pass."""


class IdleSyncs:
    """Serves syncs that have arrived together, `waited_s` ago. It must not outlast one callback."""

    def __init__(self, home: Home, waited_s: float) -> None:
        self._home = home
        self._waited_ms = int(1000 * waited_s)
        self._takes_contacts: dict[Shard, bool] = {}

    def response(
        self, op: Op, request: DevicesSyncRequest, result: OpResult, stamp_ms: int, shard: Shard
    ) -> bytes | None:
        """Returns the encoded DevicesSyncResponse, or None if the sync must be computed."""
        value = result.value
        is_late = 0 < op.not_after < stamp_ms
        if not value or len(value) > DOCUMENT_BYTES_MAX or is_late or shard.lacks_groups:
            return None
        since = request.since
        try:
            document = StoredDocument(request.device, value, result.revision, self._home)
            if not idle.is_idle(document, since, shard.groups):
                return None
        except (HoldfastError, LookupError, *DAMAGE):  # the writer says what is wrong with it
            return None
        sent_ms = stamp_ms - request.delayed_ms - request.waited_ms - self._waited_ms
        if sent_ms - document.heard_ms >= HEARD_EVERY_MS:
            if shard not in self._takes_contacts:
                self._takes_contacts[shard] = shard.contacts.is_open()
            if not self._takes_contacts[shard]:
                return None
            shard.contacts.add(op.key, sent_ms)
        if request.request_id:
            return DevicesSyncResponse(point=since, request_id=request.request_id).SerializeToString()
        return b"\x12%c%b" % (len(since), since.encode())  # a point is short, and in ASCII
