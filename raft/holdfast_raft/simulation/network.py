"""The simulated network: connections between processes, and the ways in which they fail.

Model:
- A connection joins two processes and has two lanes in each direction. A message takes a random delay but
  never overtakes another on its lane. Messages that are under way when the connection breaks are lost.
- A process uses its connection until it learns that it broke. It may learn this late, but always before the
  next connection opens. Messages that it sends in between are lost.
- cut: no message passes, and the connection breaks immediately. reset: it breaks once and comes back by
  itself.
- stall: one direction is interrupted, as TCP sees it. Messages wait and arrive in order when the stall ends.
  If it lasts longer than the keepalive time, the connection breaks and the waiting messages are lost.
- Several messages may arrive in one event (`coalesce`), and large ones may take longer (`split`).
"""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Callable
from functools import partial

from holdfast_raft.simulation.world import QUICK, Span, World
from holdfast_raft.transport.base import Receiver
from holdfast_raft.transport.messages import (
    Append,
    Appends,
    CopyChunk,
    CopyEntries,
    GroupPayload,
    NodePayload,
    PeerMessage,
    RaftMessage,
    SnapshotChunk,
)

SPLIT_ABOVE_BYTES = 1024


class _Lane:
    """One direction of a simulated lane. `batch` holds the latest messages, which arrive at `arrival`."""

    __slots__ = ("arrival", "batch")

    def __init__(self) -> None:
        self.arrival = 0.0
        self.batch: list[PeerMessage] | None = None  # None once it has arrived


class _Connection:
    """A connection between two processes. Once broken it never comes back."""

    __slots__ = ("ends", "lanes", "number", "under_way", "up")

    def __init__(self, number: int, ends: tuple[SimTransport, SimTransport]) -> None:
        self.number = number
        self.ends = {end.node: end for end in ends}
        self.lanes: defaultdict[tuple[int, bool], _Lane] = defaultdict(_Lane)  # (target, bulk)
        self.under_way = 0
        self.up = True


class _Stall:
    """A simulated one-way network stall. `waiting` holds the delayed messages and lanes, in order."""

    __slots__ = ("breaks_at", "cancel", "waiting")

    def __init__(self, breaks_at: float, cancel: Callable[[], None]) -> None:
        self.breaks_at = breaks_at
        self.cancel = cancel
        self.waiting: list[tuple[PeerMessage, bool]] = []


