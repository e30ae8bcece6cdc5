"""The near cache for device calls. A document is stored as a key, so the same watch covers it."""

from __future__ import annotations

import copy
from typing import Any

from holdfast._near.entries import Form
from holdfast._near.session import NearSession
from holdfast.devices._remote import RemoteDevices
from holdfast.types import Level, Reading, Served
from holdfast.v1 import devices_pb2 as pb


class NearDevices(RemoteDevices):
    """A device service that serves `BOUNDED` reads of documents from the near cache."""

    def __init__(self, session: NearSession) -> None:
        super().__init__(session)
        self._near = session

    async def call(self, request: Any, timeout_s: float) -> Any:
        key = getattr(request, "device", "").encode()
        if not (key and key.startswith(self._near.prefixes)):
            return await super().call(request, timeout_s)
        if not isinstance(request, pb.DevicesGetRequest) or request.fetch:
            try:
                return await super().call(request, timeout_s)
            finally:
                self._near.forget(key)
        if request.level == request.LEVEL_BOUNDED:
            response = await self._get_bounded(key, request, timeout_s)
            if not response.age_ms:  # Otherwise it is from a mirror, whose node must check the bound.
                return response
        return await super().call(request, timeout_s)

    async def _get_bounded(self, key: bytes, request: pb.DevicesGetRequest, timeout_s: float) -> Any:
        self._near.check_usable()
        form = Form.DESIRED if request.view == request.VIEW_DESIRED else Form.DOCUMENT
        if (held := self._near.entries.hit(key, request.bound_ms, form)) is not None:
            return pb.DevicesGetResponse.FromString(held.value or b"")
        linearizable = copy.copy(request)
        linearizable.level, linearizable.bound_ms = request.LEVEL_LINEARIZABLE, 0
        with self._near.reading_device(key, form) as keep:
            response = await super().call(linearizable, timeout_s)
            # The state of an MQTT connection also depends on the bridge's key, which the watch may not cover.
            if not (response.age_ms or response.document.HasField("connection")):
                keep(Reading(response.SerializeToString(), 0, 0, Served(Level.LINEARIZABLE, 0, 0, 0)))
        return response
