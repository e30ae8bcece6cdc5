"""Interrupted moves: the order of events."""

from __future__ import annotations

import asyncio
import random
import signal
from types import SimpleNamespace
from typing import Any

import pytest
from holdfast_chaos.cluster.admin import PlanResult
from holdfast_chaos.cluster.links import Links
from holdfast_chaos.nemesis import admin_actions, interrupted_moves
from holdfast_chaos.nemesis.fault_context import FaultContext

pytestmark = pytest.mark.extended

GROUP, NEXT = 2, 9


class Node:
    """A process that can be killed and started."""

    def __init__(self, number: int, happened: list[str]) -> None:
        self.number = self.id = number
        self.is_running, self.is_paused, self.status = True, False, None
        self._happened = happened

    def kill(self) -> bool:
        self._happened.append(f"kill {self.number}")
        self.is_running, self.status = False, -signal.SIGKILL
        return True

    def start(self) -> None:
        self._happened.append(f"start {self.number}")
        self.is_running = True

    async def ready(self) -> None:
        """Ready immediately."""


class World:
    """Nodes 1 to 3 have a shard and the placement group; node 4 is free."""

    def __init__(self) -> None:
        self.happened: list[str] = []
        self.nodes = {n: Node(n, self.happened) for n in (1, 2, 3, 4)}
        self.numbers = tuple(self.nodes)
        self.links = Links()
        self.admin = self

    def number_of(self, node: int) -> int:
        return node

    def for_node(self, number: int) -> World:
        assert number == 1, "the placement leader"
        return self

    def _held(self) -> Any:
        return SimpleNamespace(group=GROUP, replicas=[SimpleNamespace(node=n) for n in (1, 2, 3)])

    async def shards(self) -> list[Any]:
        return [self._held()]

    async def placement_group(self) -> Any:
        return self._held()

    async def move(self, group: int, source: int, target: int) -> Any:
        self.happened.append(f"move {group}")
        assert (source in (1, 2, 3), target) == (True, 4)
        return SimpleNamespace(id=7, targets=[SimpleNamespace(group=NEXT)])

    async def wait_for_phase(self, plan: int, phases: list[int], within_s: float) -> bool:
        late = {link.target for link in self.links if link.delay_s}
        self.happened.append(f"waits, messages to {late} are late")
        return True

    async def leaders(self) -> dict[int, int]:
        return {GROUP: 1}

    async def transfer(self, number: int, group: int, to_node: int = 0) -> int:
        self.happened.append(f"{group} changes its leader")
        return 2

    async def cut_off(self, act: Any, monkeypatch: pytest.MonkeyPatch) -> FaultContext:
        """Runs a fault for one move, with constant traffic on all links."""
        monkeypatch.setattr(interrupted_moves, "CUT_DELAY_MAX_S", 0.0)
        monkeypatch.setattr(interrupted_moves, "ALONE_S", (0.0, 0.0))
        cut = self.links.cut

        def cut_with_traffic(pairs: set[tuple[int, int]]) -> None:
            cut(pairs)
            for pair in pairs:
                self.links(*pair).held += 1
            apart = {frozenset(pair) for pair in pairs}
            self.happened.append(" ".join(sorted("".join(map(str, sorted(pair))) for pair in apart)))

        monkeypatch.setattr(self.links, "cut", cut_with_traffic)
        cluster: Any = self
        fault = FaultContext(cluster, random.Random(1), [], 0.0, lambda _: None)
        await act(fault)
        return fault

    async def wait_for_leader(self, group: int, plan: int, within_s: float) -> None:
        self.happened.append(f"{group} has a leader")

    async def wait_for_plan(self, plan: int, within_s: float) -> PlanResult:
        self.happened.append("end")
        return PlanResult("done", "")


def happened(monkeypatch: pytest.MonkeyPatch, seed: int) -> list[str]:
    """The events during a fault with one move."""
    world = World()
    monkeypatch.setattr(interrupted_moves, "DOWN_S", (0.001, 0.001))
    monkeypatch.setattr(interrupted_moves, "AFTER_S", 0.0)
    monkeypatch.setattr(admin_actions, "PAUSE_S", 0.002)

    async def run() -> None:
        cluster: Any = world
        await interrupted_moves.kill_receiver(
            FaultContext(cluster, random.Random(seed), [], 0.0, lambda _: None)
        )

    asyncio.run(run())
    assert not any(link.delay_s for link in world.links)
    return world.happened


def test_the_receiver_ends_during_the_move_and_returns_before_its_end(monkeypatch):
    """Meanwhile the old group changes its leader. Sometimes another node ends too; it returns only when the
    new group has a leader, which needs the first one.
    """
    sequences = [happened(monkeypatch, seed) for seed in range(1, 12)]
    alone = [
        "move 2", "waits, messages to {4} are late", "kill 4", "2 changes its leader", "start 4",
        "9 has a leader", "end",
    ]  # fmt: skip

    assert alone in sequences
    with_another = [events for events in sequences if events != alone]
    assert with_another
    for events in with_another:
        (other,) = {word for word in events if word.startswith("kill")} - {"kill 4"}
        assert events == [
            *alone[:3], other, *alone[3:6], other.replace("kill", "start"), "end",
        ]  # fmt: skip


def test_the_leader_is_cut_off_with_the_receiver(monkeypatch):
    """Node 1 leads the shard that moves to node 4. They reach only each other until the cut is healed."""
    world = World()
    fault = asyncio.run(world.cut_off(interrupted_moves.isolate_sender, monkeypatch))

    assert world.happened == ["move 2", "12 13 24 34", "end"]
    assert fault.proofs == ["nodes [1, 4] were cut off during plan 7: done"]
    assert not any(link.is_cut for link in world.links)
