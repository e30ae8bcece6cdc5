"""Sends device calls to a cluster.

The calls for one device travel as operations on the session's streams. The others go to
`holdfast.v1.Devices`. So do the calls for one device if the caller, such as a device, may not see the shard
map. They try the leader of the device's shard first, to avoid forwarding.

Every response is recorded in what the session has seen, through its token or else as a claim.
"""

from __future__ import annotations

import asyncio
import base64
import copy
import logging
import math
import random
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from operator import itemgetter
from typing import Any, Final

from holdfast._bulk.many import run_all
from holdfast._session import unary
from holdfast._session.call import LINEARIZABLE, WRITE
from holdfast._session.claims import Span
from holdfast._session.device_call import DeviceCall
from holdfast._session.seen import span_of
from holdfast._session.session import Session
from holdfast._shared import retry, system
from holdfast._shared.documents.methods import WRITES
from holdfast._shared.documents.walk import shard_ranges
from holdfast._shared.logged_errors import logged_error
from holdfast._shared.logged_keys import logged_device
from holdfast._shared.network.transport_error import TransportError
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.rpcs import rpc_of
from holdfast._shared.varints import varint
from holdfast.devices._many import one_by_one
from holdfast.errors import ConditionFailedError, HoldfastError, Reason, SomeFailedError, error
from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE
from holdfast.v1 import devices_pb2 as pb

log = logging.getLogger("holdfast.devices")

MAP_SHARE: Final = 0.002
SAME_FAILURES_MAX: Final = 2
"""How often a refused watch is tried. A second try may have a new API token or another node."""
_FIELDS: Final[dict[type, str]] = {
    pb.DevicesGetRequest: "get_device",
    pb.DevicesUpdateRequest: "update_device",
    pb.DevicesDeleteRequest: "delete_device",
    pb.DevicesSyncRequest: "sync_device",
    pb.DevicesImportRequest: "import_device",
}
"""The field of Operation, and of Result, for each type of request."""
_TAGS: Final = {
    kind: varint(wire.OperationMessage.DESCRIPTOR.fields_by_name[name].number << 3 | 2)
    for kind, name in _FIELDS.items()
}


def _add_request_id(request: Any) -> None:
    """Gives a write the id by which its document recognises a retry, if it needs one and has none."""
    is_harmless = isinstance(request, pb.DevicesSyncRequest) and not request.reported
    if getattr(request, "request_id", None) == "" and not is_harmless:
        request.request_id = base64.urlsafe_b64encode(system.random_bytes(6)).decode()


def _kind_of(request: Any) -> bytes:
    """Encodes a request as `Operation.kind`, omitting the namespace because the frame carries it."""
    namespace = request.namespace
    request.namespace = ""
    data = request.SerializeToString()
    request.namespace = namespace
    return b"".join((_TAGS[type(request)], varint(len(data)), data))


def _level_of(request: Any) -> int:
    """Returns the request's read level, or `WRITE`.

    A get with `fetch` is always linearizable, because it may have to write at the leader.
    """
    if not isinstance(request, pb.DevicesGetRequest):
        return WRITE
    if request.fetch:
        return LINEARIZABLE
    return request.level or LINEARIZABLE


def _left_s(deadline: float) -> float:
    return max(0.01, deadline - system.monotonic())


