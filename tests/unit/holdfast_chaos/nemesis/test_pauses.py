"""Paused processes."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from types import SimpleNamespace
from typing import Any

import pytest
from holdfast_chaos.cluster.node_process import NodeProcess
from holdfast_chaos.nemesis.pauses import pause_until_end

pytestmark = pytest.mark.extended


class Node(NodeProcess):
    """A process that does nothing."""

    def __init__(self) -> None:
        self.number = 1
        self.is_paused = False
        self.process = subprocess.Popen([sys.executable, "-c", "import signal; signal.pause()"])

    def end(self) -> None:
        assert self.process is not None
        self.process.kill()
        self.process.wait()


@pytest.fixture
def node():
    running = Node()
    yield running
    running.end()


def paused(node: Node, meanwhile: Any) -> list[str]:
    """The proofs of a pause during which `meanwhile` is called."""
    proofs: list[str] = []

    async def wait_until_end() -> None:
        meanwhile()

    fault: Any = SimpleNamespace(
        cluster=SimpleNamespace(nodes={1: node}), wait_until_end=wait_until_end, prove=proofs.append
    )
    asyncio.run(pause_until_end(fault, [1]))
    return proofs


def test_a_node_is_stopped_for_the_time_of_the_fault(node):
    """The kernel reports that it runs again afterwards."""
    seen: list[str] = []

    assert paused(node, lambda: seen.append(node.state())) == ["node 1 is stopped"]
    assert seen == ["T"]
    assert node.state() != "T"


def test_a_node_that_another_fault_ends_was_stopped_before(node):
    """Two faults may hit one node. The proof is taken before."""
    assert paused(node, node.end) == ["node 1 is stopped"]


def test_a_node_that_had_ended_before_is_no_proof(node):
    """There was nothing to stop."""
    os.kill(node.pid, signal.SIGKILL)
    os.waitid(os.P_PID, node.pid, os.WEXITED | os.WNOWAIT)

    assert paused(node, lambda: None) == []