class SimNetwork:
    """All links between the nodes of a world.

    Attributes:
        link_seconds: The delays that override `delay_seconds` for single links, by (source, target).
        notice_seconds: The time until a process learns that its connection broke.
        keepalive_seconds: How long a connection survives a stall.
        reconnect_seconds: The time until a reset connection is up again.
        coalesce: The probability that a message arrives in one event with the previous one on its lane,
            unless that would make it faster than its link.
        split: The probability that a message above SPLIT_ABOVE_BYTES takes its delay twice.
        tamper: Called with every message sent. It returns the message to deliver, or None to lose it.
        observe: Called with every message as it was sent.
        delivered, lost, coalesced, splits: Message counters.
    """

    def __init__(self, world: World, delay_seconds: Span = QUICK) -> None:
        self.world = world
        self.delay_seconds = delay_seconds
        self.link_seconds: dict[tuple[int, int], Span] = {}
        self.notice_seconds: Span = (0.0, 0.0)
        self.keepalive_seconds: Span = (0.5, 2.0)
        self.reconnect_seconds: Span = (0.0005, 0.02)
        self.coalesce = 0.0
        self.split = 0.0
        self.tamper: Callable[[int, int, PeerMessage], PeerMessage | None] | None = None
        self.observe: Callable[[int, int, PeerMessage], None] | None = None
        self.delivered = self.lost = self.coalesced = self.splits = 0
        self.ends: dict[int, SimTransport] = {}
        self._rng = world.rng_of("network")
        self._cut: set[tuple[int, int]] = set()
        self._stalls: dict[tuple[int, int], _Stall] = {}  # by (source, target)
        self._connections: dict[tuple[int, int], _Connection] = {}  # by ordered pair; only those up
        self._numbers = itertools.count(1)
        self._notices: defaultdict[tuple[int, int], list[tuple[int, Callable[[], None]]]] = defaultdict(list)

    # ---- connections ---------------------------------------------------------------------------------

    def pair(self, a: int, b: int) -> tuple[int, int]:
        return (a, b) if a < b else (b, a)

    def connection(self, a: int, b: int) -> int:
        """Returns the number of the connection between two nodes, or 0 if there is none."""
        connection = self._connections.get(self.pair(a, b))
        return 0 if connection is None else connection.number

    def join(self, end: SimTransport) -> None:
        """Connects a process that has just started to all reachable processes."""
        self.ends[end.node] = end
        for other in list(self.ends):
            self._try_connect(end.node, other)

    def leave(self, node: int) -> None:
        """Closes the connections of a node whose process has ended."""
        self.ends.pop(node, None)
        for pair in [p for p in self._connections if node in p]:
            self._disconnect(pair, closed_by=node)

    def cut(self, a: int, b: int, *, closed_by: int | None = None) -> None:
        """Breaks the connection between a and b and prevents a new one.

        With `closed_by`, a proxy closes it, so the other node concludes that this node's process has ended.
        """
        self._cut.add(self.pair(a, b))
        self._disconnect(self.pair(a, b), closed_by)

    def heal(self, a: int, b: int) -> None:
        """Lets two nodes reconnect after `cut`. It does not end a stall between them."""
        self._cut.discard(self.pair(a, b))
        self._try_connect(a, b)

    def reset(self, a: int, b: int) -> None:
        """Breaks the connection. A new one opens soon, unless a cut or stall prevents it."""
        self._disconnect(self.pair(a, b))
        again = self.world.now + self._rng.uniform(*self.reconnect_seconds)
        self.world.at(again, lambda: self._try_connect(a, b))

    def stall(self, source: int, target: int) -> None:
        """Holds back new messages from `source` to `target`. Messages already in flight still arrive."""
        if (source, target) not in self._stalls:
            breaks_at = self.world.now + self._rng.uniform(*self.keepalive_seconds)
            pair = self.pair(source, target)
            cancel = self.world.at(breaks_at, lambda: self._disconnect(pair))
            self._stalls[(source, target)] = _Stall(breaks_at, cancel)

    def unstall(self, source: int, target: int) -> None:
        """Ends a stall: the waiting messages are sent, or the pair connects again."""
        stall = self._stalls.pop((source, target), None)
        if stall is None:
            return
        stall.cancel()
        connection = self._connections.get(self.pair(source, target))
        if connection is None:
            self._try_connect(source, target)
            return
        for message, bulk in stall.waiting:
            self._send_off(connection, source, target, message, bulk)

    def _try_connect(self, a: int, b: int) -> None:
        pair = self.pair(a, b)
        if a == b or a not in self.ends or b not in self.ends or pair in self._cut:
            return
        if pair in self._connections or (a, b) in self._stalls or (b, a) in self._stalls:
            return
        now = self.world.now
        for me, notice in self._notices.pop(pair, ()):
            self.world.at(now, notice, me)
        connection = _Connection(next(self._numbers), (self.ends[a], self.ends[b]))
        self._connections[pair] = connection
        for me, peer in ((a, b), (b, a)):
            self.world.at(now, partial(self.ends[me].opened, peer, connection), me)

    def _disconnect(self, pair: tuple[int, int], closed_by: int | None = None) -> None:
        connection = self._connections.pop(pair, None)
        if connection is None:
            return
        connection.up = False
        self.lost += connection.under_way
        for me, peer in (pair, pair[::-1]):
            by_peer = peer == closed_by
            notice_at = self.world.now + self._rng.uniform(*self.notice_seconds)
            stall = self._stalls.get((peer, me))
            if stall is not None:
                stall.waiting.clear()
                if by_peer:  # the end of the connection is not seen either
                    by_peer, notice_at = False, max(notice_at, stall.breaks_at)
            if me in self.ends:
                notice = partial(self.ends[me].closed, peer, connection, by_peer)
                self._notices[pair].append((me, notice))
                self.world.at(notice_at, notice, me)

    # ---- messages ------------------------------------------------------------------------------------

    def carry(self, source: int, target: int, message: PeerMessage, *, bulk: bool) -> None:
        """Sends a message over the simulated network, which may delay, alter or lose it."""
        if self.observe is not None:
            self.observe(source, target, message)
        end = self.ends.get(source)
        connection = None if end is None else end.up.get(target)
        if connection is None or not connection.up:
            self.lost += 1
            return
        if self.tamper is not None:
            changed = self.tamper(source, target, message)
            if changed is None:
                self.lost += 1
                return
            message = changed
        connection.under_way += 1
        if self._stalls and (stall := self._stalls.get((source, target))) is not None:
            stall.waiting.append((message, bulk))
        else:
            self._send_off(connection, source, target, message, bulk)

    def _send_off(
        self, connection: _Connection, source: int, target: int, message: PeerMessage, bulk: bool
    ) -> None:
        now, rng = self.world.now, self._rng
        low, high = self.link_seconds.get((source, target), self.delay_seconds)
        lane = connection.lanes[(target, bulk)]
        if (
            self.coalesce
            and lane.batch is not None
            and lane.arrival >= now + low
            and rng.random() < self.coalesce
        ):
            lane.batch.append(message)
            self.coalesced += 1
            return
        delay = low + (high - low) * rng.random()
        if self.split and payload_bytes(message) > SPLIT_ABOVE_BYTES and rng.random() < self.split:
            delay += rng.uniform(low, high)
            self.splits += 1
        lane.arrival = max(lane.arrival, now + delay)
        lane.batch = batch = [message]

        def arrive() -> None:
            if lane.batch is batch:
                lane.batch = None
            if connection.up:
                connection.under_way -= len(batch)
                self.delivered += len(batch)
                receiver = connection.ends[target].receiver
                for one in batch:
                    receiver.received(source, one)

        self.world.at(lane.arrival, arrive, target)

    def waiting_bytes(self, source: int, target: int) -> int:
        """Returns the bytes on the bulk lane that a stall is holding back."""
        stall = self._stalls.get((source, target))
        return 0 if stall is None else sum(payload_bytes(message) for message, bulk in stall.waiting if bulk)


