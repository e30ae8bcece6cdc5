"""The placement group's log: UnknownEntryError, or a state that survives a snapshot."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial

from holdfast_node.cache.seal import Abort, Seal, Target
from holdfast_node.placement import commands as c
from holdfast_node.placement.cluster import Namespace, PlannerRule, StoredShard
from holdfast_node.placement.plan import Kind, Part, Phase, Shape
from holdfast_node.placement.state import PlacementState

from tests.fuzz.states import check_log, log_of
from tests.placement_world import node


def _plan(kind: Kind, sources: tuple[int, ...], *targets: Part) -> c.StartPlan:
    return c.StartPlan(Shape(kind, sources, targets, 1), "why", 5)


_SHARDS = StoredShard(2, "default", b"", b"m", (1,), 1), StoredShard(3, "default", b"m", b"", (1,), 1)
_FIRST = c.Bootstrap((node(1), node(2)), (Namespace("default", replicas=1),), _SHARDS, (1,))
_STEPS = [c.Advance(1, Phase(phase), Phase(phase + 1), 6) for phase in (1, 2, 3)]
_WHOLE = Part(b"", b"", (1,))
_LOGS = [
    [c.RaiseLevel(1, (1, 2)), c.JoinNode("c:1", 7, 0, "c:2", "z", (("k", "v"),), 50, 1, 9)],
    [c.AddNode("c:1", "z"), c.SetNode(2, 9, True, 50, "z", (("k", "v"),), ("l",)), c.RemoveNode(2)],
    [
        c.CreateNamespace(Namespace("n", replicas=1), (_WHOLE,)),
        c.SetNamespace("n", 1 << 30),
        c.DeleteNamespace("n"),
    ],
    [_plan(Kind.SPLIT, (2,), Part(b"", b"c", (1,)), Part(b"c", b"m", (1,))), *_STEPS],
    [_plan(Kind.MERGE, (2, 3), _WHOLE), c.CancelPlan(1, "why", 7)],
    [_plan(Kind.MOVE, (1,), Part(b"", b"", (2,))), _STEPS[0], Seal(1, True, (Target(4, b"", b"", (2,)),))],
    [c.QueueMerge(2, 3, "why", 5), _plan(Kind.MERGE, (2, 3), _WHOLE), c.CancelPlan(1, "why", 7)],
    [c.RaiseLevel(2, (1, 2)), c.ChangeAccess(1, (("user/a", b"row"), ("role/b", b"")))],
    [c.SetPlanning((PlannerRule(1),), (PlannerRule(2),)), Abort(1)],
]
SEEDS = [log_of([c.encode(each) for each in (_FIRST, *commands)], header_bytes=2) for commands in _LOGS]
check = partial(check_log, PlacementState)


running = partial(nullcontext, check)
