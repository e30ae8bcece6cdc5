"""Serves one Watch.WatchPrefix call: checks its caller, and turns a feed's events into responses.

A call that needs a snapshot or older changes first reads a feed of its own. It changes over to a shared feed
when both have given the same events.

Invariants:
- Only the events of `_feed` are sent. A response gets its point when it is closed, from the `cursors` of that
  feed. So the point covers exactly what was sent.
- The token of a response covers the parts of its events. With `caught_up` it covers all parts.
- A response proves a time only if it, or an earlier one, has every event that its feed has given by then.
- A call holds back only its own feed. On a shared one a slow client is ended.
- A client that does not know the places of its keys gets only snapshots of the whole prefix.

See docs/internals/watches.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from functools import lru_cache, partial
from typing import Final

from holdfast._shared.protocol import wire
from holdfast._shared.protocol.arguments import checked_namespace
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import DEFAULT_NAMESPACE, KeyRange
from holdfast.token import Token
from holdfast.v1 import cache_pb2 as pb
from holdfast.v1 import types_pb2

from holdfast_node import limits
from holdfast_node.cache.op import SCAN, Op
from holdfast_node.requests.call import Call, Code
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.events import NOTHING_SEEN, Events, Seen
from holdfast_node.requests.messages import invalid
from holdfast_node.requests.outbox import Outbox
from holdfast_node.rpc import errors
from holdfast_node.rpc.prefix import point
from holdfast_node.rpc.prefix.feed import RESPONSE_BYTES, Cursor, Feed, Topic
from holdfast_node.rpc.prefix.feeds import Feeds
from holdfast_node.rpc.prefix.point import Parts, Subject

Rewrite = Callable[[bytes, Sequence[Events]], AsyncIterator[bytes]]
"""A function that yields the messages to send instead of a response with this point and events."""

PROOF_STEP_S: Final = 0.02
"""The minimum advance in a watch's proven time that is worth a response."""
_START_OVER: Final = pb.WatchPrefixResponse(start_over=True).SerializeToString()
_CAUGHT_UP: Final = pb.WatchPrefixResponse(caught_up=True).SerializeToString()


