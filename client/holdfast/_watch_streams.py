"""Subscribes to the changes of watches, over one stream (`Watch.Watch`) to each node.

A watch consists of parts, each of which covers a range within one shard. `watch.py` has the public interface.

Invariants:

- A part has at most one subscription at a time, and it starts at the part's own point.
- When a subscription ends, another one starts, preferably at another replica, unless the failure is
  permanent.
- If the part's shard was split, merged or moved, the part continues immediately at the groups that serve its
  keys now. It is split into several parts if necessary.
- A part accepts a snapshot only from a replica that has proven that it is up to date.
- If one of a watch's shards has no reachable replica, `_watch_relay.py` serves the whole watch.
- The session records an event's token before the event is passed to the watch.

Only the program's client and watches keep a `WatchSubscriptions` alive, so its lifetime shows whether the
session is in use. If the program drops them without closing them, their background work ends with a
ResourceWarning.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import warnings
import weakref
from typing import Any, Final

from holdfast._session import unary
from holdfast._session.session import Session
from holdfast._shared import retry
from holdfast._shared.logged_keys import logged_key
from holdfast._shared.network.channel_pool import BytesStream
from holdfast._shared.network.direct import EOF
from holdfast._shared.network.transport_error import describe
from holdfast._shared.protocol import wire
from holdfast._watch_relay import WatchRelay, add_unknown
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import Shard
from holdfast.token import other_origin
from holdfast.types import WatchPoint
from holdfast.units import EVERYWHERE
from holdfast.watch import Watch, WatchPart

MESSAGE_TIMEOUT_S: Final = 16.0  # three missed progress points
PROBE_AFTER_S: Final = 0.9  # probe a node that has sent nothing on any stream for this long
DROPPED_S: Final = 0.05
MAP_WAITS_MAX: Final = 3  # how many map refreshes to wait for a missing namespace
_CALLER: Final = 3  # stack level of the code that dropped the last reference, above `weakref.finalize`


class WatchSubscriptions:
    """The subscriptions of all watches of one session."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._loop = asyncio.get_running_loop()
        self._streams: dict[int, WatchStream] = {}  # by node
        self._relays: dict[int, WatchRelay] = {}  # by the id of `Watch.parts`, which outlives the watch
        self._watches: weakref.WeakKeyDictionary[Watch, weakref.finalize[..., Watch]] = (
            weakref.WeakKeyDictionary()
        )
        finalizer = weakref.finalize(self, _client_dropped, self._loop, session)
        finalizer.atexit = False

    def start(self, watch: Watch) -> None:
        """Starts a watch with one subscription per shard. Raises HoldfastError if the client is unusable."""
        self._session.check_usable()
        finalizer = weakref.finalize(watch, _watch_dropped, self._loop, self, watch.parts, watch.keys)
        finalizer.atexit = False
        self._watches[watch] = finalizer
        if self._session.has_connected:
            self.subscribe_all(watch)
        else:
            self._session.spawn(_start_when_connected(self._session, weakref.ref(self), weakref.ref(watch)))

    def subscribe_all(self, watch: Watch) -> None:
        """Finishes starting a watch once the cluster's id and shard map are known."""
        cluster = self._session.token.cluster_id
        if watch.drop_foreign(cluster, self._session.token.incarnation) and not watch.or_snapshot:
            message = (
                f"`from_` is of another cluster than {cluster!r}, or older than its creation: start a new"
                " watch, or use or_snapshot"
            )
            watch.fail(error(Reason.COMPACTED, message))
            return
        self._create_parts(watch, None, 0)

    def _create_parts(self, watch: Watch, whole: WatchPart | None, attempts: int) -> None:
        """Creates and subscribes watch parts for each shard that the part `whole` spans.

        If `whole` is None, they cover the entire watch.
        """
        if whole is None:
            watch.units = self._session.map.units_of(watch.namespace)
        keys = (watch.units.places_of(watch.keys) or EVERYWHERE) if whole is None else whole.keys
        shards = self._session.map.overlapping(watch.namespace, keys)
        if not shards:
            if attempts >= MAP_WAITS_MAX:
                watch.fail(self._session.router.missing(watch.namespace))
                return
            self._session.refresh_map()
            after = retry.BACKOFF_MS_MAX / 1000
            self._loop.call_later(after, self._retry_create_parts, watch, whole, attempts, self._loop.time())
            return
        if whole is not None:
            watch.parts.remove(whole)
        for shard in shards:
            overlap = keys.intersect(shard.range)
            parts = self._first_parts(watch, overlap, shard.group) if whole is None else [whole.cut(overlap)]
            watch.parts += parts
            for part in parts:
                self._subscribe(part)

    def _retry_create_parts(self, watch: Watch, whole: WatchPart | None, attempts: int, since: float) -> None:
        """Retries creating a watch's parts after its namespace was missing from the shard map.

        The attempt counts only if a node has responded, because silence does not prove that the namespace is
        missing.
        """
        if not watch.over and (whole is None or whole in watch.parts):
            self._create_parts(watch, whole, attempts + self._session.has_map_since(since))

    def _first_parts(self, watch: Watch, keys: KeyRange, group: int) -> list[WatchPart]:
        """Creates the parts of a new watch for one shard, starting at the resume points in `from_`."""
        known = self._session.map
        parts = []
        for subrange, point in watch.given(keys, group):
            # Ignore a point from a later group that serves other keys.
            is_unrelated = point is not None and point.group > group and known.group(point.group) is not None
            parts.append(WatchPart(watch, subrange, None if is_unrelated else point, weakly=True))
        return parts

    def _subscribe(self, part: WatchPart) -> None:
        """Subscribes a watch part at a replica, first splitting the part if it now spans several shards."""
        watch = part.held()
        if watch is None or watch.over or part.paused or part not in watch.parts:
            return
        relay = self._relays.get(id(watch.parts))
        if relay is not None and relay.has_taken_over:
            relay.resume()
            return
        if any(part in stream for stream in self._streams.values()):  # a timer from before a relay
            return
        shard = self._session.map.at(watch.namespace, part.keys.start)
        if shard is not None and self._session.map.units_of(watch.namespace) != watch.units:
            message = f"namespace {watch.namespace!r} was deleted and created again: start a new watch"
            watch.fail(error(Reason.COMPACTED, message))
            return
        if shard is None or not shard.range.covers(part.keys):
            self._create_parts(watch, part, 0)
            return
        part.in_snapshot = False
        part.group = shard.group
        part.node = self._replica_for(part, watch, shard)
        stream = self._streams.get(part.node)
        if stream is None:
            known = self._session.streams.by_node.get(part.node)
            address = known.address if known else shard.address_of(part.node) or shard.replicas[0].address
            stream = self._streams[part.node] = WatchStream(address, part.node, self._session, self)
            self._session.spawn(stream.run())
        stream.add(part)

    def _replica_for(self, part: WatchPart, watch: Watch, shard: Shard) -> int:
        """Chooses the node that should serve a watch part, and starts a relay if no replica is reachable.

        The part keeps trying replicas until the relay has taken over.
        """
        router, streams, now = self._session.router, self._session.streams, self._loop.time()
        node = router.next_replica(shard, now, part.tried)
        if node in router.ready or not router.ready:
            return node
        streams.connect(router.unconnected([shard], now))
        if not router.has_ready_replica(shard):
            is_hopeless = not any(streams.is_within_reach(replica.node) for replica in shard.replicas)
            if is_hopeless and id(watch.parts) not in self._relays:
                self._relays[id(watch.parts)] = WatchRelay(self._session, watch, self)
            return node
        if streams.is_within_reach(node):
            return node
        part.tried |= 1 << node
        return router.reader_of(shard, now)

    def on_relay_start(self, parts: list[WatchPart]) -> None:
        """Cancels the direct subscriptions of the watch parts that a relay now serves."""
        self._unsubscribe(parts)

    def on_relay_end(self, relay: WatchRelay, watch: Watch, failure: HoldfastError) -> None:
        """Resubscribes a watch at the replicas after its relay has ended, unless the failure is permanent."""
        if self._relays.get(id(watch.parts)) is not relay:
            return
        del self._relays[id(watch.parts)]
        if relay.has_taken_over:
            for part in list(watch.parts):
                self._resubscribe(part, watch, failure)
        elif retry.is_final(failure.reason) or (
            retry.is_rate_limited(failure) and any(map(_is_new, watch.parts))
        ):
            watch.fail(failure)

    def receive(self, stream: WatchStream, part: WatchPart, response: wire.WatchResponse) -> None:
        """Passes the events and resume point in a node's response to the watch that owns `part`."""
        watch = part.held()
        if watch is None:
            return
        if response.probe and part.point is not None:
            part.proven_ms = max(part.proven_ms, response.probe - response.age_ms)
        point = None
        if response.HasField("point"):
            received, token = response.point, self._session.token
            incarnation = received.incarnation
            point = WatchPoint(received.group, received.revision, b"", b"", token.cluster_id, incarnation)
            if part.point is not None and other_origin(
                part.point.cluster_id, part.point.incarnation, token.cluster_id, incarnation
            ):
                part.point = None  # the node has sent a snapshot: the cluster was created again
        if watch.shows_events and (response.events or response.caught_up):
            self._add_to_seen(stream, part, response)
        if response.events or point is not None or response.caught_up:
            part.attempts, part.tried, part.was_refused = 0, 0, False
            watch.feed(part, watch.events_in(response), point, caught_up=response.caught_up)
        if response.HasField("cancelled"):
            self._cancelled(stream, part, watch, response)
        elif watch.is_full(part):
            part.paused = True
            stream.cancel(part)

    def _add_to_seen(self, stream: WatchStream, part: WatchPart, response: wire.WatchResponse) -> None:
        if response.HasField("token") and stream.incarnation == self._session.token.incarnation:
            self._session.seen.add(wire.token_entry(response.token))
        else:
            add_unknown(self._session, part.watch.namespace, part.keys)

    def _cancelled(
        self, stream: WatchStream, part: WatchPart, watch: Watch, last: wire.WatchResponse
    ) -> None:
        """Handles a subscription that the node cancelled, and resubscribes unless the error is permanent."""
        failure = wire.failure(last.cancelled)
        if failure.reason is Reason.UNAUTHENTICATED and stream.end_if_token_changed():
            return
        stream.remove(part)
        if failure.reason is Reason.NO_QUORUM and not last.HasField("point"):
            part.was_refused = True
        if failure.reason is Reason.COMPACTED and watch.or_snapshot:
            part.point = None
            failure = error(Reason.STOPPED, f"it starts again with a snapshot: {failure}")
        self._session.learn_shards(failure.shards)
        self._resubscribe(part, watch, failure)
        if failure.reason is Reason.NO_QUORUM:
            self._session.streams.rebalance(stream.address)

    def _has_moved(self, part: WatchPart, watch: Watch) -> bool:
        """Returns whether the part's keys have moved to another group, or are now spread over several."""
        shard = self._session.map.at(watch.namespace, part.keys.start)
        return shard is not None and (shard.group != part.group or not shard.range.covers(part.keys))

    def _resubscribe(self, part: WatchPart, watch: Watch, failure: HoldfastError) -> None:
        """Resubscribes a watch part after a failure, or ends the watch if the error is permanent.

        If the keys have moved, it retries immediately. Otherwise it pauses and tries another replica.
        """
        router, now = self._session.router, self._loop.time()
        shard = router.map.at(watch.namespace, part.keys.start)
        attempt = retry.FailedAttempt(
            reason=failure.reason,
            outcome=failure.outcome,
            retry_after_ms=failure.retry_after_ms,
            is_new_group=shard is not None and router.is_new_group(shard, now),
            node_is_behind=True,  # a part lies in one shard, so CROSS_SHARD means that two maps differ
        )
        part.attempts += 1
        decision = retry.decide(
            attempt,
            attempt=part.attempts,
            elapsed_ms=0.0,
            remaining_ms=math.inf,
            jitter=0.5,
            policy=retry.PERSISTENT,
        )
        if isinstance(decision, retry.GiveUp) or (_is_new(part) and retry.is_rate_limited(failure)):
            watch.fail(failure)
        elif self._has_moved(part, watch):
            part.attempts = part.tried = 0
            self._subscribe(part)
        else:
            if isinstance(decision, retry.RetryWithNewMap) or failure.reason is Reason.CROSS_SHARD:
                self._session.refresh_map()
            part.tried |= 1 << part.node
            if shard is None or not router.has_untried(shard, now, part.tried):
                part.tried = 0
            self._session.log.watch_waits(watch.namespace, part.group, part.attempts, str(failure))
            self._loop.call_later(decision.after_ms / 1000, self._subscribe, part)

    def on_stream_end(self, stream: WatchStream, parts: list[WatchPart]) -> None:
        """Resubscribes the watch parts of an ended stream, each from its own resume point."""
        if self._streams.get(stream.node) is stream:
            del self._streams[stream.node]
        if self._session.closed or not parts:
            return
        self._session.refresh_map()  # the node may have left the cluster
        self._session.log.watches_moved(stream.node, stream.end_reason)
        for part in parts:
            watch = part.held()
            if watch is not None:
                self._resubscribe(part, watch, error(Reason.STOPPED, stream.end_reason))

    def ask_for_proofs(self, now_ms: float, timeout_ms: float) -> None:
        """Asks the replicas to prove that they are up to date, which advances each part's `proven_ms`.

        A part that has had no proof for `timeout_ms` moves to another replica.
        """
        for stream in list(self._streams.values()):
            for part in stream.ask_for_proofs(now_ms, timeout_ms):
                stream.cancel(part)
                behind = error(Reason.LAGGING, "its replica cannot prove that it is up to date")
                self._resubscribe(part, part.watch, behind)

    def resume(self, watch: Watch, part: WatchPart) -> None:
        """Resubscribes a paused watch part once the caller has read enough of its buffered events."""
        del watch
        self._subscribe(part)

    def stop(self, watch: Watch) -> None:
        """Cancels all subscriptions of a watch."""
        finalizer = self._watches.pop(watch, None)
        if finalizer is not None:
            finalizer.detach()
        self.cancel(watch.parts)

    def cancel(self, parts: list[WatchPart]) -> None:
        """Cancels the subscriptions and the relay of a watch, given its `parts`."""
        if relay := self._relays.pop(id(parts), None):
            relay.cancel()
        self._unsubscribe(parts)

    def _unsubscribe(self, parts: list[WatchPart]) -> None:
        for stream in list(self._streams.values()):
            for part in parts:
                stream.cancel(part)

    def close(self) -> None:
        """Ends all watches with reason STOPPED, unless they belong to the parent of this forked process."""
        for watch in list(self._watches) if not self.is_inherited else ():
            watch.fail(error(Reason.STOPPED, "the client was closed"))

    @property
    def is_inherited(self) -> bool:
        """Whether this process was forked from the one that created the watches."""
        return self._session.process.is_inherited


