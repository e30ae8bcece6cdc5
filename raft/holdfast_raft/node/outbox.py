"""Messages and callbacks that wait until a WAL record is durable.

Invariants (docs/internals/replication.md#commit-and-durability):
- They leave in the order in which they were queued, and none before the sync that covers its LSN.
- Messages that wait for a peer are dropped when its connection ends.
- While the disk has a fault, at most HELD_MAX messages wait. Further ones are lost, which Raft tolerates.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from holdfast_raft.consensus.context import DiskState
from holdfast_raft.transport.base import Transport
from holdfast_raft.transport.messages import PeerMessage
from holdfast_raft.wal.wal import Wal

HELD_MAX = 1024


class Outbox:
    def __init__(self, wal: Wal, transport: Transport, disk: DiskState) -> None:
        self._disk = disk
        self._wal = wal
        self._transport = transport
        self._held: deque[tuple[int, int, PeerMessage, bool]] = deque()  # LSN, peer, message, bulk
        self._waits: deque[tuple[int, Callable[[], None]]] = deque()

    def post(self, peer: int, message: PeerMessage, lsn: int, *, bulk: bool = False) -> bool:
        """Sends a message once `lsn` is durable. Returns False if not connected, or if too many wait."""
        if not lsn or lsn <= self._wal.durable_lsn:
            return self._transport.send(peer, message, bulk=bulk)
        if not self._transport.is_connected(peer) or (self._disk.fault and len(self._held) >= HELD_MAX):
            return False
        self._held.append((lsn, peer, message, bulk))
        return True

    def when_durable(self, lsn: int, act: Callable[[], None]) -> None:
        """Runs `act` once everything up to `lsn` is on disk, immediately if it is."""
        if lsn <= self._wal.durable_lsn:
            act()
        else:
            self._waits.append((lsn, act))

    def disconnected(self, peer: int) -> None:
        """Drops the messages that wait for the peer."""
        self._held = deque(held for held in self._held if held[1] != peer)

    def release(self, durable_lsn: int) -> None:
        """Sends the messages, then runs the callbacks, whose records are durable now."""
        held = self._held
        while held and held[0][0] <= durable_lsn:
            _, peer, message, bulk = held.popleft()
            self._transport.send(peer, message, bulk=bulk)
        waits = self._waits
        while waits and waits[0][0] <= durable_lsn:
            waits.popleft()[1]()
