"""Takes snapshots of a replica's own state, and shortens its log after each.

A snapshot is due when enough bytes were applied since the last one, when the WAL needs room, or when a
follower or a copy needs one. It starts when the disk has room for it, and is written in small steps, at the
pace that all groups share (snapshots/pace.py). Once its file is durable, the log starts after it: the WAL
may free the entries it covers. Some of them stay in memory for followers that lag a little.

An *early* snapshot shortens the replay after a restart. It is taken when the log is large beside the
state, or when writes have stopped. Entries earn the credit that early snapshots spend.

Invariants:
- Over time, early snapshots write at most half as much as the log.
- An older snapshot is removed only after the BASE record that replaces it is durable.
- The snapshot that a replica was copied from is not its own: it holds another group's state.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterator
from functools import partial

from holdfast_raft.consensus.context import GroupContext, GroupView
from holdfast_raft.consensus.log import LogPosition
from holdfast_raft.snapshots.files import SnapshotInfo
from holdfast_raft.snapshots.transfer import SnapshotCapture
from holdfast_raft.wal.wal import Created

logger = logging.getLogger(__name__)

TRIM_ENTRIES, TRIM_BYTES, TRIM_PAUSE = 500, 4 << 20, 0.002
"""The limits of one step of freeing the log, and the seconds between steps.

A log may have 200 000 entries.
"""
EARLY_PRICE = 2
"""How many bytes of entries must be applied for each byte that an early snapshot may write."""
PACKING_MIN = 0.25
"""The lowest compression ratio assumed in a snapshot's cost.

A state that compresses better still takes the time to write its pages.
"""
QUIET_S = 0.5
"""Writes have stopped if no entry was applied for this long."""
QUIET_LOG_SHARE = 1 / 64
"""The smallest log, as a fraction of the snapshot size, that earns a snapshot when writes stop.

