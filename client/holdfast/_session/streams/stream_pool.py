"""The streams of a session: opened when needed, and closed when their node has left the shard map.

Invariants:

- There is one stream for each address. `by_node` never contains a stream that has ended.
- A stream to a node that no shard names is closed after `DEPARTED_GRACE_S` if it is idle. The last stream is
  kept.
- If no node of the map answers, the endpoints that the user gave are tried again: all nodes may have been
  replaced.
- Only a welcome shows that an address leads to a node. So other calls go to it after `reach`.

`session.py` decides when to connect, `router.py` to which node.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Sequence
from operator import attrgetter
from typing import Any, Final

from holdfast._session.call import Call
from holdfast._session.router import Router
from holdfast._session.streams.stream import NodeStream
from holdfast._shared.link import link
from holdfast._shared.link.liveness import SLACK_MAX
from holdfast._shared.network.channels import Channels

DEPARTED_GRACE_S: Final = 5.0  # a departed node may return with the next map, and still has calls to answer
STAGGER_S: Final = 0.25  # between endpoints, while a connection is being made
BUSY_STAGGERS: Final = 4  # so many times longer for a node that has accepted the connection but is busy
ENDPOINT_RETRY_S: Final = 0.25  # before the endpoints are tried again; doubles up to the maximum
ENDPOINT_RETRY_S_MAX: Final = 2.0
FIRST_CONNECT_SLACK: Final = 3.0
CONNECT_ROUND_TRIPS: Final = 4  # TCP, TLS and HTTP/2
PROXY_WELCOME_S: Final = 1.0  # see `welcome_s`
PROBE_S: Final = 3.0  # between the pings of `probing`
REBALANCE_S: Final = 2.0  # the minimum age of a stream before it is replaced to reach another node

Spawn = Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]


class StreamPool:
    """All streams of one session. `make` creates the stream for an address, `spawn` runs it."""

    def __init__(
        self, router: Router, channels: Channels, spawn: Spawn, make: Callable[[str], NodeStream]
    ) -> None:
        self.by_address: dict[str, NodeStream] = {}
        self.by_node: dict[int, NodeStream] = {}
        self.endpoints: Sequence[str] = ()
        self.loss_listeners: dict[Callable[[], object], int] = {}
        """Maps callbacks to nodes. Each callback runs when its node stops answering.

        Watches need this because they have their own stream to the node.
        """
        self._router = router
        self._channels = channels
        self._spawn = spawn
        self._make = make
        self._loop = asyncio.get_running_loop()
        self._endpoint_rounds = 0  # in a row without an answer
        self._endpoints_timer: asyncio.TimerHandle | None = None
        self._grace_timer: asyncio.TimerHandle | None = None
        self._probed: Counter[str] = Counter()  # by address
        self._missed_welcomes: Counter[str] = Counter()  # in a row, by address
        self._probe_timer: asyncio.TimerHandle | None = None
        self._changed = asyncio.Event()  # for `reach`

    def open(self, address: str, node: int = 0) -> NodeStream:
        """Returns the stream to an address, connecting if necessary. `node` is the node expected there."""
        stream = self.by_address.get(address)
        if stream is None:
            stream = self._make(address)
            failures = self._router.failures_in_a_row(node)
            stream.liveness.slack = min(2.0 ** min(failures, 2), SLACK_MAX)
            stream.is_awaited = not failures
            if not self._router.reached:  # the distance is not known yet
                stream.connect_s *= FIRST_CONNECT_SLACK
            stream.connect_s = max(stream.connect_s, self.connect_s())
            stream.welcome_s = self.welcome_s(address)
            self.by_address[address] = stream
            if node:
                stream.node = node
                self.by_node[node] = stream
            self._spawn(self._run(stream, self._router.reconnect_pause_s(node, self._loop.time())))
        elif node and stream.ready and node not in self._router.ready:
            self._router.mark_lost(node, self._loop.time())  # from here, its address leads to another node
        return stream

    async def _run(self, stream: NodeStream, pause_s: float) -> None:
        if pause_s:
            await asyncio.sleep(pause_s)
        await stream.run()

    def stream_to(self, node: int, address: str) -> NodeStream:
        """Returns the stream to a node, connecting to `address` if there is none."""
        return self.by_node.get(node) or self.open(address, node)

    def connect_s(self) -> float:
        """Estimates how long a new connection takes, from the round-trip times of the ready streams."""
        return CONNECT_ROUND_TRIPS * max((each.liveness.round_trip_s for each in self.ready()), default=0.0)

    def welcome_s(self, address: str) -> float:
        """Returns how long to wait for the welcome after a connection to the address was accepted.

        A node that has accepted it is only busy. But a proxy also accepts for a frozen node, and may choose a
        better one next time. So at an address that is not a node's, the limit starts short and then doubles.
        """
        if address in self._router.nodes().values():
            return link.WELCOME_S
        first_s = PROXY_WELCOME_S + self.connect_s()
        return min(link.WELCOME_S, first_s * 2.0 ** min(self._missed_welcomes[address], 10))

    def record_missed_welcome(self, address: str) -> None:
        self._missed_welcomes[address] += 1

    def dial(self, node: int, address: str) -> NodeStream | None:
        """Returns a stream to the node, connecting if necessary, or None if the node has just failed."""
        if node not in self.by_node and self._router.is_suspect(node, self._loop.time()):
            return None
        return self.stream_to(node, address)

    def is_within_reach(self, node: int) -> bool:
        """Returns whether the node has a ready stream, or may have one in a moment."""
        stream = self.by_node.get(node)
        if stream is None:
            return not self._router.failures_in_a_row(node)
        return stream.ready or stream.is_awaited

    async def reach(self, address: str, node: int = 0) -> NodeStream:
        """Connects to an address, and waits until its stream is ready or has ended.

        It returns earlier if the stream is slow to connect and another one is ready.
        """
        stream = self.open(address, 0 if node in self.by_node else node)
        while not stream.ready and self.by_address.get(address) is stream:
            if not stream.is_awaited and self._has_ready():
                break
            self._changed.clear()
            await self._changed.wait()
        return stream

    def stop_awaiting(self, stream: NodeStream) -> None:
        """Marks a slow stream, so that callers stop waiting for it to connect if another one is ready."""
        stream.is_awaited = False
        self._changed.set()

    def pop_backlogs(self) -> list[Call]:
        """Removes the calls that are waiting for any stream, and returns them in sequence order."""
        waiting: list[Call] = []
        for stream in self.by_address.values():
            waiting += stream.backlog
            stream.backlog = []
        return sorted(waiting, key=attrgetter("sequence"))

    @contextlib.contextmanager
    def probing(self, address: str) -> Iterator[None]:
        """Pings the node during the block. If it stops answering, all gRPC calls to it are cancelled.

        Use this for calls that stay quiet for a long time, because gRPC's own keepalives take over a minute
        to notice a frozen node.
        """
        self._probed[address] += 1
        self._probe_timer = self._probe_timer or self._loop.call_later(PROBE_S, self._probe)
        try:
            yield
        finally:
            self._probed -= Counter((address,))

    def _probe(self) -> None:
        self._probe_timer = self._loop.call_later(PROBE_S, self._probe) if self._probed else None
        for address in self._probed:
            self.open(address).probe()

    def connect(self, nodes: dict[int, str]) -> None:
        """Connects to each of the given nodes that has no stream. `nodes` maps ids to addresses."""
        for node, address in nodes.items():
            if node not in self.by_node:
                self.open(address, node)

    def follow_moves(self) -> list[Call]:
        """Dials the new address of each node that moved while connecting, and returns its waiting calls.

        The old address is not worth waiting for, because it may stay silent.
        """
        unsent: list[Call] = []
        waiting = {node: stream for node, stream in self.by_node.items() if not stream.was_welcomed}
        addresses = self._router.nodes() if waiting else {}
        for node, stream in waiting.items():
            if addresses.get(node, stream.address) != stream.address:
                del self.by_node[node]
                unsent += stream.backlog
                stream.node, stream.backlog = 0, []
                self.open(addresses[node], node)
        return unsent

    def ready(self) -> list[NodeStream]:
        """Returns the streams whose node has sent its welcome."""
        return [stream for stream in self.by_address.values() if stream.ready]

    def add_ready(self, stream: NodeStream) -> None:
        """Registers a stream as ready for the node that answered, which may not be the expected node."""
        self._endpoint_rounds = 0
        del self._missed_welcomes[stream.address]
        self._detach(stream, stream.node)
        known = self.by_node.get(stream.node)
        if known is None or not known.ready:
            self.by_node[stream.node] = stream
        elif known is not stream:
            stream.abandon("there is another stream to this node")
        self._router.mark_ready(stream.node)
        self._changed.set()

    def remove(self, stream: NodeStream) -> bool:
        """Removes a stream that accepts no more calls. Returns whether it was its node's active stream."""
        if self.by_address.get(stream.address) is stream:
            del self.by_address[stream.address]
        self._changed.set()
        if stream.missed_welcome:
            self.record_missed_welcome(stream.address)
        if stream.is_unreachable:  # before another stream to the address is opened
            self._channels.drain(stream.address, grace_s=0)
        was_used = self._detach(stream, 0)
        if was_used and stream.is_unreachable and stream.was_welcomed:
            # Perhaps only the connection is broken. Find out with a new one, while no call waits for it.
            self.open(stream.address, stream.node).liveness.continue_after(stream.liveness)
        for listener, node in list(self.loss_listeners.items()):
            if (stream.is_unreachable or (stream.is_retired and was_used)) and node == stream.node:
                listener()
        return was_used

    def rebalance(self, address: str) -> None:
        """Replaces the only stream if it leads through a load balancer to a node without a majority.

        The load balancer may send a new connection to a better node.
        """
        stream = self.by_address.get(address)
        if stream is None or self.ready() != [stream]:
            return
        is_due = self._loop.time() - stream.created_at >= REBALANCE_S
        if is_due and self._router.nodes().get(stream.node) != address:
            self._channels.drain(address)
            stream.retire()

    def _detach(self, stream: NodeStream, actual_node: int) -> bool:
        """Removes the stream from `by_node` for all nodes but `actual_node`. Returns whether it had any."""
        nodes = [node for node, known in self.by_node.items() if known is stream and node != actual_node]
        for node in nodes:
            del self.by_node[node]
            self._router.mark_lost(node, self._loop.time(), was_unresponsive=stream.is_unreachable)
        return bool(nodes)

    # ---- nodes that have left the map ----

    def close_departed_later(self) -> None:
        """Closes streams and channels to nodes that the map no longer names, after DEPARTED_GRACE_S."""
        if self._grace_timer is None and any(self._departed()):
            self._grace_timer = self._loop.call_later(DEPARTED_GRACE_S, self._close_departed)

    def _departed(self) -> tuple[list[NodeStream], set[str]]:
        """Returns the streams and channel addresses to close because their nodes have left the shard map."""
        nodes = self._router.nodes()
        streams = [s for s in self.by_address.values() if s.ready and s.node not in nodes]
        if len(streams) == len(self.ready()):
            streams = streams[1:]
        kept = {*nodes.values(), *self.by_address} - {stream.address for stream in streams}
        return streams, self._channels.addresses() - kept

    def _close_departed(self) -> None:
        self._grace_timer = None
        streams, addresses = self._departed()
        for stream in streams:
            if stream.outstanding or stream.backlog:
                addresses.discard(stream.address)
            else:
                self.remove(stream)
                stream.abandon("the node has left the shard map")
        for address in sorted(addresses):  # the same order in each run of a seed
            self._channels.drain(address, grace_s=0)
        self.close_departed_later()

    # ---- endpoints ----

    def retry_endpoints(self) -> None:
        """Tries the endpoints that the user gave, after a pause that grows. Called when no node answers."""
        if self._endpoints_timer is None:
            pause = min(ENDPOINT_RETRY_S_MAX, ENDPOINT_RETRY_S * 2.0 ** min(self._endpoint_rounds, 10))
            self._endpoint_rounds += 1
            # Clients that lost their nodes at the same time do not all return at the same time.
            pause *= random.uniform(0.5, 1.0)
            self._endpoints_timer = self._loop.call_later(pause, self._start_endpoint_round)

    def _start_endpoint_round(self) -> None:
        self._spawn(self._retry_endpoints())

    async def _retry_endpoints(self) -> None:
        await self.try_each_endpoint(self._has_ready)
        self._endpoints_timer = None
        if not self._has_ready():
            self.retry_endpoints()

    def _has_ready(self) -> bool:
        return bool(self.ready())

    async def try_each_endpoint(self, is_connected: Callable[[], bool]) -> None:
        """Connects to one endpoint after another, starting at a random one, so that clients spread.

        It goes to the next endpoint if one fails or does not accept the connection in time. A node that has
        accepted it is only busy, and the others probably are too.
        """
        first = random.randrange(len(self.endpoints))
        for address in (*self.endpoints[first:], *self.endpoints[:first]):
            stream = self.open(address)
            for _ in range(BUSY_STAGGERS):
                if is_connected():
                    return
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(STAGGER_S):  # `wait_for` can swallow a cancellation
                        await stream.ended.wait()
                if stream.is_connecting or stream.ended.is_set():
                    break

    def clear(self) -> None:
        """Forgets all streams and cancels all timers, for a session that closes."""
        for timer in (self._endpoints_timer, self._grace_timer, self._probe_timer):
            if timer is not None:
                timer.cancel()
        self._endpoints_timer = self._grace_timer = self._probe_timer = None
        self.by_address, self.by_node = {}, {}
        self._changed.set()

    def __repr__(self) -> str:
        return f"<StreamPool {list(self.by_address.values())}>"