class PrefixWatch:
    """Serves one WatchPrefix call by reading from feeds. `run` raises the error that ends the call."""

    __slots__ = (
        "_arrived",
        "_began",
        "_caller",
        "_closed",
        "_context",
        "_end",
        "_events",
        "_feed",
        "_feeds",
        "_fields",
        "_has_caught_up",
        "_head",
        "_is_due",
        "_is_own",
        "_is_partial",
        "_namespace",
        "_next",
        "_outbox",
        "_places",
        "_point",
        "_point_of",
        "_proof",
        "_proven_at",
        "_quiet",
        "_request",
        "_rewrite",
        "_seen",
        "_size_bytes",
        "_topic",
        "_waiter",
        "keys",
    )

    def __init__(
        self,
        context: NodeContext,
        feeds: Feeds,
        request: pb.WatchPrefixRequest,
        call: Call,
        rewrite: Rewrite | None = None,
    ) -> None:
        """Validates the request and the caller's permissions, or raises HoldfastError."""
        self._context, self._feeds, self._request, self._rewrite = context, feeds, request, rewrite
        self._caller = call.caller
        self._arrived = self._proven_at = call.began
        self._namespace = checked_namespace(request.namespace or DEFAULT_NAMESPACE)
        self.keys = _keys_of(request)
        if request.partial_snapshots and not request.or_snapshot:
            raise invalid("partial_snapshots", "needs or_snapshot")
        self._check_permissions()
        self._choose_topic()
        self._feed: Feed | None = None  # None before a watch from now begins, and after the call ends
        self._is_own = False
        self._next: Feed | None = None  # the shared feed that the call is about to join
        # For each range and group of that feed, a revision after which this prefix had no event.
        self._quiet: dict[tuple[KeyRange, int], int] = {}
        self._closed: list[tuple[bytes, Sequence[Events]]] = []  # responses, as for Outbox.send
        self._events: list[Events] = []  # the events of the response being built
        self._fields = b""  # its encoded fields, except the events and the point
        self._proof = b""  # its encoded `proven_ms` field
        self._seen = NOTHING_SEEN  # the replica states that its `caught_up` is based on
        self._size_bytes = 0
        self._is_due = False  # the open response must be sent
        self._point, self._point_of = b"", list[Cursor]()  # the cached point field, and its source
        self._end: Exception | None = None  # raised once `_closed` has been sent
        self._waiter: asyncio.Future[None] | None = None
        self._outbox = Outbox(context.outboxes, call.stream, self._give_up, limits.WATCHER_QUEUE_BYTES_MAX)

    async def run(self) -> None:
        """Sends the watch's events to the client until the call is cancelled or fails."""
        context, loop = self._context, asyncio.get_running_loop()
        context.authorizer.listeners.add(self._review_permissions)
        self._feeds.enter(self._beat)
        try:
            self._check_permissions()  # the call may have waited for the limit of its namespace
            self._resume() if self._request.point else self._begin()
            while not context.closing:
                if context.authorizer.is_in_doubt():
                    await context.authorizer.settled()
                if self._closed:
                    await self._send(*self._closed.pop(0))
                elif self._end is not None:
                    raise self._end
                elif self._is_due and self._feed is not None:
                    await self._send(*self._response())
                else:
                    self._waiter = loop.create_future()
                    await self._waiter
            raise error(Reason.STOPPED, "the node is shutting down: call another one with the last point")
        finally:
            context.authorizer.listeners.discard(self._review_permissions)
            self._drop()
            self._outbox.close()
            self._end = self._waiter = None  # `_end` refers to this frame
            await self._feeds.exit(self._beat)

    def _wake(self) -> None:
        if self._waiter is not None:
            self._feeds.wake(self._waiter)
            self._waiter = None

    # ---- the start ----

    def _choose_topic(self) -> None:
        context, request = self._context, self._request
        if self._namespace not in context.routing.map.namespaces():
            raise context.routing.unknown_namespace(self._namespace)
        prefix, units = self.keys.start, context.routing.map.units_of(self._namespace)
        subject = Subject(
            context.cluster_id, context.incarnation, self._namespace, prefix, units, request.exact
        )
        with_hashes = request.partial_snapshots and units.hashed
        self._topic = Topic(
            subject,
            request.with_previous,
            request.keys_only,
            request.text,
            with_hashes,
            request.with_token,
            request.with_proofs,
        )
        self._places = subject.places

    def _start(self, *, is_partial: bool) -> None:
        self._is_partial = is_partial
        self._head = point.head(self._topic.subject, is_partial=is_partial)
        self._began, self._has_caught_up = self._context.now(), False

    def _begin(self) -> None:
        """Starts the watch from now or with a snapshot, dropping unsent events. Raises HoldfastError."""
        self._drop()
        self._choose_topic()
        self._start(is_partial=self._request.partial_snapshots)
        if self._request.or_snapshot:
            self._fields = _START_OVER
            self._catch_up([(self._places, None)])
        else:
            self._approach(self._feeds.open(self._topic, [(self._places, None)]))

    def _resume(self) -> None:
        request = self._request
        try:
            parts = point.decode(self._topic.subject, request.point)
        except HoldfastError as exc:
            if exc.reason is not Reason.COMPACTED or not request.or_snapshot:
                raise
            self._begin()
            return
        self._start(is_partial=request.partial_snapshots and point.is_partial(request.point))
        if missing := [places for places, position in parts if position is None]:
            if not request.or_snapshot:
                raise point.compacted("the point is from the middle of a snapshot")
            if not self._is_partial:
                self._begin()
                return
            self._fields = _forget(missing)
        self._catch_up(parts)

    def _catch_up(self, parts: Parts) -> None:
        """Continues the watch from `parts` on a private feed, unless a shared feed is at that point."""
        own = self._feed = self._feeds.own(self._topic, parts)
        own.or_snapshot, own.is_partial, self._is_own = self._request.or_snapshot, self._is_partial, True
        own.add(self)
        shared = self._feeds.find(self._topic)
        if shared is not None and self._meets(own, shared):
            self._approach(shared)
            self._join(shared)
        else:
            self._quiet.clear()
            self._feeds.catch_ups.take(self, partial(self._feeds.start, own))

    # ---- the way onto a shared feed ----

    def review(self) -> None:
        """Joins the shared feed if possible, and queues `caught_up` and freshness proofs when due."""
        feed, shared = self._feed, self._next
        if shared is not None and (
            shared.heard_at >= self._began if feed is None else self._meets(feed, shared)
        ):
            self._join(shared)
            if feed is None:
                self._close()  # the first response says that the watch is in place
            feed = shared
        if feed is None:
            return
        if not self._has_caught_up and feed.proven_at >= self._began:
            self._has_caught_up = self._is_due = True
            self._fields += _CAUGHT_UP
            if self._topic.with_token:
                self._seen = frozenset(cursor.token for cursor in feed.cursors_in(self._places))
            self._wake()
        if self._topic.with_proofs and self._has_caught_up:
            self._prove(feed.proven_at)
        if self._has_caught_up and not self._is_own:
            if not self._topic.with_proofs:
                feed.waiting.pop(self, None)
        elif self._next is None and feed.proven_at >= self._began:
            self._approach(self._feeds.open(self._topic, feed.parts_in(self._places)))

    def _prove(self, proven_at: float) -> None:
        if proven_at >= self._proven_at + PROOF_STEP_S:
            proven_ms = int(1000 * (proven_at - self._arrived))
            self._proof = pb.WatchPrefixResponse(proven_ms=proven_ms).SerializeToString()
            self._proven_at, self._is_due = proven_at, True
            self._wake()

    def _approach(self, shared: Feed) -> None:
        self._next = shared
        shared.add(self)

    def _meets(self, own: Feed, shared: Feed) -> bool:
        """Returns whether both feeds have delivered the same events of the prefix."""
        for ours, theirs in _overlapping(own.cursors, shared.cursors):
            if ours.position is None or theirs.position is None or ours.position[0] != theirs.position[0]:
                return False
            quiet_since = self._quiet.setdefault((theirs.places, theirs.position[0]), theirs.quiet_since)
            if max(ours.quiet_since, quiet_since) > min(ours.position[1], theirs.position[1]):
                return False
        return True

    def _join(self, shared: Feed) -> None:
        self._next = None
        self._leave_feeds()
        self._feed = shared

    def _leave_next(self) -> None:
        if self._next is not None:
            self._feeds.leave(self._next, self)
        self._next = None
        self._quiet.clear()

    def _leave_feeds(self) -> None:
        self._leave_next()
        if self._feed is not None:
            self._feeds.leave(self._feed, self)
        self._feed, self._is_own = None, False
        self._feeds.catch_ups.leave(self)

    # ---- responses ----

    def on_events(self, feed: Feed, events: Events) -> None:
        """Adds events from the current feed to the open response."""
        if feed is not self._feed:
            self._quiet.clear()
            return
        self._outbox.hold(events)
        self._events.append(events)
        self._size_bytes += events.size_bytes
        self._is_due = True
        self._wake()
        if self._outbox.held_bytes > limits.PREFIX_QUEUE_BYTES_MAX:
            self._outbox.give_up()
        elif self._size_bytes >= RESPONSE_BYTES:
            self._close()
            feed.hold(is_held=self._is_own)

    def forget(self, places: KeyRange) -> None:
        """Tells the client to discard its keys in this range, because a new snapshot of them follows."""
        if self._events or self._has_caught_up:
            self._close()
        self._leave_next()
        self._fields += _forget([places])
        self._began, self._has_caught_up = self._context.now(), False

    def _beat(self) -> None:
        """Sends a heartbeat with the current point.

        An idle call sends it directly from here, because waking its task would double the cost.
        """
        is_idle = self._waiter is not None and self._has_caught_up and self._rewrite is None
        if (
            is_idle
            and not self._context.authorizer.is_in_doubt()
            and self._outbox.send_now(self._point_field())
        ):
            return
        self._is_due = True
        self._wake()

    def _close(self) -> None:
        self._closed.append(self._response())
        self._wake()

    def _response(self) -> tuple[bytes, Sequence[Events]]:
        """Closes the open response, and returns its encoded fields and its events."""
        rest = self._fields + self._proof + self._point_field()
        self._proof = b""
        if self._topic.with_token and (self._fields or self._events):
            subject, seen = self._topic.subject, self._seen.union(*[each.seen for each in self._events])
            rest += _token_field(subject.cluster_id, subject.incarnation, seen)
            self._seen = NOTHING_SEEN
        response = rest, self._events
        self._fields, self._events, self._size_bytes, self._is_due = b"", [], 0, False
        return response

    def _point_field(self) -> bytes:
        feed = self._feed
        assert feed is not None, "there is a point"
        if feed.cursors is not self._point_of:
            sealed = point.sealed(self._head + feed.point_body(self._places))
            self._point = pb.WatchPrefixResponse(point=sealed).SerializeToString()
            self._point_of = feed.cursors
        return self._point

    async def _send(self, rest: bytes, events: Sequence[Events]) -> None:
        if self._is_own and self._feed is not None:
            self._feed.hold(is_held=bool(self._closed))
        if self._rewrite is None:
            await self._outbox.send(rest, events)
            return
        try:
            async for message in self._rewrite(pb.WatchPrefixResponse.FromString(rest).point, events):
                await self._outbox.send(message)
        finally:
            for each in events:
                self._outbox.release(each)

    # ---- the end ----

    def lose(self, feed: Feed, failure: Exception) -> None:
        """Handles the failure of a feed by starting over, catching up again or ending the call."""
        self._feeds.retire(feed)
        reason = failure.reason if isinstance(failure, HoldfastError) else None
        is_gone = reason in (Reason.COMPACTED, Reason.UNKNOWN_NAMESPACE)
        try:
            if feed is not self._feed and self._is_own:
                self._leave_next()
            elif self._feed is None and is_gone:  # the feed may be older than the call's namespace
                self._begin()
            elif reason is not Reason.COMPACTED or not self._request.or_snapshot:
                self._finish(failure)
            elif self._is_own or not self._is_partial:
                self._begin()
            else:  # a feed of its own finds out which parts need a snapshot
                self._leave_feeds()
                self._catch_up(feed.parts_in(self._places))
        except HoldfastError as exc:
            self._finish(exc)

    def _check_permissions(self) -> None:
        if self._context.authorizer.is_active:
            self._caller.check(self._namespace, Op(0, SCAN, b"", range=self.keys), 0)

    def _review_permissions(self) -> None:
        if self._end is not None and not self._closed:
            return
        try:
            self._check_permissions()
        except HoldfastError as refusal:
            self._drop()
            self._finish(refusal)

    def _give_up(self, why: HoldfastError) -> None:
        """Drops the unsent events and ends the call with UNAVAILABLE.

        Clients know this as the status after which they call again with their point.
        """
        self._drop()
        if self._end is None:
            self._context.traffic.failed(why.reason)
            self._finish(errors.status_of(why, Code.UNAVAILABLE))

    def _finish(self, end: Exception) -> None:
        """Ends the call once its pending events have been sent."""
        if self._events:
            self._close()
        self._leave_feeds()
        self._end = end
        self._wake()

    def _drop(self) -> None:
        """Detaches the call from its feeds, and discards its unsent events."""
        self._leave_feeds()
        for _, held in (*self._closed, (b"", self._events)):
            for events in held:
                self._outbox.release(events)
        self._closed, self._events, self._fields, self._size_bytes, self._is_due = [], [], b"", 0, False
        self._seen, self._proof = NOTHING_SEEN, b""


