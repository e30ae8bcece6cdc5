"""Late messages: each step waits for the one before, and every cut is healed at the end."""

from __future__ import annotations

import asyncio
import random
from types import SimpleNamespace
from typing import Any

import pytest
from holdfast.errors import Reason, error
from holdfast_chaos.cluster.admin import CANCELLED, SEAL, PlanResult, Replica
from holdfast_chaos.cluster.links import Links
from holdfast_chaos.nemesis import fault_context, late_messages
from holdfast_chaos.nemesis.fault_context import FaultContext

pytestmark = pytest.mark.extended

GROUP, PLACEMENT = 2, 1


class World:
    """Three nodes. Node 1 leads the placement group, node 2 the shard. It records all calls."""

    def __init__(self, *, leader_of_shard: int = 2, grants: bool = True, stands: bool = True) -> None:
        self.happened: list[str] = []
        self.links = Links()
        self.nodes = {n: SimpleNamespace(id=n, number=n, is_running=True) for n in (1, 2, 3)}
        self.numbers = (1, 2, 3)
        self.admin = self
        self._leaders = {PLACEMENT: 1, GROUP: leader_of_shard}
        self._grants = grants
        self._term, self._stands = 5, stands

    def for_node(self, number: int) -> World:
        return self

    async def replicas(self, number: int) -> tuple[Replica, ...]:
        self._term += self._stands
        return (Replica(number, GROUP, False, self._term, 9, 9, 0, "", (1, 2, 3)),)

    def number_of(self, node: int) -> int:
        return node if node in self.nodes else 0

    def _cut(self) -> str:
        return " ".join(f"{link.source}>{link.target}" for link in self.links if link.is_cut) or "nothing"

    def _note(self, what: str) -> None:
        self.happened.append(f"{what}, cut: {self._cut()}")
        for link in self.links:
            link.held += link.is_cut  # there is always traffic

    async def placement_group(self) -> Any:
        return SimpleNamespace(group=PLACEMENT, replicas=[SimpleNamespace(node=n) for n in (1, 2, 3)])

    async def shards(self) -> list[Any]:
        return [SimpleNamespace(group=GROUP)]

    async def leaders(self) -> dict[int, int]:
        return dict(self._leaders)

    async def all_replicas(self) -> tuple[Replica, ...]:
        return tuple(Replica(n, GROUP, n == 2, 5, 9, 9, 0, "", (1, 2, 3)) for n in (1, 2, 3))

    async def split(self, group: int) -> int:
        self._note(f"split {group}")
        if not self._grants:
            raise error(Reason.NO_QUORUM, "no majority")
        return 7

    async def wait_for_phase(self, plan: int, phases: list[int], within_s: float) -> bool:
        self._note({SEAL: "seal", CANCELLED: "cancelled"}[phases[0]])
        return True

    async def cancel(self, plan: int) -> None:
        self._note("cancel")

    async def transfer(self, number: int, group: int, to_node: int = 0) -> int:
        self._note(f"{group}: {number} to {to_node or 'anybody'}")
        self._leaders[group] = to_node or 3
        return to_node or 3

    async def wait_for_plan(self, plan: int, within_s: float) -> PlanResult:
        self._note("end")
        return PlanResult("cancelled", "")


def carried(act: Any, world: World, monkeypatch: pytest.MonkeyPatch) -> FaultContext:
    """Runs a nemesis until it has a proof, or for a moment."""
    monkeypatch.setattr(late_messages, "PAUSE_S", 0.0)
    monkeypatch.setattr(fault_context, "UNPROVEN_S", 0.02)
    for name in ("CANCEL_DELAY_S", "STANDS_S", "LEADS_S"):
        monkeypatch.setattr(late_messages, name, (0.0, 0.0))

    async def run() -> FaultContext:
        cluster: Any = world
        on = FaultContext(cluster, random.Random(1), [], 0.0, lambda _: None)
        await act(on)
        return on

    return asyncio.run(run())


def test_a_seal_command_arrives_after_its_plan_was_cancelled(monkeypatch):
    """Its sender cancels the plan, the next leader confirms that, and only then is the cut healed."""
    world = World()
    shown = carried(late_messages.late_orders, world, monkeypatch)

    assert world.happened == [
        "split 2, cut: 1>2",
        "seal, cut: 1>2",
        "cancel, cut: 1>2",
        "1: 1 to 3, cut: 1>2",
        "cancelled, cut: 1>2",
        "end, cut: nothing",
    ]
    assert shown.proofs == ["a message of node 1 to node 2 arrived after plan 7 was cancelled"]


def test_a_placement_leader_that_leads_all_shards_steps_aside(monkeypatch):
    """It needs another node to send commands to."""
    world = World(leader_of_shard=1)
    carried(late_messages.late_orders, world, monkeypatch)

    assert world.happened[:2] == ["1: 1 to anybody, cut: nothing", "split 2, cut: 3>1"]


def test_a_refused_split_heals_the_cut(monkeypatch):
    """It is retried, and is no proof."""
    world = World(grants=False)
    shown = carried(late_messages.late_orders, world, monkeypatch)

    assert world.happened[0] == "split 2, cut: 1>2"
    assert shown.proofs == []
    assert not any(link.is_cut for link in world.links)


def test_a_vote_arrives_when_its_node_is_a_candidate_again(monkeypatch):
    """It is two terms old. Only this vote could make the candidate a leader."""
    world = World()
    shown = carried(late_messages.late_votes, world, monkeypatch)
    candidate, voter = (1, 3) if "2: 2 to 1" in world.happened[0] else (3, 1)
    unheard = " ".join(f"{candidate}>{other}" for other in (1, 2, 3) if other != candidate)

    assert world.happened == [
        f"2: 2 to {candidate}, cut: {voter}>{candidate}",
        f"2: {candidate} to 2, cut: {voter}>{candidate}",
        f"2: 2 to {candidate}, cut: {voter}>{candidate} {unheard}",
    ]
    assert shown.proofs == [f"a vote of node {voter} for node {candidate} in group 2 arrived two terms later"]
    assert not any(link.is_cut for link in world.links)


def test_without_a_new_candidacy_there_is_no_proof(monkeypatch):
    """The leader waits for the other node to catch up, which cannot report it."""
    world = World(stands=False)

    assert carried(late_messages.late_votes, world, monkeypatch).proofs == []
