"""The common pace of snapshots, in a driver whose clock moves by a millisecond for each chunk."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby

import pytest
from holdfast_raft.consensus.log import LogLimits
from holdfast_raft.snapshots.transfer import WRITES_PENDING_MAX

from tests.sim.tape import Tape
from tests.unit.holdfast_raft.stepped_driver import Clock, DroppingTransport, Loop, driver_on

GROUPS = (2, 3, 4, 5)
CHUNKS = 10
CHUNK_S = 0.001


class SlowImage:
    def __init__(self, node: Node, group: int) -> None:
        self._node = node
        self._group = group

    def chunks(self) -> Iterator[bytes]:
        for _ in range(CHUNKS):
            self._node.clock.now += CHUNK_S
            self._node.encoded.append(self._group)
            yield b"chunk"

    def release(self) -> None: ...


class Node:
    """All its groups want a snapshot. encoded: the group of each chunk so far."""

    def __init__(self, rest: float = 4, groups: tuple[int, ...] = GROUPS) -> None:
        self.clock, self.loop = Clock(), Loop()
        self.encoded: list[int] = []
        self.driver = driver_on(self.loop, DroppingTransport(), self.clock)
        self.driver.log_limits = LogLimits(snapshot_rest=rest)
        for number in groups:
            machine = Tape({})
            machine.freeze = lambda number=number: SlowImage(self, number)
            self.driver.create_group(number, (1, 2, 3), machine).want_snapshot()

    def run(self, between_turns_s: float) -> list[int]:
        """Until all snapshots are written. Returns the number of chunks in each turn."""
        groups, counts = self.driver.groups.values(), []
        for _ in range(5000):
            if all(group.stopped or group.own_snapshot() for group in groups):
                return counts
            counts.append(self.turn(between_turns_s))
        raise AssertionError(f"the snapshots have stopped after the chunks of {self.encoded}")

    def turn(self, after_s: float) -> int:
        self.clock.now += after_s
        before = len(self.encoded)
        self.driver.turn()
        count = len(self.encoded) - before
        while self.loop.syncs:
            self.loop.end_sync()
        return count


@pytest.mark.parametrize(("count", "share"), [(1, 0.2), (20, 0.5)])
def test_one_snapshot_gets_a_fifth_of_the_loop_and_many_get_half(count: int, share: float) -> None:
    node = Node(groups=tuple(range(2, 2 + count)))
    began = node.clock.now

    chunks_in_turns = node.run(between_turns_s=0.0001)

    assert max(chunks_in_turns) == 1
    assert len(node.encoded) * CHUNK_S / (node.clock.now - began) == pytest.approx(share, abs=0.07)


def test_snapshots_in_a_hurry_still_let_the_loop_turn_after_each_chunk() -> None:
    assert max(Node(rest=0).run(between_turns_s=0)) == 1


def test_a_snapshot_that_is_under_way_goes_first() -> None:
    node = Node()

    node.run(between_turns_s=0.0002)

    assert sorted(group for group, _ in groupby(node.encoded)) == list(GROUPS)


def test_a_busy_loop_does_not_starve_the_snapshots() -> None:
    assert len(Node().run(between_turns_s=0.04)) < len(GROUPS) * CHUNKS / 3


def test_a_single_snapshot_catches_up_on_a_busy_loop_too() -> None:
    """Its rest is over before its next turn, so no turn finds it resting."""
    assert max(Node(rest=0, groups=(2,)).run(between_turns_s=0.04)) == WRITES_PENDING_MAX


def test_a_group_that_stops_while_it_waits_holds_up_no_other() -> None:
    node = Node()
    while not node.encoded:
        node.turn(0.0002)

    node.driver.groups[node.encoded[0]].stop("a test")
    node.run(between_turns_s=0.0002)

    assert len(node.encoded) == 1 + (len(GROUPS) - 1) * CHUNKS
