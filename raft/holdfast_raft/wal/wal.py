"""The write-ahead log of a node, shared by all its groups.

Bytes on disk: the folder `wal/` with preallocated segment files (records.py describes their bytes). Each
segment begins with the state of every group, so an old segment is needed only for its live entries.

Durability: the append methods only fill a buffer, on the loop thread. `begin_sync` takes the buffer as a
SyncJob, which writes and syncs it on any thread. After `end_sync`, every record with LSN <= `durable_lsn`
survives a power loss. Every batch starts with a mark that names the LSN synced before it.

At open, all that was durable is there, or the start fails:
- kill -9: the page cache still holds what was written. The records above the highest mark may not be on disk,
  so `open` writes them again, to a new segment that replaces the tail atomically. If the disk has no room for
  a new segment, it rewrites the tail in place (last_segment.py).
- Power loss: the end of the last segment may be torn. Unreadable bytes above the highest mark are dropped.
- Damage: unreadable bytes below the highest mark mean that synced data is lost, and so does a segment that is
  cut short or missing. `open` raises WalDamaged.

A failed sync is never retried, because the kernel may have dropped the data: SyncJob.run raises and the
owner ends the process. A write that found no space can be retried (`postpone`), because no sync has covered
it.

The class starts no thread. It keeps no entries in memory, except those read at open (`recovered`).
Source: docs/internals/replication.md#commit-and-durability; docs/internals/decisions.md D11,
D12, D26; Rebello et al., ATC 2020.
"""

from __future__ import annotations

import secrets
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from zlib import crc32

from holdfast_raft.platform.disk import Disk
from holdfast_raft.wal.last_segment import make_end_durable
from holdfast_raft.wal.live_ranges import GroupLog, Segment
from holdfast_raft.wal.records import (
    BASE,
    COPY,
    COPYING,
    CRC,
    CREATED,
    DROP_SUFFIX,
    END_BYTES,
    ENTRY,
    HARD,
    HEAD,
    HEADER_BYTES,
    KEEP_SUFFIX,
    MARK_BYTES,
    OVERHEAD_BYTES,
    RETIRE,
    STATE,
    TRUNCATE,
    Created,
    GroupState,
    Header,
    WalDamaged,
    copying_body,
    hard_body,
    header_bytes,
    mark_bytes,
)
from holdfast_raft.wal.recovery import (
    RecoveredGroup,
    WalOptions,
    bytes_to_copy,
    drop_unfinished_copies,
    recovered,
    segments_to_keep,
    stays_in_place,
)
from holdfast_raft.wal.replay import Replay, replay_wal
from holdfast_raft.wal.segment_files import NoSpace, SegmentFiles, SegmentWrite, SyncJob, create_first

__all__ = ["Created", "RecoveredGroup", "SyncJob", "Wal", "WalDamaged", "WalOptions"]

FOLDER = "wal"
_COMPACT_BELOW = 16  # an oldest segment with less than 1/16 of live entries is emptied by copying them
_COMPACT_SLICE_BYTES = 64 * 1024  # copied in one call, to keep the loop responsive
_SNAPSHOT_BYTES_PER_LOG_BYTE = 6
_KEPT, _KEPT_FROM_VITAL = 8, 32  # entries leave 1/8 of the last segment free, vital ones 1/32
_WAL_ID_BYTES = 16
_SMALL_BODY_BYTES = 16  # limit for all records that change a group's state, except creation records

_pack_head = HEAD.pack
_pack_crc = CRC.pack


def prepare_folder(disk: Disk) -> None:
    """Creates the folder, and deletes the segment that an interrupted start has left unfinished."""
    disk.make_dir(FOLDER)
    for name in disk.names(FOLDER):
        if name.endswith(".new"):
            disk.unlink(f"{FOLDER}/{name}")


