"""The orders that complete a move of the placement group."""

from __future__ import annotations

from collections.abc import Callable

from holdfast_node.cache.seal import Seal
from holdfast_node.feature_levels import LEVEL_MAX
from holdfast_node.node.placement_succession import Succession
from holdfast_node.placement.commands import Advance, JoinNode, StartPlan
from holdfast_node.placement.node_messages import CopyOrder, NodeMessage
from holdfast_node.placement.plan import Kind, Part, Phase, Shape

from tests.unit.holdfast_node.placement.replicas import led


def test_new_nodes_are_ordered_to_copy_while_the_sealed_replica_exists() -> None:
    """Nodes that had the old group need no copy. The orders end when the replica is removed."""
    replica, group = led()
    target = Part(b"", b"", (1, 4))
    replica.propose(JoinNode("127.0.0.1:7404", 4, program_level=LEVEL_MAX), lambda _: None)
    group.committed()
    shape = Shape(Kind.MOVE, (1,), (target,), replica.state.epoch)
    replica.propose(StartPlan(shape, "", 1), lambda _: None)
    replica.propose(Advance(1, Phase.PREPARE, Phase.SEAL, 1), lambda _: None)
    group.committed()
    replica.propose(Seal(1, True, replica.state.plans[1].targets), lambda _: None)
    group.committed()
    sent: list[tuple[int, NodeMessage]] = []
    timers: list[Callable[[], None]] = []
    over: list[bool] = []
    Succession(
        replica,
        call_later=lambda _, act: timers.append(act),
        send=lambda node, order: sent.append((node, order)),
        is_over=lambda: bool(over),
    )

    for _ in range(2):
        timers.pop()()

    rate = replica.state.planning.copy_bytes_per_s
    order = CopyOrder(1, "", replica.state.plans[1].targets[0], 1, (1, 2, 3), rate)
    assert sent == [(4, order)] * 2
    over.append(True)
    timers.pop()()
    assert (len(sent), timers) == (2, [])
