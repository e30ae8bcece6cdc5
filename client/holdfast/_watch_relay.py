"""Serves a watch through `Watch.WatchPrefix` at any node while one of its shards has no reachable replica.

The call watches the longest prefix that contains the watch's keys, and other keys are filtered out here. A
first call only fetches the current point of that prefix. The relay then takes over: it substitutes the points
of the watch's parts and calls again from there.

Invariants:

- The parts keep the form that direct subscriptions use, so either mechanism can resume from the other.
- The subscriptions continue until the relay has taken over, so a shard that is down delays no other shard.
- A snapshot ends only at the node's `caught_up`. Until then it may lack acknowledged writes.
- A relay keeps neither the watch nor the client alive.
"""

from __future__ import annotations

import asyncio
import random
import weakref
from bisect import bisect_right
from collections import defaultdict
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing
from typing import Final, Protocol

from holdfast._prefix_points import PrefixPoint, RangePoint
from holdfast._session import unary
from holdfast._session.seen import span_of
from holdfast._session.session import Session
from holdfast._shared import retry
from holdfast._shared.network.transport_error import TransportError
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KEY_BYTES_MAX, KeyRange
from holdfast.token import other_origin
from holdfast.types import Event, WatchPoint
from holdfast.units import EVERYWHERE
from holdfast.v1 import cache_pb2 as pb
from holdfast.watch import Watch, WatchPart

REVIEW_S: Final = 2.0  # how often to check whether the replicas are reachable again


class RelayListener(Protocol):
    """The callbacks through which a relay takes over a watch and hands it back."""

    def on_relay_start(self, parts: list[WatchPart]) -> None:
        """Stops the direct subscriptions of these watch parts, because the relay now serves them."""

    def on_relay_end(self, relay: WatchRelay, watch: Watch, failure: HoldfastError) -> None:
        """Resumes serving a watch through direct subscriptions after its relay has ended."""


def add_unknown(session: Session, namespace: str, places: KeyRange) -> None:
    """Records that a watch delivered changes in these places without a session token.

    The range is widened to the whole shard to keep the number of claims small.
    """
    shard = session.map.at(namespace, places.start)
    is_in_shard = shard is not None and shard.range.covers(places)
    session.seen.claims.add_unknown(span_of(namespace, shard.range if shard and is_in_shard else places))


def prefix_of(keys: KeyRange) -> bytes:
    """Returns the longest prefix that all keys in the range share."""
    prefixes = (keys.start[:length] for length in range(min(len(keys.start), KEY_BYTES_MAX), -1, -1))
    return next(prefix for prefix in prefixes if KeyRange.of_prefix(prefix).covers(keys))


