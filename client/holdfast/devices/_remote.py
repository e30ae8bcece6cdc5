"""Calls holdfast.v1.Devices, first at the leader of the device's shard, which need not forward."""

from __future__ import annotations

import asyncio
import logging
import math
import random
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any, Final

from holdfast._session import unary
from holdfast._session.session import Session
from holdfast._shared import retry, system
from holdfast._shared.documents.methods import WRITES, new_field, unfinished_upgrade
from holdfast._shared.network.transport_error import TransportError
from holdfast._shared.protocol.rpcs import rpc_of
from holdfast.errors import Reason, error
from holdfast.v1 import devices_pb2 as pb

log = logging.getLogger("holdfast.devices")

MAP_SHARE: Final = 0.002
SAME_FAILURES_MAX: Final = 2
"""A watch that is refused tries once more: a new API token or another node may be accepted."""


class RemoteDevices:
    """`_client.Service` over a session."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def _leader(self, request: Any) -> int:
        """Answers name no leader, so it is taken from the map, which a busy client renews now and then."""
        if random.random() < MAP_SHARE:
            self._session.refresh_map()
        shard = self._session.map.locate(request.namespace, getattr(request, "device", "").encode())
        return (shard.leader or shard.replicas[0].node) if shard else 0

    async def _check_level(self, field: str, timeout_s: float) -> None:
        """A node of an earlier release would ignore the field, and do something else than was asked."""
        await self._session.wait_for_cluster(timeout_s)
        if not self._session.has_queues:  # they came with the same feature level
            raise unfinished_upgrade(field)

    async def call(self, request: Any, timeout_s: float) -> Any:
        rpc, is_sync = rpc_of(request), isinstance(request, pb.DevicesSyncRequest)
        if not self._session.has_queues and not is_sync and (field := new_field(request)):
            began = system.monotonic()
            await self._check_level(field, timeout_s)
            timeout_s = max(0.01, began + timeout_s - system.monotonic())

        def repeated(waited_ms: int) -> bytes:
            if hasattr(request, "waited_ms"):
                request.waited_ms = waited_ms
            return bytes(request.SerializeToString())

        data = await unary.call(
            self._session,
            rpc.path,
            request.SerializeToString(),
            timeout_s,
            node=self._leader(request),
            repeated=repeated if rpc.name in WRITES else None,
        )
        return rpc.response.FromString(data)

    async def watch(self, request: pb.DevicesWatchRequest) -> AsyncGenerator[pb.DevicesWatchResponse]:
        async with aclosing(self._follow(request, request.device)) as responses:
            async for response in responses:
                if response.point != request.since:
                    request.since = response.point
                    yield response

    async def watch_fleet(self, request: pb.DevicesWatchFleetRequest) -> AsyncGenerator[Any]:
        async with aclosing(self._follow(request, request.prefix + "*")) as responses:
            async for response in responses:
                request.point = response.point
                yield response

    async def _follow(self, request: Any, name: str) -> AsyncGenerator[Any]:
        """The responses of one call after the other. The caller keeps the point in the request up to date."""
        rpc = rpc_of(request)
        session, tried = self._session, set[str]()
        attempts: retry.Attempts | None = None  # since the last response
        is_new = True
        while True:
            session.check_usable()
            await session.wait_for_cluster(None)
            known = unary.addresses(session, self._leader(request))
            if tried.issuperset(known):
                tried.clear()
            address = next(address for address in known if address not in tried)
            stream = session.channels.open_responses(address, rpc.path, request.SerializeToString())
            try:
                with session.streams.probing(address):
                    async for data in stream:
                        response, attempts = rpc.response.FromString(data), None
                        is_new = False
                        tried.clear()
                        session.streams.open(address).has_served_watch = True
                        yield response
                failure = error(Reason.STOPPED, f"{address} has ended it")
            except TransportError as problem:
                failure = unary.note_failure(session, address, problem, is_write=False)
                if problem.lacks_method and tried.union([address]).issuperset(known):
                    raise failure from None
            finally:
                stream.cancel()
            session.check_usable()
            if is_new and failure.field == "limits.watches":  # its place may never become free
                raise failure
            attempts = attempts or retry.Attempts(retry.DEVICE, began=0.0, deadline=math.inf, is_write=False)
            decision = attempts.failed(failure, now=0.0, jitter=random.random())
            if not isinstance(decision, retry.GiveUp):
                pause_ms = decision.after_ms
            elif attempts.count < SAME_FAILURES_MAX:
                pause_ms = 0.0
            else:
                raise failure
            log.info("the watch of %r resumes: %s", name, failure)
            tried.add(address)
            await asyncio.sleep(pause_ms / 1000)
