"""Planted bugs of what is on disk: the WAL's syncs and its opening, snapshot files."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

DISK_BUGS = (
    Bug(
        "no-fsync",
        "The WAL never syncs, but reports its records as durable.",
        "docs/internals/replication.md#commit-and-durability, D11",
        "Nodes lose power. (A kill -9 keeps the page cache and shows nothing.)",
        (
            Edit(
                "holdfast_raft.wal.segment_files",
                "                self._zero_ahead(end)\n            self._file.sync()\n",
                "                self._zero_ahead(end)\n            # the kernel writes it\n",
            ),
        ),
    ),
    Bug(
        "tail-acked-unsynced",
        "When a WAL is opened, records after the last sync mark count as durable: they are neither copied"
        " nor synced again. A last segment with little data, which would be copied anyway, is kept too.",
        "docs/internals/replication.md#commit-and-durability",
        # Two changes in one place, because copying small last segments would hide the first one.
        "A process ends between a write and its sync, restarts and confirms these records. Then the machine"
        " fails.",
        (
            Edit(
                "holdfast_raft.wal.wal",
                "        kept, previous_end = segments_to_keep(replay, self._options.segment_bytes // 2)\n",
                "        replay.marked = replay.last_lsn\n"
                "        kept, previous_end = segments_to_keep(replay, 0)\n",
            ),
        ),
    ),
    Bug(
        "noted-before-durable",
        "The file `committed` names the last applied entry, even if this node has not synced it yet.",
        "docs/internals/replication.md#a-log-that-has-become-shorter",
        "A replica applies an entry before its own sync, and the machine fails. Its start is refused.",
        (
            Edit(
                "holdfast_raft.consensus.reads.after_restart",
                "        index = min(journal.durable_index, applied_index)\n",
                "        index = applied_index\n",
            ),
        ),
    ),
    Bug(
        "base-before-snapshot-durable",
        "A snapshot file is not synced before the log entries that it replaces are dropped.",
        "docs/internals/replication.md#commit-and-durability",
        "A node loses power after a snapshot.",
        (
            Edit(
                "holdfast_raft.snapshots.files",
                "[_header(*self._position)])\n            self._file.sync()\n",
                "[_header(*self._position)])\n            # not synced\n",
            ),
        ),
    ),
    Bug(
        "snapshot-off-by-one",
        "A snapshot that is taken while an entry is being applied claims an index that is one too high.",
        "docs/internals/replication.md#commit-and-durability",
        "A node starts from such a snapshot, or receives it, and lacks one entry.",
        (
            Edit(
                "holdfast_raft.consensus.own_snapshots",
                "        index = group.applied_index\n        term = group.journal.term_at(index)\n",
                "        index = group.applied_index + 1\n        term = group.journal.term_at(index)\n",
            ),
        ),
    ),
)
