"""A node's loop: when the next turn comes, and when no additional turn is needed."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from holdfast_raft.consensus.election import Timing
from holdfast_raft.consensus.log import BASE_COMMAND
from holdfast_raft.consensus.reads.read_index import LATE_AFTER
from holdfast_raft.transport.messages import HeartbeatReplies

from tests.sim.tape import Tape
from tests.unit.holdfast_raft.stepped_driver import Clock, DroppingTransport, Loop, driver_on


class Node:
    """One driver with one group, idle."""

    def __init__(self, timing: Timing | None = None) -> None:
        self.clock, self.loop, self.transport, self.turns = Clock(), Loop(), DroppingTransport(), 0
        self.driver = driver_on(self.loop, self.transport, self.clock, timing)
        machine = Tape({})
        machine.turn = self._turned  # type: ignore[method-assign]
        self.group = self.driver.create_group(2, (1, 2, 3), machine)
        while self.loop.asked or self.loop.syncs:
            self.loop.step()
            if self.loop.syncs:
                self.loop.end_sync()
        self.turns = 0

    def _turned(self) -> None:
        self.turns += 1

    def mark(self) -> None:
        self.driver.mark(self.group)


def test_marking_a_group_outside_a_turn_requests_one() -> None:
    """The caller need not wake the driver."""
    node = Node()

    node.mark()
    node.mark()
    assert len(node.loop.asked) == 1
    node.loop.step()

    assert (node.turns, node.loop.asked) == (1, [])


def test_a_group_marked_early_in_a_turn_runs_in_the_same_turn() -> None:
    """Messages and timers mark groups that this turn runs anyway, so no empty turn follows."""
    node = Node()
    node.driver.call_at(0.0, node.mark)

    node.driver.turn()

    assert (node.turns, node.loop.asked) == (1, [])


def test_a_group_marked_after_it_ran_runs_again_in_the_next_turn() -> None:
    """Work that a group's own turn leaves is not forgotten."""
    node = Node()
    machine = node.group.machine
    machine.turn = lambda: (node._turned(), node.turns == 1 and node.mark())  # type: ignore[method-assign]
    node.mark()
    node.loop.step()
    assert (node.turns, len(node.loop.asked)) == (1, 1)

    node.loop.step()

    assert (node.turns, node.loop.asked) == (2, [])


def test_a_group_marked_by_the_end_of_a_sync_needs_no_second_turn() -> None:
    """The end of a sync runs a turn itself. With another one after each, half of all turns would be empty."""
    node = Node()
    node.driver.when_durable(node.driver._wal.set_hard_state(2, 1, None), node.mark)
    node.driver.turn()
    node.loop.asked.clear()
    node.turns = 0

    node.loop.end_sync()

    assert (node.turns, node.loop.asked) == (1, [])


def test_a_group_learns_of_a_sync_that_ends_before_its_turn() -> None:
    """Its entry was appended after the groups had run. The next sync may never come."""
    node = Node()
    journal = node.group.journal
    journal.add(BASE_COMMAND, 2, 1)
    node.driver.turn()
    node.driver.mark_unsent(node.group)

    node.loop.end_sync()

    assert (journal.durable_index, node.turns) == (2, 0)


def test_a_read_round_starts_without_a_turn_and_sets_the_timer_for_its_reply(monkeypatch) -> None:
    """Otherwise a silent peer would be replaced only with the next heartbeat."""
    node = Node()
    node.clock.now += 0.02  # the WAL has written its mark, so only the next tick is planned
    node.driver.turn()
    node.loop.delays.clear()
    node.group.engine.leader = 2
    monkeypatch.setattr(node.driver, "turn", lambda: pytest.fail("a whole turn has run"))

    node.group.join_round(SimpleNamespace(deadline=node.clock.now + 5))
    node.loop.step()

    assert [(peer, asked.followed) for peer, asked in node.transport.rounds] == [(2, [2, node.group.term])]
    assert node.loop.delays == [pytest.approx(LATE_AFTER)]


def test_the_clock_of_a_disconnected_peer_is_not_reported() -> None:
    """Its last message may be hours old."""
    node = Node()
    for peer in (2, 3):
        node.driver.received(peer, HeartbeatReplies(1000 * 10**9, 1, 1_700_000_000_500, (), ()))
    node.loop.step()

    assert node.driver.wall_offsets_ms() == {1: 1_699_999_000_000, 2: 1_699_999_000_500}


def test_a_late_tick_is_reported_once_with_its_delay() -> None:
    """A stall of the loop also stops the heartbeats, so the metrics show it."""
    node, stalls = Node(), []
    node.driver.on_stall = stalls.append
    heartbeat = node.driver.timing.heartbeat

    for late in (0.0, 0.009, 0.03, 0.0, 0.25, 0.25, 0.0, 0.09):
        node.clock.now += heartbeat + late
        node.driver.turn()
        node.driver.turn()

    assert stalls == pytest.approx([0.03, 0.25, 0.25 + heartbeat / 2, 0.09])


def test_a_turn_late_for_another_timer_is_no_late_tick() -> None:
    """It puts the next tick off, whose old time no longer counts."""
    node, stalls = Node(timing=Timing(2.0, 4.0, 0.5)), []
    node.driver.on_stall = stalls.append
    node.driver.turn()
    node.driver.call_later(0.38, lambda: None)

    for step in (0.49, 0.03, 0.15, 0.2):
        node.clock.now += step
        node.driver.turn()

    assert stalls == pytest.approx([0.13])


def test_a_loop_that_is_always_late_still_ticks() -> None:
    """Late turns put a tick off once, because a slow leader must still send heartbeats."""
    node = Node()
    ticked: list[float] = []
    node.group.tick = ticked.append  # type: ignore[method-assign] - counted instead of done

    for _ in range(20):
        node.clock.now += 0.15 + node.driver.timing.heartbeat
        node.driver.turn()

    assert len(ticked) == 10


def test_a_stall_within_a_turn_that_leaves_work_is_not_taken_for_silence_of_the_peers() -> None:
    """Such a turn sets no timer. A leader that missed the stall would step down without reading replies."""
    node = Node()
    excused: list[float] = []
    node.group.loop_was_late = excused.append  # type: ignore[method-assign] - counted instead of done
    node.driver.turn()

    def stall_in_a_step() -> None:
        node.clock.now += 0.7
        node.driver.mark(node.group)

    node.group.turn = stall_in_a_step  # type: ignore[method-assign] - as a step of a snapshot
    node.driver.mark(node.group)
    node.clock.now += node.driver.timing.heartbeat
    node.driver.turn()
    stalled_until = node.clock.now
    node.driver.turn()

    assert excused == [stalled_until]


def test_the_time_before_the_first_tick_is_no_stall() -> None:
    """A node reads its snapshots before its loop runs."""
    clock, stalls = Clock(), []
    driver = driver_on(Loop(), DroppingTransport(), clock)
    driver.on_stall = stalls.append

    clock.now += 7
    driver.turn()

    assert stalls == []
