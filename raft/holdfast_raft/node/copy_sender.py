"""Sends a group's state and committed entries to nodes that copy it: the other side of copy_receiver.py.

Any replica answers, whatever its role. While the log contains the requested position, the answer is the
entries after it. Otherwise it is the latest snapshot, one chunk for each request.

Invariants:
- Only committed entries are sent, and only this group's own. Entries below the base of a replica that was
  created from a copy hold another group's state.
- Each request has one reply, at the latest about HOLD_SECONDS after it. If there is nothing new, it is empty.
- While a node copies, the entries after its position stay in memory, up to `LogLimits.copied_bytes`.
  Otherwise a state that takes long to send would always be followed by the next snapshot.
- What is kept for a copy is freed when it is silent for too long or disconnects.

The copying node sets the pace: nothing is sent without a request.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import dataclass

from holdfast_raft.consensus.context import GroupContext
from holdfast_raft.consensus.group import Group
from holdfast_raft.consensus.log import Journal
from holdfast_raft.consensus.replication import BULK_QUEUED_MAX
from holdfast_raft.snapshots.files import SnapshotDamaged, SnapshotInfo, SnapshotReader
from holdfast_raft.transport.messages import CopyChunk, CopyEntries, CopyPull, CopyRefused, MessageBody

logger = logging.getLogger(__name__)

HOLD_SECONDS = 0.05
"""How long a reply waits for new entries."""
ENTRIES_BYTES_MAX = 1024 * 1024
ENTRIES_MAX = 4096
COPIES_MAX = 16
"""The most copies that this node serves at a time. Each may hold a file open."""
SILENT_AFTER = 10.0
"""Seconds without a request after which a copy is forgotten."""
COUNTED_MAX = 1024
"""The most entries for which a copy's lag in bytes is summed exactly instead of estimated."""


@dataclass(slots=True)
class _Served:
    """The sender's state for a node that copies a group and needs the entries after `needs_after`."""

    group: int
    heard_at: float
    needs_after: int = 0
    reader: SnapshotReader | None = None
    request: CopyPull | None = None  # without a reply yet
    reply_by: float = 0.0

    def close(self) -> None:
        if self.reader is not None:
            self.reader.close()
            self.reader = None


