"""Calls holdfast.v1.Devices, first at the leader of the device's shard, which need not forward."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import AsyncGenerator
from typing import Any, Final

from grpc import aio

from holdfast._session import unary
from holdfast._session.dispatcher import Dispatcher
from holdfast._shared.documents.methods import WRITES
from holdfast.errors import Reason, error
from holdfast.v1 import devices_pb2 as pb

log = logging.getLogger("holdfast.devices")

SERVICE: Final = "/holdfast.v1.Devices/"
MAP_SHARE: Final = 0.002
RESUME_S, RESUME_S_MAX = 0.1, 5.0
SAME_FAILURES_MAX: Final = 2
"""A watch that is refused tries once more: a new API token or another node may be accepted."""


class RemoteDevices:
    """`_client.Service` over a session."""

    def __init__(self, session: Dispatcher) -> None:
        self._session = session

    def _leader(self, request: Any) -> int:
        """Answers name no leader, so it is taken from the map, which a busy client renews now and then."""
        if random.random() < MAP_SHARE:
            self._session.refresh_map()
        shard = self._session.map.locate(request.namespace, getattr(request, "device", "").encode())
        return (shard.leader or shard.replicas[0].node) if shard else 0

    async def call(self, method: str, request: Any, timeout_s: float) -> Any:
        def repeated(waited_ms: int) -> bytes:
            if hasattr(request, "waited_ms"):
                request.waited_ms = waited_ms
            return bytes(request.SerializeToString())

        data = await unary.call(
            self._session, SERVICE + method, request.SerializeToString(), timeout_s,
            node=self._leader(request), repeated=repeated if method in WRITES else None,
        )  # fmt: skip
        return getattr(pb, f"Devices{method}Response").FromString(data)

    async def watch(self, request: pb.DevicesWatchRequest) -> AsyncGenerator[pb.DevicesWatchResponse]:
        session, tried, failures = self._session, set[str](), 0
        while True:
            session.check_usable()
            address = unary.choose(session, tried, self._leader(request))
            stream = session.channels.open_responses(address, SERVICE + "Watch", request.SerializeToString())
            try:
                with session.streams.probing(address):
                    async for data in stream:
                        response, failures = pb.DevicesWatchResponse.FromString(data), 0
                        tried.clear()
                        if response.point != request.since:
                            request.since = response.point
                            yield response
                failure = error(Reason.STOPPED, f"{address} has ended it")
            except (aio.AioRpcError, asyncio.CancelledError) as problem:
                failure = unary.failure_of(session, address, problem)
            finally:
                stream.cancel()
            session.check_usable()
            failures += 1
            if unary.is_final(failure) and failures >= SAME_FAILURES_MAX:
                raise failure
            log.info("the watch of %r resumes: %s", request.device, failure)
            tried.add(address)
            pause_s = min(RESUME_S * 2 ** min(failures, 10), RESUME_S_MAX) * random.random()
            await asyncio.sleep(failure.retry_after_ms / 1000 or pause_s)
