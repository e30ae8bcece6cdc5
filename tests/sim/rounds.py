"""The profile `rounds`: the short schedules of leases.py without leases, and scenes that attack read rounds.

A shard refuses many reads before they reach a round, for example at a follower without a proven leader. So
the scenes also ask the groups themselves for barriers.
"""

from __future__ import annotations

from collections.abc import Callable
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
        self.barriers_at(node, BARRIER_SECONDS)

    def barriers_at(self, number: int, seconds: float) -> None:
        def ask(node: SimNode) -> None:
            for group in self._groups:
                self._ask_for_barrier(node, group, seconds)

        self._at_node(number, ask)

    def _ask_for_barrier(self, node: SimNode, group: int, seconds: float) -> None:
        least = self._oracle.books[group].applied_max
        where = f"barrier at node {node.number}, group {group}"

        def check_answer(index: int | RaftError) -> None:
            if isinstance(index, int):
                self.barriers += 1
                self._oracle.check_linearizable(where, group, least, index)

        done = Request(self._cluster, node, where, seconds, check_answer)
        node.group(group).barrier(node.monotonic() + seconds, done)


def _barrier_at(stage: Stage, node: SimNode, seconds: float = BARRIER_SECONDS) -> None:
    client = stage.schedule.clients[0]
    assert isinstance(client, BarrierClient)
    client.barriers_at(node.number, seconds)


def _when_replaced(stage: Stage, then: Callable[[SimNode], None]) -> None:
    """then: gets the next leader, as soon as it serves."""

    def check() -> bool:
        if stage.is_over or stage.schedule.healthy:
            return True
        heir = stage.cluster.leader(stage.group.id)
        if heir is None or heir is stage.leader:
            return False
        then(heir)
        return True

    stage.rules.once.append(check)


def _hand_over_unaware(stage: Stage, heir: SimNode) -> None:
    """From its request to take over, the leader exchanges nothing but rounds."""
    has_handed_over = False

    def only_rounds(source: int, target: int, message: PeerMessage) -> PeerMessage | None:
        nonlocal has_handed_over
        if has_handed_over and stage.leader.number in (source, target):
            return message if isinstance(message, ReadRound | ReadRoundReply) else None
        has_handed_over |= isinstance(message, RaftMessage) and isinstance(message.body, TimeoutNow)
        return message

    stage.tamper(only_rounds)
    stage.transfer(heir, 0.1)


# ---- scenes --------------------------------------------------------------------------------------------


def _unaware(stage: Stage) -> None:
    """All nodes are read while the leader does not know its successor."""

    def read_all(_: SimNode) -> None:
        for node in stage.cluster.nodes.values():
            stage.read_at(node)

    _hand_over_unaware(stage, stage.followers[0])
    _when_replaced(stage, read_all)


def _late_confirmation(stage: Stage) -> None:
    """A follower's confirmation arrives when another node leads, and a later read waits at the old leader."""
    slow, heir, *_ = sorted(stage.followers, key=lambda node: node.number)  # the first is asked first

    def held(deliver: Heal) -> None:
        def read_again(_: SimNode) -> None:
            stage.silence(stage.followers)
            _barrier_at(stage, stage.leader)
            stage.later(0.015, 0.03, deliver)

        stage.later(0.015, 0.02, lambda: _hand_over_unaware(stage, heir))
        _when_replaced(stage, read_again)

    stage.hold(ReadRoundReply, slow, stage.leader, held)
    _barrier_at(stage, stage.leader)


def _late_index(stage: Stage) -> None:
    """An index arrives after a write and a further read. The read that has asked for it may have ended."""
    asker = stage.followers[0]

    def held(deliver: Heal) -> None:
        propose(stage.leader, stage.group, 1)
        stage.later(0.03, 0.04, lambda: _barrier_at(stage, asker))
        stage.later(0.05, 0.06, deliver)

    stage.hold(ReadRoundReply, stage.leader, asker, held)
    _barrier_at(stage, asker, stage.rng.choice((0.02, BARRIER_SECONDS)))


def _stale_tail(stage: Stage) -> None:
    """The leader is cut off with entries of its own. It returns, gets no entries, and is read."""
    old = stage.leader.number

    def no_entries(_: int, target: int, message: PeerMessage) -> PeerMessage | None:
        body = message.body if isinstance(message, RaftMessage) else message
        return None if target == old and isinstance(body, Append | Appends) else message

    def come_back(heir: SimNode) -> None:
        propose(heir, heir.group(stage.group.id), 3)
        stage.tamper(no_entries)
        stage.cluster.rejoin(stage.leader)
        stage.later(0.1, 0.2, lambda: stage.read_at(stage.leader))

    stage.close(stage.followers)
    propose(stage.leader, stage.group, 3)
    _when_replaced(stage, come_back)


SCENES = {
    "unaware": _unaware,
    "late-confirmation": _late_confirmation,
    "late-index": _late_index,
    "stale-tail": _stale_tail,
}
ACTS: dict[str, Fault] = {name: on_stage(play) for name, play in SCENES.items()}
