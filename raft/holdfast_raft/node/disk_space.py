"""Divides a node's disk between its WAL and its snapshots, so that a full disk can recover.

Only snapshots free space, and each needs space next to the one that it replaces. The *need* is the space that
lets all groups take a snapshot, one after the other.

Invariants:
- The WAL gets no segment that would cut into the need. The WAL is then *short*: its remaining space is for
  entries that add nothing, and the owner must propose no others (`refusal`).
- A snapshot starts only if it fits next to the snapshots being written. Otherwise it waits for its turn.
- On a disk with little free space, the need is held as files (snapshots/reserve.py) until a snapshot starts.

The space is measured on the file thread. Everything else is computed from sizes that the node knows.
log_retention.py requests the snapshots. The owner keeps the states small enough for `limit_bytes`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import NamedTuple

from holdfast_raft.consensus.context import GroupContext
from holdfast_raft.consensus.group import Group
from holdfast_raft.errors import Busy, DiskFull, RaftError
from holdfast_raft.node.copy_receiver import Copy
from holdfast_raft.platform.disk import describe_path
from holdfast_raft.platform.disk_errors import explain, explain_full
from holdfast_raft.platform.file_removal import LARGE_BYTES
from holdfast_raft.snapshots.files import SnapshotDamaged
from holdfast_raft.snapshots.reserve import Reserve
from holdfast_raft.wal.wal import Wal

logger = logging.getLogger(__name__)

AMPLE_BYTES = 8 << 30
"""With this much free space beyond what snapshots need, no space is reserved in advance."""
SEGMENTS_MIN = 4
"""The minimum disk space besides snapshots, in WAL segments.

Two are for the WAL. The states may grow by one segment before the next check, and are stored twice.
"""
RELIEF_WITHIN = 10.0
"""The disk counts as full if the WAL cannot grow for this many seconds and no snapshot runs."""
FREED_WITHIN = 2.0
"""Seconds for a round of retention, its snapshots, and the next round, which frees their segments."""
RETRY_AFTER, RETRY_AFTER_MAX = 1.0, 30.0
"""Seconds until a failed snapshot is tried again. They double with each failure."""
BUSY_MS = 50


class _Sizes(NamedTuple):
    """The size of a group's latest snapshot, and of a snapshot taken now."""

    last: int = 0
    next: int = 0


class _Failure(NamedTuple):
    message: str
    pause: float
    retry_at: float


