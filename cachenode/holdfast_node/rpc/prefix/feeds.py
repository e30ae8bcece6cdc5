"""Shares a node's event feeds among WatchPrefix calls, and schedules when each call runs.

Invariants:
- The number of a namespace's shared feeds does not grow with that of its prefixes. Beyond FEEDS_APART, each
  new feed covers more than half of those in the same shards, so these are nested.
- However many calls have something to send, a pass of the event loop wakes only WAKES_A_PASS of them.

See docs/internals/watches.md#feeds.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from operator import call
from typing import Final

from holdfast.keys import KeyRange

from holdfast_node.network.pacer import in_steps
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.turns import Turns
from holdfast_node.rpc.prefix.feed import Feed, Reader, ServeAt, Topic
from holdfast_node.rpc.prefix.point import Parts

FEEDS_APART: Final = 32
"""The number of shared feeds in a namespace below which a call gets a feed for its exact prefix."""
CATCHING_UP_MAX: Final = 32
"""How many calls may start a feed of their own at a time.

The limit drops to an eighth while watchers are short of memory.
"""
CATCH_UP_S: Final = 1.0
"""The time after which a call that is still catching up stops counting against the limit."""
HEARTBEAT_S: Final = 4.0
HEARTBEAT_SLOTS: Final = 8
"""The number of groups in which calls get their heartbeats.

Calls that began at about the same time get them together, which saves writes to sockets.
"""
WAKES_A_PASS: Final = 256

Beat = Callable[[], None]


class Feeds:
    """Manages a node's feeds, and the heartbeats and wake-ups of their calls.

    Attributes:
        catch_ups: The turns of the calls that need a feed of their own.
    """

    def __init__(self, context: NodeContext, serve_at: ServeAt) -> None:
        self._context = context
        self._serve_at = serve_at
        self._shared: dict[str, dict[tuple[Topic, KeyRange], Feed]] = {}  # by namespace
        self._tasks: set[asyncio.Task[None]] = set()
        self._calls = 0
        self._slots: deque[dict[Beat, None]] = deque({} for _ in range(HEARTBEAT_SLOTS))
        self._timer: asyncio.TimerHandle | None = None
        self._waking: deque[asyncio.Future[None]] = deque()
        self.catch_ups = Turns(lambda: CATCHING_UP_MAX // (8 if context.outboxes.is_short else 1), CATCH_UP_S)

    # ---- feeds ----

    def own(self, topic: Topic, parts: Parts) -> Feed:
        """Creates a feed for one reader. It does not run until `start` is called."""
        return Feed(self._context, self._serve_at, topic, parts)

    def start(self, feed: Feed) -> None:
        self._tasks.add(task := feed.start())
        task.add_done_callback(self._tasks.discard)

    def find(self, topic: Topic) -> Feed | None:
        """Returns the shared feed that can serve the topic, or None."""
        feeds, places = self._shared.get(topic.subject.namespace, {}), topic.subject.places
        exact = feeds.get((topic, places))
        if exact is not None or len(feeds) < FEEDS_APART:
            return exact
        keys = topic.subject.keys
        wider = [feed for feed in feeds.values() if feed.keys.covers(keys)]
        fitting = [feed for feed in self._alike(topic, wider) if feed.places.covers(places)]
        return max(fitting, key=lambda feed: len(feed.topic.subject.prefix), default=None)

    def open(self, topic: Topic, parts: Parts) -> Feed:
        """Returns the shared feed for a topic, starting one if necessary.

        The call must add itself as a reader. `parts` says where a new feed for exactly its prefix would
        begin.
        """
        if (existing := self.find(topic)) is not None:
            return existing
        feeds, prefix = self._shared.setdefault(topic.subject.namespace, {}), topic.subject.prefix
        if len(feeds) >= FEEDS_APART and (similar := self._alike(topic, list(feeds.values()))):
            lengths = sorted(_shared_length(prefix, feed.topic.subject.prefix) for feed in similar)
            wider = topic.of_prefix(prefix[: lengths[(len(lengths) - 1) // 2]])
            topic, parts = wider, [(wider.subject.places.intersect(self._shards_of(topic)), None)]
        feed = self.own(topic, parts)
        feeds[topic, feed.places] = feed
        self.start(feed)
        return feed

    def leave(self, feed: Feed, reader: Reader) -> None:
        """Removes a reader from its own feed or a shared one."""
        feed.remove(reader)
        if not feed.has_readers:
            self.retire(feed)

    def retire(self, feed: Feed) -> None:
        """Stops offering the feed to new calls. This method is idempotent."""
        namespace, key = feed.topic.subject.namespace, (feed.topic, feed.places)
        if self._shared.get(namespace, {}).get(key) is feed:
            del self._shared[namespace][key]
            if not self._shared[namespace]:
                del self._shared[namespace]

    def _shards_of(self, topic: Topic) -> KeyRange:
        """Returns the combined range of the shards that hold the topic's prefix.

        A call must not depend on any other shard.
        """
        places = topic.subject.places
        shards = self._context.routing.map.overlapping(topic.subject.namespace, places)
        return KeyRange(shards[0].range.start, shards[-1].range.end) if shards else places

    def _alike(self, topic: Topic, feeds: list[Feed]) -> list[Feed]:
        """Returns the feeds in the topic's shards that differ from it only in their keys."""
        shards, form = self._shards_of(topic), topic.of_prefix(b"")
        return [feed for feed in feeds if shards.covers(feed.places) and feed.topic.of_prefix(b"") == form]

    # ---- calls ----

    def enter(self, beat: Beat) -> None:
        """Registers a WatchPrefix call for heartbeats.

        `beat` runs every HEARTBEAT_S, and perhaps once more after `exit`.
        """
        self._calls += 1
        self._slots[-1][beat] = None
        if self._timer is None:
            self._beat_later()

    async def exit(self, beat: Beat) -> None:
        """Unregisters a WatchPrefix call and stops its heartbeats.

        The last call waits for the feeds to end, so that no task outlives the node.
        """
        self._calls -= 1
        for slot in self._slots:
            slot.pop(beat, None)
        if not self._calls and self._timer is not None:
            self._timer.cancel()
            self._timer = None
            if self._tasks:
                await asyncio.wait(self._tasks)

    def _beat_later(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(HEARTBEAT_S / HEARTBEAT_SLOTS, self._beat)

    def _beat(self) -> None:
        self._beat_later()
        self._slots.rotate(-1)
        in_steps(list(self._slots[-1]), call)

    def wake(self, waiter: asyncio.Future[None]) -> None:
        """Completes the future in a later pass of the event loop."""
        if not self._waking:
            asyncio.get_running_loop().call_soon(self._wake_some)
        self._waking.append(waiter)

    def _wake_some(self) -> None:
        for _ in range(min(len(self._waking), WAKES_A_PASS)):
            if not (waiter := self._waking.popleft()).done():
                waiter.set_result(None)
        if self._waking:
            asyncio.get_running_loop().call_soon(self._wake_some)


def _shared_length(one: bytes, other: bytes) -> int:
    """Returns the length of the prefix that two keys share."""
    differing = (at for at, (ours, theirs) in enumerate(zip(one, other, strict=False)) if ours != theirs)
    return next(differing, min(len(one), len(other)))
