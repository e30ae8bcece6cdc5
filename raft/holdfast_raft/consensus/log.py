"""A group's log in memory, over the node's WAL: the journal that PySyncObj reads and writes.

The log is two lists, of commands and of terms. Their first item is the *base*: the position just before the
first entry, with its true term and a command that is never applied. Every change appends a WAL record and
does not wait for it. Whether an entry is durable depends on the LSN of the last record that wrote it, not on
its index: after a truncation the same index belongs to another record
(docs/internals/replication.md#commit-and-durability).

Invariants:
- Item i of both lists belongs to the entry `base_index + i`.
- `durable_index` <= the last index, and every entry up to it is on disk as it is held here.
- Entries covered by the latest snapshot may stay in memory for slow followers. The WAL no longer keeps them.

The camelCase methods are PySyncObj's Journal interface (pysyncobj/journal.py of 0.3.17).
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass
from typing import NamedTuple, Protocol, overload

from holdfast_raft.wal.wal import RecoveredGroup

Entry = tuple[bytes, int, int]
"""A log entry as (command, index, term). A command's first byte is PySyncObj's command type."""

BASE_COMMAND = b"\x01"
"""PySyncObj's NO_OP, as the command of the base."""

APPEND_ENTRIES_MAX = 256
BULK_BYTES_MIN = 64 * 1024
"""Appends of this size and more take the bulk lane, so that they do not delay heartbeats."""


class LogPosition(NamedTuple):
    """An entry's position: index and term name one entry of a group for ever."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    term: int


@dataclass(frozen=True, slots=True)
class LogLimits:
    """The limits that decide when a group's log is compacted, and how much one message carries.

    Attributes:
        snapshot_after_bytes: A new snapshot is due after this many applied bytes.
        trailing_bytes: How much of the log that a snapshot covers stays in memory for slightly lagging
            followers.
        append_entries: The most entries in one append.
        bulk_bytes: Appends of at least this size take the bulk lane.
        copied_bytes: Replaces `trailing_bytes` while another node copies this group.
        snapshot_rest: After some steps, a node's snapshots pause this many times as long as the steps took.
            Clients wait for the loop and none waits for a snapshot, so snapshots get a fifth of its time.
        entry_bytes: The overhead of an entry that counts towards `trailing_bytes` and `copied_bytes`.
        early_snapshot_bytes: The smallest log for which a snapshot is taken early (own_snapshots.py).
    """

    snapshot_after_bytes: int = 64 * 1024 * 1024
    trailing_bytes: int = 8 * 1024 * 1024
    append_entries: int = APPEND_ENTRIES_MAX
    bulk_bytes: int = BULK_BYTES_MIN
    copied_bytes: int = 256 * 1024 * 1024
    snapshot_rest: float = 4
    entry_bytes: int = 0
    early_snapshot_bytes: float = math.inf


class GroupWal(Protocol):
    """The WAL's methods that a journal uses. Each returns the LSN of its record."""

    def append_entry(self, group: int, index: int, term: int, data: bytes) -> int: ...
    def truncate(self, group: int, from_index: int) -> int: ...
    def set_hard_state(self, group: int, term: int, vote: int | None) -> int: ...
    def set_base(self, group: int, index: int, term: int, *, keep_suffix: bool) -> int: ...


