"""Plans, which end some shards and start others in their place, as the package docstring describes.

Phases only advance: PREPARE -> SEAL -> RETIRE -> DONE. From PREPARE and SEAL a plan can go to CANCELLING, and
from there to CANCELLED, or to RETIRE if a source's log had already decided for the plan.

plan_steps.py decides when a phase ends, and policies/planner.py decides which plans are useful.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

from holdfast_node.cache.seal import Target

BY_ADMIN = "requested by an administrator"
"""How the reason of an operator's plan begins. Stored plans are recognised by it, so do not reword it."""


class Kind(IntEnum):
    """The kind of a plan, numbered as in placement.proto. SPLIT and MERGE keep the same nodes."""

    SPLIT = 1
    MERGE = 2
    MOVE = 3


class Phase(IntEnum):
    """The phase of a split, merge or move, numbered as in placement.proto."""

    PREPARE = 1
    SEAL = 2
    RETIRE = 3
    DONE = 4
    CANCELLING = 5
    CANCELLED = 6


OPEN = frozenset((Phase.PREPARE, Phase.SEAL, Phase.RETIRE, Phase.CANCELLING))


class Source(NamedTuple):
    """An existing shard that a split, merge or move replaces, with its key range and node ids."""

    group: int
    start: bytes
    end: bytes
    replicas: tuple[int, ...]


class Plan(NamedTuple):
    """A split, merge or move, and how far it has progressed.

    Attributes:
        id: A number that is never reused. Seal and Abort entries contain it.
        namespace: The namespace of all the plan's shards.
        sources: The shards to end, by group id. They are sealed in this order, and the last one's log
            decides.
        targets: The new shards, in key order. Together they cover the same keys as the sources.
        reason: Who requested the plan, or the policy and its stats.
        created_ms, ended_ms: Wall clock times of the placement leader. `ended_ms` is 0 while the plan is
            open.
        why_cancelled: An explanation for the operator, or empty if the plan was not cancelled.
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
        """Whether the plan still has steps to take."""
        return self.phase in OPEN

    @property
    def source_groups(self) -> tuple[int, ...]:
        return tuple(source.group for source in self.sources)

    @property
    def decider(self) -> Source:
        """The last source shard, whose log decides whether the plan takes effect (Seal) or not (Abort)."""
        return self.sources[-1]

    def newcomers(self) -> tuple[tuple[int, Target], ...]:
        """Returns (node, target) for each new replica whose node must first copy the shard's data."""
        held = set.intersection(*(set(source.replicas) for source in self.sources))
        return tuple(
            (node, target) for target in self.targets for node in target.replicas if node not in held
        )


class Part(NamedTuple):
    """A proposed shard without a group id. `replicas` lists its nodes, the preferred leader first."""

    start: bytes
    end: bytes
    replicas: tuple[int, ...]


class Shape(NamedTuple):
    """A proposed split, merge or move of shards, before it gets ids and becomes a `Plan`.

    Attributes:
        sources: The groups to end, in any order.
        targets: The new shards, in key order.
        epoch: The epoch of the map on which the proposal is based.
    """

    kind: Kind
    sources: tuple[int, ...]
    targets: tuple[Part, ...]
    epoch: int
