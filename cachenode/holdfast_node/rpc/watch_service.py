"""The service holdfast.v1.Watch: many watches on one stream. prefix_watch.py builds WatchPrefix on it.

Each watch subscribes to the hub of its shard, which delivers batches of encoded events. The stream adds the
number of the watch and sends the batches in order. If the client supports it, several batches share one
message.

Unsent batches count against their watcher. The hub cancels the watch of a slow client with BUSY and a point
to resume from, so memory stays bounded.

Invariants: an invalid request does not end the stream; if it cannot be parsed, watch 0 is cancelled in
response. After a half-close by the client, its watches continue until the last one ends (grpcurl closes its
side as soon as it has sent its requests).
"""

from __future__ import annotations

import asyncio
from collections import deque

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
from holdfast_node.requests.caller import Caller
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.methods import Method, methods_of
from holdfast_node.requests.unsent import STALLED_S
from holdfast_node.requests.watch_link import relay
from holdfast_node.rpc import convert
from holdfast_node.rpc.prefix_watch import PrefixWatch
from holdfast_node.rpc.text import events_with_text
from holdfast_node.shard.shard import Shard
from holdfast_node.shard.watch_hub import RETRY_AFTER_MS
from holdfast_node.shard.watcher import ReplayRoom, WatchBatch, Watcher

# Unsent responses. Above this limit, no further requests of the client are read.
ANSWERS_WAITING_MAX = 1000
# Target size of a message. The last batch in it may exceed the target.
MESSAGE_BYTES = 256 * limits.KIB
# Minimum size that a batch counts for. The last batch of a watch has no events but names the new shards.
BATCH_BYTES_MIN = 1024


class WatchService:
    """Handlers of Watch."""

    def __init__(self, context: NodeContext, forwarder: Forwarder) -> None:
        self._context = context
        self._forwarder = forwarder

    def methods(self) -> list[Method]:
        """What the ports serve."""
        return methods_of(pb, "Watch", {"Watch": self.watch, "WatchPrefix": self.watch_prefix})

    async def watch(self, _: None, call: Call) -> None:
        """Serves one stream to its end."""
        await self._context.formed()
        await WatchStream(self._context, call.caller, call.stream, counts=not call.caller.is_node).run()

    async def watch_prefix(self, request: pb.WatchPrefixRequest, call: Call) -> None:
        """Serves one call until it is cancelled or fails."""
        context = self._context

        async def serve_at(node: int, stream: Stream) -> None:
            if node == context.node:
                caller = call.caller.cleared(request.namespace or DEFAULT_NAMESPACE)
                await WatchStream(context, caller, stream, counts=False).run()
            else:
                await relay(self._forwarder, context.address_of(node), stream)

        await context.formed()
        watch = PrefixWatch(context, request, call, serve_at)
        async with context.counted_watch(request.namespace or DEFAULT_NAMESPACE, resumes=bool(request.point)):
            await watch.run()


class _Watch:
    """One watch of a stream. `watcher` is None until the hub has accepted it."""

    __slots__ = ("counted_in", "has_text", "number", "scan", "shard", "watcher")

    def __init__(self, number: int, shard: Shard, scan: Op, *, has_text: bool) -> None:
        """scan: needs the same rights. has_text: its events get text fields."""
        self.scan = scan
        self.number = number
        self.shard = shard
        self.has_text = has_text
        self.watcher: Watcher | None = None
        self.counted_in: Watches | None = None