class Journal:
    """A group's in-memory log, which writes every change to the WAL. Its attributes are read-only.

    Attributes:
        commands, terms: The commands and terms of the base and of the entries after it.
        base_index, last_index, last_term: The ends of the log.
        durable_index: The last index known to be on disk.
    """

    def __init__(self, wal: GroupWal, recovered: RecoveredGroup) -> None:
        """Builds the log from the WAL's recovered entries, which were all synced again at open."""
        self._wal = wal
        self._group = recovered.group
        base_index, base_term = recovered.base
        self.commands = [BASE_COMMAND, *(command for command, _, _ in recovered.entries)]
        self.terms = [base_term, *(term for _, _, term in recovered.entries)]
        self._term = recovered.term
        self._vote = recovered.vote
        self._unsynced: deque[tuple[int, int]] = deque()  # (lsn, index), both ascending
        self.base_index = base_index
        self.last_index = base_index + len(recovered.entries)
        self.last_term = self.terms[-1]
        self.durable_index = self.last_index
        self.hard_state_lsn = 0  # a vote or confirmation leaves once this is durable
        self.appended_lsn = 0  # an acknowledgement of entries leaves once this is durable
        self.held_bytes = sum(map(len, self.commands))

    # ---- for the rest of the package ------------------------------------------------------------

    @property
    def has_unsynced(self) -> bool:
        """Whether some log entries have not been synced to disk yet."""
        return bool(self._unsynced)

    def become_replica(self, term: int, vote: int | None) -> None:
        """Turns a copy's log into a replica's, with the first term and vote from its creation record."""
        assert self._term == 0, "a copy takes no part in elections"
        self._term, self._vote = term, vote

    def synced(self, durable_lsn: int) -> None:
        """Advances `durable_index`, now that every record up to `durable_lsn` is on disk."""
        unsynced = self._unsynced
        while unsynced and unsynced[0][0] <= durable_lsn:
            self.durable_index = unsynced.popleft()[1]

    def bytes_after(self, index: int) -> int:
        """Returns the size of the entries after `index` that are in memory."""
        return sum(map(len, self.commands[max(0, index - self.base_index) + 1 :]))

    def term_at(self, index: int) -> int | None:
        """Returns the term of the entry or base at `index`, or None if it is not in memory."""
        if self.base_index <= index <= self.last_index:
            return self.terms[index - self.base_index]
        return None

    def from_index(self, index: int, bytes_max: int, count_max: int) -> list[Entry]:
        """Returns entries from `index` (> base_index) within the limits, but at least one if any exist."""
        offset = index - self.base_index
        assert offset > 0, f"entry {index} is not held: the base is {self.base_index}"
        count = size = 0
        for command in self.commands[offset : offset + count_max]:
            size += len(command)
            if count and size > bytes_max:
                break
            count += 1
        return self[offset : offset + count]

    def start_after(self, index: int, term: int) -> int:
        """Lets the WAL free the entries up to (index, term), which a durable snapshot covers.

        Keeps the entries after it if the log contains (index, term), else drops the whole log. Returns the
        LSN of the BASE record.
        """
        keep_suffix = self.term_at(index) == term
        lsn = self._wal.set_base(self._group, index, term, keep_suffix=keep_suffix)
        if not keep_suffix:
            self.commands, self.terms = [BASE_COMMAND], [term]
            self.held_bytes = len(BASE_COMMAND)
            self._unsynced.clear()
            self.base_index = self.last_index = self.durable_index = index
            self.last_term = term
        self.appended_lsn = lsn
        return lsn

    def forget_below(self, index: int) -> None:
        """Frees the memory of entries up to `index`, which a snapshot covers."""
        offset = index - self.base_index
        if offset <= 0:
            return
        assert index <= self.last_index, "the new base must be an entry of this log"
        self.held_bytes -= sum(map(len, self.commands[: offset + 1])) - len(BASE_COMMAND)
        self.commands[: offset + 1] = [BASE_COMMAND]
        del self.terms[:offset]
        self.base_index = index

    # ---- PySyncObj's Journal interface -----------------------------------------------------------

    def add(self, command: bytes, idx: int, term: int) -> None:
        assert idx == self.last_index + 1, "entries are appended without gaps"
        lsn = self._wal.append_entry(self._group, idx, term, command)
        self.commands.append(command)
        self.terms.append(term)
        self._unsynced.append((lsn, idx))
        self.last_index, self.last_term, self.appended_lsn = idx, term, lsn
        self.held_bytes += len(command)

    def deleteEntriesFrom(self, entryFrom: int) -> None:  # noqa: N802, N803 - PySyncObj's names
        """Drops the entries from position `entryFrom` on, also on disk."""
        assert entryFrom > 0, "the base is never dropped"
        index = self.base_index + entryFrom
        self.appended_lsn = self._wal.truncate(self._group, index)
        self.held_bytes -= sum(map(len, self.commands[entryFrom:]))
        self.last_index, self.last_term = index - 1, self.terms[entryFrom - 1]
        del self.commands[entryFrom:], self.terms[entryFrom:]
        while self._unsynced and self._unsynced[-1][1] >= index:
            self._unsynced.pop()
        self.durable_index = min(self.durable_index, index - 1)

    def deleteEntriesTo(self, entryTo: int) -> None:  # noqa: ARG002, N802, N803
        raise AssertionError("PySyncObj's compaction is not used: see start_after")

    def clear(self) -> None:
        raise AssertionError("PySyncObj's snapshot install is not used: see start_after")

    @overload
    def __getitem__(self, item: int) -> Entry: ...
    @overload
    def __getitem__(self, item: slice) -> list[Entry]: ...
    def __getitem__(self, item: int | slice) -> Entry | list[Entry]:
        indexes = range(self.base_index, self.last_index + 1)
        if isinstance(item, slice):
            return list(zip(self.commands[item], indexes[item], self.terms[item], strict=True))
        return self.commands[item], indexes[item], self.terms[item]

    def __len__(self) -> int:
        return len(self.commands)

    def _destroy(self) -> None:
        """Does nothing, because the WAL may still need to copy the entries to a newer segment."""

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:  # noqa: N802, N803
        """Does nothing, because after a restart the commit index comes from the snapshot (D12)."""

    def getRaftCommitIndex(self) -> int:  # noqa: N802
        return self.base_index

    def setCurrentTerm(self, term: int, votedForNodeId: int | None) -> None:  # noqa: N802, N803
        if (term, votedForNodeId) == (self._term, self._vote):
            return
        assert term >= self._term, "a term never goes back"
        self._term = term
        self._vote = votedForNodeId
        self.hard_state_lsn = self._wal.set_hard_state(self._group, term, votedForNodeId)

    def getCurrentTerm(self) -> int:  # noqa: N802
        return self._term

    def getVotedForNodeId(self) -> int | None:  # noqa: N802
        return self._vote

    def onOneSecondTimer(self) -> None:  # noqa: N802
        """Does nothing, because this journal writes nothing periodically."""

    def __repr__(self) -> str:
        return (
            f"<Journal of group {self._group}: ({self.base_index}..{self.last_index}],"
            f" durable to {self.durable_index}, term {self._term}>"
        )
