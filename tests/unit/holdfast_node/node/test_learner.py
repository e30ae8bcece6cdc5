"""The state machine of a copy, for shards and for the placement group."""

from __future__ import annotations

import pytest
from holdfast_node.cache.encoding.commands import encode_seal
from holdfast_node.cache.seal import Seal, Target
from holdfast_node.node.learner import LearnerStateMachine
from holdfast_node.node.replica import empty_state
from holdfast_node.placement.commands import Advance, StartPlan, encode
from holdfast_node.placement.plan import Kind, Part, Phase, Shape
from holdfast_raft.state_machine import UnknownEntry

from tests.unit.holdfast_node.placement.replicas import FIRST

TARGET = Target(3, b"", b"", (1, 2))
SHARD = (encode_seal(5, Seal(1, True, (TARGET,))),)
PLACEMENT = (
    encode(FIRST),
    encode(StartPlan(Shape(Kind.MOVE, (1,), (Part(b"", b"", (1, 2)),), 1), "", 1)),
    encode(Advance(1, Phase.PREPARE, Phase.SEAL, 1)),
    encode(Seal(1, True, (TARGET,))),
)


@pytest.mark.parametrize(("namespace", "entries"), [("default", SHARD), ("", PLACEMENT)])
def test_a_sealed_state_has_the_position_of_its_seal(namespace: str, entries: tuple[bytes, ...]) -> None:
    """A sealed state does not change any more, even if its snapshot was taken later."""
    following = LearnerStateMachine(empty_state(namespace))
    for index, entry in enumerate(entries, 1):
        assert following.state_position(index, 7) == (index, 7)
        following.apply(index, 7, entry, None)
    builder = following.builder()
    image = following.freeze()
    for chunk in image.chunks():
        builder.feed(chunk)
    builder.finish()
    image.release()
    again = LearnerStateMachine(empty_state(namespace))

    again.install(builder)

    assert again.state_position(99, 9) == (len(entries), 7)
    assert again.state.sealed == following.state.sealed


@pytest.mark.parametrize("namespace", ["default", ""])
def test_an_entry_of_a_newer_version_stops_the_copy(namespace: str) -> None:
    """The copy does not guess what the entry means."""
    with pytest.raises(UnknownEntry):
        LearnerStateMachine(empty_state(namespace)).apply(1, 1, b"\xff" * 20, None)