class WatchRelay:
    """One attempt to serve a watch through `WatchPrefix`.

    It starts immediately, and ends with `on_relay_end` or `cancel`.
    """

    def __init__(self, session: Session, watch: Watch, listener: RelayListener) -> None:
        self.has_taken_over = False
        self._session = session
        self._watch = weakref.ref(watch)
        self._listener = weakref.ref(listener)
        self._parts = watch.parts
        self._namespace = watch.namespace
        self._in_snapshot: set[WatchPart] = set()
        self._resumed = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._review_at = 0.0
        is_exact = bool(watch.keys.start) and watch.keys.end == watch.keys.start + b"\0"
        self._request = pb.WatchPrefixRequest(
            namespace=watch.namespace,
            prefix=watch.keys.start if is_exact else prefix_of(watch.keys),
            exact=is_exact,
            with_previous=watch.with_previous,
            keys_only=watch.keys_only,
            with_token=watch.shows_events,
        )
        keys = watch.keys if is_exact else KeyRange.of_prefix(self._request.prefix)
        self._places = watch.units.places_of(keys) or EVERYWHERE
        self._task = session.spawn(self._run())

    def cancel(self) -> None:
        """Ends the relay without notifying its listener."""
        self._task.cancel()

    def resume(self) -> None:
        """Wakes the relay after a paused watch part has become ready for more events."""
        self._resumed.set()

    async def _run(self) -> None:
        try:
            await self._serve()
            failure = error(Reason.STOPPED, "its relay has ended")
        except HoldfastError as exc:
            failure = exc.with_traceback(None)
        if not self.has_taken_over:  # without a pause, the parts would start a new relay immediately
            await asyncio.sleep(max(failure.retry_after_ms, retry.BACKOFF_MS_MAX) / 1000)
        listener, watch = self._listener(), self._watch()
        if listener is not None and watch is not None:
            listener.on_relay_end(self, watch, failure)

    async def _serve(self) -> None:
        async with aclosing(self._responses()) as responses:
            first = await anext(responses, None)
        if first is None or not self._is_needed() or not self._take_over(first):
            return
        async with aclosing(self._responses()) as responses:
            async for response in responses:
                self._receive(response)
                while any(part.paused for part in self._parts):
                    self._resumed.clear()
                    await self._resumed.wait()
                if self._loop.time() >= self._review_at and not self._in_snapshot and not self._is_needed():
                    return

    async def _responses(self) -> AsyncGenerator[pb.WatchPrefixResponse]:
        """Calls `WatchPrefix` on a random connected node and yields its responses. Raises HoldfastError."""
        session, method = self._session, wire.WATCH_PREFIX
        ready = session.streams.ready()
        if not ready:
            return
        address = random.choice(ready).address
        try:
            async with aclosing(unary.responses(session, address, method, self._request)) as messages:
                async for data in messages:
                    yield pb.WatchPrefixResponse.FromString(data)
        except TransportError as exc:
            failure = unary.record_failure(session, address, exc, is_write=False)
            is_rejected = failure.reason is Reason.UNAUTHENTICATED
            if not (is_rejected and session.channels.has_newer_token(address, method)):
                raise failure from None

    def _is_needed(self) -> bool:
        """Returns whether any shard still has no connected replica, and tries to connect to its replicas."""
        router, now = self._session.router, self._loop.time()
        self._review_at = now + REVIEW_S
        shards = {
            shard for part in self._parts for shard in router.map.overlapping(self._namespace, part.keys)
        }
        distant = sorted(shard for shard in shards if not router.has_ready_replica(shard))
        self._session.streams.connect(router.unconnected(distant, now))
        return bool(distant)

    # ---- the start ----

    def _take_over(self, first: pb.WatchPrefixResponse) -> bool:
        """Switches the watch from its direct subscriptions to this relay, keeping its resume points.

        Returns False if the watch no longer exists.
        """
        listener, watch = self._listener(), self._watch()
        if listener is None or watch is None:
            return False
        present = self._point_of(first, watch)
        for part in self._parts:
            if part.point and other_origin(
                part.point.cluster_id, part.point.incarnation, present.cluster_id, present.incarnation
            ):
                if not watch.or_snapshot:
                    raise error(Reason.COMPACTED, "the cluster was created again: start a new watch")
                part.point = None
        self.has_taken_over = True
        listener.on_relay_start(self._parts)
        chunks = []
        for part, chunk in self._parts_in(present):
            part.in_snapshot = False
            if part.point is None and not watch.or_snapshot:
                watch.feed(part, (), _watch_point(chunk, present))
            if part.point:
                chunks.append(RangePoint(part.keys, group=part.point.group, revision=part.point.revision))
            else:
                chunks.append(RangePoint(part.keys))
        chunks = _filled_up(chunks, present.chunks)
        self._request.point = present.moved_to(chunks, with_snapshots=watch.or_snapshot)
        self._request.or_snapshot = self._request.partial_snapshots = watch.or_snapshot
        return True

    def _point_of(self, response: pb.WatchPrefixResponse, watch: Watch) -> PrefixPoint:
        point = PrefixPoint(response.point, self._places)
        if not point.has_units(watch.units):
            message = f"namespace {watch.namespace!r} was deleted and created again: start a new watch"
            raise error(Reason.COMPACTED, message)
        return point

    def _parts_in(self, point: PrefixPoint) -> list[tuple[WatchPart, RangePoint]]:
        """Pairs each watch part, in key order, with the range of the resume point that contains it.

        A part that spans several ranges is split first.
        """
        starts = [chunk.places.start for chunk in point.chunks]
        pairs: list[tuple[WatchPart, RangePoint]] = []
        for part in sorted(self._parts, key=lambda part: part.keys.start):
            at = bisect_right(starts, part.keys.start) - 1
            if point.chunks[at].places.covers(part.keys):
                pairs.append((part, point.chunks[at]))
            else:
                pairs += self._cut(part, point.chunks[at:])
        self._parts[:] = [part for part, _ in pairs]
        return pairs

    def _cut(self, whole: WatchPart, chunks: list[RangePoint]) -> Iterator[tuple[WatchPart, RangePoint]]:
        for chunk in chunks:
            keys = whole.keys.intersect(chunk.places)
            if keys.is_empty():
                break
            part = whole.cut(keys)
            part.in_snapshot = whole.in_snapshot
            if whole in self._in_snapshot:
                self._in_snapshot.add(part)
            yield part, chunk
        self._in_snapshot.discard(whole)

    # ---- responses ----

    def _receive(self, response: pb.WatchPrefixResponse) -> None:
        watch = self._watch()
        if watch is None or watch.over:
            return
        point = self._point_of(response, watch)
        parts = self._parts_in(point)
        forgotten = (
            [EVERYWHERE] if response.start_over else [KeyRange(p.start, p.end) for p in response.forget]
        )
        events = self._by_part(watch.events_in(response), watch)
        for part, chunk in parts:
            part.attempts, part.tried, part.was_refused = 0, 0, False
            if any(not places.intersect(part.keys).is_empty() for places in forgotten):
                part.point, part.in_snapshot = None, False
                self._in_snapshot.add(part)
            caught_up = response.caught_up and part in self._in_snapshot
            if watch.shows_events and (part in events or caught_up):
                self._add_to_seen(response, part)
            if part not in self._in_snapshot:
                _feed(watch, part, events.get(part, []), _watch_point(chunk, point))
            elif part in events:
                watch.begin_snapshot(part)
                watch.feed(part, events[part], None)
            if caught_up:
                self._in_snapshot.remove(part)
                watch.feed(part, (), _watch_point(chunk, point), caught_up=True)
            part.paused |= watch.is_full(part)

    def _by_part(self, events: list[Event], watch: Watch) -> dict[WatchPart, list[Event]]:
        """Groups the events by the watch part that covers their key, dropping keys outside the watch."""
        starts = [part.keys.start for part in self._parts]
        grouped: dict[WatchPart, list[Event]] = defaultdict(list)
        for event in events:
            if event.key in watch.keys:
                grouped[self._parts[bisect_right(starts, watch.units.placed(event.key)) - 1]].append(event)
        return grouped

    def _add_to_seen(self, response: pb.WatchPrefixResponse, part: WatchPart) -> None:
        span, seen, token = span_of(self._namespace, part.keys), self._session.seen, response.token
        entries = [entry for entry in token.entries if entry.start < span.end and span.start < entry.end]
        if not entries or token.incarnation != seen.token.incarnation:
            add_unknown(self._session, self._namespace, part.keys)
            return
        for entry in entries:
            seen.add(wire.token_entry(entry))