class WatchStream:
    """Serves one stream; `run` ends with it."""

    def __init__(self, context: NodeContext, caller: Caller, stream: Stream, *, counts: bool) -> None:
        """counts: its watches count against their limit. Those that a node opens for a call do not."""
        self._counts = counts
        self._context = context
        self._stream = stream
        self._caller = caller
        self._watches: dict[int, _Watch] = {}
        # Unsent batches, in order. The response to an invalid request has no watch.
        self._queue: deque[tuple[_Watch | None, int, WatchBatch]] = deque()
        self._is_sending = False  # batches that have left the queue
        self._packed = False
        self._room = ReplayRoom(limits.STREAM_REPLAY_BYTES_MAX)
        self._wake = asyncio.Event()
        self._sent = asyncio.Event()

    async def run(self) -> None:
        """Reads requests and sends batches until both sides are done."""
        writer = asyncio.create_task(self._write(), name="holdfast-watch-writer")
        writer.add_done_callback(lambda _: self._sent.set())
        self._context.gate.listeners.add(self._check_rights)
        try:
            while True:
                data = await self._stream.read()
                if data is EOF:
                    break
                await self._take(data)
                del data  # or an idle stream would keep its last request
                while len(self._queue) > ANSWERS_WAITING_MAX:
                    await self._one_sent(writer)
            while self._watches or self._queue or self._is_sending:
                await self._one_sent(writer)
        finally:
            self._context.gate.listeners.discard(self._check_rights)
            writer.cancel()
            await asyncio.gather(writer, return_exceptions=True)
            for watch in list(self._watches.values()):
                self._forget(watch)
            self._queue.clear()

    async def _one_sent(self, writer: asyncio.Task[None]) -> None:
        self._sent.clear()
        await self._sent.wait()
        if writer.done():
            writer.result()

    # ---- requests -------------------------------------------------------------------

    async def _take(self, data: bytes) -> None:
        """Handles one request."""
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
        except HoldfastError as problem:
            self._context.traffic.failed(problem.reason)
            problem.__traceback__ = problem.__context__ = None  # they refer to the request
            self._queue.append((None, number, WatchBatch([], 0, None, cancelled=problem)))
            self._wake.set()

    def _prove(self, probe: int) -> None:
        """A live watch has been given every applied change, so behind them it is as fresh as its replica."""
        for watch in self._watches.values():
            age_ms, watcher = watch.shard.proven_age_ms(), watch.watcher
            if age_ms is not None and watcher is not None and watcher.live and not watcher.closed:
                self._deliver(watch, WatchBatch([], 0, None, probe=probe, age_ms=age_ms))

    def _check_room(self, number: int) -> None:
        if not number:
            raise messages.invalid("watch", "is required, at least 1")
        if number in self._watches:
            raise messages.invalid("watch", f"{number} is in use on this stream")
        if len(self._watches) >= limits.WATCHES_PER_STREAM_MAX:
            message = f"a stream carries at most {limits.WATCHES_PER_STREAM_MAX} watches"
            raise error(Reason.BUSY, message)
        if self._context.closing:
            raise error(Reason.STOPPED, "the node is shutting down")

    async def _start(self, number: int, start: pb.WatchStart) -> None:
        self._check_room(number)
        routing, namespace = self._context.routing, start.namespace or DEFAULT_NAMESPACE
        if self._context.gate.is_active:
            self._caller.enter(namespace)
        counted_in = self._context.tenants.of(namespace).watches if self._counts else None
        if counted_in is not None:
            await counted_in.wait_for_count()
        places, among = convert.watch_range(start, routing.hashed_by(namespace))
        scan = Op(0, SCAN, b"", range=places, among=among)
        if self._context.gate.is_active:
            self._caller.check(namespace, scan, self._context.key_offset(namespace))
        shard = routing.locate_range(namespace, places)
        if isinstance(shard, HoldfastError):
            raise shard
        if start.or_snapshot:
            shard.check_complete()
        point = self._point_of(start, shard)
        watch = _Watch(number, shard, scan, has_text=start.text)
        if counted_in is not None:
            self._context.check_watch(counted_in, namespace, resumes=start.HasField("from"))
        watch.watcher = shard.hub.subscribe(
            places,
            lambda part: self._deliver(watch, part),
            point=point,
            among=among,
            or_snapshot=start.or_snapshot,
            with_previous=start.with_previous,
            keys_only=start.keys_only,
            now=self._context.now(),
            room=self._room,
        )
        self._watches[number] = watch
        self._context.traffic.watches += 1
        if counted_in is not None:
            watch.counted_in = counted_in
            counted_in.open()

    def _point_of(self, start: pb.WatchStart, shard: Shard) -> tuple[int, int] | None:
        """The point to resume from. A point of another cluster or incarnation counts as compacted."""
        point = convert.watch_point(start)
        theirs, ours = getattr(start, "from"), self._context  # `from` is a Python keyword
        other = other_origin(theirs.cluster_id, theirs.incarnation, ours.cluster_id, ours.incarnation)
        if point is None or not other:
            return point
        if start.or_snapshot:
            return None
        message = f"the point is of {other}; begin with a snapshot (or_snapshot)"
        raise error(Reason.COMPACTED, message, oldest_revision=shard.state.oldest_revision)

    def _check_rights(self) -> None:
        """Cancels the watches that the caller may no longer have. Their unsent events are dropped."""
        for watch in list(self._watches.values()) if self._context.gate.is_active else ():
            entry = watch.shard.entry
            try:
                self._caller.check(entry.namespace, watch.scan, self._context.key_offset(entry.namespace))
            except HoldfastError as problem:
                self._forget(watch)
                self._queue.append((None, watch.number, WatchBatch([], 0, None, cancelled=problem)))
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
        if watch.has_text:
            part = part._replace(events=events_with_text(part.events))
        self._queue.append((watch, watch.number, part))
        self._wake.set()

    async def _write(self) -> None:
        while True:
            await self._wake.wait()
            self._wake.clear()
            while leaving := self._leaving():
                self._is_sending = True
                batches = [
                    (number, watch.shard.entry.group if watch else 0, part) for watch, number, part in leaving
                ]
                context = self._context
                message = convert.watch_message(
                    batches, context.cluster_id, context.incarnation, context.feature_level
                )
                if len(message) <= limits.RESPONSE_FREE_BYTES:
                    await self._stream.write(message)
                else:
                    await self._write_large(message)
                for watch, _, part in leaving:
                    if watch is not None:
                        self._has_left(watch, part)
                self._is_sending = False
                self._sent.set()
            self._sent.set()

    async def _write_large(self, message: bytes) -> None:
        """Sends a large message. Cancels replays if the client stalls while others wait for memory."""
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def check() -> None:
            nonlocal timer
            others_wait = any(w.shard.hub.budget.room.is_waited_for for w in self._watches.values())
            if others_wait:
                self._cancel_replays()
            timer = loop.call_later(STALLED_S, check)

        timer = loop.call_later(STALLED_S, check)
        try:
            await self._stream.write(message)
        finally:
            timer.cancel()

    def _cancel_replays(self) -> None:
        """Cancels the watches with unsent replays or snapshots. The client can resume from its last point."""
        why = error(Reason.BUSY, "the client takes this watch too slowly", retry_after_ms=RETRY_AFTER_MS)
        for watch in list(self._watches.values()):
            if watch.watcher is not None and watch.watcher.replayed_bytes:
                self._forget(watch)
                self._queue.append((None, watch.number, WatchBatch([], 0, None, cancelled=why)))
        waiting = [item for item in self._queue if item[0] is None or self._watches.get(item[1]) is item[0]]
        self._queue = deque(waiting)

    def _leaving(self) -> list[tuple[_Watch | None, int, WatchBatch]]:
        """Removes the batches for the next message from the queue."""
        leaving: list[tuple[_Watch | None, int, WatchBatch]] = []
        room = MESSAGE_BYTES
        while self._queue and room > 0 and (self._packed or not leaving):
            watch, number, part = self._queue.popleft()
            if watch is None or self._watches.get(number) is watch:
                leaving.append((watch, number, part))
                room -= max(part.size_bytes, BATCH_BYTES_MIN)
        return leaving

    def _has_left(self, watch: _Watch, part: WatchBatch) -> None:
        if part.cancelled is not None:
            self._context.traffic.failed(part.cancelled.reason)
            self._forget(watch)
        elif watch.watcher is not None:
            watch.watcher.taken(part.size_bytes)