class SimTransport:
    """The simulated `Transport` of one node's process."""

    def __init__(self, network: SimNetwork, node: int) -> None:
        self.node = node
        self.receiver: Receiver
        self.up: dict[int, _Connection] = {}  # by peer: the connections that it believes to be up
        self._network = network
        self._queued: list[tuple[int, PeerMessage, bool]] = []
        self._queued_bytes: defaultdict[int, int] = defaultdict(int)  # peer -> on the bulk lane

    def attach(self, receiver: Receiver) -> None:
        self.receiver = receiver

    def is_connected(self, peer: int) -> bool:
        return peer in self.up

    def send(self, peer: int, message: PeerMessage, *, bulk: bool = False) -> bool:
        if peer not in self.up:
            return False
        self._queued.append((peer, message, bulk))
        if bulk:
            self._queued_bytes[peer] += payload_bytes(message)
        return True

    def flush(self) -> None:
        if not self._queued:
            return
        queued, self._queued = self._queued, []
        self._queued_bytes.clear()
        carry, me = self._network.carry, self.node
        for peer, message, bulk in queued:
            carry(me, peer, message, bulk=bulk)

    def send_round(self, peer: int, message: PeerMessage) -> None:
        self.send(peer, message)
        self.flush()

    def queued_bytes(self, peer: int) -> int:
        return self._queued_bytes[peer] + self._network.waiting_bytes(self.node, peer)

    def opened(self, peer: int, connection: _Connection) -> None:
        """Reports a new connection to the process, unless it broke already."""
        if connection.up:
            self.up[peer] = connection
            self.receiver.connected(peer)

    def closed(self, peer: int, connection: _Connection, closed_by_peer: bool) -> None:
        """Reports once that a connection ended, if the process knows it and is still running."""
        if self.up.get(peer) is connection and self._network.ends.get(self.node) is self:
            del self.up[peer]
            self.receiver.disconnected(peer, closed_by_peer)


def payload_bytes(message: PeerMessage) -> int:
    """Returns the size of the message's payload, without its other fields."""
    if isinstance(message, Appends):
        return sum(map(len, message.commands))
    if isinstance(message, RaftMessage):
        body = message.body
        if isinstance(body, Append | CopyEntries):
            return sum(len(entry[1]) for entry in body.entries)
        if isinstance(body, SnapshotChunk | GroupPayload | CopyChunk):
            return len(body.data)
    return len(message.data) if isinstance(message, NodePayload) else 0
