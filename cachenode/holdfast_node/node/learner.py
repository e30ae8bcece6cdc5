"""The state machine that copies a group from other nodes, applying its entries up to the Seal.

holdfast_raft.node.copy_receiver delivers the entries and snapshots, and local_replicas.py turns the state
into a replica.
"""

from __future__ import annotations

from holdfast_raft.state_machine import Builder, Image, UnknownEntry

from holdfast_node.cache.encoding.commands import UnknownEntryError
from holdfast_node.node.replica import ReplicaState
from holdfast_node.raft_group import BuilderAdapter


class LearnerStateMachine:
    """A holdfast_raft.state_machine.StateMachine that applies entries but serves no requests."""

    def __init__(self, state: ReplicaState) -> None:
        """Wraps an empty state of the same kind as the group that will be copied."""
        self.state = state

    def state_position(self, index: int, term: int) -> tuple[int, int]:
        """Returns the log position of a state restored from a snapshot at (index, term).

        A sealed state does not change any more, so its position is that of its Seal.
        """
        sealed = self.state.sealed
        return (index, term) if sealed is None else (sealed.index, sealed.term)

    def apply(self, index: int, term: int, data: bytes, context: object | None) -> object:  # noqa: ARG002 - part of StateMachine
        try:
            return self.state.apply_entry(data, (index, term))
        except UnknownEntryError as error:
            raise UnknownEntry(str(error)) from error

    def freeze(self) -> Image:
        return self.state.freeze()

    def builder(self) -> Builder:
        return BuilderAdapter(self.state.builder())

    def install(self, builder: Builder) -> None:
        assert isinstance(builder, BuilderAdapter), "install takes what builder() returned"
        self.state = self.state.restored(builder.inner)

    def role_changed(self, leading: bool) -> None: ...
    def received(self, sender: int, data: bytes) -> None: ...
    def turn(self) -> None: ...
    def close(self) -> None: ...
