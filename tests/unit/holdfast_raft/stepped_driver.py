"""A driver whose clock and turns a test advances by hand."""

from __future__ import annotations

import random
from collections.abc import Callable

from holdfast_raft.consensus.election import Timing
from holdfast_raft.node.driver import Driver
from holdfast_raft.simulation import SimDisk
from holdfast_raft.snapshots.files import SnapshotStore
from holdfast_raft.transport.base import Receiver
from holdfast_raft.transport.messages import PeerMessage
from holdfast_raft.wal.wal import Wal


class Clock:
    """Does not move until the test sets it."""

    now = 1000.0

    def monotonic(self) -> float:
        return self.now

    elapsed = monotonic

    def wall_ms(self) -> int:
        return 1_700_000_000_000


class Loop:
    """A runner that keeps its requests. `step` runs the turns; the test runs the jobs."""

    def __init__(self) -> None:
        self.asked: list[Callable[[], None]] = []
        self.delays: list[float] = []
        self.syncs: list[tuple[Callable[[], object], Callable[[BaseException | None], None]]] = []

    def soon(self, act: Callable[[], None]) -> None:
        self.asked.append(act)

    def later(self, delay: float, act: Callable[[], None]) -> Callable[[], None]:
        self.delays.append(delay)
        return lambda: None

    def on_wal_thread(self, job: Callable[[], object], done: Callable[[BaseException | None], None]) -> None:
        self.syncs.append((job, done))

    on_file_thread = on_wal_thread

    def step(self) -> None:
        asked, self.asked = self.asked, []
        for act in asked:
            act()

    def end_sync(self) -> None:
        job, done = self.syncs.pop(0)
        job()
        done(None)


class DroppingTransport:
    """A transport to the connected peers that drops all messages."""

    def __init__(self) -> None:
        self.up = {2}
        self.rounds: list[tuple[int, PeerMessage]] = []

    def attach(self, receiver: Receiver) -> None: ...

    def is_connected(self, peer: int) -> bool:
        return peer in self.up

    def send(self, peer: int, message: PeerMessage, *, bulk: bool = False) -> bool:
        return self.is_connected(peer)

    def flush(self) -> None: ...

    def send_round(self, peer: int, message: PeerMessage) -> None:
        self.rounds.append((peer, message))

    def queued_bytes(self, peer: int) -> int:
        return 0


def driver_on(loop: Loop, transport: DroppingTransport, clock: Clock, timing: Timing | None = None) -> Driver:
    """A driver without a group, on an empty disk."""
    disk = SimDisk(random.Random(1))
    return Driver(
        1,
        clock=clock,
        wal=Wal.open(disk),
        store=SnapshotStore(disk),
        transport=transport,
        runner=loop,
        rng=random.Random(2),
        fatal=lambda _: None,
        timing=timing,
    )