class Wal:
    """The node's write-ahead log. Open it with `Wal.open`, and call its methods on the loop thread."""

    def __init__(self, disk: Disk, options: WalOptions, replay: Replay) -> None:
        """Initializes the WAL from its replayed content, and opens the segment to append to."""
        self._options = options
        self._wal_id = replay.wal_id or self._new_id()
        self._lsn = self._durable = self._marked = replay.last_lsn
        drop_unfinished_copies(replay)
        self._logs = {group: GroupLog(log.state) for group, log in replay.groups.items()}
        self._segments: OrderedDict[int, Segment] = OrderedDict()  # oldest first
        self._batch: list[SegmentWrite] = []
        self._buffers: list[bytes] = []  # of the last chunk in the batch
        self._mark_position: tuple[SegmentWrite, int, int] | None = None  # chunk, position in it, and offset
        self._job: SyncJob | None = None
        self._no_space_message, self._try_again = "", False  # why the job is postponed; whether to retry it
        self._may_grow = True
        # Called when a new segment begins. It must not append anything.
        self.on_segment: Callable[[], None] = lambda: None
        self._segment = Segment(0, 0)  # the segment being written
        self._offset = 0
        self._writable_to = 0  # Records up to this offset need no further check. It is 0 if no batch is open.
        self._segment_end = 0
        self._crc = 0
        self.files = self._start(disk, replay)
        self.recovered = {group: recovered(group, log) for group, log in replay.groups.items()}

    @classmethod
    def open(
        cls, disk: Disk, options: WalOptions | None = None, check: Callable[[Replay], None] = lambda _: None
    ) -> Wal:
        """Replays the WAL and makes all of it durable. It blocks, and may raise WalDamaged or OSError.

        `check` sees what was read before any segment changes, and may reject it by raising an exception.
        """
        prepare_folder(disk)
        replay = replay_wal(disk, FOLDER)
        check(replay)
        return cls(disk, options or WalOptions(), replay)

    def _new_id(self) -> bytes:
        """Returns a random id for a new WAL, which the records of another WAL never have."""
        return secrets.token_bytes(_WAL_ID_BYTES)

    def __repr__(self) -> str:
        first, last = next(iter(self._segments)), next(reversed(self._segments))
        return (
            f"<Wal segments {first}..{last}, {len(self._logs)} groups,"
            f" appended to {self._lsn}, durable to {self._durable}{', disk full' if self.disk_full else ''}>"
        )

    def group_state(self, group: int) -> GroupState | None:
        """Returns the current state of a group, even a retired one. The caller must not change it."""
        log = self._logs.get(group)
        return None if log is None else log.state

    def groups(self) -> Iterator[tuple[int, GroupState]]:
        return ((group, log.state) for group, log in self._logs.items())

    # ---- appending -----------------------------------------------------------------------------------

    def append_entry(self, group: int, index: int, term: int, data: bytes) -> int:
        """Appends the entry at `index`, which must follow the group's last entry. On the hot path."""
        log = self._logs[group]
        state = log.state
        if index != state.last + 1 or state.retired:
            raise ValueError(f"entry {index} of group {group} follows {state.last}")
        length = len(data)
        end = self._offset + length + OVERHEAD_BYTES
        if end > self._writable_to:
            end = self._make_room(length + OVERHEAD_BYTES) + length + OVERHEAD_BYTES
        lsn = self._lsn + 1
        head = _pack_head(length, ENTRY, group, index, term, lsn)
        self._crc = crc = crc32(data, crc32(head, self._crc))
        self._buffers += (head, data, _pack_crc(crc))
        self._offset = end
        self._lsn = lsn
        state.last = index
        live = log.tail
        if live is None or live.segment is not self._segment:
            live = log.add_range(self._segment, index)
        live.last = index
        live.bytes += length + OVERHEAD_BYTES
        return lsn

    def create_group(self, created: Created) -> int:
        """Creates a replica: a new one, or one from a copy whose log ends at the record's base.

        Raises ValueError if the group already has a replica here, or if `about` is too long.
        """
        log = self._logs.get(created.group)
        body = created.body()
        if log is None:
            lsn = self._append(CREATED, created.group, created.base_index, created.base_term, body)
            self._logs[created.group] = GroupLog(GroupState(created))
            return lsn
        self._reserve(len(body))
        log.state.become_replica(created)
        return self._append(CREATED, created.group, created.base_index, created.base_term, body)

    def begin_copy(self, group: int, source: int) -> int:
        """Starts the log of a copy of the group `source`, in place of an earlier, unfinished copy."""
        log = self._logs.get(group)
        if log is not None and log.state.copying is None:
            raise ValueError(f"group {group} already exists on this node")
        lsn = self._append(COPYING, group, 0, 0, copying_body(source))
        if log is not None:
            log.drop_from(0, lsn)
        self._logs[group] = GroupLog(GroupState(None, source))
        return lsn

    def set_hard_state(self, group: int, term: int, vote: int | None) -> int:
        """Stores term and vote. Raises ValueError if the term decreases or the vote of this term changes."""
        log = self._log_of(group)
        state = log.state
        if (term, vote) != (state.term, state.vote):
            self._reserve()
            state.set_hard_state(term, vote)
            log.hard_lsn = self._append(HARD, group, 0, term, hard_body(vote))
        return log.hard_lsn

    def truncate(self, group: int, from_index: int) -> int:
        """Removes the entries from `from_index` on."""
        log = self._log_of(group)
        self._reserve()
        log.state.cut(from_index)
        lsn = self._append(TRUNCATE, group, from_index, 0, b"")
        log.drop_from(from_index, lsn)
        return lsn

    def set_base(self, group: int, index: int, term: int, *, keep_suffix: bool) -> int:
        """Releases the entries up to (index, term), because a durable snapshot covers them.

        Pass `keep_suffix` if the log contains (index, term), to keep the later entries. Otherwise the whole
        log is dropped.
        """
        log = self._log_of(group)
        self._reserve()
        log.state.rebase(index, term, keep_suffix)
        lsn = self._append(BASE, group, index, term, KEEP_SUFFIX if keep_suffix else DROP_SUFFIX)
        log.drop_to(index, lsn)
        log.drop_from(log.state.last + 1, lsn)
        return lsn

    def retire(self, group: int) -> int:
        """Drops a group's log from the WAL, and appends a permanent tombstone for the group."""
        log = self._log_of(group)
        self._reserve()
        log.state.retire()
        lsn = self._append(RETIRE, group, 0, 0, b"")
        log.drop_from(0, lsn)
        return lsn

    def append_mark(self) -> None:
        """Opens a batch if none is open, so that the next sync writes a sync mark; see `needs_mark`."""
        self._make_room(0)

    @property
    def needs_mark(self) -> bool:
        """Whether the WAL is idle and no mark on disk confirms the last synced records yet."""
        return self._durable > self._marked and self._job is None and not self._batch

    @property
    def wal_id(self) -> bytes:
        """A random id, created with the WAL. With a stored copy of it the owner recognises its own WAL."""
        return self._wal_id

    @property
    def appended_lsn(self) -> int:
        return self._lsn

    @property
    def durable_lsn(self) -> int:
        return self._durable

    @property
    def buffered_bytes(self) -> int:
        """About how many bytes wait for the next sync."""
        if not self._batch:
            return 0
        return (len(self._batch) - 1) * self._options.segment_bytes + self._offset - self._batch[0].offset

    # ---- syncing -------------------------------------------------------------------------------------

    def begin_sync(self) -> SyncJob | None:
        """Returns a job that syncs the buffered records.

        Returns None if there are no records, or if a sync is running or has failed.
        """
        if self._try_again:
            self._try_again = False
            return self._job
        if self._job is not None or self._mark_position is None:
            return None
        chunk, position, offset = self._mark_position
        chunk.buffers[position] = mark_bytes(self._wal_id, chunk.segment, offset, self._durable)
        self._marked = self._durable
        self._job = SyncJob(self.files, self._batch, self._lsn)
        self._batch, self._mark_position, self._writable_to = [], None, 0
        return self._job

    def end_sync(self, job: SyncJob) -> int:
        """Completes a sync whose job ran without an exception. Returns the new durable LSN."""
        assert job is self._job, "syncs end in the order in which they begin"
        self._job = None
        self._no_space_message, self._try_again = "", False
        self._durable = job.lsn
        return job.lsn

    def postpone(self, job: SyncJob, error: BaseException) -> bool:
        """Postpones a job that failed for lack of space. Returns False if the process must end instead.

        `begin_sync` returns the job again after the next `retry_space_job`.
        """
        assert job is self._job, "one sync runs at a time"
        if isinstance(error, NoSpace):
            self._no_space_message = error.strerror or str(error)
        return isinstance(error, NoSpace)

    def close(self) -> None:
        """Closes the files. Records that were not synced are lost. No job may be running."""
        self.files.close()

    # ---- space ---------------------------------------------------------------------------------------

    @property
    def disk_full(self) -> bool:
        """Whether the disk had no space for a spare segment or for a write."""
        return bool(self._no_space_message or self.files.shortage)

    @property
    def shortage(self) -> str:
        """A message that says what the disk lacks and how to fix it, or '' if it lacks nothing."""
        return self._no_space_message or self.files.shortage

    @property
    def is_short(self) -> bool:
        """Whether the WAL may be unable to add a segment. If so, append only entries that add no data."""
        return not self._may_grow or bool(self._no_space_message or self.files.shortage)

    @property
    def is_waiting(self) -> bool:
        """Whether a write is waiting for disk space, so that nothing becomes durable."""
        return bool(self._no_space_message)

    def limit(self, *, may_grow: bool, may_have_spare: bool = False) -> None:
        """Sets whether the WAL may grow. A sole segment always gets a spare, or it could never be freed."""
        self._may_grow = may_grow
        self.files.wants_spare = may_grow or may_have_spare or len(self._segments) == 1

    def entries_fit(self, size: int, *, is_vital: bool = False) -> bool:
        """Returns whether `size` bytes of entries fit in the WAL.

        If the WAL cannot grow, its last bytes are reserved for votes and for entries with `is_vital`.
        """
        if not self.is_short:
            return True
        kept, spare = _KEPT_FROM_VITAL if is_vital else _KEPT, self.spare_bytes
        capacity = (
            spare - spare // kept if spare else self._segment_end - self._segment_end // kept - self._offset
        )
        return size <= capacity and not self._no_space_message

    @property
    def options(self) -> WalOptions:
        return self._options

    @property
    def size_bytes(self) -> int:
        """The size of the segments in use, including segments that are not written yet."""
        return sum(segment.size for segment in self._segments.values())

    @property
    def spare_bytes(self) -> int:
        """The size of the spare segment, or 0 if there is none or buffered records already use it."""
        return self.files.next_bytes if self.files.newest > self._segment.id else 0

    def log_bytes(self, group: int) -> int:
        """Returns the approximate size of the group's entries."""
        return self._logs[group].bytes

    def retry_space_job(self) -> Callable[[], None]:
        """Returns a job for the sync thread that checks for free space. `disk_full` has the result."""
        self._try_again = bool(self._no_space_message)
        return self.files.keep_spare

    @property
    def segment_count(self) -> int:
        """Number of segments in use, without the spare."""
        return len(self._segments)

    def over_budget(self, snapshots_bytes: int = 0) -> bool:
        """Returns whether the WAL is so large that the groups in its oldest segment should take snapshots.

        The budget grows with `snapshots_bytes`, the size of all groups' snapshots. With a fixed budget, a
        bulk load would write the square of its size.
        """
        options = self._options
        is_worth_it = self.size_bytes * _SNAPSHOT_BYTES_PER_LOG_BYTE >= snapshots_bytes
        is_long = len(self._segments) > options.segments_max
        return (is_long and is_worth_it) or self.size_bytes > options.total_bytes_max

    def pins(self) -> dict[int, int]:
        """Returns each group's approximate live bytes in the oldest segment, largest first."""
        oldest = next(iter(self._segments.values()))
        if oldest is self._segment:
            return {}
        sizes = ((group, log.bytes_in(oldest)) for group, log in self._logs.items())
        return dict(sorted((pin for pin in sizes if pin[1]), key=lambda pin: -pin[1]))

    def compact(self, entry_at: Callable[[int, int], tuple[bytes, int]]) -> bool:
        """Copies a few live entries of the oldest segment to the current one. Returns whether some are left.

        `entry_at` returns the (data, term) of the entry at (group, index).
        """
        oldest = next(iter(self._segments.values()))
        if oldest is self._segment or not oldest.range_count or self._no_space_message:
            return False
        if sum(self.pins().values()) * _COMPACT_BELOW >= self._options.segment_bytes:
            return False
        copied = 0
        for group, log in self._logs.items():
            while (live := log.first_range_in(oldest)) is not None:
                if copied >= _COMPACT_SLICE_BYTES:
                    return True
                data, term = entry_at(group, live.first)
                lsn = self._append(COPY, group, live.first, term, data)
                log.move_first(live, self._segment, len(data) + OVERHEAD_BYTES, lsn)
                copied += len(data) + OVERHEAD_BYTES
        return False

    def free_job(self) -> Callable[[], None] | None:
        """Returns a job for the sync thread that deletes segments without live entries, if there are any."""
        freed: list[int] = []
        while len(self._segments) > 1:
            oldest, following = list(self._segments.values())[:2]
            if oldest.range_count or max(oldest.released_lsn, following.opened_lsn) > self._durable:
                break
            del self._segments[oldest.id]
            freed.append(oldest.id)
        return self.files.delete_freed if self.files.free(freed) else None

    # ---- inside --------------------------------------------------------------------------------------

    def _log_of(self, group: int) -> GroupLog:
        log = self._logs.get(group)
        if log is None or log.state.retired:
            raise ValueError(f"group {group} is {'unknown' if log is None else 'retired'} on this node")
        return log

    def _reserve(self, body_bytes: int = _SMALL_BODY_BYTES) -> None:
        """Makes room in the WAL for a record.

        Call it before changing a group's state, because a new segment must begin with the old state.
        """
        if self._offset + body_bytes + OVERHEAD_BYTES > self._writable_to:
            self._make_room(body_bytes + OVERHEAD_BYTES)

    def _append(self, kind: int, group: int, index: int, term: int, body: bytes) -> int:
        size = len(body) + OVERHEAD_BYTES
        if self._offset + size > self._writable_to:
            self._make_room(size)
        self._lsn += 1
        head = _pack_head(len(body), kind, group, index, term, self._lsn)
        self._crc = crc32(body, crc32(head, self._crc))
        self._buffers += (head, body, _pack_crc(self._crc))
        self._offset += size
        return self._lsn

    def _make_room(self, size: int) -> int:
        """Makes room for a record, by starting a sync batch or a new segment if necessary."""
        if size > self._options.segment_bytes // 4:
            raise ValueError(
                f"a record of {size} bytes does not fit in a segment of {self._segment.size} bytes"
            )
        if not self._batch:
            if self._offset + MARK_BYTES > self._segment_end:
                self._next_segment()
            else:
                self._open_chunk(self._offset, [])
            self._reserve_mark()
        if self._offset + size > self._segment_end:
            self._next_segment()
        self._writable_to = self._segment_end
        return self._offset

    def _open_chunk(self, offset: int, buffers: list[bytes]) -> None:
        self._buffers = buffers
        self._batch.append(SegmentWrite(self._segment.id, offset, buffers))

    def _reserve_mark(self) -> None:
        # `begin_sync` fills in the mark. Its CRC is therefore not part of the chain.
        self._mark_position = (self._batch[-1], len(self._buffers), self._offset)
        self._buffers.append(b"")
        self._offset += MARK_BYTES

    def _next_segment(self) -> None:
        previous, size = self._segment.id, self.files.next_bytes
        states = sum(OVERHEAD_BYTES + len(log.state.body()) for log in self._logs.values())
        if size < 4 * (HEADER_BYTES + states):  # they would fill a short spare; its file will grow
            size = self._options.segment_bytes
        self._begin_segment(previous + 1, size, previous, self._lsn)
        self.on_segment()

    def _begin_segment(self, segment: int, size: int, previous: int, previous_end: int) -> None:
        """Starts a new WAL segment by buffering its header and the state of every group."""
        header = header_bytes(Header(self._wal_id, segment, previous, previous_end, self._lsn + 1))
        self._segment = self._segments[segment] = Segment(segment, size)
        self._segment_end = self._writable_to = size - END_BYTES
        self._open_chunk(0, [header])
        self._offset = HEADER_BYTES
        (self._crc,) = CRC.unpack_from(header, HEADER_BYTES - CRC.size)
        self._append_states(self._logs)
        self._segment.opened_lsn = self._lsn
        assert self._offset <= size // 2, "the group states fill half a segment: use larger segments"

    def _append_states(self, groups: Iterable[int]) -> None:
        for group in groups:
            state = self._logs[group].state
            self._append(STATE, group, state.base_index, state.base_term, state.body())

    # ---- opening -------------------------------------------------------------------------------------

    def _start(self, disk: Disk, replay: Replay) -> SegmentFiles:
        """Writes a new segment with the group states and the entries to copy, and makes it durable."""
        disk.sync_dir(FOLDER)  # the replacement must be durable before the replaced file is deleted
        kept, previous_end = segments_to_keep(replay, self._options.segment_bytes // 2)
        number = max([0, *replay.unused, *(file.id for file in replay.chain)]) + 1
        kept_ids = {file.id for file in kept}
        copied, size = bytes_to_copy(replay, kept_ids), self._options.segment_bytes
        size += copied if copied > size // 2 else 0
        file = create_first(disk, FOLDER, number, size, may_be_short=not replay.chain)
        if file is None:
            return self._resume(disk, replay)
        self._segments.update((file.id, Segment(file.id, file.size)) for file in kept)
        self._begin_segment(number, file.size(), kept[-1].id if kept else 0, previous_end)
        self._locate_entries(replay, kept_ids)
        self._buffers.append(mark_bytes(self._wal_id, number, self._offset, self._lsn))
        self._offset += MARK_BYTES
        self._durable = self._marked = self._lsn
        (chunk,) = self._batch
        self._batch, self._buffers, self._writable_to = [], [], 0
        files = SegmentFiles.begin(disk, FOLDER, self._options.segment_bytes, number, file, chunk.buffers)
        return files.finish_open([*replay.unused, *(file.id for file in replay.chain[len(kept) :])])

    def _resume(self, disk: Disk, replay: Replay) -> SegmentFiles:
        """Reopens the last WAL segment for appending, so that a node can start on a full disk."""
        last = replay.chain[-1]
        self._segments.update((file.id, Segment(file.id, file.size)) for file in replay.chain)
        self._segment, self._segment_end = self._segments[last.id], last.size - END_BYTES
        file, self._offset, self._crc, stated = make_end_durable(disk, FOLDER, last, replay.marked)
        self._marked = replay.marked
        replay.marked = replay.last_lsn  # everything that was read is durable now
        self._locate_entries(replay, set(self._segments))
        self.files = SegmentFiles(disk, FOLDER, self._options.segment_bytes, last.id, file)
        self.files.finish_open(replay.unused)
        stated -= {group for group, log in self._logs.items() if log.state.copying is not None}
        self._append_states(sorted(self._logs.keys() - stated))
        for segment in self._segments.values():  # until then, the older segments hold these states
            segment.released_lsn = self._lsn
        return self.files

    def _locate_entries(self, replay: Replay, kept_ids: set[int]) -> None:
        """Records the segment of each replayed entry, copying it to the new segment if necessary."""
        for group, replayed in replay.groups.items():
            log = self._logs[group]
            for index, stored in sorted(replayed.entries.items()):
                segment = self._segment
                if stays_in_place(stored, kept_ids, replay.marked):
                    segment = self._segments[stored.segment]
                else:
                    self._append(COPY, group, index, stored.term, stored.data)
                log.extend(segment, index, len(stored.data) + OVERHEAD_BYTES)
