"""Killed processes, and their restart."""

from __future__ import annotations

import asyncio
import random
import signal
from types import SimpleNamespace
from typing import Any

import pytest
from holdfast_chaos.cluster.node_process import NodeEndedError
from holdfast_chaos.nemesis.kills import KILLED_STATUS, kill_isolated_leader, wait_ready

pytestmark = pytest.mark.extended


def waited(status: int | None) -> None:
    """Waits for a node that ends with this status before it is ready."""

    async def ended() -> None:
        raise NodeEndedError

    node: Any = SimpleNamespace(ready=ended, status=status, is_running=status is None)
    asyncio.run(wait_ready(node))


@pytest.mark.parametrize("status", [-signal.SIGKILL, KILLED_STATUS, 0, None])
def test_a_node_that_another_fault_ended_is_not_waited_for(status):
    """Two faults may hit one node. None: the other fault has restarted it already."""
    waited(status)


def test_a_node_that_ends_by_itself_is_an_error():
    """No fault has ended it."""
    with pytest.raises(NodeEndedError):
        waited(1)


def test_an_isolated_leader_is_killed_before_the_cut_is_healed():
    """It restarts after that, so it never receives the messages that were held."""
    happened: list[str] = []

    class Node:
        number, is_running, status = 2, True, None

        def kill(self) -> bool:
            happened.append("kill")
            self.is_running, self.status = False, -signal.SIGKILL
            return True

        def start(self) -> None:
            happened.append("start")

        async def ready(self) -> None:
            happened.append("ready")

    async def immediately(*_: Any) -> int:
        return 2

    links = SimpleNamespace(
        cut=lambda pairs: happened.append(f"cut {sorted(pairs)}"),
        restore=lambda _: happened.append("restore"),
    )
    fault: Any = SimpleNamespace(
        cluster=SimpleNamespace(nodes={2: Node()}, numbers=[1, 2, 3], links=links),
        leader=immediately,
        wait_until_end=immediately,
        remaining_s=0.0,
        rng=random.Random(1),
        prove=happened.append,
    )
    asyncio.run(kill_isolated_leader(fault))

    cut = "cut [(1, 2), (2, 1), (2, 3), (3, 2)]"
    assert happened == [cut, "kill", "node 2, cut off, ended by signal 9", "restore", "start", "ready"]
