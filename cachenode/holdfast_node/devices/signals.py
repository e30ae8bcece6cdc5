"""Wakes the watch of a device when its key may have changed, on this node or another one.

A signal carries no data. The watch reads the document again, so a signal too many does no harm, and one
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
from holdfast.v1 import cache_pb2 as pb

from holdfast_node.access.gate import Gate
from holdfast_node.limits import WATCHES_PER_STREAM_MAX
from holdfast_node.network.pacer import in_steps
from holdfast_node.node.forwarder import Forwarder
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.watch_link import WatchLink, relay
from holdfast_node.shard.shard import Shard
from holdfast_node.shard.watcher import WatchBatch

BEHIND_MS: Final = 3000
"""A replica that cannot prove to be younger may be cut off. Its signals then fire every few seconds."""
PROBE_S: Final = 5.0
CUT_OFF_CHECK_S: Final = 0.5


class Signal(asyncio.Event):
    """Is set after each change of the key. is_over: no longer."""

    is_over = False

    def end(self) -> None:
        self.is_over = True
        self.set()


class Signals:
    """The signals of a node."""

    def __init__(self, context: NodeContext, forwarder: Forwarder) -> None:
        self._context, self._forwarder = context, forwarder
        self._remotes: list[_Remote] = []
        self._open: dict[Signal, None] = {}
        self._timer: asyncio.TimerHandle | None = None

    @contextlib.contextmanager
    def open(self, namespace: str, key: bytes) -> Iterator[Signal]:
        """The signal fires once it is in place. Raises HoldfastError."""
        with self._at_a_replica(namespace, key) as signal:
            if not self._open:
                self._fire_if_cut_off(was_cut_off=False)
            self._open[signal] = None
            try:
                yield signal
            finally:
                del self._open[signal]
                if not self._open and self._timer is not None:
                    self._timer.cancel()

    def _fire_if_cut_off(self, *, was_cut_off: bool) -> None:
        """The reads that follow are refused, so the devices go to another node."""
        if (is_cut_off := self._context.is_cut_off()) and not was_cut_off:
            in_steps(list(self._open), Signal.set)
        again = partial(self._fire_if_cut_off, was_cut_off=is_cut_off)
        self._timer = asyncio.get_running_loop().call_later(CUT_OFF_CHECK_S, again)

    def _at_a_replica(self, namespace: str, key: bytes) -> contextlib.AbstractContextManager[Signal]:
        context, units = self._context, self._context.routing.hashed_by(namespace)
        place = key if units is None else units.placed(key)
        found = context.routing.locate(namespace, place)
        if not isinstance(found, HoldfastError):
            return self._local(found, place)
        if not found.shards:
            raise found
        if refusal := context.cut_off_refusal(found.shards[0]):
            raise refusal
        nodes = [replica.node for replica in found.shards[0].replicas if context.is_connected(replica.node)]
        if not nodes:
            raise error(Reason.NO_QUORUM, "this node reaches no replica of the device's shard")
        address = context.address_of(random.choice(nodes))
        self._remotes = [remote for remote in self._remotes if not remote.link.is_over]
        remote = next((each for each in self._remotes if each.address == address and each.has_room), None)
        if remote is None:
            self._remotes.append(remote := _Remote(address, self._forwarder, self._context.gate))
        return remote.open(namespace, key)

    @contextlib.contextmanager
    def _local(self, shard: Shard, place: bytes) -> Iterator[Signal]:
        signal, loop = Signal(), asyncio.get_running_loop()

        def deliver(part: WatchBatch) -> None:
            loop.call_soon(watcher.taken, part.size_bytes)
            if part.cancelled is not None:
                signal.end()
            elif part.events or (age_ms := shard.proven_age_ms()) is None or age_ms > BEHIND_MS:
                signal.set()

        keys = KeyRange(place, place + b"\0")
        watcher = shard.hub.subscribe(keys, deliver, point=None, keys_only=True, now=self._context.now())
        signal.set()
        try:
            yield signal
        finally:
            shard.hub.cancel(watcher)


class _Remote:
    """The signals that share one stream to another node. It ends with the last of them."""

    def __init__(self, address: str, forwarder: Forwarder, gate: Gate) -> None:
        self.address = address
        self.link = WatchLink(partial(relay, forwarder, gate, address))
        self._signals: dict[Signal, None] = {}
        self._unproven: set[Signal] = set()
        self._timer = asyncio.get_running_loop().call_later(PROBE_S, self._probe)

    @property
    def has_room(self) -> bool:
        return len(self._signals) < WATCHES_PER_STREAM_MAX

    @contextlib.contextmanager
    def open(self, namespace: str, key: bytes) -> Iterator[Signal]:
        signal = Signal()
        self._signals[signal] = None
        start = pb.WatchStart(
            namespace=namespace, range=pb.KeyRange(start=key, end=key + b"\0"), keys_only=True
        )
        number = self.link.start(start, partial(self._take, signal))
        try:
            yield signal
        finally:
            del self._signals[signal]
            self.link.cancel(number)
            if not self._signals:
                self.link.close()
                self._timer.cancel()

    def _probe(self) -> None:
        for signal in [each for each in self._signals if each in self._unproven]:
            signal.end()
        self._unproven = set(self._signals)
        self.link.probe(1)
        self._timer = asyncio.get_running_loop().call_later(PROBE_S, self._probe)

    def _take(self, signal: Signal, response: pb.WatchResponse) -> None:
        if response.started or (response.probe and response.age_ms <= BEHIND_MS):
            self._unproven.discard(signal)
        if response.HasField("cancelled"):
            signal.end()
        elif response.started or response.events:
            signal.set()