def _is_new(part: WatchPart) -> bool:
    """Returns whether a watch part has no resume point yet, and so would miss changes while waiting."""
    return part.point is None and part.seen is None and not part.in_snapshot and not part.was_refused


async def _start_when_connected(
    session: Session, owner: weakref.ref[WatchSubscriptions], waiting: weakref.ref[Watch]
) -> None:
    """Starts a watch at the session's first connection. It keeps neither the watch nor the client alive."""
    try:
        await session.wait_for_cluster(None)
    except HoldfastError as mistake:
        if (watch := waiting()) is not None:
            watch.fail(mistake)
        return
    subscriptions, watch = owner(), waiting()
    if subscriptions is not None and watch is not None and not watch.over:
        subscriptions.subscribe_all(watch)


def _watch_dropped(
    loop: asyncio.AbstractEventLoop, watches: WatchSubscriptions, parts: list[WatchPart], keys: KeyRange
) -> None:
    """Cancels a watch that was garbage-collected without being closed, and warns. May run in any thread."""
    if not watches.is_inherited and not loop.is_closed():
        _call_soon(loop, watches.cancel, parts)
        message = (
            f"a watch of the keys from {logged_key(keys.start)!r} on was not closed: use"
            " `async with client.watch(...) as changes:` or `await changes.aclose()`"
        )
        warnings.warn(message, ResourceWarning, _CALLER)


