"""Watches every shard of a prefix, and gives the changes to the calls that read them.

The prefix is divided into parts, each inside one shard. A part is a watch on a Watch.Watch stream, to this
node or to another one. When that watch ends, the part continues from its position, at another replica or at
the groups that have its keys now. A feed has its own streams, so holding it back holds up no other one.

Invariants:
- The parts are in order and cover the feed's places. Each has at most one watch at a time.
- `cursors` changes in the same step in which the readers get the events up to it. So a point that is made of
  it covers exactly what a reader was given.
- The time in which a reader holds the feed back does not count against a replica.

See docs/internals/watches.md#feeds.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, NamedTuple, Protocol

from holdfast._shared import retry
from holdfast._shared.protocol import wire
from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import Shard as MapEntry
from holdfast.token import TokenEntry
from holdfast.units import hash_of
from holdfast.v1 import cache_pb2 as pb

from holdfast_node import limits
from holdfast_node.requests.call import Stream
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.events import NOTHING_SEEN, Events
from holdfast_node.requests.unsent import STALLED_S
from holdfast_node.requests.watch_link import WatchLink
from holdfast_node.rpc.prefix import point
from holdfast_node.rpc.prefix.point import Parts, Position, Subject
from holdfast_node.shard.watch_index import WatchIndex

PROBE_S: Final = 2.0
CATCH_UP_PROBE_S: Final = 0.1
PROOF_S_A_PART: Final = 0.002
"""The time that each part adds to the probe interval of a feed with proofs.

A feed with many parts thus probes less often, which bounds its share of the CPU.
"""
COLLECT_S: Final = 0.02
"""A feed with proofs lets events collect for this long, because its readers accept some staleness anyway."""
PROBE_IDS_A_SECOND: Final = 1_000_000
"""The resolution of probe ids, each of which encodes the time of its probe."""
SILENT_S: Final = 5.0
"""A feed switches replicas if one has sent neither events nor a proof of freshness for this long."""
MAJORITY_S: Final = 1.0
"""How long a feed insists on a snapshot that a majority has confirmed as current.

One more proof must fit into the timeout of POLICY.
"""
GIVE_UP_S: Final = 15.0
"""The feed ends if a part gets nothing for this long. Another node may have better connections."""
POLICY: Final = replace(retry.PERSISTENT, no_quorum_timeout_ms=4000.0)
RESPONSE_BYTES: Final = 128 * limits.KIB
"""The size of undelivered events at which a feed stops reading from its replicas.

The last batch may exceed it.
"""
REST_S: Final = 5e-6
"""How long a feed sleeps for each reader that got events.

Meanwhile the readers send them, and the next events accumulate.
"""

ServeAt = Callable[[int, Stream], Awaitable[None]]
"""A function that serves a watch stream on the node with the given id."""


class Topic(NamedTuple):
    """Which events a call wants, and in which form."""

    subject: Subject
    with_previous: bool
    keys_only: bool
    text: bool
    with_hashes: bool
    with_token: bool
    with_proofs: bool = False

    def of_prefix(self, prefix: bytes) -> Topic:
        return self._replace(subject=self.subject._replace(prefix=prefix, is_exact=False))


class Cursor(NamedTuple):
    """The position up to which a feed has delivered the events of one part of its prefix.

    Attributes:
        quiet_since: A revision after which there has been no event.
        token: A token that makes a read at least as new as these events, or None if no replica has sent one.
    """

    places: KeyRange
    position: Position | None
    quiet_since: int
    token: TokenEntry | None = None


class Reader(Protocol):
    """The interface through which a feed delivers events to a WatchPrefix call (see watch.py)."""

    keys: KeyRange

    def on_events(self, feed: Feed, events: Events) -> None:
        """Receives the next events for the reader's keys."""

    def review(self) -> None:
        """Lets a reader in `Feed.waiting` react after the feed may have advanced."""

    def forget(self, places: KeyRange) -> None:
        """Tells the reader that a new snapshot of these places follows."""

    def lose(self, feed: Feed, failure: Exception) -> None:
        """Tells the reader that the feed has failed at its current `cursors`."""


