"""A placement controller whose messages a test reads."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from holdfast_node.placement import node_messages
from holdfast_node.placement.cluster import PlannerRule, Planning
from holdfast_node.placement.commands import (
    JoinNode,
    SetPlanning,
    StartPlan,
)
from holdfast_node.placement.controller import (
    PlacementController,
)
from holdfast_node.placement.node_messages import (
    ClusterMetadata,
    CopyReport,
    GroupsUpdate,
    ReplicaReport,
    Report,
)
from holdfast_node.placement.plan import Kind, Part, Phase, Plan, Shape
from holdfast_node.placement.replica import PlacementReplica

from tests.unit.holdfast_node.placement.replicas import ENTRY, FIRST
from tests.unit.holdfast_node.scripted import Clock, Group

HERE = (1, 2, 3)
AS_IS = Planning(frozenset(), *(0 for _ in Planning()._fields[1:]))


class World:
    """A controller on the leader of the placement group, and the messages that it sends."""

    def __init__(self, *, joined: bool = True, level: int = FIRST.level) -> None:
        self.clock = Clock()
        self.replica = PlacementReplica(ENTRY, FIRST._replace(level=level), self.clock)
        self.group = Group(self.replica, self.clock)
        self.replica.bind(self.group, self)
        self.replica.turn()
        self.group.committed()
        self.sent: list[tuple[int, node_messages.NodeMessage]] = []
        self.timers: list[Callable[[], None]] = []
        self.controller = PlacementController(
            self.replica,
            self.clock,
            call_later=lambda _, act: self.timers.append(act),
            send=lambda node, message: self.sent.append((node, message)),
        )
        if joined:
            for number in HERE:
                self.do(JoinNode(f"127.0.0.1:740{number}", 100 + number, number))
        self.do(SetPlanning(tuple(PlannerRule), (), AS_IS))

    def do(self, command: Any) -> Any:
        results: list[Any] = []
        self.replica.propose(command, results.append)
        self.group.committed()
        return results[0]

    def plan(self, kind: Kind, sources: tuple[int, ...], *targets: Part) -> Plan:
        shape = Shape(kind, sources, targets, self.replica.state.epoch)
        answer = self.do(StartPlan(shape, "a test", 0, by_hand=True))
        assert answer.plan is not None
        self.controller.reconcile()
        self.group.committed()
        return answer.plan  # type: ignore[no-any-return]

    def phase(self, number: int = 1) -> Phase:
        plan = self.replica.state.plan(number)
        assert plan is not None
        return plan.phase

    def report(
        self, node: int, *replicas: ReplicaReport, copies: tuple[CopyReport, ...] = (), epoch: int = 1 << 30
    ) -> None:
        """Delivers a node's report and applies the resulting proposals."""
        self.controller.receive_report(node, Report(100 + node, epoch, replicas, copies))
        self.group.committed()

    def report_everywhere(self, leader: int = 1, **each: Any) -> None:
        """Delivers a report of a replica of group 2 from every node."""
        for node in HERE:
            self.report(node, ReplicaReport(2, leads=node == leader, staleness_ms=5, has_quorum=True, **each))

    def orders(self) -> list[tuple[int, Any]]:
        """The orders since the last call."""
        found = [
            (node, m) for node, m in self.sent if not isinstance(m, ClusterMetadata | GroupsUpdate | Report)
        ]
        self.sent.clear()
        return found

    def wait(self, seconds: float) -> None:
        """Lets time pass and reconciles."""
        self.clock.now += seconds
        self.controller.reconcile()
        self.finish_round()

    def finish_round(self) -> None:
        """Runs the remaining slices of the policies."""
        while self.timers:
            self.timers.pop(0)()
        self.group.committed()
