"""Decides whether to accept a leader's snapshot after an earlier one did not fit on the disk.

A leader offers its snapshot again within a second, and the receiver learns its size only at the end. Without
this check, a replica on a full disk would receive the whole state again and again. So after a failure it
refuses the first chunk until the disk has more free space, or until some time has passed, because the state
may have become smaller.
"""

from __future__ import annotations

from collections.abc import Callable

from holdfast_raft.platform.disk_errors import NO_SPACE

MORE_BYTES = 1 << 20
"""The additional free space after which a snapshot is tried again."""
RETRY_AFTER_S = 30.0


class SnapshotAdmission:
    """Decides from the disk's free space whether one replica accepts a leader's snapshot."""

    __slots__ = ("_free_at_start", "_free_bytes", "_monotonic", "_retry_at", "_too_little_bytes")

    def __init__(self, free_bytes: Callable[[], int], monotonic: Callable[[], float]) -> None:
        self._free_bytes = free_bytes
        self._monotonic = monotonic
        self._free_at_start = 0  # free space when the current snapshot began
        self._too_little_bytes = -1  # free space at the start of the last snapshot that did not fit, or -1
        self._retry_at = 0.0

    def may_begin(self) -> bool:
        """Returns whether a snapshot that begins now may fit."""
        try:
            free = self._free_bytes()
        except OSError:  # the write will report the error
            return True
        if free < self._too_little_bytes + MORE_BYTES and self._monotonic() < self._retry_at:
            return False
        self._free_at_start = free
        return True

    def failed(self, error: BaseException | None) -> None:
        """Records a failed snapshot write. If the disk was full, `may_begin` refuses for a while."""
        if isinstance(error, OSError) and error.errno in NO_SPACE:
            self._too_little_bytes = self._free_at_start
            self._retry_at = self._monotonic() + RETRY_AFTER_S
