"""Serves one call of Watch.WatchPrefix: watches every shard of a prefix, and merges the changes.

The prefix is divided into parts, each inside one shard. A part is a watch on a Watch.Watch stream, to this
node or to another one. When that watch ends, the part continues from its position, at another replica or at
the groups that have its keys now. The call has its own streams, so a slow client holds up nobody else.

Invariants:
- The parts are in order and cover the prefix. Each has at most one watch at a time.
- A part's position changes in the same step in which its events join the next response. So the point of a
  response covers exactly what was sent.
- A snapshot is always of the whole prefix, because a client cannot tell which keys a hashed shard has.
- The time in which the client takes no response does not count against a replica.

See docs/design/prefix-watch.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from holdfast._shared import retry
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.arguments import checked_namespace
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import DEFAULT_NAMESPACE, KeyRange
from holdfast.shardmap import Shard as MapEntry
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.op import SCAN, Op
from holdfast_node.feature_levels import PROBES_LEVEL
from holdfast_node.requests.call import Call, Stream
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.messages import invalid
from holdfast_node.requests.unsent import STALLED_S
from holdfast_node.requests.watch_link import WatchLink
from holdfast_node.rpc import prefix_point
from holdfast_node.rpc.prefix_point import Position, Subject

PROBE_S: Final = 2.0
CATCH_UP_PROBE_S: Final = 0.1
SILENT_S: Final = 5.0
"""A replica is left if it sends no event for this long, and cannot prove to be younger."""
GIVE_UP_S: Final = 15.0
"""The call ends if a part gets nothing for this long. Another node may have better connections."""
POLICY: Final = replace(retry.PERSISTENT, no_quorum_patience_ms=4000.0)
HEARTBEAT_S: Final = 4.0
NEW_POINT_S: Final = 0.5
"""A point that has advanced without events waits this long for those of other shards."""
RESPONSE_BYTES: Final = 128 * limits.KIB
"""While the next response has this size, no replica is read. The last batch in it may exceed the size."""


@dataclass(slots=True, eq=False)
class _Part:
    """The places of a prefix that one watch serves.

    Attributes:
        position: None: its snapshot is incomplete, or a watch from now has not started.
        is_current: it has had every change that was acknowledged before the call or the snapshot began.
        hints: map entries from refusals. The node's own map may not have them yet.
        has_events: some have been passed on.
        shard, node, link, number: its last watch. link is None if that has ended.
        failure: why it has ended, until that is handled.
        alive_at: when its replica was last known to be up to date, or was asked.
        attempts, tried: the failures since it last got something, and the nodes of this round.
    """

    places: KeyRange
    position: Position | None = None
    is_current: bool = False
    hints: tuple[MapEntry, ...] = ()
    has_events: bool = False
    shard: MapEntry | None = None
    node: int = 0
    link: WatchLink | None = None
    number: int = 0
    failure: HoldfastError | None = None
    alive_at: float = 0.0
    retry_at: float = 0.0
    attempts: retry.Attempts | None = None
    tried: tuple[int, ...] = ()

    @property
    def is_amid_snapshot(self) -> bool:
        """Whether its watch could not be continued by another one."""
        return self.position is None and self.has_events

    def leave(self, failure: HoldfastError | None = None) -> None:
        """Ends its watch."""
        if self.link is not None:
            self.link.cancel(self.number)
        self.link, self.failure = None, failure


class PrefixWatch:
    """See the module docstring. `run` raises the HoldfastError that ends the call."""

    def __init__(
        self,
        context: NodeContext,
        request: pb.WatchPrefixRequest,
        call: Call,
        serve_at: Callable[[int, Stream], Awaitable[None]],
    ) -> None:
        """serve_at: lets the node with this id serve a stream. Raises HoldfastError."""
        self._context = context
        self._request = request
        self._call = call
        self._serve_at = serve_at
        self._namespace = checked_namespace(request.namespace or DEFAULT_NAMESPACE)
        self._prefix = _prefix_of(request)
        self._refusal: HoldfastError | None = None
        self._wake = asyncio.Event()
        self._has_room = asyncio.Event()
        self._links: dict[int, WatchLink] = {}  # by node
        self._parts: list[_Part] = []
        self._blocked_s = 0.0
        self._probed_at = -math.inf
        self._send_at = math.inf  # when a response without events is due
        self._is_starting = not (request.point or request.or_snapshot)  # from now, until the first response
        self._new_response()
        self._check_rights()
        self._check_node()
        self._begin()

    async def run(self) -> None:
        """Serves until the call is cancelled or fails."""
        self._context.gate.listeners.add(self._check_rights)
        try:
            if self._request.point:
                self._resume()
            while True:
                self._wake.clear()
                self._check_node()
                if self._now() >= self._probe_at():
                    self._probe()
                self._handle_failures()
                self._join_parts()
                self._start_watches()
                await (self._send() if self._is_due() else self._wait())
        finally:
            self._context.gate.listeners.discard(self._check_rights)
            for link in self._links.values():
                link.close()
            await asyncio.gather(*(link.task for link in self._links.values()), return_exceptions=True)

    def _now(self) -> float:
        """Seconds, without those in which the client took no response."""
        return self._context.now() - self._blocked_s

    async def _wait(self) -> None:
        retries = (part.retry_at for part in self._parts if part.link is None)
        until = min(self._probe_at(), math.inf if self._is_starting else self._send_at, *retries)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(until - self._now()):
                await self._wake.wait()

    # ---- the start and the end ----

    def _check_rights(self) -> None:
        if self._context.gate.is_active and self._refusal is None:
            scan = Op(0, SCAN, b"", range=KeyRange.of_prefix(self._prefix))
            try:
                self._call.caller.check(self._namespace, scan, 0)
            except HoldfastError as refusal:
                self._refusal = refusal
                self._wake.set()

    def _check_node(self) -> None:
        if self._refusal is not None:
            raise self._refusal
        if self._context.closing:
            raise error(Reason.STOPPED, "the node is shutting down: call another one with the last point")
        if self._context.feature_level < PROBES_LEVEL:
            raise invalid("method", "needs a finished upgrade: `holdfast cluster upgrade` tells how")

    def _begin(self) -> None:
        """Starts from now or with a snapshot. Drops what was not sent."""
        context = self._context
        if self._namespace not in context.routing.map.namespaces():
            raise context.routing.unknown_namespace(self._namespace)
        self._subject = Subject(
            cluster_id=context.cluster_id,
            incarnation=context.incarnation,
            namespace=self._namespace,
            prefix=self._prefix,
            units=context.routing.map.units_of(self._namespace),
        )
        for part in self._parts:
            part.leave()
        self._parts = [_Part(self._subject.places)]
        self._began_ms = math.ceil(1000 * context.now())
        self._has_caught_up = False
        self._new_response()
        self._response.start_over = self._request.or_snapshot

    def _resume(self) -> None:
        try:
            found = prefix_point.decode(self._subject, self._request.point)
        except HoldfastError as problem:
            if problem.reason is not Reason.COMPACTED or not self._request.or_snapshot:
                raise
        else:
            self._parts = [_Part(places, position) for places, position in found]
            self._response.start_over = False

    # ---- parts ----

    def _start_watches(self) -> None:
        """Starts the watches that are due. Cuts a part first if it lies in several shards."""
        now = self._now()
        for at, part in enumerate(self._parts):  # it also visits the parts that are inserted
            if part.link is not None or part.retry_at > now:
                continue
            shard = self._shard_of(part)
            if not shard.range.covers(part.places):
                rest = KeyRange(shard.range.end, part.places.end)
                self._parts.insert(at + 1, _Part(rest, part.position, part.is_current, part.hints))
                part.places = KeyRange(part.places.start, shard.range.end)
            if part.shard is not None and part.shard.group != shard.group:
                part.tried = ()
            part.shard, part.alive_at = shard, now
            try:
                self._start_watch(part)
            except HoldfastError as failure:
                part.leave(failure)
                self._wake.set()

    def _shard_of(self, part: _Part) -> MapEntry:
        """The latest known shard of the part's first place."""
        known = self._context.routing.map
        shard = (known.overlaid(part.hints) if part.hints else known).at(self._namespace, part.places.start)
        if shard is None:
            raise self._context.routing.unknown_namespace(self._namespace)
        return shard

    def _start_watch(self, part: _Part) -> None:
        """Raises HoldfastError."""
        if self._context.routing.map.units_of(self._namespace) != self._subject.units:
            raise prefix_point.created_again(self._namespace)
        if not self._untried(part):
            part.tried = ()
        nodes = self._untried(part)
        if not nodes:
            raise error(Reason.NO_QUORUM, "it has no connection to a replica")
        own, links = self._context.node, self._links
        part.node = min(nodes, key=lambda node: (node != own, node not in links, random.random()))
        part.link = links.get(part.node)
        if part.link is None or part.link.is_over:
            part.link = links[part.node] = WatchLink(partial(self._serve_at, part.node), self._has_room)
        part.number = part.link.start(self._start_of(part), partial(self._receive, part))

    def _untried(self, part: _Part) -> list[int]:
        replicas = part.shard.replicas if part.shard is not None else ()
        return [node for node, _ in replicas if node not in part.tried and self._reaches(node)]

    def _reaches(self, node: int) -> bool:
        return node == self._context.node or self._context.is_connected(node)

    def _start_of(self, part: _Part) -> pb.WatchStart:
        request, (start, end) = self._request, part.places
        if self._subject.units.hashed:
            keys = pb.KeyRange(prefix=self._prefix, places=pb.Places(start=start, end=end))
        else:
            keys = pb.KeyRange(start=start, end=end)
        message = pb.WatchStart(
            namespace=self._namespace,
            range=keys,
            or_snapshot=request.or_snapshot and part.position is None,
            with_previous=request.with_previous,
            keys_only=request.keys_only,
            text=request.text,
        )
        if part.position is not None:
            point = getattr(message, "from")  # `from` is a Python keyword
            point.group, point.revision = part.position
        return message

    def _join_parts(self) -> None:
        """Joins neighbours that have reached the same position after a merge, so that points stay small."""
        joined = self._parts[:1]
        for right in self._parts[1:]:
            left = joined[-1]
            if left.position and left.position == right.position and _share_a_shard(left, right):
                left.leave()
                right.leave()
                places = KeyRange(left.places.start, right.places.end)
                joined[-1] = _Part(places, left.position, left.is_current and right.is_current, left.hints)
            else:
                joined.append(right)
        self._parts = joined

    # ---- failures ----

    def _probe_at(self) -> float:
        awaits_proof = any(part.position and not part.is_current for part in self._parts)
        return self._probed_at + (CATCH_UP_PROBE_S if awaits_proof else PROBE_S)

    def _probe(self) -> None:
        """Leaves the replicas that are frozen or cut off, and asks the others for a new proof."""
        now = self._probed_at = self._now()
        for part in self._parts:
            # A snapshot answers no probe, and may search long for the next key of the prefix.
            may_be_silent = self._request.or_snapshot and part.position is None
            is_silent = now - part.alive_at > SILENT_S and not may_be_silent
            if part.link is not None and (is_silent or not self._reaches(part.node)):
                part.leave(error(Reason.NO_QUORUM, f"node {part.node} is frozen or cut off"))
        for node, link in list(self._links.items()):
            if len(link):
                link.probe(int(1000 * self._context.now()))
            else:
                self._links.pop(node).close()

    def _handle_failures(self) -> None:
        """Plans the next watch of each part that has lost its own, or starts again with a snapshot."""
        for part in self._parts:
            failure, part.failure = part.failure, None
            if failure is None:
                continue
            if failure.reason is not Reason.COMPACTED and not part.is_amid_snapshot:
                self._plan_retry(part, failure)
            elif self._request.or_snapshot:
                self._begin()
                return
            else:
                raise prefix_point.compacted(
                    "the changes to send are no longer kept, or the namespace was deleted and created again"
                )

    def _plan_retry(self, part: _Part, failure: HoldfastError) -> None:
        assert part.shard is not None, "a watch was attempted"
        now, group = self._now(), part.shard.group
        if failure.reason in (Reason.WRONG_SHARD, Reason.CROSS_SHARD):
            part.hints += tuple(entry for entry in failure.shards if entry.group > group)
        if part.attempts is None:
            since = max(part.alive_at, now - SILENT_S)
            part.attempts = retry.Attempts(POLICY, since, since + GIVE_UP_S, is_write=False)
        part.tried += (part.node,)
        decision = part.attempts.failed(
            failure,
            now=now,
            jitter=random.random(),
            has_untried=bool(self._untried(part)),
            node_is_behind=True,  # a part lies in one shard, so CROSS_SHARD means that two maps differ
        )
        if isinstance(decision, retry.GiveUp):
            message = (
                f"this node gets no changes of group {group} ({failure}): call again with the last point"
            )
            raise error(Reason.NO_QUORUM, message)
        if isinstance(decision, retry.RetrySameNode):
            part.tried = part.tried[:-1]
        part.retry_at = now + decision.after_ms / 1000

    # ---- responses ----

    def _receive(self, part: _Part, response: pb.WatchResponse) -> None:
        now = self._now()
        if response.events and not self._is_starting:
            part.has_events = True
            self._response.events.extend(response.events)
            self._size_bytes += response.ByteSize()
            if self._size_bytes >= RESPONSE_BYTES:
                self._has_room.clear()
        if response.HasField("point") and part.position != (response.point.group, response.point.revision):
            part.position = response.point.group, response.point.revision
            self._send_at = min(self._send_at, now + NEW_POINT_S)
        if response.events or response.caught_up or (response.probe and response.age_ms < 1000 * SILENT_S):
            part.alive_at = max(part.alive_at, now - response.age_ms / 1000)
            part.attempts, part.tried, part.hints = None, (), ()
        if response.probe and response.probe - response.age_ms >= self._began_ms:
            part.is_current = True
        if response.HasField("cancelled"):
            part.leave(wire.failure(response.cancelled))
        self._wake.set()

    def _new_response(self) -> None:
        self._response = pb.WatchPrefixResponse()
        self._size_bytes = 0
        self._send_at = self._now() + HEARTBEAT_S
        self._has_room.set()

    def _catches_up(self) -> bool:
        return not self._has_caught_up and all(part.is_current for part in self._parts)

    def _is_due(self) -> bool:
        if self._is_starting:
            return all(part.position for part in self._parts)
        return bool(self._size_bytes) or self._catches_up() or self._now() >= self._send_at

    async def _send(self) -> None:
        response = self._response
        self._new_response()
        self._is_starting = False
        if self._catches_up():
            response.caught_up = self._has_caught_up = True
        placed = [(part.places, part.position) for part in self._parts if part.position]
        response.point = prefix_point.encode(self._subject, placed if len(placed) == len(self._parts) else ())
        began, timer = self._context.now(), asyncio.get_running_loop().call_later(STALLED_S, self._pause)
        try:
            await self._call.send(response)
        finally:
            timer.cancel()
        self._blocked_s += self._context.now() - began

    def _pause(self) -> None:
        """The client has stalled: frees what the replicas queue for it. The parts continue when it reads."""
        needed = {part.node for part in self._parts if part.is_amid_snapshot}
        for part in self._parts:
            if part.link is not None and not part.is_amid_snapshot:
                part.leave()
        for node in self._links.keys() - needed:
            self._links.pop(node).close()


def _share_a_shard(left: _Part, right: _Part) -> bool:
    if left.link is None or right.link is None or left.shard is None or right.shard is None:
        return False
    return left.shard.group == right.shard.group


def _prefix_of(request: pb.WatchPrefixRequest) -> bytes:
    """Raises INVALID."""
    field, prefix = "prefix", request.prefix
    if request.HasField("prefix_text"):
        if prefix:
            raise invalid("prefix_text", "excludes prefix")
        field, prefix = "prefix_text", request.prefix_text.encode()
    if len(prefix) > limits.KEY_BYTES_MAX:
        raise invalid(field, f"may have {limits.KEY_BYTES_MAX} bytes, this one has {len(prefix)}")
    return prefix