class CopySender:
    """Serves other nodes' copy requests. The driver calls `turn` after its groups' turns."""

    def __init__(self, groups: Mapping[int, Group], node: GroupContext) -> None:
        self._groups = groups
        self._node = node
        self._served: dict[tuple[int, int], _Served] = {}  # by (node, group that the copy is to become)

    def __repr__(self) -> str:
        return f"<CopySender to {len(self._served)} copies>"

    def handle_pull(self, peer: int, number: int, pull: CopyPull) -> None:
        """Handles a node's request for the next entries or snapshot chunk to copy from group `number`."""
        now = self._node.clock.monotonic()
        copy = self._served.get((peer, pull.copy))
        if copy is not None and copy.group != number:
            self._forget((peer, pull.copy))
            copy = None
        if copy is None:
            if len(self._served) >= COPIES_MAX:
                self._refuse(peer, number, pull, "this node serves too many copies already")
                return
            copy = self._served[(peer, pull.copy)] = _Served(number, now)
        copy.heard_at, copy.request, copy.reply_by = now, pull, now + HOLD_SECONDS
        if not self._reply(peer, copy, pull, is_new=True):
            self._node.call_later(HOLD_SECONDS, _nothing)  # makes sure that a turn comes by then

    def turn(self) -> None:
        """Replies to the pending copy requests that can be answered now."""
        for (peer, _), copy in list(self._served.items()) if self._served else ():
            if copy.request is not None:
                self._reply(peer, copy, copy.request, is_new=False)

    def sweep(self) -> None:
        """Stops serving the group copies whose nodes have sent no request for SILENT_AFTER seconds."""
        silent_since = self._node.clock.monotonic() - SILENT_AFTER
        for key in [key for key, copy in self._served.items() if copy.heard_at < silent_since]:
            self._forget(key)

    def disconnected(self, peer: int) -> None:
        """Stops serving group copies to a disconnected peer, which asks again after it reconnects."""
        for key in [key for key in self._served if key[0] == peer]:
            self._forget(key)

    def close(self) -> None:
        for key in list(self._served):
            self._forget(key)

    def _forget(self, key: tuple[int, int]) -> None:
        copy = self._served.pop(key)
        copy.close()
        self._keep_entries(copy.group)

    def _keep_entries(self, number: int) -> None:
        """Makes the group keep the entries that its copies still need."""
        group = self._groups.get(number)
        if group is not None:
            needed = [c.needs_after for c in self._served.values() if c.group == number and c.needs_after]
            group.snapshots.keep_entries_after(min(needed, default=None))

    # ---- replies -------------------------------------------------------------------------------------

    def _reply(self, peer: int, copy: _Served, pull: CopyPull, *, is_new: bool) -> bool:
        """Replies to a copy request if there is something to send, and returns whether it did.

        `is_new` marks the first attempt, which may request a snapshot.
        """
        group = self._groups.get(copy.group)
        if group is None or group.stopped:
            self._refuse(peer, copy.group, pull, "the group is not here")
            self._forget((peer, pull.copy))
            return True
        if self._node.queued_bytes(peer) > BULK_QUEUED_MAX:
            return False  # a later turn tries again
        try:
            body = self._body(copy, group, pull, is_new=is_new)
        except (SnapshotDamaged, OSError) as error:
            logger.exception("group %d: the snapshot cannot be copied; taking a new one", group.id)
            copy.close()
            group.snapshots.replace()
            body = CopyRefused(pull.copy, f"its snapshot cannot be read: {error}")
        if body is None:
            return False
        copy.request = None
        self._node.send(peer, group.id, 0, body, 0, True)
        return True

    def _body(self, copy: _Served, group: Group, pull: CopyPull, *, is_new: bool) -> MessageBody | None:
        journal = group.journal
        if not pull.number:
            if pull.index > group.commit_index:
                return self._nothing_new(copy, group, pull)  # this replica is behind the copy
            if pull.index >= max(journal.base_index, group.created.base_index):
                if journal.term_at(pull.index) != pull.term:
                    return CopyRefused(pull.copy, f"entry {pull.index} is of another term here")
                return self._entries(copy, group, pull)
        info = self._open(copy, group, pull)
        if info is None:
            if is_new:
                group.want_snapshot()
            return self._nothing_new(copy, group, pull)
        return self._chunk(copy, group, pull, info)

    def _entries(self, copy: _Served, group: Group, pull: CopyPull) -> CopyEntries | None:
        copy.close()
        self._set_need(copy, pull.index)
        available = group.commit_index - pull.index
        if available == 0:
            return self._nothing_new(copy, group, pull)
        size = min(pull.bytes_max, ENTRIES_BYTES_MAX)
        entries = group.journal.from_index(pull.index + 1, size, min(available, ENTRIES_MAX))
        return self._entries_message(group, pull, tuple((entry[2], entry[0]) for entry in entries))

    def _nothing_new(self, copy: _Served, group: Group, pull: CopyPull) -> CopyEntries | None:
        if self._node.clock.monotonic() < copy.reply_by:
            return None
        return self._entries_message(group, pull, ())

    def _entries_message(
        self, group: Group, pull: CopyPull, entries: tuple[tuple[int, bytes], ...]
    ) -> CopyEntries:
        behind = _bytes_between(group.journal, pull.index + len(entries), group.commit_index)
        return CopyEntries(
            pull.copy, pull.index, pull.term, entries, group.commit_index, behind, group.leader is not None
        )

    def _open(self, copy: _Served, group: Group, pull: CopyPull) -> SnapshotInfo | None:
        """Opens the snapshot to send. Returns None if no snapshot reaches the start of the log yet."""
        if copy.reader is not None:
            info = copy.reader.info
            if info.index >= group.journal.base_index and _is_requested(info, pull):
                return info
            copy.close()
        latest = group.own_snapshot()
        if latest is None or latest.index < group.journal.base_index:
            return None
        copy.reader = self._node.store.open(latest)
        return latest

    def _chunk(self, copy: _Served, group: Group, pull: CopyPull, info: SnapshotInfo) -> CopyChunk:
        assert copy.reader is not None
        number = pull.number if _is_requested(info, pull) and pull.number < info.chunk_count else 0
        data = copy.reader.chunk(number)
        self._set_need(copy, info.index)
        left = info.bytes * (info.chunk_count - number - 1) // info.chunk_count
        behind = left + _bytes_between(group.journal, info.index, group.commit_index)
        return CopyChunk(
            pull.copy,
            info.index,
            info.term,
            info.crc,
            number,
            data,
            number == info.chunk_count - 1,
            group.commit_index,
            behind,
        )

    def _set_need(self, copy: _Served, index: int) -> None:
        if copy.needs_after != index:
            copy.needs_after = index
            self._keep_entries(copy.group)

    def _refuse(self, peer: int, number: int, pull: CopyPull, why: str) -> None:
        self._node.send(peer, number, 0, CopyRefused(pull.copy, why), 0, True)


def _is_requested(info: SnapshotInfo, pull: CopyPull) -> bool:
    """Returns whether a copy request asks for a chunk of exactly this snapshot."""
    return (info.index, info.term, info.crc) == (pull.index, pull.term, pull.crc)


def _bytes_between(journal: Journal, index: int, commit_index: int) -> int:
    """Returns the size of the committed entries after `index`, estimated if there are many."""
    count = commit_index - max(index, journal.base_index)
    if count <= 0:
        return 0
    if count > COUNTED_MAX:
        return journal.held_bytes * count // len(journal)
    first = commit_index - count + 1 - journal.base_index
    return sum(map(len, journal.commands[first : first + count]))


def _nothing() -> None: ...