def _client_dropped(loop: asyncio.AbstractEventLoop, session: Session) -> None:
    """Closes the session of a client that was garbage-collected unclosed, and warns.

    May run in any thread.
    """
    if not session.closed and not session.process.is_inherited and not loop.is_closed():
        # Deferred: the end of `asyncio.run` drops clients too, and would destroy the task.
        _call_soon(loop, loop.call_later, DROPPED_S, session.close_soon)
        message = (
            "a client was not closed: use `async with holdfast.connect(...) as client:` or"
            " `await client.aclose()`, and `client.close()` for a blocking client"
        )
        warnings.warn(message, ResourceWarning, _CALLER)


def _call_soon(loop: asyncio.AbstractEventLoop, function: Any, *arguments: Any) -> None:
    with contextlib.suppress(RuntimeError):  # the loop has just been closed, so all its tasks have ended
        loop.call_soon_threadsafe(function, *arguments)


class WatchStream:
    """A gRPC watch stream to one node, shared by all watch parts subscribed at that node."""

    def __init__(self, address: str, node: int, session: Session, owner: WatchSubscriptions) -> None:
        self.node = node
        self.end_reason = "closed by the node"
        self.incarnation = session.token.incarnation
        self.address = address
        self._session = session
        self._owner = weakref.ref(owner)
        self._parts: dict[int, WatchPart] = {}  # by the number of the subscription
        self._numbers: dict[WatchPart, int] = {}
        self._last_number = 0
        self._first_probed_ms: dict[WatchPart, float] = {}
        self._heard_at = 0.0
        self._probe_timer: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()
        self._requests: asyncio.Queue[bytes] = asyncio.Queue()
        self._rpc: BytesStream | None = None

    def __contains__(self, part: WatchPart) -> bool:
        return part in self._numbers

    def add(self, part: WatchPart) -> None:
        """Subscribes a watch part on this stream, starting at the part's resume point."""
        self._last_number += 1
        self._parts[self._last_number] = part
        self._numbers[part] = self._last_number
        watch = part.watch
        keys, places = (watch.keys, part.keys) if watch.units.hashed else (part.keys, None)
        self._requests.put_nowait(
            wire.watch_start(
                self._last_number,
                watch.namespace,
                keys,
                part.point,
                watch.or_snapshot,
                watch.with_previous,
                watch.keys_only,
                places,
                with_token=watch.shows_events,
                needs_majority=True,
            )
        )

    def cancel(self, part: WatchPart) -> None:
        """Cancels a part's subscription, if it is on this stream."""
        number = self.remove(part)
        if number:
            self._requests.put_nowait(wire.watch_cancel(number))

    def ask_for_proofs(self, now_ms: float, timeout_ms: float) -> list[WatchPart]:
        """Asks the node to prove that its replicas are up to date.

        Returns the parts that have had no such proof on this stream for `timeout_ms`.
        """
        if not (self._parts and self._requests.empty()):
            return []
        self._requests.put_nowait(wire.watch_probe(int(now_ms)))
        first_probed = self._first_probed_ms
        return [
            p
            for p in self._numbers
            if now_ms - max(p.proven_ms, first_probed.setdefault(p, now_ms)) > timeout_ms
        ]

    def end_if_token_changed(self) -> bool:
        """Ends the stream if there is a newer API token, and returns whether there is one.

        The stream's parts are then subscribed again with the new token.
        """
        has_changed = self._session.channels.has_newer_token(self.address, wire.WATCH)
        if has_changed and self._rpc is not None:
            self._rpc.cancel()
        return has_changed

    def remove(self, part: WatchPart) -> int:
        """Removes a watch part from this stream, and returns its subscription number or 0 if it had none."""
        number = self._numbers.pop(part, 0)
        self._parts.pop(number, None)
        self._first_probed_ms.pop(part, None)
        return number

    async def run(self) -> None:
        """Runs the watch stream until it breaks, the node stops responding or the session closes."""
        writer: asyncio.Task[None] | None = None
        try:
            await unary.reach(self._session, self.address)
            rpc = self._rpc = self._session.channels.open_watch(self.address)
            writer = self._loop.create_task(self._write(rpc))
            writer.add_done_callback(lambda _: rpc.cancel())
            self._session.streams.loss_listeners[rpc.cancel] = self.node
            self._probe()
            await self._read(rpc)
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if task is not None and task.cancelling():
                raise
            self.end_reason = "the node does not answer"
        except HoldfastError as unreached:
            self.end_reason = str(unreached)
        except TimeoutError:
            self.end_reason = f"no message for {MESSAGE_TIMEOUT_S:g} s"
            self._session.streams.rebalance(self.address)  # a replica without a leader sends no progress
        except Exception as exc:  # noqa: BLE001 - after any failure the parts are subscribed elsewhere
            self.end_reason = describe(exc)
            self._session.record_connection_failure(f"{self.address}: watch: {self.end_reason}")
        finally:
            await self._end(writer)

    def _probe(self) -> None:
        """Probes the node if it has sent nothing for a while, and sets the timer for the next time.

        While no key changes, this stream is quiet for seconds. So the session's own stream to the node sends
        the ping, and ends this stream if the node does not answer.
        """
        now, probe_at = self._loop.time(), self._heard_at + PROBE_AFTER_S
        if self._parts:
            stream = self._session.streams.stream_to(self.node, self.address)
            probe_at = max(probe_at, stream.liveness.heard_at + PROBE_AFTER_S)
            stream.has_served_watch |= self._heard_at > 0
            if probe_at <= now:
                stream.probe()
        pause = probe_at - now if probe_at > now else PROBE_AFTER_S
        self._probe_timer = self._loop.call_later(pause, self._probe)

    async def _write(self, rpc: BytesStream) -> None:
        while True:
            await rpc.write(await self._requests.get())

    async def _read(self, rpc: BytesStream) -> None:
        while True:
            async with asyncio.timeout(MESSAGE_TIMEOUT_S):
                data = await rpc.read()
            if data is EOF:
                return
            self._heard_at = self._loop.time()
            self._receive(data)

    def _receive(self, data: bytes) -> None:
        # Not part of `_read`, whose frame would keep the owner alive while it waits for the next message.
        owner = self._owner()
        for response in wire.watch_responses(data) if owner is not None else ():
            part = self._parts.get(response.watch)
            if owner is not None and part is not None:
                owner.receive(self, part, response)

    async def _end(self, writer: asyncio.Task[None] | None) -> None:
        if self._probe_timer is not None:
            self._probe_timer.cancel()
        if self._rpc is not None:
            self._session.streams.loss_listeners.pop(self._rpc.cancel, None)
            self._rpc.cancel()
        if writer is not None:
            writer.cancel()
            await asyncio.wait([writer])
            if not writer.cancelled():
                writer.exception()  # marks it as retrieved: the reader has seen the same failure
        parts = list(self._parts.values())
        self._parts.clear()
        self._numbers.clear()
        owner = self._owner()
        if owner is not None:
            owner.on_stream_end(self, parts)

    def __repr__(self) -> str:
        return f"<WatchStream {self.address} node {self.node}, {len(self._parts)} parts>"
