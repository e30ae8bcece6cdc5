"""Syncs the WAL on its thread: one sync at a time, for the records of all groups.

A sync that lacks disk space is tried again once there is room. Any other failure ends the process and is
never tried again. The kernel may have marked pages as clean that never reached the disk, so a second sync
could succeed without writing them (Rebello et al., ATC 2020). A sync that does not end is the
matter of disk_supervisor.py.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

from holdfast_raft.platform.clock import Clock
from holdfast_raft.platform.runner import Job, RunJob
from holdfast_raft.wal.committed_index import CommittedIndexes
from holdfast_raft.wal.wal import SyncJob, Wal

logger = logging.getLogger(__name__)

MARK_AFTER = 0.01
"""Seconds after its last sync at which an idle WAL writes a synced_to mark."""
RECORD_EVERY = MARK_AFTER
"""The minimum seconds between writes of the commit indexes, each of which delays a WAL sync.

It must not exceed MARK_AFTER, so that the last sync before the WAL goes idle writes them.
"""


class WalSync:
    """Starts the WAL's syncs and handles their results.

    Attributes:
        mark_at: The time at which a mark is due, and so a turn is needed.
        closed: Once set, no sync starts, and the end of a running one is ignored.
    """

    def __init__(
        self,
        wal: Wal,
        committed: CommittedIndexes,
        on_wal_thread: RunJob,
        clock: Clock,
        synced: Callable[[int, float], None],
        fatal: Callable[[BaseException], None],
    ) -> None:
        """Arranges for `synced` to be called with the durable LSN and duration in seconds of each sync."""
        self.mark_at = float("inf")
        self.closed = False
        self._wal = wal
        self._committed = committed
        self._on_wal_thread = on_wal_thread
        self._clock = clock
        self._synced = synced
        self._fatal = fatal
        self._is_running = False
        self._record_at = float("-inf")

    @property
    def is_idle(self) -> bool:
        """Whether no WAL sync is running and no sync mark is scheduled."""
        return not self._is_running and self.mark_at == float("inf")

    def start(self, now: float) -> None:
        """Starts a WAL sync unless one is running. The same job may also write the commit index file."""
        if self._is_running or self.closed:
            return
        if now >= self.mark_at and self._wal.needs_mark:
            self._wal.append_mark()
        job = self._wal.begin_sync()
        if job is None:
            return
        self._is_running = True
        self.mark_at = float("inf")
        write_committed = None
        if now >= self._record_at and self._committed.unwritten:
            write_committed, self._record_at = self._committed.write_job(), now + RECORD_EVERY
        run = job.run if write_committed is None else partial(_in_order, write_committed, job.run)
        self._on_wal_thread(run, lambda error: self._ended(job, now, error))

    def _ended(self, job: SyncJob, started: float, error: BaseException | None) -> None:
        self._is_running = False
        if self.closed or (error is not None and self._wal.postpone(job, error)):
            return
        if error is not None:
            self.closed = True
            logger.critical("the write-ahead log failed, this node stops now: %s", error)
            self._fatal(error)
            return
        durable = self._wal.end_sync(job)
        now = self._clock.monotonic()
        self.mark_at = now + MARK_AFTER if self._wal.needs_mark else float("inf")
        self._synced(durable, now - started)


def _in_order(first: Job, second: Job) -> None:
    first()
    second()
