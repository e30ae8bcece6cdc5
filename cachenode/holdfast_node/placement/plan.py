"""A plan: it ends some shards and starts others in their place. The package docstring describes how.

Invariant: phases only advance, PREPARE -> SEAL -> RETIRE -> DONE. From PREPARE and SEAL a plan can go to
CANCELLING, and from there to CANCELLED, or to RETIRE if the log of a source had already decided for the plan.
When a phase ends: plan_steps.py. Which plans are useful: policies/planner.py.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

from holdfast_node.cache.seal import Target


class Kind(IntEnum):
    """What a plan does; numbers as in placement.proto. SPLIT and MERGE keep the nodes."""

    SPLIT = 1
    MERGE = 2
    MOVE = 3


class Phase(IntEnum):
    """How far a plan has come; numbers as in placement.proto."""

    PREPARE = 1
    SEAL = 2
    RETIRE = 3
    DONE = 4
    CANCELLING = 5
    CANCELLED = 6


OPEN = frozenset((Phase.PREPARE, Phase.SEAL, Phase.RETIRE, Phase.CANCELLING))


class Source(NamedTuple):
    """A shard that a plan ends, as it is in the map. replicas: node ids."""

    group: int
    start: bytes
    end: bytes
    replicas: tuple[int, ...]


class Plan(NamedTuple):
    """See the module docstring.

    Attributes:
        id: never reused; Seal and Abort entries contain it.
        namespace: of all its shards.
        sources: ordered by group id. They are sealed in this order, and the log of the last one decides.
        targets: in key order. Together they cover the same keys as the sources.
        reason: who requested it, or the policy with its statistics.
        created_ms, ended_ms: wall clock of the placement leader; ended_ms 0: open.
        why_cancelled: for the operator; empty: not cancelled.
    """

    id: int
    kind: Kind
    namespace: str
    sources: tuple[Source, ...]
    targets: tuple[Target, ...]
    phase: Phase = Phase.PREPARE
    reason: str = ""
    created_ms: int = 0
    ended_ms: int = 0
    why_cancelled: str = ""

    @property
    def is_open(self) -> bool:
        """Whether steps of it remain."""
        return self.phase in OPEN

    @property
    def decider(self) -> Source:
        """The source whose log decides between Seal and Abort."""
        return self.sources[-1]

    def newcomers(self) -> tuple[tuple[int, Target], ...]:
        """(node, target) of each replica whose node lacks a source and therefore must copy."""
        held = set.intersection(*(set(source.replicas) for source in self.sources))
        return tuple(
            (node, target) for target in self.targets for node in target.replicas if node not in held
        )


class Part(NamedTuple):
    """A target before it has a group id. replicas: node ids, the preferred leader first."""

    start: bytes
    end: bytes
    replicas: tuple[int, ...]


class Shape(NamedTuple):
    """A proposed plan.

    Attributes:
        sources: groups to end, in any order.
        targets: in key order.
        epoch: of the map that the proposal is based on.
    """

    kind: Kind
    sources: tuple[int, ...]
    targets: tuple[Part, ...]
    epoch: int