def _watch_point(chunk: RangePoint, point: PrefixPoint) -> WatchPoint | None:
    if not chunk.group:
        return None
    return WatchPoint(chunk.group, chunk.revision, b"", b"", point.cluster_id, point.incarnation)


def _filled_up(own: list[RangePoint], present: list[RangePoint]) -> list[RangePoint]:
    """Extends a watch's per-range resume points to cover the whole prefix that the relay watches.

    The ranges before and after the watched keys are taken from `present`.
    """
    start, end = own[0].places.start, own[-1].places.end

    def within(places: KeyRange) -> list[RangePoint]:
        cut = (chunk._replace(places=chunk.places.intersect(places)) for chunk in present)
        return [chunk for chunk in cut if not chunk.places.is_empty()]

    before = within(KeyRange(b"", start)) if start else []
    behind = within(KeyRange(end, b"")) if end else []
    return [*before, *own, *behind]


def _feed(watch: Watch, part: WatchPart, events: list[Event], point: WatchPoint | None) -> None:
    """Passes a relayed response's events to a watch, even if they span a shard split or merge."""
    if point is not None and part.point is not None and point.group != part.point.group:
        watch.feed(part, events, None)  # their group is not known, so no point can lie between them
        watch.feed(part, (), point)
    elif events or (point is not None and part.point != part.here(point)):
        watch.feed(part, events, point)
