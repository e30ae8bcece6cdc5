"""Keeps the WAL short and handles a full disk, in one round every second.

- If the WAL is long, the groups and copies whose entries pin its oldest segment are asked for snapshots.
  Small remainders of entries are copied to a newer segment. Freed segments are unlinked on the WAL's thread.
- They are also asked before the disk runs out of space for the WAL (disk_space.py), and so are the groups
  whose state has become much smaller than their snapshot.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping

from holdfast_raft.consensus.group import Group
from holdfast_raft.node.copy_receiver import Copy
from holdfast_raft.node.disk_space import DiskSpace
from holdfast_raft.platform.disk_errors import explain
from holdfast_raft.platform.runner import RunJob
from holdfast_raft.wal.wal import Wal

logger = logging.getLogger(__name__)


class LogRetention:
    """Frees old WAL segments and requests the snapshots that this needs. The driver calls `run`."""

    def __init__(
        self,
        wal: Wal,
        capacity: DiskSpace,
        groups: Mapping[int, Group],
        copies: Mapping[int, Copy],
        wal_thread: RunJob,
    ) -> None:
        self._wal = wal
        self._capacity = capacity
        self._groups = groups
        self._copies = copies
        self._wal_thread = wal_thread
        self._was_full = False
        self._last_error = ""  # the error message of the last job on the WAL's thread

    def run(self) -> bool:
        """Compacts the WAL, frees segments and requests snapshots. Returns True if more is left to copy."""
        wal, capacity = self._wal, self._capacity
        more = wal.compact(self._entry_at)
        free_job = wal.free_job()
        capacity.update()
        lacks_spare = wal.files.wants_spare and not wal.spare_bytes
        for job in (free_job, wal.retry_space_job() if wal.disk_full or lacks_spare else None):
            if job is not None:
                self._wal_thread(job, self._ended)
        pins = wal.pins() if wal.over_budget(capacity.snapshots_bytes) or capacity.is_tight else ()
        for number in dict.fromkeys((*capacity.shrunk(), *capacity.pop_waiting(), *pins)):
            log = self._groups.get(number) or self._copies.get(number)
            if log is not None:
                log.want_snapshot()
        self._log_change()
        return more

    def _log_change(self) -> None:
        """Logs one line when the disk becomes full and one when it has room again."""
        if self._capacity.is_full == self._was_full:
            return
        self._was_full = not self._was_full
        if self._was_full:
            logger.error("writes are refused; deletes, votes and reads continue: %s", self._capacity.shortage)
        else:
            logger.info("the disk has room again: writes are accepted")

    def _ended(self, error: BaseException | None) -> None:
        """Logs the error of a job on the WAL's thread. Each round retries, so repeats are not logged."""
        message = "" if error is None else explain(error) if isinstance(error, OSError) else str(error)
        if message and message != self._last_error:
            logger.error("old WAL segments could not be freed: %s", message)
        self._last_error = message

    def _entry_at(self, group: int, index: int) -> tuple[bytes, int]:
        """Returns the command and term of an entry that the WAL copies to a newer segment."""
        log = self._groups.get(group) or self._copies.get(group)
        if log is None or log.journal is None:  # not opened yet
            entries = self._wal.recovered[group].entries
            command, _, term = entries[index - entries[0][1]]
        else:
            command, _, term = log.journal[index - log.journal.base_index]
        return command, term
