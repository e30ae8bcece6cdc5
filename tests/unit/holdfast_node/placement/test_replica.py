"""A replica of the placement group: only applied commands change its state."""

from __future__ import annotations

from typing import Any

import pytest
from holdfast_node.placement.cluster import Refusal
from holdfast_node.placement.commands import AddNode, Bootstrap, CancelPlan
from holdfast_node.placement.content import Answer
from holdfast_raft.errors import Busy
from holdfast_raft.state_machine import CorruptImage, UnknownEntry

from tests.unit.holdfast_node.placement.replicas import FIRST, led, replica


def test_the_leader_creates_the_first_map() -> None:
    """Once. `leads` is true only when there is a map."""
    made, group = replica()
    assert not made.leads
    made.turn()
    made.turn()
    assert len(group.proposed) == 1

    group.committed()
    made.turn()

    assert (made.leads, made.state.epoch, group.proposed) == (True, 1, [])


@pytest.mark.parametrize(("first", "leading"), [(None, True), (FIRST, False)])
def test_followers_and_joined_nodes_do_not_create_the_first_map(
    first: Bootstrap | None, leading: bool
) -> None:
    """Joined nodes do not know the initial cluster."""
    made, group = replica(first, leading=leading)
    made.turn()

    assert group.proposed == []


def test_the_first_map_is_proposed_again_after_a_raft_error() -> None:
    """In a later turn, also if the leadership ended in between."""
    made, group = replica()
    group.refusing = Busy("a window", 20)
    made.turn()
    group.refusing = None
    made.turn()
    assert len(group.proposed) == 1

    group.depose()
    group.is_leader = True
    made.turn()

    assert len(group.proposed) == 1


def test_a_command_is_answered_after_it_is_applied() -> None:
    """With the answer of the state machine, or the error of Raft."""
    made, group = led()
    told: list[Any] = []
    made.propose(AddNode("127.0.0.1:9", "", (), 0), told.append)
    made.propose(CancelPlan(9, "", 0), told.append)
    assert told == []
    group.committed()
    assert [type(answer) for answer in told] == [Answer, Refusal]
    assert 4 in made.state.nodes

    group.refusing = Busy("a window", 20)
    made.propose(CancelPlan(9, "", 0), told.append)

    assert told[-1] is group.refusing


def test_a_follower_restores_the_state_from_an_image() -> None:
    """It then behaves like the original."""
    made, _ = led()
    other, _ = replica(leading=False)
    builder = other.builder()
    for chunk in made.freeze().chunks():
        builder.feed(chunk)
    builder.finish()

    other.install(builder)

    assert other.state.digest() == made.state.digest()


def test_damaged_and_newer_data_raise_errors_of_raft() -> None:
    """A damaged image is refused. An unknown entry stops the replica."""
    made, _ = led()
    with pytest.raises(CorruptImage):
        made.builder().finish()
    with pytest.raises(UnknownEntry):
        made.apply(2, 1, b"\xff" * 20, None)