@dataclass(slots=True, eq=False)
class _Part:
    """A part of a watched prefix that lies in one shard, with the state of the watch on it.

    Attributes:
        position: How far the part has come, or None if its snapshot is incomplete or a watch from now has not
            started.
        quiet_since, token: The values for the part's next `Cursor`.
        heard_at, proven_at: The part's own values of these attributes of `Feed`.
        hints: Map entries from refusals, which the node's own map may not have yet.
        has_events: Whether any events have been passed on.
        shard, node, link, number: The part's last watch. `link` is None if that watch has ended.
        failure: Why the watch ended, until the failure is handled.
        alive_at: When the replica was last known to be up to date, or when the watch was started.
        attempts: The failures since the part last received something.
        tried: The nodes that have been tried in this round.
    """

    places: KeyRange
    position: Position | None = None
    quiet_since: int = 0
    token: TokenEntry | None = None
    hints: tuple[MapEntry, ...] = ()
    heard_at: float = -math.inf
    proven_at: float = -math.inf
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
        """Whether the part is in the middle of a snapshot, which no other watch could continue."""
        return self.position is None and self.has_events

    def leave(self, failure: HoldfastError | None = None) -> None:
        """Cancels the watch on this part of the prefix, and records the failure that ended it, if any."""
        if self.link is not None:
            self.link.cancel(self.number)
        self.link, self.failure = None, failure


