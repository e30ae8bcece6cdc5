"""Wakes the watch of a device when its key may have changed, on this node or another one.

A signal carries no data. The watch reads the document again, so a spurious wake-up does no harm, and a signal
that ends is simply replaced.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Iterator
from functools import partial
from typing import Final

from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import Shard as MapEntry
from holdfast.v1 import cache_pb2 as pb

from holdfast_node.limits import WATCHES_PER_STREAM_MAX
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.watch_link import WatchLink, relay
from holdfast_node.shard.shard import Shard
from holdfast_node.shard.watcher import WatchBatch

BEHIND_MS: Final = 3000
"""The most that a remote replica may lag before its signals are ended and reopened.

The replica is probed, because a node that hangs cannot cancel its watches.
"""
PROBE_S: Final = 5.0


class Signal(asyncio.Event):
    """An event that is set after each change of a key. Once `is_over` is true, it reports no more changes."""

    is_over = False

    def end(self) -> None:
        self.is_over = True
        self.set()


class Signals:
    """Subscribes to changes of a key, on a local replica if possible and otherwise on another node."""

    def __init__(self, context: NodeContext, forwarder: Forwarder) -> None:
        self._context = context
        self._forwarder = forwarder
        self._remotes: list[_Remote] = []

    def open(self, namespace: str, key: bytes) -> contextlib.AbstractContextManager[Signal]:
        """Returns a signal that fires when its watch on the key starts, and after each change.

        Raises HoldfastError if no replica can provide it.
        """
        context = self._context
        units = self._context.routing.hashed_by(namespace)
        place = key if units is None else units.placed(key)
        located = context.routing.locate(namespace, place)
        if isinstance(located, HoldfastError):
            if not located.shards:
                raise located
            return self._at_another_node(located.shards[0]).open(namespace, key)
        if located.lag.refusal() is not None:
            with contextlib.suppress(HoldfastError):  # there is no better replica
                return self._at_another_node(located.entry).open(namespace, key)
        return self._local(located, place)

    def _at_another_node(self, entry: MapEntry) -> _Remote:
        """Returns a stream to a reachable replica of the shard, or raises HoldfastError if there is none."""
        context = self._context
        refusal = context.cut_off_refusal(entry)
        if refusal:
            raise refusal
        nodes = [replica.node for replica in entry.replicas if context.is_connected(replica.node)]
        if not nodes:
            raise error(Reason.NO_QUORUM, "this node reaches no replica of the device's shard")
        node = random.choice(nodes)
        self._remotes = [remote for remote in self._remotes if not remote.link.is_over]
        remote = next((each for each in self._remotes if each.node == node and each.has_capacity), None)
        if remote is None:
            remote = _Remote(node, self._forwarder, context)
            self._remotes.append(remote)
        return remote

    @contextlib.contextmanager
    def _local(self, shard: Shard, place: bytes) -> Iterator[Signal]:
        signal = Signal()
        loop = asyncio.get_running_loop()

        def deliver(part: WatchBatch) -> None:
            loop.call_soon(watcher.taken, part.size_bytes)
            if part.cancelled is not None:
                signal.end()
            elif part.events:
                signal.set()

        keys = KeyRange(place, place + b"\0")
        watcher = shard.hub.subscribe(keys, deliver, point=None, keys_only=True, now=self._context.now())
        signal.set()
        try:
            yield signal
        finally:
            shard.hub.cancel(watcher)


class _Remote:
    """A watch stream to another node, shared by several key signals. It ends with the last of them."""

    def __init__(self, node: int, forwarder: Forwarder, context: NodeContext) -> None:
        self.node = node
        self.link = WatchLink(partial(relay, forwarder, context, node))
        self._signals: dict[Signal, None] = {}
        self._unanswered: set[Signal] = set()  # since the latest probe
        self._timer = asyncio.get_running_loop().call_later(PROBE_S, self._probe)

    @property
    def has_capacity(self) -> bool:
        return len(self._signals) < WATCHES_PER_STREAM_MAX

    @contextlib.contextmanager
    def open(self, namespace: str, key: bytes) -> Iterator[Signal]:
        signal = Signal()
        self._signals[signal] = None
        start = pb.WatchStart(
            namespace=namespace, range=pb.KeyRange(start=key, end=key + b"\0"), keys_only=True
        )
        number = self.link.start(start, partial(self._handle_response, signal))
        try:
            yield signal
        finally:
            del self._signals[signal]
            self.link.cancel(number)
            if not self._signals:
                self.link.close()
                self._timer.cancel()

    def _probe(self) -> None:
        for signal in [each for each in self._signals if each in self._unanswered]:
            signal.end()
        self._unanswered = set(self._signals)
        self.link.probe(1)
        self._timer = asyncio.get_running_loop().call_later(PROBE_S, self._probe)

    def _handle_response(self, signal: Signal, response: pb.WatchResponse) -> None:
        if response.started or (response.probe and response.age_ms <= BEHIND_MS):
            self._unanswered.discard(signal)
        if response.HasField("cancelled"):
            signal.end()
        elif response.started or response.events:
            signal.set()
