"""Tracks whether a split, merge or move has sealed a shard, and which plans were aborted.

A plan (a split, merge or move) takes effect if its Seal is applied in the log of the source before its Abort.
SealState decides that. It is part of the state, so every replica decides the same, also after a restore.

Invariants:
- `max_aborted_plan` never decreases. A plan at or below it never seals.
- A Seal that decides is never lifted. Two plans never both seal.

The caller checks before it proposes a Seal that the targets fill the shard's range; the state does not know
the range. handover.py creates the targets' states.

Do not rename Sealed, Target, OtherSource or their fields: their repr is a part of a state's digest.
Source: docs/internals/decisions.md.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from holdfast_node.limits import KEY_BYTES_MAX, SEAL_REPLICAS_MAX, SEAL_SOURCES_MAX, SEAL_TARGETS_MAX


class Target(NamedTuple):
    """A group that takes over the keys of [start, end). An empty `end` means no upper bound.

    The first of `replicas` should become the leader.
    """

    group: int
    start: bytes
    end: bytes
    replicas: tuple[int, ...]

    def validation_error(self) -> str:
        """Returns why the target is invalid, or '' if it is valid."""
        if not self.group:
            return "a target's group is 0"
        if max(len(self.start), len(self.end)) > KEY_BYTES_MAX:
            return f"a bound of target {self.group} is longer than a key may be"
        if self.end and self.start >= self.end:
            return f"the range of target {self.group} is empty: its start is not before its end"
        if not 1 <= len(self.replicas) <= SEAL_REPLICAS_MAX:
            return f"target {self.group} has {len(self.replicas)} replicas; it must be 1..{SEAL_REPLICAS_MAX}"
        if 0 in self.replicas or len(set(self.replicas)) != len(self.replicas):
            return f"the replicas of target {self.group} must be different nodes: {self.replicas}"
        return ""


# Not a named tuple, because that would have a method `index`.
@dataclass(frozen=True, slots=True)
class OtherSource:
    """Another source shard of the same merge, and the log position of its Seal entry."""

    group: int
    index: int
    term: int


class Seal(NamedTuple):
    """The content of a Seal log entry, which freezes a shard for a split, merge or move.

    See command.proto.
    """

    plan: int
    decides: bool
    targets: tuple[Target, ...]
    others: tuple[OtherSource, ...] = ()
    ahead_ms: int = 0

    def validation_error(self) -> str:
        """Returns why the seal is invalid, or '' if it is valid."""
        if not self.plan:
            return "plans are numbered from 1"
        if not 1 <= len(self.targets) <= SEAL_TARGETS_MAX:
            return f"a seal names {len(self.targets)} targets; it must be 1..{SEAL_TARGETS_MAX}"
        if len(self.others) >= SEAL_SOURCES_MAX:
            return f"a plan may have {SEAL_SOURCES_MAX} sources, this has {len(self.others) + 1}"
        if self.others and not self.decides:
            return "only the seal that decides names other sources"
        groups = [target.group for target in self.targets] + [other.group for other in self.others]
        if 0 in groups or len(set(groups)) != len(groups):
            return f"the groups must be different: {groups}"
        return next(filter(None, (target.validation_error() for target in self.targets)), "")


class Abort(NamedTuple):
    """The content of an Abort log entry, after which the plan can never seal this shard."""

    plan: int


class Unseal(NamedTuple):
    """The content of an Unseal entry, which reopens the shard unless the plan's seal is final."""

    plan: int


SealCommand = Seal | Abort | Unseal
"""The commands that seal a shard for a plan, or cancel the plan."""


@dataclass(frozen=True, slots=True)
class Sealed:
    """The seal under which a state is frozen, and the log position of its entry."""

    plan: int
    decides: bool
    index: int
    term: int
    targets: tuple[Target, ...]
    others: tuple[OtherSource, ...]
    ahead_ms: int = field(default=0, repr=False)  # earlier releases compare the repr

    def seal(self) -> Seal:
        """Returns the content of the entry that sealed the state."""
        return Seal(self.plan, self.decides, self.targets, self.others, self.ahead_ms)


class SealState:
    """Tracks which plan has sealed a shard, and which plans were aborted.

    The methods return '', or why the command is refused.
    """

    __slots__ = ("max_aborted_plan", "sealed")

    def __init__(self, sealed: Sealed | None = None, max_aborted_plan: int = 0) -> None:
        self.sealed = sealed
        # Every plan up to this one is aborted.
        self.max_aborted_plan = max_aborted_plan

    def seal(self, seal: Seal, position: tuple[int, int]) -> str:
        """Applies a Seal whose entry has the index and term in `position`. Retrying it changes nothing."""
        if self.sealed is not None:
            return "" if self.sealed.plan == seal.plan else f"sealed by plan {self.sealed.plan}"
        if seal.plan <= self.max_aborted_plan:
            return f"plan {seal.plan} was aborted: this log has aborted plans up to {self.max_aborted_plan}"
        self.sealed = Sealed(seal.plan, seal.decides, *position, seal.targets, seal.others, seal.ahead_ms)
        return ""

    def abort(self, plan: int) -> str:
        """Applies an Abort log entry, so that the plan can no longer seal the shard.

        This also works while another plan has sealed the shard.
        """
        if self.sealed is not None and self.sealed.plan == plan:
            return f"sealed by plan {plan}"
        self.max_aborted_plan = max(self.max_aborted_plan, plan)
        return ""

    def unseal(self, plan: int) -> str:
        """Applies an Unseal log entry, which aborts the plan and lifts its seal unless that is final."""
        if self.sealed is not None and self.sealed.plan == plan:
            if self.sealed.decides:
                return f"the seal of plan {plan} has decided and cannot be lifted"
            self.sealed = None
        self.max_aborted_plan = max(self.max_aborted_plan, plan)
        return ""
