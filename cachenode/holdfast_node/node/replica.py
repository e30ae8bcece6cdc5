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
    """The interface shared by the replicated states of shards and of the placement group."""

    @property
    def sealed(self) -> Sealed | None: ...
    @property
    def max_aborted_plan(self) -> int: ...
    @property
    def level(self) -> int: ...
    def apply_entry(self, entry: bytes, position: tuple[int, int]) -> object:
        """Applies a log entry at `position` (index, term), or raises UnknownEntryError."""
        ...

    def cut(self, start: bytes, end: bytes, source: int) -> ReplicaState:
        """Returns the initial state of a new shard for keys [start, end) of the sealed group `source`."""
        ...

    def free(self, count: int) -> bool:
        """Frees about `count` items, and returns whether any are left. See free_in_steps.py."""
        ...

    def freeze(self) -> Image: ...
    def builder(self) -> StateBuilder: ...
    def restored(self, builder: Any) -> ReplicaState:
        """Returns the replica state that `builder` has restored from a snapshot."""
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
        """Attaches the replica to its Raft group, in the same synchronous call that creates the group."""
        ...

    def propose_seal_command(self, command: SealCommand, deadline: float, done: ProposalDone) -> None:
        """Proposes a log entry that ends this group (Seal), or prevents (Abort) or undoes (Unseal) that."""
        ...


def empty_state(namespace: str) -> ReplicaState:
    """Creates an empty state of the kind that the namespace's replicas have."""
    return PlacementState() if namespace == PLACEMENT_NAMESPACE else State()


def is_catching_up(group: Group) -> bool:
    """Returns whether a replica is still applying old entries, and so cannot lead or serve reads."""
    return group.is_recovering() or (group.engine.is_leader and not group.is_leader)
