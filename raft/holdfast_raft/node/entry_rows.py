"""The fast path of replication, which sends a peer all groups' new entries as rows of one message.

The peer writes all rows to its WAL, and confirms them in one message after one sync. A row means the same as
an Append, and a row of the answer the same as an AppendReply. One that does not simply continue its group's
log is handled as that message. tests/property/test_entry_rows.py checks that both ways give the same.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from holdfast_raft.consensus.context import GroupContext
from holdfast_raft.consensus.group import Group
from holdfast_raft.transport.messages import Appends, AppendsReply, RaftMessage, append_of, append_reply_of
from holdfast_raft.wal.wal import Wal

MESSAGE_BYTES: Final = 256 * 1024
"""The size beyond which collected rows are sent without waiting for the end of the turn."""

HandleMessage = Callable[[int, RaftMessage], None]


class EntryRows:
    """Batches the appends of all groups into one message per peer. Implements `context.Rows`.

    Attributes:
        waiting: The rows of this turn, by peer.
    """

    def __init__(
        self, node: GroupContext, wal: Wal, groups: Mapping[int, Group], fall_back: HandleMessage
    ) -> None:
        """Creates the append batcher.

        `fall_back` handles the rows that do not fit the fast path. `groups` is kept as a live view.
        """
        self.waiting: dict[int, Appends] = {}
        self._node, self._wal, self._groups, self._fall_back = node, wal, groups, fall_back
        self._size_bytes = 0

    def add(self, peer: int, head: tuple[int, ...], commands: list[bytes], size_bytes: int) -> None:
        """Adds a group's entries to the peer's next message. `head` is one row of `Appends.heads`."""
        if peer in self.waiting:
            heads, known = self.waiting[peer]
            heads += head
            known += commands
        else:
            self.waiting[peer] = Appends([*head], commands[:])
        self._size_bytes += size_bytes
        if self._size_bytes > MESSAGE_BYTES:
            self.send()

    def send(self) -> None:
        waiting, self.waiting, self._size_bytes = self.waiting, {}, 0
        for peer, message in waiting.items():
            self._node.post(peer, message, 0)

    def handle_appends(self, peer: int, message: Appends) -> None:
        """Appends a leader's rows to the local logs, and confirms them once they are durable."""
        node, groups, commands = self._node, self._groups, message.commands
        now, end, confirmed = node.clock.monotonic(), 0, list[int]()
        has_capacity, heads = not (self._wal.is_short or node.disk.refusal), iter(message.heads)
        for number, term, index, prev_term, commit_index, count in zip(*[heads] * 6, strict=True):
            start, end = end, end + count
            own = commands[start:end]
            if (
                has_capacity
                and number in groups
                and (group := groups[number]).handle_row(peer, term, index, prev_term, commit_index, own, now)
            ):
                confirmed += (number, term, index + count, 1 if now >= group.eager_until else 0)
            else:
                self._fall_back(peer, append_of(number, term, index, prev_term, commit_index, own))
        if confirmed:
            node.post(peer, AppendsReply(confirmed), self._wal.appended_lsn)

    def handle_reply(self, peer: int, reply: AppendsReply) -> None:
        """Passes a follower's confirmations to the groups that this node leads."""
        groups, rows, now = self._groups, iter(reply.rows), self._node.clock.monotonic()
        for number, term, index, is_patient in zip(*[rows] * 4, strict=True):
            if number not in groups or not groups[number].handle_row_reply(
                peer, term, index, is_patient, now
            ):
                self._fall_back(peer, append_reply_of(number, term, index))