class RemoteDevices:
    """The device service that sends its calls to a real cluster through a session."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def _leader(self, request: Any) -> int:
        """Returns the leader of the device's or page's shard according to the map, or 0 if it is unknown.

        Responses do not name the leader, so a small share of calls refreshes the map.
        """
        if random.random() < MAP_SHARE:
            self._session.refresh_map()
        if hasattr(request, "page"):
            shard = self._session.map.at(request.namespace, request.page)
        else:
            shard = self._session.map.locate(request.namespace, getattr(request, "device", "").encode())
        if not shard:
            return 0
        return shard.leader or shard.replicas[0].node

    async def counts_once(self, request: Any, timeout_s: float) -> bool:
        session = self._session
        if not session.has_connected:
            session.check_usable()
            await session.wait_for_cluster(timeout_s)
        return not self._is_hidden(request)

    async def listable_ranges(self, namespace: str, prefix: str, timeout_s: float) -> list[KeyRange]:
        session = self._session
        session.check_usable()
        await session.wait_for_cluster(timeout_s)
        return shard_ranges(session.map, namespace, prefix)

    def _is_hidden(self, request: Any) -> bool:
        """Returns whether the caller may not see the device's shard, and so cannot route to it."""
        session = self._session
        return session.router.is_restricted and not session.map.locate(
            request.namespace, request.device.encode()
        )

    async def call(self, request: Any, timeout_s: float) -> Any:
        if type(request) not in _FIELDS or getattr(request, "with_documents", False):
            return await self._call_unary(request, timeout_s)
        tracer = self._session.tracer
        if tracer is None or not tracer.lacks_span():
            return await self._call_on_stream(request, timeout_s)
        with tracer.span(f"Devices/{rpc_of(request).name}"):
            return await self._call_on_stream(request, timeout_s)

    async def call_many(self, namespace: str, requests: Sequence[Any], timeout_s: float) -> list[Any]:
        session = self._session
        await session.wait_for_cluster(timeout_s)
        if not (requests and session.map.at(namespace, b"")):
            return await one_by_one(self.call, namespace, requests, timeout_s)
        operations = [(request.device.encode(), _kind_of(request)) for request in requests]
        level = _level_of(requests[0])
        result_of = itemgetter(0)
        try:
            results: Sequence[Any] = await run_all(
                session,
                namespace,
                operations,
                level,
                timeout_s,
                result_of,
                extend_deadline=True,
                make=DeviceCall,
            )
        except SomeFailedError as failure:
            results = failure.outcomes
        return [
            result if isinstance(result, HoldfastError) else getattr(result, _FIELDS[type(request)])
            for request, result in zip(requests, results, strict=True)
        ]

    async def _call_on_stream(self, request: Any, timeout_s: float) -> Any:
        session = self._session
        deadline = system.monotonic() + timeout_s
        if not session.has_connected:
            session.check_usable()
            await session.wait_for_cluster(timeout_s)
            timeout_s = _left_s(deadline)
        namespace = request.namespace
        device = request.device.encode()
        if self._is_hidden(request):
            return await self._call_unary(request, timeout_s)
        kind = _kind_of(request)
        level = _level_of(request)
        result, _ = await session.submit(namespace, device, device, kind, level, timeout_s, make=DeviceCall)
        return getattr(result, _FIELDS[type(request)])

    async def _call_unary(self, request: Any, timeout_s: float) -> Any:
        _add_request_id(request)
        if hasattr(request, "with_token"):
            request = copy.deepcopy(request)  # its caller may send it again, on a stream
            request.with_token = True
        if isinstance(request, pb.DevicesGetRequest):
            return await self._get(request, timeout_s)
        try:
            response = await self._send(request, timeout_s)
        except ConditionFailedError:
            self._add_to_seen(request, None)
            raise
        self._add_to_seen(request, response)
        return response

    async def _get(self, request: pb.DevicesGetRequest, timeout_s: float) -> Any:
        session = self._session
        deadline = system.monotonic() + timeout_s
        seen = session.seen
        claims = session.seen.claims.count
        place = session.map.units_of(request.namespace).placed(request.device.encode())
        span = span_of(request.namespace, KeyRange(place, place + b"\0"))
        sent = None
        if request.level == request.LEVEL_SESSION:
            is_map_behind = session.is_map_behind(request.namespace)
            if is_map_behind:
                session.refresh_map()
            if is_map_behind or seen.needs_leader(span) or session.map.at(request.namespace, place) is None:
                request.level = request.LEVEL_LINEARIZABLE
            else:
                sent = seen.token_for([span])
                request.token = wire.token_bytes(sent)
        try:
            response = await self._send(request, timeout_s)
        except HoldfastError as refusal:
            if refusal.reason is not Reason.BAD_TOKEN or session.seen is seen:
                raise
            request.ClearField("token")  # the session has moved to another cluster
            return await self._get(request, _left_s(deadline))
        self._add_to_seen(request, response)
        if seen.claims and response.token:
            # If the token is ahead of the shard, only the leader responds, and it uses a linearizable read.
            was_false = sent is not None and not seen.token.covers(sent)
            if was_false or request.level <= request.LEVEL_LINEARIZABLE:
                for entry in wire.token_from_bytes(response.token).overlapping(*span):
                    seen.claims.settle(Span(entry.start, entry.end), claims)
        return response

    def _add_to_seen(self, request: Any, response: Any) -> None:
        device = getattr(request, "device", "").encode()
        shard = self._session.map.locate(request.namespace, device) if device else None
        span = span_of(request.namespace, shard.range if shard else EVERYWHERE)
        self._session.seen.add_encoded(getattr(response, "token", b""), span)

    async def _send(self, request: Any, timeout_s: float) -> Any:
        rpc = rpc_of(request)

        def repeated(waited_ms: int) -> bytes:
            if hasattr(request, "waited_ms"):
                request.waited_ms = waited_ms
            return bytes(request.SerializeToString())

        once = isinstance(request, pb.DevicesSetSchemaRequest)
        data = await unary.call(
            self._session,
            rpc.path,
            request.SerializeToString(),
            timeout_s,
            node=self._leader(request),
            repeated=repeated if rpc.name in WRITES else None,
            once=once,
            follows=not once,
        )
        return rpc.response.FromString(data)

    async def watch(self, request: pb.DevicesWatchRequest) -> AsyncGenerator[pb.DevicesWatchResponse]:
        request.with_token = True
        async with aclosing(self._follow(request, request.device)) as responses:
            async for response in responses:
                if response.point != request.since:
                    request.since = response.point
                    self._add_to_seen(request, response)
                    yield response

    async def watch_fleet(self, request: pb.DevicesWatchFleetRequest) -> AsyncGenerator[Any]:
        async with aclosing(self._follow(request, request.prefix + "*")) as responses:
            async for response in responses:
                request.point = response.point
                if response.changes:
                    self._add_to_seen(request, response)
                yield response

    def _next_address(self, request: Any, tried: set[str]) -> str:
        """Chooses the next node for a watch.

        It avoids unreachable nodes, because retries wait for seconds.
        """
        known = unary.addresses(self._session, self._leader(request))
        reachable = unary.within_reach(self._session)
        known = [address for address in known if address in reachable] or known
        if tried.issuperset(known):
            tried.clear()
        return next(address for address in known if address not in tried)

    async def _follow(self, request: Any, name: str) -> AsyncGenerator[Any]:
        """Yields a watch's responses, reconnecting as needed. The caller updates the request's point."""
        rpc = rpc_of(request)
        session = self._session
        tried = set[str]()
        attempts: retry.Attempts | None = None  # since the last response
        is_new = True
        while True:
            session.check_usable()
            await session.wait_for_cluster(None)
            address = self._next_address(request, tried)
            try:
                await unary.reach(session, address)
                async with aclosing(unary.responses(session, address, rpc.path, request)) as messages:
                    async for data in messages:
                        response = rpc.response.FromString(data)
                        attempts = None
                        is_new = False
                        tried.clear()
                        yield response
                failure = error(Reason.STOPPED, f"{address} has ended it")
            except TransportError as exc:
                failure = unary.record_failure(session, address, exc, is_write=False)
                if exc.lacks_method and tried.union([address]).issuperset(unary.within_reach(session)):
                    raise failure from None
            except HoldfastError as unreached:
                failure = unreached
            session.check_usable()
            if is_new and failure.field == "limits.watches":  # a watch slot may never become free
                raise failure
            attempts = attempts or retry.Attempts(retry.DEVICE, began=0.0, deadline=math.inf, is_write=False)
            decision = attempts.failed(failure, now=0.0, jitter=random.random())
            if not isinstance(decision, retry.GiveUp):
                pause_ms = decision.after_ms
            elif attempts.count < SAME_FAILURES_MAX:
                pause_ms = 0.0
            else:
                raise failure
            if failure.reason is not Reason.BUSY:  # a node that was out of reach may be back
                now = asyncio.get_running_loop().time()
                session.streams.connect(session.router.unconnected(session.map.shards, now))
            log.info("the watch of device %s resumes: %s", logged_device(name), logged_error(failure))
            tried.add(address)
            await asyncio.sleep(pause_ms / 1000)
