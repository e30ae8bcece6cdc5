"""The nemesis `freeze`: all nodes stop at one moment."""

from __future__ import annotations

import asyncio
import random
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from holdfast_chaos.cluster.admin import Replica
from holdfast_chaos.cluster.layout import FROZEN, WAL
from holdfast_chaos.nemesis.fault_context import FaultContext
from holdfast_chaos.nemesis.freeze import freeze

pytestmark = pytest.mark.extended


class Node:
    """A node that notes when it is paused and resumed."""

    def __init__(self, home: Path, number: int, *, is_paused: bool = False) -> None:
        self.number = number
        self.id = 10 + number
        self.is_running = True
        self.is_paused = is_paused
        self.done: list[str] = []
        folder = home / f"node-{number}"
        (folder / WAL).mkdir(parents=True)
        (folder / WAL / "1").write_text("a record")
        self.spec: Any = SimpleNamespace(stored=folder)

    def pause(self) -> None:
        self.done.append("pause")

    def resume(self) -> None:
        self.done.append("resume")


def frozen(home: Path, nodes: list[Node], terms: list[int], seconds: float) -> tuple[FaultContext, list[Any]]:
    """The fault, while node 1 leads these terms of group 7 one after the other, and its notes."""
    noted: list[Any] = []

    async def replicas(number: int, timeout_s: float) -> tuple[Replica, ...]:
        assert timeout_s < 1
        term = terms.pop(0) if len(terms) > 1 and number == 1 else terms[0]
        return (Replica(number, 7, False, term, 4 + number, 0, 0, "", (11, 12), number == 1),)

    cluster: Any = SimpleNamespace(
        home=home,
        frozen=[],
        nodes={node.number: node for node in nodes},
        numbers=tuple(node.number for node in nodes),
        admin=SimpleNamespace(replicas=replicas),
    )

    async def act() -> FaultContext:
        fault = FaultContext(
            cluster, random.Random(1), [], seconds, lambda _: None, lambda f, value: noted.append((f, value))
        )
        await freeze(fault)
        return fault

    return asyncio.run(act()), noted


def test_after_an_election_all_nodes_are_stopped_and_copied(tmp_path: Path) -> None:
    """The note has the new leader's term, the highest commit index, and the copies are of that moment."""
    nodes = [Node(tmp_path, 1), Node(tmp_path, 2, is_paused=True)]
    fault, noted = frozen(tmp_path, nodes, [3, 3, 4], seconds=1.0)

    assert len(fault.proofs) == 2  # after the election, and at the end
    assert noted[0] == (
        "frozen",
        {"number": 0, "groups": {"7": {"members": [11, 12], "term": 4, "commit": 6}}},
    )
    assert [(tmp_path / FROZEN / "0" / str(node.id) / WAL / "1").read_text() for node in nodes] == 2 * [
        "a record"
    ]
    assert nodes[0].done[:2] == ["pause", "resume"]
    assert nodes[1].done == []  # paused by another fault


def test_without_an_election_the_nodes_are_stopped_at_the_end(tmp_path: Path) -> None:
    """A fault without an effect would make the run void."""
    fault, noted = frozen(tmp_path, [Node(tmp_path, 1)], [3], seconds=0.1)

    assert [f for f, _ in noted] == ["frozen"]
    assert fault.proofs == ["1 nodes were stopped"]


def test_a_wal_that_changes_during_the_copy_is_copied_again(tmp_path: Path) -> None:
    """A starting node may remove segments. Half a copy would look like lost entries."""
    node = Node(tmp_path, 1)
    stored = node.spec.stored
    missing = iter([tmp_path / "gone"])

    class NodeSpec:
        @property
        def stored(self) -> Path:
            return next(missing, stored)

    node.spec = NodeSpec()
    fault, noted = frozen(tmp_path, [node], [3], seconds=0.0)

    assert [value["number"] for _, value in noted] == [0]
    assert [path.name for path in (tmp_path / FROZEN / "0").iterdir()] == ["11"]
    assert node.done == ["pause", "resume"] * 2
    assert fault.proofs
