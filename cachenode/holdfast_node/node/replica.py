"""The interface that local_replicas.py and the reports need from any kind of replica.

There are two kinds: shards, and replicas of the placement group. Both end with a Seal in their own log, and
both can start from a sealed state. So one mechanism moves both (docs/internals/decisions.md).
"""

from __future__ import annotations

from typing import Any, Protocol

from holdfast.shardmap import Shard as MapEntry
from holdfast_raft.consensus.group import Group
from holdfast_raft.consensus.proposals import ProposalDone
from holdfast_raft.state_machine import Image, StateMachine

from holdfast_node.cache.seal import SealCommand, Sealed
from holdfast_node.cache.state import State
from holdfast_node.placement.cluster import PLACEMENT_NAMESPACE
from holdfast_node.placement.state import PlacementState
from holdfast_node.raft_group import RaftGroup, StateBuilder


class ReplicaState(Protocol):
    """The replicated state, including what the log has decided about plans."""

    @property
    def sealed(self) -> Sealed | None: ...
    @property
    def max_aborted_plan(self) -> int: ...
    @property
    def level(self) -> int: ...
    def apply_entry(self, entry: bytes, position: tuple[int, int]) -> object:
        """Applies the entry at log position (index, term). Raises UnknownEntryError."""
        ...

    def cut(self, start: bytes, end: bytes, source: int) -> ReplicaState:
        """Returns the initial state of the target [start, end), cut from sealed group `source`."""
        ...

    def free(self, count: int) -> bool:
        """Frees about `count` items, and returns whether any are left. See free_in_steps.py."""
        ...

    def freeze(self) -> Image: ...
    def builder(self) -> StateBuilder: ...
    def restored(self, builder: Any) -> ReplicaState:
        """Returns the state that a finished builder holds."""
        ...


class LocalReplica(StateMachine, Protocol):
    """A replica on this node, whose `entry` gives its group, range and nodes."""

    entry: MapEntry

    @property
    def state(self) -> ReplicaState: ...
    @property
    def group(self) -> RaftGroup: ...
    @property
    def is_leader(self) -> bool: ...
    def bind(self, group: Any, driver: Any) -> None:
        """Receives the group, in the same synchronous call that creates it."""
        ...

    def propose_seal_command(self, command: SealCommand, deadline: float, done: ProposalDone) -> None:
        """Proposes a Seal, an Abort or an Unseal."""
        ...


def empty_state(namespace: str) -> ReplicaState:
    """Creates an empty state of the kind that the namespace's replicas have."""
    return PlacementState() if namespace == PLACEMENT_NAMESPACE else State()


def is_catching_up(group: Group) -> bool:
    """Returns whether a replica is still applying old entries, and so cannot lead or serve reads."""
    return group.is_recovering() or (group.engine.is_leader and not group.is_leader)