def _overlapping(ours: Sequence[Cursor], theirs: Sequence[Cursor]) -> list[tuple[Cursor, Cursor]]:
    """Pairs the cursors of two feeds whose ranges overlap. Both lists must be ordered, without gaps."""
    pairs, at = [], 0
    for cursor in ours:
        start, end = cursor.places
        while theirs[at].places.end and theirs[at].places.end <= start:
            at += 1
        pairs.append((cursor, theirs[at]))
        while theirs[at].places.end and (not end or theirs[at].places.end < end):
            at += 1
            pairs.append((cursor, theirs[at]))
    return pairs


@lru_cache(64)
def _token_field(cluster_id: str, incarnation: int, seen: Seen) -> bytes:
    """Encodes a response's token, once for all calls that got the same events.

    The result is empty if a replica's state is unknown, or if there are too many states for one token.
    """
    token = Token(cluster_id, incarnation=incarnation)
    if None in seen or not all(map(token.raise_to, sorted(filter(None, seen)))):
        return b""
    message = types_pb2.Token.FromString(wire.token_bytes(token))
    return pb.WatchPrefixResponse(token=message).SerializeToString()


def _forget(ranges: Sequence[KeyRange]) -> bytes:
    places = [pb.Places(start=start, end=end) for start, end in ranges]
    return pb.WatchPrefixResponse(forget=places).SerializeToString()


def _keys_of(request: pb.WatchPrefixRequest) -> KeyRange:
    """Returns the range of keys that the request watches, or raises INVALID."""
    field, prefix = "prefix", request.prefix
    if request.HasField("prefix_text"):
        if prefix:
            raise invalid("prefix_text", "excludes prefix")
        field, prefix = "prefix_text", request.prefix_text.encode()
    if len(prefix) > limits.KEY_BYTES_MAX:
        raise invalid(field, f"may have {limits.KEY_BYTES_MAX} bytes, this one has {len(prefix)}")
    if request.exact and not prefix:
        raise invalid(field, "is empty, but `exact` needs the key to watch")
    return point.keys_of(prefix, is_exact=request.exact)
