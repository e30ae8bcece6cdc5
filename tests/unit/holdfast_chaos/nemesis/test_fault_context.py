"""Faults without a real cluster: only a real effect is a proof."""

from __future__ import annotations

import asyncio
import random
from types import SimpleNamespace
from typing import Any

import pytest
from holdfast_chaos.cluster.links import Links, between
from holdfast_chaos.nemesis import client_crash, partitions
from holdfast_chaos.nemesis.fault_context import FaultContext

pytestmark = pytest.mark.extended


def staged(
    act: Any, *, nodes: int = 3, seconds: float = 0.02, members: list[Any] | None = None
) -> FaultContext:
    """Runs a fault with simulated nodes; returns its context."""

    async def run() -> FaultContext:
        processes = {
            n: SimpleNamespace(number=n, is_running=True, is_paused=n == 2) for n in range(1, nodes + 1)
        }
        cluster: Any = SimpleNamespace(links=Links(), nodes=processes, numbers=tuple(processes))
        fault = FaultContext(cluster, random.Random(1), members or [], seconds, lambda _: None)
        await act(fault)
        return fault

    return asyncio.run(run())


def test_a_cut_without_traffic_proves_nothing():
    """It is healed all the same."""
    fault = staged(lambda fault: partitions.cut(fault, between({1}, {2, 3})))

    assert fault.proofs == []
    assert not any(link.is_cut for link in fault.cluster.links)


def test_bytes_that_had_to_wait_prove_a_cut():
    """Only those sent during the cut count."""

    async def act(fault: FaultContext) -> None:
        link = fault.cluster.links(1, 2)
        link.held = 5
        asyncio.get_running_loop().call_later(0.005, setattr, link, "held", 12)
        await partitions.cut(fault, {(1, 2)})

    assert staged(act).proofs == ["7 bytes had to wait, on 1>2"]


def test_a_cancelled_cut_is_healed():
    """For example when the run ends."""

    async def act(fault: FaultContext) -> None:
        task = asyncio.ensure_future(partitions.cut(fault, {(1, 2)}))
        await asyncio.sleep(0)
        assert fault.cluster.links(1, 2).is_cut
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    assert not any(link.is_cut for link in staged(act, seconds=5.0).cluster.links)


def test_only_healthy_nodes_are_chosen():
    """Nodes that are down or paused belong to other faults."""

    async def act(fault: FaultContext) -> None:
        assert fault.healthy() == [1, 3]
        assert set(fault.pick_healthy(3)) == {1, 3}
        assert fault.majority == 2

    staged(act)


def test_a_third_of_the_clients_crash():
    """The proof has the number of interrupted operations."""
    crashed: list[int] = []

    class Client:
        async def crash(self) -> bool:
            crashed.append(1)
            return len(crashed) == 1

    fault = staged(client_crash.client_crash, members=[Client() for _ in range(9)])

    assert len(crashed) == 3
    assert fault.proofs == ["3 clients ended, 1 in the middle of an operation"]


def test_a_fault_without_proof_gets_more_time(monkeypatch):
    """Its run would be void otherwise. The extra time is limited."""

    async def act(fault: FaultContext) -> None:
        assert fault.should_continue
        assert fault.remaining_s == 0.0
        monkeypatch.setattr("holdfast_chaos.nemesis.fault_context.UNPROVEN_S", -1.0)
        assert not fault.should_continue
        monkeypatch.undo()
        fault.prove("it fired")
        assert not fault.should_continue

    staged(act, seconds=0.0)
