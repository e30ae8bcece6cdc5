"""A disk fault records its proof even when it takes effect very early or late."""

from __future__ import annotations

import asyncio
import random
from types import SimpleNamespace

import pytest
from holdfast_chaos.cluster.control_client import NoControlError
from holdfast_chaos.nemesis import disks
from holdfast_chaos.nemesis.fault_context import FaultContext

pytestmark = pytest.mark.extended


class Node:
    """A scripted node. Its faults count as fired from the fifth poll on.

    ends_with: the status with which it exits before it answers a command.
    """

    number, is_paused, status = 1, False, None

    def __init__(self, ends_with=None):
        self.ends_with, self.is_running, self.polls = ends_with, True, 0

    def start(self):
        self.is_running = True

    async def command(self, do, **_):
        if self.ends_with:
            self.is_running, self.status = False, self.ends_with
            raise NoControlError(f"{do}: the node ended before it answered")
        self.polls += do == "facts"
        return {"fired": dict.fromkeys(("slow", "point"), self.polls >= 5)}


@pytest.fixture
def proofs_of(monkeypatch):
    """Runs a nemesis on one node, with a planned duration of zero."""

    async def first_node(_):
        return 1

    monkeypatch.setattr(disks, "_command", Node.command)
    monkeypatch.setattr(disks, "wait_ready", first_node)
    monkeypatch.setattr(disks.compaction, "pick_ballast_node", first_node)

    def run(nemesis, node):
        async def main():
            fault = FaultContext(SimpleNamespace(nodes={1: node}), random.Random(0), [], 0, lambda _: None)
            await nemesis(fault)
            return fault.proofs

        return asyncio.run(main())

    return run


@pytest.mark.parametrize(
    ("nemesis", "status"), [(disks.failpoint, disks.KILLED_STATUS), (disks.fsync_error, disks.DISK_FAILED)]
)
def test_a_node_may_end_before_it_answers_the_command(proofs_of, nemesis, status):
    """A busy node reaches the fault at once. The exit status is the proof, and the node is restarted."""
    node = Node(ends_with=status)

    (proof,) = proofs_of(nemesis, node)

    assert f"ended with status {status}" in proof
    assert node.is_running


@pytest.mark.parametrize(
    "nemesis",
    [
        disks.slow_disk,
        disks.slow_disks,
        lambda fault: disks._stalled(fault, fault.cluster.nodes[1], "before sync wal"),
    ],
)
def test_a_fault_without_an_effect_yet_goes_on(proofs_of, nemesis):
    """On a slow machine, the node may not touch its disk in the planned time."""
    assert len(proofs_of(nemesis, Node())) == 1
