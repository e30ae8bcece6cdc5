"""Once a second: keeps the WAL short, and handles a full disk.

- If the WAL is long, the groups and copies whose entries keep its oldest segment are asked for snapshots.
  Small rests of entries are copied to a newer segment. Freed segments are unlinked on the WAL's thread.
- A snapshot needs disk space before the segments that it replaces are freed. So snapshots are requested while
  there is still room for them: a node never fills its disk with a log that it could have shortened.
- On a full disk the node transfers its leaderships to nodes that may have room.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping

from holdfast_raft.consensus.group import Group
from holdfast_raft.node.copy_receiver import Copy
from holdfast_raft.platform.clock import Clock
from holdfast_raft.platform.disk_errors import explain
from holdfast_raft.snapshots.files import SnapshotDamaged
from holdfast_raft.wal.wal import Wal

logger = logging.getLogger(__name__)

TRANSFER_EVERY = 60.0
"""Seconds between two transfers of one group: if all disks are full, no node is a better leader."""
TRANSFER_WITHIN = 1.0
SNAPSHOTS_EVERY = 30.0
"""Seconds between requests for snapshots while the disk has little room, because they may fail for lack of
it. The next request comes earlier if FREED_BYTES became free or the WAL has another segment.
"""
FREED_BYTES = 1 << 20
RELIEF_WITHIN = 10.0
"""Writes are refused for this many seconds to keep room for a snapshot. Then the room is used for writes."""

WalThread = Callable[[Callable[[], object], Callable[[BaseException | None], None]], None]


class LogRetention:
    """See the module docstring. The driver calls `run`."""

    def __init__(
        self,
        wal: Wal,
        groups: Mapping[int, Group],
        copies: Mapping[int, Copy],
        clock: Clock,
        wal_thread: WalThread,
    ) -> None:
        self._wal = wal
        self._groups = groups
        self._copies = copies
        self._clock = clock
        self._wal_thread = wal_thread
        self._transferred: dict[int, float] = {}  # group -> when
        self._was_full = False
        self._full_since = float("inf")
        # When snapshots were last requested: time, segments of the WAL, free bytes of the disk.
        self._requested_at = float("-inf")
        self._segments = 0
        self._free_bytes = 0
        # No log and no snapshot changes its size without a WAL record. The WAL for which room is kept:
        self._sizes_of: tuple[int, int, int] | None = None
        self._problem = ""  # of the last job on the WAL's thread

    def run(self) -> bool:
        """Does one round. Returns whether the next should follow soon, because there is more to copy."""
        if self._wants_snapshots():
            for number in self._wal.pins():
                log = self._groups.get(number) or self._copies.get(number)
                if log is not None and self._has_room_for(number):
                    log.want_snapshot()
        more = self._wal.compact(self._entry_at)
        for job in (self._wal.free_job(), self._wal.retry_space_job() if self._wal.disk_full else None):
            if job is not None:
                self._wal_thread(job, self._ended)
        self._log_change()
        if self._wal.disk_full:
            self._transfer_leaderships()
        return more

    def _wants_snapshots(self) -> bool:
        """Whether the WAL is too long, or the disk is short of the room that it takes."""
        sizes_of = self._wal.durable_lsn, self._wal.segment_count, len(self._groups)
        if sizes_of != self._sizes_of or self._was_full or self._wal.files.is_tight:
            self._sizes_of = None if self._was_full else sizes_of
            self._wal.keep_free({group: self._snapshot_bytes(group) for group in self._groups})
        if self._clock.monotonic() > self._full_since + RELIEF_WITHIN:
            self._wal.files.kept_free = 0
        if not self._wal.files.is_tight:
            return self._wal.over_budget
        now, segments, free = self._clock.monotonic(), self._wal.segment_count, self._wal.files.free_bytes
        is_better = segments != self._segments or free >= self._free_bytes + FREED_BYTES
        is_better |= self._wal.disk_full and free > self._wal.files.kept_free > 0
        if not is_better and now < self._requested_at + SNAPSHOTS_EVERY:
            return False
        self._segments, self._free_bytes, self._requested_at = segments, free, now
        return True

    def _snapshot_bytes(self, group: int) -> int:
        """Size of the group's latest snapshot; 0: there is none that can be read."""
        replica = self._groups.get(group)
        try:
            info = replica.own_snapshot() if replica is not None else None
        except (SnapshotDamaged, OSError):
            return 0
        return info.bytes if info is not None else 0

    def _has_room_for(self, group: int) -> bool:
        """Whether the next snapshot may fit. One that does not fit takes the last room from other files."""
        return not self._wal.disk_full or self._snapshot_bytes(group) <= self._wal.files.free_bytes

    def _log_change(self) -> None:
        """Logs one line when the disk becomes full and one when it has room again."""
        if self._wal.disk_full == self._was_full:
            return
        self._was_full = self._wal.disk_full
        self._full_since = self._clock.monotonic() if self._was_full else float("inf")
        if self._was_full:
            logger.error("writes are refused, votes and reads continue: %s", self._wal.shortage)
        else:
            logger.info("the disk has room again: writes are accepted")

    def _ended(self, error: BaseException | None) -> None:
        """A job on the WAL's thread ended. Each round tries again, but the same problem is logged once."""
        problem = "" if error is None else explain(error) if isinstance(error, OSError) else str(error)
        if problem and problem != self._problem:
            logger.error("old WAL segments could not be freed: %s", problem)
        self._problem = problem

    def _entry_at(self, group: int, index: int) -> tuple[bytes, int]:
        """(command, term) of an entry that the WAL copies to a newer segment."""
        log = self._groups.get(group) or self._copies.get(group)
        if log is None or log.journal is None:  # not opened yet
            entries = self._wal.recovered[group].entries
            command, _, term = entries[index - entries[0][1]]
        else:
            command, _, term = log.journal[index - log.journal.base_index]
        return command, term

    def _transfer_leaderships(self) -> None:
        now = self._clock.monotonic()
        for group in self._groups.values():
            if group.is_leader and now >= self._transferred.get(group.id, float("-inf")) + TRANSFER_EVERY:
                self._transferred[group.id] = now
                group.transfer(None, now + TRANSFER_WITHIN, lambda _: None)
