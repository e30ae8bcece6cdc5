"""The service holdfast.v1.Watch: many watches on one stream. prefix/ builds WatchPrefix on it.

Each watch subscribes to the hub of its shard, which delivers batches of encoded events. The stream adds the
number of the watch and sends the batches in order. If the client supports it, several batches share one
message.

Unsent batches count against their watcher, and their events against the node (requests/outbox.py). Beyond
either limit the watch of a slow client is cancelled with BUSY and a point to resume from.

Invariants: an invalid request does not end the stream; if it cannot be parsed, watch 0 is cancelled in
response. After a half-close by the client, its watches continue until the last one ends (grpcurl closes its
side as soon as it has sent its requests).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from holdfast._shared.network.direct import EOF
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import DEFAULT_NAMESPACE
from holdfast.token import other_origin
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.cache.op import SCAN, Op
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.quotas.tenants.watches import Watches
from holdfast_node.requests import messages
from holdfast_node.requests.call import Call, Stream
from holdfast_node.requests.caller import Caller, Credentials
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.events import Events
from holdfast_node.requests.methods import Method, methods_of
from holdfast_node.requests.outbox import Outbox, Outboxes
from holdfast_node.requests.unsent import STALLED_S
from holdfast_node.requests.watch_link import relay
from holdfast_node.rpc import convert
from holdfast_node.rpc.callbacks import result_of
from holdfast_node.rpc.prefix.feeds import Feeds
from holdfast_node.rpc.prefix.watch import PrefixWatch, Rewrite
from holdfast_node.rpc.text import events_with_text
from holdfast_node.shard.shard import Shard
from holdfast_node.shard.watch_hub import RETRY_AFTER_MS
from holdfast_node.shard.watcher import ReplayBudget, WatchBatch, Watcher

# The number of unsent responses above which no further requests of the client are read.
ANSWERS_WAITING_MAX = 1000
# Target size of a message. The last batch in it may exceed the target.
MESSAGE_BYTES = 256 * limits.KIB
# Minimum size that a batch counts for. The last batch of a watch has no events but names the new shards.
BATCH_BYTES_MIN = 1024
# Events of this size begin a message, so that they need not be copied into it.
UNCOPIED_BYTES = 4 * limits.KIB


class WatchService:
    """The handlers of the Watch service."""

    def __init__(self, context: NodeContext, forwarder: Forwarder) -> None:
        self._context = context
        self._forwarder = forwarder
        self._feeds = Feeds(context, self._serve_feed)
        self._published = _Published(context.outboxes)

    def methods(self) -> list[Method]:
        """Returns the gRPC methods of the Watch service."""
        return methods_of(pb, "Watch", {"Watch": self.watch, "WatchPrefix": self.watch_prefix})

    async def watch(self, _: None, call: Call) -> None:
        """Serves a Watch.Watch call until its stream ends."""
        await self._context.formed()
        caller = call.caller
        await WatchStream(
            self._context, caller, call.stream, self._published, counts=not caller.is_node
        ).run()

    async def watch_prefix(
        self, request: pb.WatchPrefixRequest, call: Call, rewrite: Rewrite | None = None
    ) -> None:
        """Serves a WatchPrefix call until it is cancelled or fails."""
        context = self._context
        await context.formed()
        watch = PrefixWatch(context, self._feeds, request, call, rewrite)
        async with context.counted_watch(request.namespace or DEFAULT_NAMESPACE, resumes=bool(request.point)):
            await watch.run()

    async def _serve_feed(self, node: int, stream: Stream) -> None:
        """Serves a feed's watch stream, on this node or through another one.

        A feed may read everything, because each of its calls checks its own caller.
        """
        context = self._context
        if node == context.node:
            caller = context.caller(Credentials(is_local=True))
            await WatchStream(context, caller, stream, self._published, counts=False).run()
        else:
            await relay(self._forwarder, context, node, stream)


class _Published:
    """Deduplicates event batches within one pass of the event loop, so that watches share them."""

    def __init__(self, outboxes: Outboxes) -> None:
        self._outboxes = outboxes
        self._events: dict[tuple[bool | bytes, ...], Events] = {}

    def shared(self, encoded: list[bytes], *, has_text: bool) -> Events:
        key: tuple[bool | bytes, ...] = (has_text, *encoded)
        if (events := self._events.get(key)) is None:
            if not self._events:
                asyncio.get_running_loop().call_soon(self._end_pass)
            events = self._events[key] = Events(events_with_text(encoded) if has_text else encoded)
        return events

    def _end_pass(self) -> None:
        self._events.clear()
        self._outboxes.make_room()  # not earlier: it cancels watchers, and a hub may be serving them


class _Watch:
    """One watch of a stream. `watcher` is None until the hub has accepted it."""

    __slots__ = ("counted_in", "has_text", "has_token", "number", "scan", "sent", "shard", "watcher")

    def __init__(self, number: int, shard: Shard, scan: Op, start: pb.WatchStart) -> None:
        """Creates the watch. `scan` is an operation that needs the same permissions."""
        self.scan = scan
        self.number = number
        self.shard = shard
        self.has_text = start.text
        self.has_token = start.with_token
        self.watcher: Watcher | None = None
        self.counted_in: Watches | None = None
        self.sent: tuple[int, int | None] = (0, None)  # the group and revision of its last point

    def with_token(self, part: WatchBatch) -> WatchBatch:
        """Adds the replica's session token to a batch that has events, `started` or `caught_up`.

        Call it when the batch leaves: the hub delivers events before their entry counts as applied.
        """
        if part.cancelled is not None or not (part.events or part.started or part.caught_up):
            return part
        return part._replace(token=self.shard.token_entry(self.shard.group.applied_index))


class _Unsent(NamedTuple):
    """A batch that is waiting to be sent.

    Attributes:
        watch: The batch's watch, or None if that has ended or never began.
        events: The batch's events, if it has any.
    """

    watch: _Watch | None
    number: int
    batch: WatchBatch
    events: Events | None = None


class WatchStream:
    """Serves one stream of watches. `run` returns when the stream ends."""

    def __init__(
        self, context: NodeContext, caller: Caller, stream: Stream, published: _Published, *, counts: bool
    ) -> None:
        """Sets up the stream.

        `counts` says whether its watches count against the namespace's limit. Watches that a node opens for a
        call do not.
        """
        self._counts = counts
        self._context = context
        self._stream = stream
        self._caller = caller
        self._watches: dict[int, _Watch] = {}
        self._published = published
        self._queue: deque[_Unsent] = deque()
        self._outbox = Outbox(context.outboxes, stream, self._drop_events)
        self._is_sending = False  # popped batches are still being written
        self._packed = False
        self._told_version = 0  # the access table version last sent to a relaying node
        self._replay_capacity = ReplayBudget(limits.STREAM_REPLAY_BYTES_MAX)
        self._wake = asyncio.Event()
        self._sent = asyncio.Event()

    async def run(self) -> None:
        """Reads requests and sends batches until both sides are done."""
        writer = asyncio.create_task(self._write(), name="holdfast-watch-writer")
        writer.add_done_callback(lambda _: self._sent.set())
        self._context.authorizer.listeners.add(self._check_permissions)
        try:
            while True:
                data = await self._stream.read()
                if data is EOF:
                    break
                await self._handle_request(data)
                del data  # or an idle stream would keep its last request
                while len(self._queue) > ANSWERS_WAITING_MAX:
                    await self._one_sent(writer)
            while self._watches or self._queue or self._is_sending:
                await self._one_sent(writer)
        finally:
            self._context.authorizer.listeners.discard(self._check_permissions)
            writer.cancel()
            for watch in list(self._watches.values()):
                self._forget(watch)
            self._drop_ended()
            self._outbox.close()
            await asyncio.gather(writer, return_exceptions=True)

    async def _one_sent(self, writer: asyncio.Task[None]) -> None:
        self._sent.clear()
        await self._sent.wait()
        if writer.done():
            writer.result()

    # ---- requests -------------------------------------------------------------------

    async def _handle_request(self, data: bytes) -> None:
        """Handles a start, cancel or probe request, and queues a cancellation if it fails."""
        number = 0
        try:
            request = convert.watch_request_of(data)
            number = request.watch
            self._packed = self._packed or request.packed
            match request.WhichOneof("act"):
                case "start":
                    await self._start(number, request.start)
                case "cancel":
                    watch = self._watches.get(number)
                    if watch is not None:
                        self._forget(watch)
                case "probe":
                    self._prove(request.probe.id)
                case _:
                    raise messages.invalid("act", "is required: start or cancel")
        except HoldfastError as exc:
            self._context.traffic.failed(exc.reason)
            exc.__traceback__ = exc.__context__ = None  # they refer to the request
            self._queue.append(_Unsent(None, number, WatchBatch([], 0, None, cancelled=exc)))
            self._wake.set()

    def _prove(self, probe: int) -> None:
        """Answers a freshness probe by telling every live watch how stale its replica may be.

        A live watch has been given every applied change, so after those changes it is as fresh as its
        replica.
        """
        for watch in self._watches.values():
            age_ms, watcher = watch.shard.proven_age_ms(), watch.watcher
            if age_ms is not None and watcher is not None and watcher.live and not watcher.closed:
                # A feed needs the position to tell whether another one has had the same events.
                revision = None if self._counts else watch.shard.hub.mark(watcher)
                self._deliver(watch, WatchBatch([], 0, revision, probe=probe, age_ms=age_ms))

    def _check_capacity(self, number: int) -> None:
        if not number:
            raise messages.invalid("watch", "is required, at least 1")
        if number in self._watches:
            raise messages.invalid("watch", f"{number} is in use on this stream")
        if len(self._watches) >= limits.WATCHES_PER_STREAM_MAX:
            message = f"a stream carries at most {limits.WATCHES_PER_STREAM_MAX} watches"
            raise error(Reason.BUSY, message)
        if self._context.closing:
            raise error(Reason.STOPPED, "the node is shutting down")

    async def _start(self, number: int, start: pb.WatchStart, *, has_asked_leader: bool = False) -> None:
        self._check_capacity(number)
        routing, namespace = self._context.routing, start.namespace or DEFAULT_NAMESPACE
        if self._context.authorizer.is_active:
            self._caller.enter(namespace)
        counted_in = self._context.tenants.of(namespace).watches if self._counts else None
        if counted_in is not None:
            await counted_in.wait_for_count()
        places, among = convert.watch_range(start, routing.hashed_by(namespace))
        scan = Op(0, SCAN, b"", range=places, among=among)
        if self._context.authorizer.is_active:
            self._caller.check(namespace, scan, self._context.key_offset(namespace))
        shard = routing.locate_range(namespace, places)
        if isinstance(shard, HoldfastError):
            raise shard
        if (behind := shard.lag.refusal()) is not None and behind.reason is Reason.LAGGING:
            raise behind
        if shard.successor_refusal() and not has_asked_leader:  # it is final, and the fence may be lifted
            await result_of(shard.prove)
            await self._start(number, start, has_asked_leader=True)
            return
        shard.check_watch(or_snapshot=start.or_snapshot)
        point = self._point_of(start, shard)
        watch = _Watch(number, shard, scan, start)
        if counted_in is not None:
            self._context.check_watch(counted_in, namespace, resumes=start.HasField("from"))
        watch.watcher = shard.hub.subscribe(
            places,
            lambda part: self._deliver(watch, part),
            point=point,
            among=among,
            or_snapshot=start.or_snapshot,
            needs_majority=start.needs_majority or self._counts,  # a client would trust `caught_up`
            with_previous=start.with_previous,
            keys_only=start.keys_only,
            now=self._context.now(),
            replay_budget=self._replay_capacity,
        )
        self._watches[number] = watch
        self._context.traffic.watches += 1
        if counted_in is not None:
            watch.counted_in = counted_in
            counted_in.open()

    def _point_of(self, start: pb.WatchStart, shard: Shard) -> tuple[int, int] | None:
        """Returns the point to resume from, if any.

        A point from another cluster or incarnation counts as compacted.
        """
        point = convert.watch_point(start)
        theirs, ours = getattr(start, "from"), self._context  # `from` is a Python keyword
        other = other_origin(theirs.cluster_id, theirs.incarnation, ours.cluster_id, ours.incarnation)
        if point is None or not other:
            return point
        if start.or_snapshot:
            return None
        message = f"the point is from {other}; begin with a snapshot (or_snapshot)"
        raise error(Reason.COMPACTED, message, oldest_revision=shard.state.oldest_revision)

    def _check_permissions(self) -> None:
        """Cancels the watches that the caller may no longer have. Their unsent events are dropped."""
        for watch in list(self._watches.values()) if self._context.authorizer.is_active else ():
            entry = watch.shard.entry
            try:
                self._caller.check(entry.namespace, watch.scan, self._context.key_offset(entry.namespace))
            except HoldfastError as exc:
                self._forget(watch)
                self._queue.append(_Unsent(None, watch.number, WatchBatch([], 0, None, cancelled=exc)))
                self._wake.set()

    def _forget(self, watch: _Watch) -> None:
        """Ends a watch and drops its unsent batches."""
        if self._watches.get(watch.number) is not watch:
            return
        del self._watches[watch.number]
        self._context.traffic.watches -= 1
        if watch.counted_in is not None:
            watch.counted_in.close()
        if watch.watcher is not None:
            watch.shard.hub.cancel(watch.watcher)
        self._sent.set()

    # ---- batches ---------------------------------------------------------------------

    def _deliver(self, watch: _Watch, part: WatchBatch) -> None:
        events = None
        if part.events:
            events = self._published.shared(part.events, has_text=watch.has_text)
            if events.encoded is not part.events:
                part = WatchBatch(events.encoded, *part[1:])
            self._outbox.hold(events)
        self._queue.append(_Unsent(watch, watch.number, part, events))
        self._wake.set()

    async def _write(self) -> None:
        while True:
            await self._wake.wait()
            self._wake.clear()
            while await self._write_next():
                self._sent.set()
            self._sent.set()

    async def _write_next(self) -> bool:
        """Sends one message. Returns False if there is nothing to send."""
        context = self._context
        if context.authorizer.is_in_doubt():
            await context.authorizer.settled()
        if (
            self._caller.has_node_secret
            and self._queue
            and self._told_version < context.authorizer.needed_version
        ):
            self._told_version = context.authorizer.needed_version
            await self._outbox.send(pb.WatchResponse(access_version=self._told_version).SerializeToString())
            return True
        leaving, uncopied = self._pop_batches()
        if not leaving:
            return False
        self._is_sending = True
        batches = [(number, watch.shard.entry.group if watch else 0, part) for watch, number, part in leaving]
        rest = convert.watch_message(batches, context.cluster_id, context.incarnation, context.feature_level)
        if uncopied or len(rest) > limits.RESPONSE_FREE_BYTES:
            await self._write_large(rest, uncopied)
        else:
            await self._outbox.send(rest)
        for watch, _, part in leaving:
            if watch is not None:
                self._has_left(watch, part)
        self._is_sending = False
        return True

    async def _write_large(self, rest: bytes, events: list[Events]) -> None:
        """Sends a large message. Cancels replays if the client stalls while others wait for memory."""
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def check() -> None:
            nonlocal timer
            if any(w.shard.hub.budget.replay_budget.is_waited_for for w in self._watches.values()):
                message = "the client reads this watch too slowly"
                why = error(Reason.BUSY, message, retry_after_ms=RETRY_AFTER_MS)
                self._cancel(lambda watch: bool(watch.watcher and watch.watcher.replayed_bytes), why)
            timer = loop.call_later(STALLED_S, check)

        timer = loop.call_later(STALLED_S, check)
        try:
            await self._outbox.send(rest, events)
        finally:
            timer.cancel()

    def _drop_events(self, why: HoldfastError) -> None:
        behind = {unsent.watch for unsent in self._queue if unsent.events}
        self._cancel(behind.__contains__, why)

    def _cancel(self, is_chosen: Callable[[_Watch], bool], why: HoldfastError) -> None:
        """Cancels the watches that `is_chosen` selects, and frees their unsent batches.

        Each cancellation carries the last point that was sent, so that the client can resume.
        """
        for watch in list(filter(is_chosen, self._watches.values())):
            self._forget(watch)
            self._context.traffic.failed(why.reason)
            group, revision = watch.sent
            last = WatchBatch([], 0, revision, cancelled=why, group=group)
            self._queue.append(_Unsent(None, watch.number, last))
        self._drop_ended()

    def _drop_ended(self) -> None:
        for _ in range(len(self._queue)):
            unsent = self._queue.popleft()
            if self._is_wanted(unsent):
                self._queue.append(unsent)
            elif unsent.events:
                self._outbox.release(unsent.events)

    def _is_wanted(self, unsent: _Unsent) -> bool:
        return unsent.watch is None or self._watches.get(unsent.number) is unsent.watch

    def _pop_batches(self) -> tuple[list[tuple[_Watch | None, int, WatchBatch]], list[Events]]:
        """Pops the batches for the next message. Large events of the first batch are returned separately."""
        leaving: list[tuple[_Watch | None, int, WatchBatch]] = []
        uncopied: list[Events] = []
        free_bytes = min(MESSAGE_BYTES, self._context.outboxes.chunk_bytes)
        while self._queue and free_bytes > 0 and (self._packed or not leaving):
            watch, number, part, events = self._queue[0]
            is_wanted = self._is_wanted(self._queue[0])
            if watch is not None and watch.has_token:
                part = watch.with_token(part)
            if is_wanted and events and events.size_bytes >= UNCOPIED_BYTES:
                if leaving:
                    break
                uncopied, part = [events], part._replace(events=[])
            elif events:
                self._outbox.release(events)
            self._queue.popleft()
            if is_wanted:
                leaving.append((watch, number, part))
                free_bytes -= max(part.size_bytes, BATCH_BYTES_MIN)
                if watch is not None and part.revision is not None:
                    watch.sent = part.group or watch.shard.entry.group, part.revision
        return leaving, uncopied

    def _has_left(self, watch: _Watch, part: WatchBatch) -> None:
        if part.cancelled is not None:
            self._context.traffic.failed(part.cancelled.reason)
            self._forget(watch)
        elif watch.watcher is not None:
            watch.watcher.taken(part.size_bytes)