class DiskSpace:
    """Decides when the WAL may grow and when a snapshot may start.

    Attributes:
        limit_bytes: The space available to this node: its own files plus the free space.
        is_tight: Whether the WAL is about to be short.
        image_bytes: Returns the most that a group's snapshot would take now, or None if the owner does not
            know.
        is_ending: Returns whether a group is about to be removed, so that its space is missing only for a
            while.
    """

    def __init__(
        self,
        node: GroupContext,
        wal: Wal,
        groups: Mapping[int, Group],
        copies: Mapping[int, Copy],
        retain_soon: Callable[[], None],
    ) -> None:
        """Measures the disk, which blocks. `retain_soon` requests a round of log retention."""
        self.is_tight = False
        self.image_bytes: Callable[[int], int | None] = lambda _group: None
        self.is_ending: Callable[[int], bool] = lambda _group: False
        self._node = node
        self._disk = node.store.disk
        self._wal = wal
        self._segment_bytes = wal.options.segment_bytes
        self._groups = groups
        self._copies = copies
        self._retain_soon = retain_soon
        self._reserve = Reserve(self._disk, min(LARGE_BYTES, self._segment_bytes // 8))
        self._chunks = 0  # the last requested size of the reserve
        self._sizes: dict[int, _Sizes] = {}
        self._sized_at = 0, 0
        self._need = 0
        self._min_bytes = 0  # the space with which the states can continue indefinitely
        self._claims: dict[int, int] = {}  # bytes of the snapshots that are being written, by group
        self._waiting: set[int] = set()
        self._failures: dict[int, _Failure] = {}
        self._lacking = 0  # bytes without which no snapshot can end the shortage
        self._relieved_at = node.clock.monotonic()
        self._used_up_at: float | None = None  # when an entry first did not fit in this segment
        self._is_measuring = self._owes_turns = False
        self._last_error = ""  # the error message of the last job
        self._is_ample = False
        self.limit_bytes = 0
        self._measure(None)
        wal.on_segment = self._segment_begun

    # ---- the state of the disk -----------------------------------------------------------------------

    @property
    def is_full(self) -> bool:
        """Whether the disk is full: the WAL cannot grow until something is deleted."""
        return self._lacking > 0 or self._wal.disk_full

    @property
    def snapshots_bytes(self) -> int:
        """The size of the latest snapshots of all groups."""
        return sum(each.last for each in self._sizes.values())

    @property
    def shortage(self) -> str:
        """A message that says what a full disk lacks and how to fix it, or '' if it is not full."""
        if self._wal.disk_full or not self._lacking:
            return self._wal.shortage
        return explain_full(describe_path(self._disk, ""), self._lacking)

    def refusal(self) -> RaftError | None:
        """Returns the error for entries that add to a state, or None if they may be proposed.

        After Busy, the leaders get a turn once the situation changes.
        """
        if not self._wal.is_short:
            return None
        if self.is_full:
            return DiskFull(f"node {self._node.me} refuses writes: {self.shortage}")
        self._owes_turns = True
        return self._busy()

    def refusal_of_all(self) -> RaftError | None:
        """Returns the error that refuses all log entries once the WAL is full and cannot grow.

        Snapshots may still free space, so the first errors are Busy.
        """
        now = self._node.clock.monotonic()
        if self._used_up_at is None:
            self._used_up_at = now
            self._retain_soon()
        return self._busy() if now < self._used_up_at + FREED_WITHIN else self.refusal()

    def _busy(self) -> Busy:
        return Busy(
            f"node {self._node.me} has little disk space, and is writing snapshots to free it", BUSY_MS
        )

    def shrunk(self) -> list[int]:
        """Returns the groups whose next snapshot would free enough space to be worthwhile."""
        share, least = (7 / 8, 1) if self.is_tight else (1 / 2, 4)
        least *= self._reserve.chunk_bytes
        return [n for n, (last, now) in self._sizes.items() if now <= min(last * share, last - least)]

    # ---- snapshots -----------------------------------------------------------------------------------

    def claim(self, group: int) -> bool:
        """Reserves space for a group's snapshot, and returns whether the snapshot may start.

        After True the caller must call `release`. After False the group is asked again later.
        """
        if group in self._waiting:
            return False
        self._sizes[group] = self._sizes_of(group)
        size, failure = self._sizes[group].next, self._failures.get(group)
        others = sum(self._claims.values()) + 2 * self._segment_bytes if self._claims else 0
        is_early = failure is not None and self._node.clock.monotonic() < failure.retry_at
        if is_early or group in self._claims or size + others > self._unused_bytes():
            self._waiting.add(group)
            return False
        self._claims[group] = size
        if self.is_tight:
            self.update()
        else:
            self._hold(self._need - sum(self._claims.values()))
        return True

    def release(self, group: int, error: BaseException | None = None) -> None:
        """Releases the disk space reserved for a snapshot that has finished, failed or been abandoned."""
        if self._claims.pop(group, None) is None:
            return
        if error is None:
            self._failures.pop(group, None)
        else:
            self._record_failure(group, error)
        if group in self._groups or group in self._copies:
            self._sizes[group] = self._sizes_of(group)
        if self._waiting or self.is_tight or not (self._is_ample or self._claims):
            self._retain_soon()

    def _record_failure(self, group: int, error: BaseException) -> None:
        """Schedules the retry of a failed snapshot, and logs the error unless it is a repeat."""
        message = error.strerror or str(error) if isinstance(error, OSError) else str(error)
        before = self._failures.get(group)
        if before is None or before.message != message:
            text = explain(error) if isinstance(error, OSError) else message
            logger.error("group %d: a snapshot could not be written, and is tried again: %s", group, text)
        pause = min(RETRY_AFTER_MAX, 2 * before.pause) if before else RETRY_AFTER
        self._failures[group] = _Failure(message, pause, self._node.clock.monotonic() + pause)

    def pop_waiting(self) -> list[int]:
        """Returns and forgets the groups whose snapshot `claim` has refused since the last call."""
        waiting, self._waiting = self._waiting, set()
        return sorted(waiting)

    # ---- the division --------------------------------------------------------------------------------

    def _segment_begun(self) -> None:
        self._used_up_at = None
        self.update()
        if self.is_tight:
            self._retain_soon()

    def update(self) -> None:
        """Decides whether the WAL may grow, and how much disk space to reserve for snapshots."""
        wal, now = self._wal, self._node.clock.monotonic()
        position = wal.appended_lsn, sum(group.applied_index for group in self._groups.values())
        if position != self._sized_at or not self._is_ample:
            self._sized_at = position
            self._update_sizes()
        claimed = sum(self._claims.values())
        spare = 0 if wal.spare_bytes else self._segment_bytes
        unused = self._unused_bytes()
        slack = unused - spare - max(self._need, claimed) - (0 if self._is_ample else self._unapplied_bytes())
        self.is_tight = slack < 2 * self._segment_bytes
        wal.limit(may_grow=slack >= 0)
        if slack >= 0 or self._claims:
            self._relieved_at = now
        is_stuck = slack < 0 and (self._lacking > 0 or now > self._relieved_at + RELIEF_WITHIN)
        self._lacking = max(0, self._min_bytes - self.limit_bytes, -slack if is_stuck else 0)
        if self._lacking:
            wal.limit(may_grow=False, may_have_spare=slack >= 0)
        self._hold(min(self._need, unused - (spare if wal.segment_count == 1 else 0)) - claimed)
        if self._owes_turns and (self.is_full or not wal.is_short):
            self._owes_turns = False
            for group in self._groups.values():
                if group.is_leader:
                    self._node.mark(group)

    def _update_sizes(self) -> None:
        self._sizes = {group: self._sizes_of(group) for group in (*self._groups, *self._copies)}
        growth = sum(max(0, now - last) for last, now in self._sizes.values())
        chunk = self._reserve.chunk_bytes  # one more, for folders and the ends of blocks
        self._need = (growth + max(map(min, self._sizes.values()), default=0)) // chunk * chunk + 2 * chunk
        staying = [each.next for group, each in self._sizes.items() if not self.is_ending(group)]
        self._min_bytes = SEGMENTS_MIN * self._segment_bytes + sum(staying) + max(staying, default=0)

    def _sizes_of(self, group: int) -> _Sizes:
        try:
            info = self._node.store.latest(group)
        except SnapshotDamaged, OSError:
            info = None
        last, known = info.bytes if info else 0, self.image_bytes(group)
        return _Sizes(last, last + self._wal.log_bytes(group) if known is None else known)

    def _unapplied_bytes(self) -> int:
        """Returns how many bytes the unapplied entries may add to the states."""
        tails = (group.entries_after(group.applied_index) for group in self._groups.values())
        return sum(len(data) for tail in tails for _, _, data in tail)

    def _stored_bytes(self) -> int:
        return self._wal.size_bytes + self._wal.spare_bytes + self.snapshots_bytes

    def _unused_bytes(self) -> int:
        """Returns the total of the free space, the reserve, and the snapshots being written."""
        return self.limit_bytes - self._stored_bytes()

    def _hold(self, size_bytes: int) -> None:
        """Resizes the disk space reserve, in a job that runs before any snapshot that starts now.

        Nothing is reserved while a leader's snapshot is being received, because its size is unknown.
        """
        holds_none = self._is_ample or self._wal.is_waiting
        if holds_none or any(group.is_receiving() for group in self._groups.values()):
            size_bytes = 0
        chunks = max(0, size_bytes // self._reserve.chunk_bytes - bool(self._claims))
        if chunks != self._chunks:
            self._chunks = chunks
            self._node.files(partial(self._reserve.resize, chunks), self._ended)

    # ---- measuring -----------------------------------------------------------------------------------

    def measure(self) -> None:
        """Starts a background job that measures `limit_bytes` and refills the snapshot reserve."""
        if self._is_measuring:
            return
        self._is_measuring = True
        stored, chunks = self._stored_bytes(), self._chunks

        def job() -> None:
            self._measure(stored)
            self._reserve.resize(chunks)

        def ended(error: BaseException | None) -> None:
            self._is_measuring = False
            self._ended(error)

        self._node.files(job, ended)

    def _measure(self, stored_bytes: int | None) -> None:
        """Measures the disk space available to this node (`limit_bytes`), on the file thread.

        `stored_bytes` estimates the size of the node's files, which is good enough if there is ample space.
        """
        free = self._disk.free_bytes()
        self._is_ample = free >= AMPLE_BYTES + 2 * self._need
        if self._is_ample and stored_bytes is not None:
            self.limit_bytes = free + stored_bytes
            return
        for _ in range(3):  # until no file has come or gone meanwhile
            before, used, free = free, self._disk.used_bytes(), self._disk.free_bytes()
            if abs(free - before) < self._reserve.chunk_bytes:
                break
        else:
            if stored_bytes is not None:  # a wrong guess could take the node out of service
                return
        self.limit_bytes = min(before, free) + used

    def _ended(self, error: BaseException | None) -> None:
        message = "" if error is None else explain(error) if isinstance(error, OSError) else str(error)
        if message and not self._last_error:
            logger.error("disk space could not be measured or reserved: %s", message)
        self._last_error = message