class Feed:
    """Merges the watches on a prefix's shards, and delivers their events to its readers.

    Attributes:
        heard_at: The readers have everything that the replicas had at this time.
        proven_at: The readers have every change that was acknowledged before this time.
        waiting: The readers that wait for one of these two times, or for a position. The feed probes often
            for them.
        or_snapshot: Whether a part without a position begins with a snapshot, instead of from now.
        is_partial: Whether a part that needs a new snapshot gets one, instead of ending the feed as
            COMPACTED.
    """

    def __init__(self, context: NodeContext, serve_at: ServeAt, topic: Topic, parts: Parts) -> None:
        self.topic, self.keys = topic, topic.subject.keys
        self.places = KeyRange(parts[0][0].start, parts[-1][0].end)
        self.cursors = [
            Cursor(places, position, position[1] if position else 0) for places, position in parts
        ]
        self.heard_at = self.proven_at = -math.inf
        self.waiting: dict[Reader, None] = {}
        self.or_snapshot = self.is_partial = False
        self.task: asyncio.Task[None] | None = None
        self._context = context
        self._serve_at = serve_at
        self._subject, self._namespace = topic.subject, topic.subject.namespace
        self._readers: dict[KeyRange, dict[Reader, None]] = {}
        self._index: WatchIndex[KeyRange] = WatchIndex()
        self._parts: list[_Part] = []
        self._links: dict[int, WatchLink] = {}  # by node
        self._responses: list[pb.WatchResponse] = []  # received, but not yet delivered
        self._size_bytes = 0
        self._body = b""  # the cached body of the point at `cursors`
        self._is_held = False
        self._held_s = 0.0
        self._probed_at = -math.inf
        self._wake = asyncio.Event()
        self._has_capacity = asyncio.Event()

    # ---- what readers call ----

    @property
    def has_readers(self) -> bool:
        return bool(self._readers)

    def add(self, reader: Reader) -> None:
        """Adds a reader, whose keys and places must lie within those of the feed."""
        if reader.keys not in self._readers:
            self._index.add(reader.keys, reader.keys)
        self._readers.setdefault(reader.keys, {})[reader] = None
        self.await_progress(reader)

    def await_progress(self, reader: Reader) -> None:
        """Registers the reader to have its `review` called whenever the feed may have advanced."""
        if not self.waiting:
            self._wake.set()
        self.waiting[reader] = None

    def remove(self, reader: Reader) -> None:
        """Removes a reader, and ends the feed if that was the last one."""
        self.waiting.pop(reader, None)
        del self._readers[reader.keys][reader]
        if not self._readers[reader.keys]:
            del self._readers[reader.keys]
            self._index.remove(reader.keys, reader.keys)
        if not self._readers and self.task is not None and self.task is not asyncio.current_task():
            self.task.cancel()

    def hold(self, *, is_held: bool) -> None:
        """Pauses or resumes the delivery of events. Use this only on a feed with one reader."""
        if self._is_held and not is_held:
            self._wake.set()
        self._is_held = is_held

    def cursors_in(self, places: KeyRange) -> Iterator[Cursor]:
        """Yields the `Cursor` of each part that overlaps the places."""
        return (cursor for cursor in self.cursors if not cursor.places.intersect(places).is_empty())

    def parts_in(self, places: KeyRange) -> Parts:
        return [(cursor.places.intersect(places), cursor.position) for cursor in self.cursors_in(places)]

    def point_body(self, places: KeyRange) -> bytes:
        """Encodes the feed's current positions within `places` as the body of a resume point."""
        if places != self.places and len(self.cursors) > 1:
            return point.body(self.parts_in(places))
        self._body = self._body or point.body([cursor[:2] for cursor in self.cursors])
        return self._body

    # ---- its task ----

    def start(self) -> asyncio.Task[None]:
        self._parts = [_Part(*cursor) for cursor in self.cursors]
        self.task = asyncio.create_task(self._run(), name="holdfast-prefix-feed")
        return self.task

    async def _run(self) -> None:
        try:
            while self._readers:
                self._wake.clear()
                await self._step()
        except Exception as failure:  # noqa: BLE001 - the calls log a defect
            for reader in [reader for readers in self._readers.values() for reader in readers]:
                reader.lose(self, failure)
        finally:
            for link in self._links.values():
                link.close()
            await asyncio.gather(*(link.task for link in self._links.values()), return_exceptions=True)

    async def _step(self) -> None:
        if self._is_held:
            await self._wait_for_reader()
        may_collect = self.topic.with_proofs and 0 < self._size_bytes < RESPONSE_BYTES
        rest_s = REST_S * self._publish()
        if may_collect:
            rest_s = max(rest_s, COLLECT_S)
        if not self._readers:
            return
        if self._context.closing:
            raise error(Reason.STOPPED, "the node is shutting down: call another one with the last point")
        self._handle_failures()
        self._join_parts()
        self._start_watches()
        self._end_if_cut_off()
        if self._now() >= self._probe_at():
            self._probe()
        if rest_s > 0.001:
            await asyncio.sleep(rest_s)
        retries = [part.retry_at for part in self._parts if part.link is None]
        await self._wait(min([self._probe_at(), *retries]) - self._now())

    def _now(self) -> float:
        """Returns the time in seconds, on a clock that stops while the feed's delivery is paused."""
        return self._context.now() - self._held_s

    async def _wait(self, seconds: float) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds + 0.001):  # a timer that is rounded down would spin
                await self._wake.wait()

    async def _wait_for_reader(self) -> None:
        began = self._context.now()
        timer = asyncio.get_running_loop().call_later(STALLED_S, self._pause)
        try:
            while self._is_held:
                await self._wake.wait()
                self._wake.clear()
        finally:
            timer.cancel()
        self._held_s += self._context.now() - began

    def _pause(self) -> None:
        """Frees what the replicas have queued for a stalled client.

        The parts resume when the client reads again.
        """
        needed = {part.node for part in self._parts if part.is_amid_snapshot}
        for part in self._parts:
            if part.link is not None and not part.is_amid_snapshot:
                part.leave()
        for node in self._links.keys() - needed:
            self._links.pop(node).close()

    # ---- parts ----

    def _start_watches(self) -> None:
        """Starts the watches that are due, first splitting any part that spans several shards."""
        now = self._now()
        for at, part in enumerate(self._parts):  # it also visits the parts that are inserted
            if part.link is not None or part.retry_at > now:
                continue
            shard = self._shard_of(part)
            if not shard.range.covers(part.places):
                rest = KeyRange(shard.range.end, part.places.end)
                self._parts.insert(at + 1, _Part(rest, part.position, part.quiet_since, hints=part.hints))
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
        """Returns the latest known shard that holds the start of this part of the watched range."""
        known = self._context.routing.map
        shard = (known.overlaid(part.hints) if part.hints else known).at(self._namespace, part.places.start)
        if shard is None:
            raise self._context.routing.unknown_namespace(self._namespace)
        return shard

    def _start_watch(self, part: _Part) -> None:
        """Starts the part's watch on a replica, preferably the local one, or raises HoldfastError."""
        if not self._has_same_units():
            raise point.created_again(self._namespace)
        if not self._untried(part):
            part.tried = ()
        nodes = self._untried(part)
        if not nodes:
            raise error(Reason.NO_QUORUM, "it has no connection to a replica")
        own, links = self._context.node, self._links
        part.node = min(nodes, key=lambda node: (node != own, node not in links, random.random()))
        part.link = links.get(part.node)
        if part.link is None or part.link.is_over:
            part.link = links[part.node] = WatchLink(partial(self._serve_at, part.node), self._has_capacity)
        if part.position is None:
            part.heard_at = self._context.now()  # it counts once the part has a position
        part.number = part.link.start(self._start_of(part), partial(self._receive, part))

    def _has_same_units(self) -> bool:
        return self._context.routing.map.units_of(self._namespace) == self._subject.units

    def _untried(self, part: _Part) -> list[int]:
        replicas = part.shard.replicas if part.shard is not None else ()
        return [node for node, _ in replicas if node not in part.tried and self._reaches(node)]

    def _reaches(self, node: int) -> bool:
        return node == self._context.node or self._context.is_connected(node)

    def _needs_majority(self, part: _Part) -> bool:
        """Returns whether to decline a snapshot that may be stale, in the hope of a better replica."""
        assert part.shard is not None, "its watch starts"
        has_time = part.attempts is None or self._now() < part.attempts.began + MAJORITY_S
        return has_time and self._context.cut_off_refusal(part.shard) is None

    def _start_of(self, part: _Part) -> pb.WatchStart:
        topic, (start, end) = self.topic, part.places
        if self._subject.units.hashed:
            keys = pb.KeyRange(
                start=self.keys.start, end=self.keys.end, places=pb.Places(start=start, end=end)
            )
        else:
            keys = pb.KeyRange(start=start, end=end)
        message = pb.WatchStart(
            namespace=self._namespace,
            range=keys,
            or_snapshot=self.or_snapshot and part.position is None,
            needs_majority=self._needs_majority(part),
            with_previous=topic.with_previous,
            keys_only=topic.keys_only,
            text=topic.text,
            with_token=topic.with_token,
        )
        if part.position is not None:
            resumed = getattr(message, "from")  # `from` is a Python keyword
            resumed.group, resumed.revision = part.position
        return message

    def _join_parts(self) -> None:
        """Combines adjacent parts of the prefix whose shards have merged, to keep resume points small.

        The parts must have reached the same position.
        """
        joined = self._parts[:1]
        for right in self._parts[1:]:
            left = joined[-1]
            if left.position and left.position == right.position and _share_a_shard(left, right):
                left.leave()
                right.leave()
                places = KeyRange(left.places.start, right.places.end)
                joined[-1] = _Part(places, left.position, left.position[1], hints=left.hints)
            else:
                joined.append(right)
        self._parts = joined

    # ---- failures ----

    def _end_if_cut_off(self) -> None:
        """Ends the feed with an error if this node is cut off from one of its shards.

        Snapshots from reachable replicas are completed first, because those may be the last replicas that are
        up.
        """
        context = self._context
        if not context.unreachable:
            return
        incomplete = (part.shard for part in self._parts if part.shard and part.position is None)
        nodes = {node for shard in incomplete for node, _ in shard.replicas}
        if self.or_snapshot and nodes.difference(context.unreachable):
            return
        for part in self._parts:
            if part.shard is not None and (refusal := context.cut_off_refusal(part.shard)):
                raise refusal

    def _probe_at(self) -> float:
        is_awaited = self.waiting and all(part.position for part in self._parts)
        quick_s = CATCH_UP_PROBE_S
        if self.topic.with_proofs:
            quick_s = max(quick_s, PROOF_S_A_PART * len(self._parts))
        return self._probed_at + (min(quick_s, PROBE_S) if is_awaited else PROBE_S)

    def _probe(self) -> None:
        """Cancels the watches on silent or unreachable replicas, and probes the others for freshness."""
        now = self._probed_at = self._now()
        for part in self._parts:
            # A snapshot answers no probe, and may search long for the next key of the prefix.
            may_be_silent = self.or_snapshot and part.position is None
            is_silent = now - part.alive_at > SILENT_S and not may_be_silent
            if part.link is not None and (is_silent or not self._reaches(part.node)):
                part.leave(error(Reason.NO_QUORUM, f"node {part.node} is frozen or cut off"))
                self._wake.set()
        for node, link in list(self._links.items()):
            if len(link):
                link.probe(int(PROBE_IDS_A_SECOND * self._context.now()))
            else:
                self._links.pop(node).close()

    def _handle_failures(self) -> None:
        """Schedules a retry or a new snapshot for each part whose watch has failed.

        Raises HoldfastError if the feed cannot continue.
        """
        for at, part in enumerate(self._parts):
            failure, part.failure = part.failure, None
            if failure is None:
                continue
            if failure.reason is Reason.READ_ONLY:  # the namespace has a successor
                raise failure
            if failure.reason is not Reason.COMPACTED and not part.is_amid_snapshot:
                self._plan_retry(part, failure)
            elif self.is_partial and self._has_same_units():
                self._parts[at] = _Part(part.places, hints=part.hints)
                self._publish()
                for reader in list(self._readers.get(self.keys, ())):
                    reader.forget(part.places)
            else:
                raise point.compacted(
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
                f"this node gets no changes of shard {group} ({failure}): call again with the last point"
            )
            raise error(Reason.NO_QUORUM, message)
        if isinstance(decision, retry.RetrySameNode):
            part.tried = part.tried[:-1]
        part.retry_at = now + decision.after_ms / 1000

    # ---- events ----

    def _receive(self, part: _Part, response: pb.WatchResponse) -> None:
        now = self._now()
        if response.events:
            part.has_events = True
            self._responses.append(response)
            self._size_bytes += response.ByteSize()
            if self._size_bytes >= RESPONSE_BYTES:
                self._has_capacity.clear()
        if self.topic.with_token and _tells_about_keys(response):
            part.token = _token_of(response)
        if response.HasField("point"):
            group, revision = response.point.group, response.point.revision
            if response.events or part.position is None or part.position[0] != group:
                part.quiet_since = revision
            part.position = group, revision
        if response.events or response.caught_up or (response.probe and response.age_ms < 1000 * SILENT_S):
            part.alive_at = max(part.alive_at, now - response.age_ms / 1000)
            part.attempts, part.tried, part.hints = None, (), ()
        if response.probe:
            part.heard_at = response.probe / PROBE_IDS_A_SECOND
            part.proven_at = max(part.proven_at, part.heard_at - response.age_ms / 1000)
        if response.HasField("cancelled"):
            part.leave(wire.failure(response.cancelled))
        self._wake.set()

    def _publish(self) -> int:
        """Delivers the received events to the readers, and returns how many readers got any."""
        parts, responses, count = self._parts, self._responses, 0
        self._responses, self._size_bytes = [], 0
        self._has_capacity.set()
        cursors = [Cursor(part.places, part.position, part.quiet_since, part.token) for part in parts]
        if cursors != self.cursors:
            self.cursors, self._body = cursors, b""
        self.heard_at = min(part.heard_at if part.position else -math.inf for part in parts)
        self.proven_at = min(part.proven_at for part in parts)
        for keys, shared in self._by_keys(responses).items():
            readers = list(self._readers[keys])
            count += len(readers)
            for reader in readers:
                reader.on_events(self, shared)
        self._context.outboxes.make_room()
        for reader in list(self.waiting):
            reader.review()
        return count

    def _by_keys(self, responses: Sequence[pb.WatchResponse]) -> dict[KeyRange, Events]:
        by_range: dict[KeyRange, list[bytes]] = {}
        seen: dict[KeyRange, set[TokenEntry | None]] = {}
        with_token = self.topic.with_token
        for response in responses:
            token = _token_of(response) if with_token else None
            for event in response.events:
                if wanted := self._index.match(event.key):
                    if self.topic.with_hashes:
                        event.hash = hash_of(self._subject.units.unit_of(event.key))
                    encoded = event.SerializeToString()
                    for keys in wanted:
                        by_range.setdefault(keys, []).append(encoded)
                        if with_token:
                            seen.setdefault(keys, set()).add(token)
        return {
            keys: Events(encoded, frozenset(seen[keys]) if with_token else NOTHING_SEEN)
            for keys, encoded in by_range.items()
        }


def _tells_about_keys(response: pb.WatchResponse) -> bool:
    """Returns whether the response says anything about the state of the keys.

    The start of a watch does, because its replica has reached the position from which the part continues.
    """
    return not response.HasField("cancelled") and bool(
        response.events or response.started or response.caught_up
    )


def _token_of(response: pb.WatchResponse) -> TokenEntry | None:
    return wire.token_entry(response.token) if response.HasField("token") else None


def _share_a_shard(left: _Part, right: _Part) -> bool:
    if left.link is None or right.link is None or left.shard is None or right.shard is None:
        return False
    return left.shard.group == right.shard.group
