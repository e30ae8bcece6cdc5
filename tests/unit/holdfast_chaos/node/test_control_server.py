"""Commands to a node, over the socket that the harness uses."""

from __future__ import annotations

import asyncio
import itertools
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from holdfast_chaos.cluster.control_client import NoControlError, command
from holdfast_chaos.node.control_server import Control, serve
from holdfast_chaos.node.faulty_disk import Failpoint, FaultyDisk, SkewedTime
from holdfast_chaos.node.unsynced_disk import UnsyncedDisk
from holdfast_raft.platform.file_disk import FileDisk

pytestmark = pytest.mark.extended

NAMES = itertools.count(os.getpid() * 100)  # only names the socket; no port is opened


class Node:
    """The disk, the clock and the control socket of a node process."""

    def __init__(self, disk: FaultyDisk) -> None:
        self.disk = disk
        self.clock = SkewedTime()
        self.ends = 0
        self.port = next(NAMES)
        self.stop = serve(self.port, Control(disk, self.clock, self._end))

    def _end(self) -> None:
        self.ends += 1

    def tell(self, do: str, **facts: Any) -> dict[str, Any]:
        return asyncio.run(command(self.port, do, **facts))


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    made = Node(FaultyDisk(FileDisk(tmp_path)))
    yield made
    made.stop()


def test_commands_reach_the_disk(node: Node) -> None:
    node.tell("slow", seconds=0.1)
    node.tell("error", operation="sync", errno=5)
    node.tell("full", **{"is": True})
    node.tell("point", at="before sync wal", stall_s=2)

    faults = node.disk.faults
    assert (faults.slow_s, faults.errors, faults.is_full) == (0.1, {"sync": 5}, True)
    assert (faults.point, faults.stall_s) == (Failpoint("before", "sync", "wal"), 2.0)


def test_healing_removes_all_faults_and_keeps_their_counts(node: Node) -> None:
    """The disk works and the clock is correct. The answer still shows past effects."""
    node.tell("full", **{"is": True})
    node.disk.faults.fired["full"] += 3
    node.tell("clock", jump_ms=5000)

    node.tell("healed")

    assert not node.disk.faults.is_full
    assert node.tell("facts") == {"fired": {"full": 3}, "clock_offset_ms": 0.0}


def test_the_clock_can_be_changed(node: Node) -> None:
    """By a jump or a drift. A command without either corrects it."""
    assert node.tell("clock", jump_ms=5000)["clock_offset_ms"] == pytest.approx(5000, abs=50)
    assert node.tell("clock")["clock_offset_ms"] == 0.0


@pytest.mark.parametrize(
    "facts", [{"do": "sing"}, {"do": "slow"}, {"do": "point", "at": "sync"}, {"do": "lie"}]
)
def test_an_invalid_command_is_refused(node: Node, facts: dict[str, Any]) -> None:
    """With a reason. The node accepts further commands."""
    with pytest.raises(NoControlError):
        node.tell(**facts)
    assert node.tell("facts")["fired"] == {}


def test_a_node_without_control_is_an_error(node: Node) -> None:
    """It must not look like a success."""
    with pytest.raises(NoControlError):
        asyncio.run(command(next(NAMES), "facts"))


def test_a_loss_of_power_drops_unsynced_data(tmp_path: Path) -> None:
    """Before the process ends."""
    disk = UnsyncedDisk(tmp_path)
    disk.make_dir("wal")
    node = Node(FaultyDisk(disk))
    file = node.disk.create("wal/a", 4)
    node.disk.sync_dir("wal")
    file.write_at(0, [b"gone"])
    node.tell("power_off")
    node.stop()

    assert node.ends == 1
    assert disk.off
    assert UnsyncedDisk(tmp_path).open("wal/a").read_at(0, 4) in (b"", bytes(4))


def test_a_lying_disk_keeps_nothing(tmp_path: Path) -> None:
    """For tests of the checkers: a sync succeeds, but its data is lost with the power."""
    disk = UnsyncedDisk(tmp_path)
    disk.make_dir("wal")
    node = Node(FaultyDisk(disk))
    file = node.disk.create("wal/a", 4)
    node.disk.sync_dir("wal")
    node.tell("lie")
    node.stop()
    file.write_at(0, [b"gone"])
    file.sync()

    assert UnsyncedDisk(tmp_path).open("wal/a").read_at(0, 4) in (b"", bytes(4))
