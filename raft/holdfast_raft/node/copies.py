"""Manages the group copies that a node receives, and the copies that it serves to other nodes.

A copy becomes a replica in these steps:
1. `start` writes a COPYING record. `Copy` (copy_receiver.py) then receives the source's state and entries.
2. When the owner sees the entry that ends the source, it calls `promote`. This writes the creation record.
3. Or `drop` ends the copy. A tombstone stays, so that the id is never used again.

`CopySender` (copy_sender.py) answers the copies of other nodes.
"""

from __future__ import annotations

from collections.abc import Callable

from holdfast_raft.consensus.context import GroupContext
from holdfast_raft.consensus.group import Group
from holdfast_raft.node.copy_receiver import Copy
from holdfast_raft.node.copy_sender import CopySender
from holdfast_raft.node.replicas import GroupIdUsedError, Replicas
from holdfast_raft.state_machine import StateMachine
from holdfast_raft.transport.messages import CopyChunk, CopyEntries, CopyPull, CopyRefused, RaftMessage
from holdfast_raft.wal.wal import Created, Wal

CopyMessage = CopyPull | CopyChunk | CopyEntries | CopyRefused


class Copies:
    """Starts, promotes and drops a node's copies of groups.

    Attributes:
        table: The running copies, by the id of the group that each will become.
    """

    def __init__(self, node: GroupContext, wal: Wal, replicas: Replicas) -> None:
        self.table: dict[int, Copy] = {}
        self._node = node
        self._wal = wal
        self._replicas = replicas
        self._sender = CopySender(replicas.groups, node)

    def start(
        self,
        group: int,
        source: int,
        machine: StateMachine,
        from_nodes: tuple[int, ...],
        bytes_per_s: int,
        state_position: Callable[[int, int], tuple[int, int]] | None,
        applied: Callable[[int, int], None] | None,
    ) -> Copy:
        state = self._wal.group_state(group)
        if state is not None and state.copying is None:
            raise GroupIdUsedError(f"the id of group {group} was used before on this node")
        assert group not in self.table, f"a copy for group {group} is running"
        copy = self.table[group] = Copy(
            group,
            source,
            machine,
            from_nodes,
            bytes_per_s,
            self._node,
            self._wal,
            state_position or (lambda index, term: (index, term)),
            applied or (lambda _index, _term: None),
        )
        return copy

    def drop(self, group: int) -> None:
        """Discards a group copy, even an earlier process's. Raises ValueError if there is no such copy."""
        if self._replicas.is_retired(group):
            return
        state = self._wal.group_state(group)
        if state is None or state.copying is None:
            raise ValueError(f"there is no copy for group {group}")
        copy = self.table.pop(group, None)
        if copy is not None:
            copy.end()
            copy.machine.close()
        self._replicas.retire(group)

    def unfinished(self) -> dict[int, int]:
        """Returns the copies that an earlier process did not finish, with their sources."""
        return {
            group: state.copying
            for group, state in self._wal.groups()
            if state.copying is not None and group not in self.table
        }

    def promote(
        self, group: int, members: tuple[int, ...], machine: StateMachine | None, about: bytes
    ) -> Group:
        copy = self.table[group]
        assert copy.journal is not None, "a copy needs a state before it becomes a replica"
        assert self._node.me in members, f"node {self._node.me} is no member of group {group}"
        created = Created(group, members, copy.index, copy.term, copy.snapshot_crc, about)
        lsn = self._wal.create_group(created)
        del self.table[group]
        copy.end()
        copy.journal.become_replica(created.first_term, created.first_vote)
        return self._replicas.begin(created, copy.journal, machine or copy.machine, lsn)

    # ---- for the driver ------------------------------------------------------------------------------

    def handle_message(self, peer: int, message: RaftMessage, body: CopyMessage) -> None:
        if isinstance(body, CopyPull):
            self._sender.handle_pull(peer, message.group, body)
            return
        copy = self.table.get(body.copy)
        if copy is not None and copy.source == message.group:
            copy.handle_reply(peer, body)

    def turn(self) -> None:
        self._sender.turn()
        for copy in list(self.table.values()) if self.table else ():
            copy.turn()

    def synced(self, durable_lsn: int) -> None:
        for copy in self.table.values():
            copy.synced(durable_lsn)

    def sweep(self) -> None:
        self._sender.sweep()

    def disconnected(self, peer: int) -> None:
        self._sender.disconnected(peer)
        for copy in list(self.table.values()):
            copy.disconnected(peer)

    def close(self) -> None:
        self._sender.close()
        for copy in self.table.values():
            copy.end()
