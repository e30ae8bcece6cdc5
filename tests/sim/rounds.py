"""The profile `rounds`: the short schedules of leases.py without leases, and scenes that attack read rounds.

A shard refuses many reads before they reach a round, for example at a follower without a proven leader. So
the scenes also ask the groups themselves for barriers.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from holdfast_raft.transport.messages import (
    Append,
    Appends,
    PeerMessage,
    RaftMessage,
    ReadRound,
    ReadRoundReply,
    TimeoutNow,
)

from tests.sim.clients import Request
from tests.sim.faults import Fault, Heal
from tests.sim.leases import LeaseClient, Stage, on_stage, propose

if TYPE_CHECKING:
    from holdfast_raft.errors import RaftError

    from tests.sim.cluster import SimNode

ROUNDS_SEEN = ("barriers checked", "late ReadRound", "late ReadRoundReply", "checks of deposed leaders")
"""A campaign must have counted all of these."""
BARRIER_SECONDS = 0.4


class BarrierClient(LeaseClient):
    """Adds barriers of all groups to each read of a scene. They share a round.

    barriers: how many have ended with an index.
    """

    barriers = 0

    def read_at(self, node: int, group: int) -> None:
        super().read_at(node, group)
        self._at_node(node, self._ask_for_barriers)

    def _ask_for_barriers(self, node: SimNode) -> None:
        for group in self._groups:
            self._ask_for_barrier(node, group)

    def _ask_for_barrier(self, node: SimNode, group: int) -> None:
        least = self._oracle.books[group].applied_max
        where = f"barrier at node {node.number}, group {group}"

        def check_answer(index: int | RaftError) -> None:
            if isinstance(index, int):
                self.barriers += 1
                self._oracle.check_linearizable(where, group, least, index)

        done = Request(self._cluster, node, where, BARRIER_SECONDS, check_answer)
        node.group(group).barrier(node.monotonic() + BARRIER_SECONDS, done)


def _heir_of(stage: Stage) -> SimNode | None:
    """Another node that serves as the leader."""
    leader = stage.cluster.leader(stage.group.id)
    return None if leader is stage.leader else leader


def _late_reply(stage: Stage) -> None:
    """A follower's confirmation arrives when another node leads, and a later read waits at the old leader."""
    slow = min(stage.followers, key=lambda node: node.number)  # it is asked first

    def held(deliver: Heal) -> None:
        stage.stall(stage.leader, slow)
        others = [node for node in stage.followers if node is not slow]
        stage.later(0.015, 0.02, lambda: stage.close(others))
        stage.later(0.35, 0.45, lambda: stage.read_at(stage.leader))
        stage.later(0.45, 0.5, deliver)

    stage.hold(ReadRoundReply, slow, stage.leader, held)
    stage.read_at(stage.leader)


def _unaware(stage: Stage) -> None:
    """The leader hands over, and from then on exchanges nothing but rounds. Then all nodes are read."""
    has_handed_over = False

    def only_rounds(source: int, target: int, message: PeerMessage) -> PeerMessage | None:
        nonlocal has_handed_over
        if has_handed_over and stage.leader.number in (source, target):
            return message if isinstance(message, ReadRound | ReadRoundReply) else None
        has_handed_over |= isinstance(message, RaftMessage) and isinstance(message.body, TimeoutNow)
        return message

    def read_when_replaced() -> bool:
        if stage.is_over or stage.schedule.healthy:
            return True
        if _heir_of(stage) is None:
            return False
        for node in stage.cluster.nodes.values():
            stage.read_at(node)
        return True

    stage.tamper(only_rounds)
    stage.transfer(stage.followers[0], 0.1)
    stage.rules.once.append(read_when_replaced)


def _stale_tail(stage: Stage) -> None:
    """The leader is cut off with entries of its own. It returns, gets no entries, and is read."""
    old = stage.leader.number

    def no_entries(_: int, target: int, message: PeerMessage) -> PeerMessage | None:
        body = message.body if isinstance(message, RaftMessage) else message
        return None if target == old and isinstance(body, Append | Appends) else message

    def return_when_replaced() -> bool:
        if stage.is_over or stage.schedule.healthy:
            return True
        if (heir := _heir_of(stage)) is None:
            return False
        propose(heir, heir.group(stage.group.id), 3)
        stage.tamper(no_entries)
        stage.cluster.rejoin(stage.leader)
        stage.later(0.1, 0.2, lambda: stage.read_at(stage.leader))
        return True

    stage.close(stage.followers)
    propose(stage.leader, stage.group, 3)
    stage.rules.once.append(return_when_replaced)


SCENES = {"late-reply": _late_reply, "unaware": _unaware, "stale-tail": _stale_tail}
ACTS: dict[str, Fault] = {name: on_stage(play) for name, play in SCENES.items()}
