"""Bounds of the snapshots and replays that receivers have not taken: for a stream, and for the node."""

from __future__ import annotations

import pytest
from holdfast_node import limits
from holdfast_node.shard import watch_hub
from holdfast_node.shard.watcher import ReplayBudget, WatchBudget

from tests.unit.holdfast_node.shard.watching import ALL, Receiver, Stage

BATCH = limits.WATCH_BATCH_BYTES


def stage_of(batches: int, budget: WatchBudget | None = None) -> Stage:
    """A hub whose snapshot has this many batches."""
    stage = Stage(budget)
    for number in range(1000 * batches):
        stage.write(b"%06d" % number, value=b"x" * (BATCH // 1000))
    return stage


def watch(stage: Stage, room: ReplayBudget) -> Receiver:
    receiver = Receiver()
    receiver.watcher = stage.hub.subscribe(ALL, receiver, point=None, or_snapshot=True, replay_budget=room)
    return receiver


def turns(stage: Stage) -> None:
    """Runs turns until the hub has nothing left to send. The receivers take nothing."""
    while stage.hub._replaying:
        stage.hub.turn()


def has_all(receiver: Receiver) -> bool:
    return any(piece.caught_up for piece in receiver.batches)


@pytest.mark.slow
def test_watches_of_one_stream_share_its_room() -> None:
    """However many snapshots a client requests, it gets only as much as it takes."""
    stage, room, other = stage_of(3), ReplayBudget(BATCH), ReplayBudget(BATCH)
    slow = [watch(stage, room) for _ in range(10)]
    turns(stage)
    assert sum(len(receiver.batches) for receiver in slow) == 1

    quick = watch(stage, other)
    stage.settle(quick)
    assert has_all(quick)

    stage.settle(*slow)
    assert all(map(has_all, slow))
    assert (room.bytes, other.bytes) == (0, 0)


def test_all_streams_share_the_nodes_room_and_none_is_left_waiting() -> None:
    """A watch without room continues when other receivers have taken their batches or are gone."""
    budget = WatchBudget()
    budget.replay_budget = ReplayBudget(2 * BATCH)
    stage = stage_of(2, budget)
    receivers = [watch(stage, ReplayBudget(4 * BATCH)) for _ in range(10)]
    turns(stage)
    assert budget.replay_budget.is_full
    assert budget.replay_budget.is_waited_for
    assert budget.replay_budget.bytes < 4 * BATCH

    gone = next(receiver for receiver in receivers if receiver.batches)
    stage.hub.cancel(gone.watcher)
    receivers.remove(gone)
    stage.settle(*receivers)

    assert all(map(has_all, receivers))
    assert (budget.replay_budget.bytes, budget.replay_budget.is_waited_for) == (0, False)


def test_a_turn_is_bounded_in_bytes() -> None:
    """Many snapshots that start together leave time for other work."""
    stage = stage_of(1)
    receivers = [watch(stage, ReplayBudget(BATCH)) for _ in range(20)]

    stage.hub.turn()

    begun = sum(len(receiver.batches) for receiver in receivers)
    assert 0 < begun <= 1 + watch_hub.TURN_BYTES // BATCH
    stage.settle(*receivers)
    assert all(map(has_all, receivers))