A shorter log takes less time to replay than the snapshot takes to load.
"""


class OwnSnapshots:
    """Schedules and takes the snapshots of one replica.

    Attributes:
        position: The position of the latest durable snapshot, or the start of the log if there is none.
        is_wanted: Whether to take a snapshot in the next turn that allows it.
        is_unfit: Whether the latest snapshot is missing, unreadable or badly packed, so that a new one is
            taken even at the same position.
        has_failed: Whether the last snapshot could not be written.
    """

    def __init__(self, group: GroupView, node: GroupContext) -> None:
        self._group = group
        self._node = node
        journal = group.journal
        self.position = LogPosition(journal.base_index, journal.term_at(journal.base_index) or 0)
        self.is_wanted = self.has_failed = False
        self.is_unfit = self.latest() is None
        self._packing = 0.0  # the size of the latest snapshot, divided by its estimate
        self._frozen_bytes = 0  # the estimated size of the snapshot being taken
        self._credit_bytes = 0
        self._is_early = False  # whether the wanted or running snapshot is an early one
        self._may_wait = False  # nothing depends on the wanted snapshot
        self._is_watching = False
        self._taking: SnapshotCapture | None = None
        self._applied_bytes = 0  # since the last snapshot
        self._keep_after = float("inf")

    def latest(self) -> SnapshotInfo | None:
        """Returns the latest snapshot of this group's own state. May raise SnapshotDamaged or OSError."""
        info = self._node.store.latest(self._group.id)
        return None if info is None or is_from_source(info, self._group.created) else info

    def applied(self, size_bytes: int) -> bool:
        """Counts applied bytes towards the next snapshot, and returns whether a snapshot is due."""
        limits = self._node.log_limits
        self._applied_bytes += size_bytes
        self._credit_bytes += size_bytes
        if not self._is_watching and self._applied_bytes >= limits.early_snapshot_bytes:
            self._watch_log(0)
        return self._applied_bytes >= limits.snapshot_after_bytes

    def _watch_log(self, before_bytes: int) -> None:
        """Requests an early snapshot if one is due, or checks again later while the log is growing."""
        log_bytes, is_quiet = self._applied_bytes, self._applied_bytes == before_bytes
        self._is_watching = False
        if self._group.stopped or log_bytes < self._node.log_limits.early_snapshot_bytes:
            return
        size_bytes = max(PACKING_MIN, self._packing) * self._image_bytes()
        is_paid = self._credit_bytes >= EARLY_PRICE * size_bytes
        may_borrow = is_quiet and self._credit_bytes >= 0 and log_bytes >= QUIET_LOG_SHARE * size_bytes
        if before_bytes and not self.is_taking and (is_paid or may_borrow):
            if not self.is_wanted:
                self.want()
                self._is_early = self._may_wait = True
        elif self.is_taking or not is_quiet:
            self._is_watching = True
            self._node.call_later(QUIET_S, lambda: self._watch_log(log_bytes))

    def _image_bytes(self) -> int:
        """Returns an upper bound on the size of the next snapshot, or 0 if it is unknown."""
        return self._node.disk_capacity.image_bytes(self._group.id) or 0

    @property
    def is_taking(self) -> bool:
        """Whether a snapshot is being written."""
        return self._taking is not None

    def want(self) -> None:
        """Requests a snapshot, unless one is already being taken."""
        if self._taking is None:
            self.is_wanted, self._may_wait = True, False
            self._node.mark(self._group)

    def replace(self) -> None:
        """Requests a snapshot to replace an unreadable or badly packed one, even at the same position."""
        self.is_unfit = True
        self.want()

    def keep_entries_after(self, index: int | None) -> None:
        """Keeps the entries after `index` in memory for a copy of this group. Pass None to stop."""
        self._keep_after = float("inf") if index is None else index

    @property
    def is_copied(self) -> bool:
        """Whether log entries are kept in memory for another node that is copying this group."""
        return self._keep_after != float("inf")

    # ---- taking one ----------------------------------------------------------------------------------

    def step(self, is_receiving: Callable[[], bool]) -> None:
        """Advances the running snapshot, or starts one that is due unless a leader's is being received."""
        if self._taking is None:
            is_due = self._applied_bytes >= self._node.log_limits.snapshot_after_bytes
            if not (self.is_wanted or is_due):
                return
            wake = partial(self._node.mark, self._group)
            # Early snapshots come last, and among them the longest replay comes first.
            urgency = self._applied_bytes if self._may_wait and not is_due else math.inf
            if not self._node.store.pace.may_freeze(self._group.id, self._image_bytes(), urgency, wake):
                return
        elif not self._taking.wants_turn:
            return
        node, pace = self._node, self._node.store.pace
        if not pace.is_resting:
            rest_factor = 0 if node.disk_capacity.is_tight else node.log_limits.snapshot_rest
            pace.work(lambda: self._take_step(is_receiving), node, rest_factor)
            if not (pace.is_resting and self._can_continue()):
                return
        # The group joins the wait list even right after its own time slice. On a busy loop the pause ends
        # before the group's next turn, and only groups on the list can catch up.
        pace.wait(self._group.id, self._group.turn, is_under_way=self._taking is not None)

    def _can_continue(self) -> bool:
        return self._taking is not None and self._taking.wants_turn

    def _take_step(self, is_receiving: Callable[[], bool]) -> bool:
        """Starts or advances the snapshot. Returns whether another step can follow immediately."""
        if self._taking is not None:
            self._taking.step()
        else:
            self.is_wanted = False
            if not is_receiving():
                self._start()
        if not self._can_continue():
            return False
        self._node.mark(self._group)
        return True

    def _start(self) -> None:
        group = self._group
        index = group.applied_index
        term = group.journal.term_at(index)
        if term is None or index < self.position.index + (not self.is_unfit):
            self._in_steps(self._trim_memory())  # the limits may have fallen since the last one
            return
        if not self._node.disk_capacity.claim(group.id):
            return
        self._applied_bytes = 0
        self._frozen_bytes = self._image_bytes()
        writer = self._node.store.begin(group.id, index, term)
        taking = self._taking = SnapshotCapture(
            group.machine.freeze(),
            index,
            term,
            writer,
            self._node.files,
            lambda error: self._taken(taking, writer.size_bytes, error),
            lambda: self._node.mark(group),
        )
        self._node.store.pace.frozen(group.id, self._frozen_bytes)

    def _taken(self, taking: SnapshotCapture, size_bytes: int, error: BaseException | None) -> None:
        group = self._group
        if self._taking is not taking or group.stopped:
            return  # cancelled during its last sync: the file may exist, but the log does not start there
        self._taking = None
        self._node.store.pace.released(group.id)
        self.has_failed = error is not None
        if error is not None:
            self._node.disk_capacity.release(group.id, error)
            return
        self.position = LogPosition(taking.index, taking.term)
        self.is_unfit = False
        price = EARLY_PRICE * size_bytes if self._is_early else 0
        self._credit_bytes = min(self._credit_bytes - price, self._applied_bytes)
        self._packing, self._is_early = size_bytes / max(1, self._frozen_bytes), False
        lsn = group.journal.start_after(taking.index, taking.term)
        self._in_steps(self._trim_memory())
        self.remove_older(lsn)
        self._node.mark(group)

    def _in_steps(self, steps: Iterator[bool]) -> None:
        if next(steps, False):
            self._node.call_later(TRIM_PAUSE, lambda: self._in_steps(steps))

    def _trim_memory(self) -> Iterator[bool]:
        """Frees entries that the snapshot covers, except those that slow followers or copies may need."""
        journal, limits = self._group.journal, self._node.log_limits
        keep, size = self.position.index, 0
        while keep > journal.base_index:
            size += len(journal.commands[keep - journal.base_index]) + limits.entry_bytes
            if size > (limits.copied_bytes if keep > self._keep_after else limits.trailing_bytes):
                break
            keep -= 1
            if not keep % TRIM_ENTRIES:
                yield True
        while keep > journal.base_index:
            count = len(journal.from_index(journal.base_index + 1, TRIM_BYTES, TRIM_ENTRIES))
            journal.forget_below(min(keep, journal.base_index + count))
            if keep > journal.base_index:
                yield True

    # ---- when a leader's snapshot replaces the state -------------------------------------------------

    def cancel(self) -> None:
        """Abandons the snapshot that is being taken."""
        if self._taking is not None:
            taking, self._taking = self._taking, None
            taking.cancel()
            self._node.store.pace.released(self._group.id)
            self._node.disk_capacity.release(self._group.id)

    def installed(self, position: LogPosition) -> None:
        """Records that a leader's snapshot at `position` is durable and installed."""
        self.position = position
        self._applied_bytes = 0

    def discard(self, index: int) -> None:
        """Removes a leader's snapshot that is durable but cannot be installed."""
        self._node.files(lambda: self._node.store.remove(self._group.id, index), _log_failure)

    def remove_older(self, lsn: int) -> None:
        """Removes older snapshots once the BASE record `lsn` is durable."""
        group, store, index = self._group, self._node.store, self.position.index

        def removed(error: BaseException | None) -> None:
            _log_failure(error)
            if self._taking is None:
                self._node.disk_capacity.release(group.id)

        self._node.when_durable(
            lsn, lambda: self._node.files(lambda: store.remove_older(group.id, index), removed)
        )


def is_from_source(info: SnapshotInfo, created: Created) -> bool:
    """Returns whether a replica's snapshot still holds the state of the group it was copied from."""
    return info.index < created.base_index or (created.snapshot_crc != 0 and info.crc == created.snapshot_crc)


def _log_failure(error: BaseException | None) -> None:
    if error is not None:
        logger.error("old snapshots could not be removed: %s", error)
