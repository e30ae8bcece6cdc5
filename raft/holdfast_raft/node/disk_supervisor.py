"""Notices a disk that is slow or hangs, and keeps the node from holding up its groups.

Every job of the WAL's thread and of the file thread passes through here. An idle node has one each second,
the sync of `committed`. What follows depends on how long one job has been running:

    LAGGING_AFTER   the node declines leaderships that are offered to it
    SLOW_AFTER      it offers its leaderships (handover.py), and lets other nodes go first in elections
    STALLED_AFTER   the disk has a `fault`: the node takes no entries, until the job ends

Invariants:
- What waits for the disk in memory is bounded: by BUFFERED_BYTES_MAX, and by the time until the fault.
- Time in which the process did not run does not count against the disk.
- No job starts while the disk is suspended. So nothing is acknowledged that went to a lost directory.

A job that fails is its owner's matter (wal_sync.py), and a full disk that of log_retention.py.
"""

from __future__ import annotations

import logging
from functools import partial

from holdfast_raft.platform.runner import Done, Job, RunJob, Runner
from holdfast_raft.wal.wal import Wal

logger = logging.getLogger(__name__)

LAGGING_AFTER = 1.0
SLOW_AFTER = 3.0
STALLED_AFTER = 8.0
TRUSTED_AFTER = 10.0
"""A disk counts as lagging or slow for this many seconds after its last such job."""
BUFFERED_BYTES_MAX = 32 << 20
"""The most bytes of records that may wait behind a sync that has run for BUSY_AFTER."""
BUSY_AFTER = 0.25

_NEVER = float("-inf")


class _Thread:
    """Tracks the jobs of one thread. `waited` is how many seconds the current job has been running."""

    def __init__(self, run: RunJob) -> None:
        self.waited = 0.0
        self._run = run
        self._under_way = 0
        self._has_moved = False
        self._held: list[tuple[Job, Done]] | None = None

    def run(self, job: Job, done: Done) -> None:
        if self._held is None:
            self.run_anyway(job, done)
        else:
            self._held.append((job, done))

    def run_anyway(self, job: Job, done: Done) -> None:
        self._under_way += 1
        self._run(job, partial(self._ended, done))

    def _ended(self, done: Done, error: BaseException | None) -> None:
        self._under_way -= 1
        self._has_moved = True
        done(error)

    def passed(self, seconds: float) -> None:
        self.waited = self.waited + seconds if self._under_way and not self._has_moved else 0.0
        self._has_moved = False

    def hold(self) -> None:
        self._held = self._held or []

    def release(self) -> None:
        held, self._held = self._held or [], None
        for job, done in held:
            self.run_anyway(job, done)


class DiskSupervisor:
    """Times the node's disk jobs. It implements `context.DiskState`, and the driver calls `tick`.

    Attributes:
        on_wal_thread, on_file_thread: Supervised versions of the `Runner` methods.
        probe: Runs a job on the file thread even while the disk is suspended.
        fault: A sentence that says why the disk is unusable, or '' if it works, however slowly.
        refusal: Why the node accepts no entries now, or '' if it does.
        is_lagging, is_slow: Whether a recent job exceeded LAGGING_AFTER or SLOW_AFTER. Both are true during a
            fault.
    """

    def __init__(self, wal: Wal, runner: Runner) -> None:
        self._wal = wal
        self._syncs, self._files = _Thread(runner.on_wal_thread), _Thread(runner.on_file_thread)
        self.on_wal_thread: RunJob = self._syncs.run
        self.on_file_thread: RunJob = self._files.run
        self.probe: RunJob = self._files.run_anyway
        self.fault = self.refusal = ""
        self.is_lagging = self.is_slow = False
        self._suspended = ""
        self._lagged_at = self._slow_at = _NEVER

    def suspend(self, why: str) -> None:
        """Holds back all disk jobs except `probe` until `resume`. The node acts as if its disk hung."""
        self._suspended = why
        self._syncs.hold()
        self._files.hold()

    def resume(self) -> None:
        """Ends a suspension of the disk, and starts the disk jobs that were held back."""
        self._suspended = ""
        self._syncs.release()
        self._files.release()

    def tick(self, now: float, seconds: float) -> None:
        """Updates the disk's health, given how long the process has run since the last tick."""
        self._syncs.passed(seconds)
        self._files.passed(seconds)
        waited = max(self._syncs.waited, self._files.waited)
        if waited < BUSY_AFTER and not (self.is_lagging or self.refusal or self._suspended):
            return
        if waited >= LAGGING_AFTER or self._suspended:
            self._lagged_at = now
        if waited >= SLOW_AFTER or self._suspended:
            self._slow_at = now
        self.is_lagging = now < self._lagged_at + TRUSTED_AFTER
        self._set_slow(is_slow=now < self._slow_at + TRUSTED_AFTER)
        self._set_fault(self._suspended or (self._stall() if waited >= STALLED_AFTER else ""))
        is_behind = self._syncs.waited >= BUSY_AFTER and self._wal.buffered_bytes > BUFFERED_BYTES_MAX
        behind = f"over {BUFFERED_BYTES_MAX >> 20} MiB wait for its disk" if is_behind else ""
        self.refusal = self.fault or behind

    def _stall(self) -> str:
        what = "a sync of the WAL" if self._syncs.waited >= STALLED_AFTER else "a write to the data directory"
        return f"the disk hangs: {what} has not ended within {STALLED_AFTER:g} s"

    def _set_slow(self, *, is_slow: bool) -> None:
        if is_slow and not self.is_slow and not self._suspended:
            logger.warning("node.disk_slow: a write has taken %g s; others lead if they can", SLOW_AFTER)
        self.is_slow = is_slow

    def _set_fault(self, fault: str) -> None:
        if fault and fault != self.fault:
            logger.error("node.disk_fault: %s. The node takes no writes, and is not ready", fault)
        elif self.fault and not fault:
            logger.info("node.disk_works: the node takes writes again")
        self.fault = fault
