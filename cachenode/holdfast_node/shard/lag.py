"""Decides when a replica is too far behind for watches, which then belong at another one."""

from __future__ import annotations

from typing import Final

from holdfast.errors import HoldfastError, Reason, error
from holdfast_raft.platform.clock import Clock

from holdfast_node.raft_group import RaftGroup

BEHIND_TIMEOUTS: Final = 3.3
"""Of the longest election timeouts, so 2 s by default. An election takes less."""


class Lag:
    """How far one replica is behind. A new one counts as current."""

    def __init__(self, group: RaftGroup, clock: Clock, timeout_s: float) -> None:
        self._behind_s = BEHIND_TIMEOUTS * timeout_s
        self._group = group
        self._clock = clock
        self._current_at = clock.monotonic()

    def refusal(self) -> HoldfastError | None:
        """LAGGING if the replica has a leader, so that another one can serve. NO_QUORUM if it has none."""
        if self._group.refuses_entries():
            return error(Reason.LAGGING, "the disk of this replica hangs: watch at another one")
        now, age_ms = self._clock.monotonic(), self._group.age_ms()
        if age_ms is not None:
            self._current_at = max(self._current_at, now - age_ms / 1000)
        if now - self._current_at <= self._behind_s:
            return None
        behind = (
            f"this replica may be missing {now - self._current_at:.0f} s of changes: watch at another one"
        )
        if self._group.has_quorum():
            return error(Reason.LAGGING, behind, applied_index=self._group.applied_index)
        return error(Reason.NO_QUORUM, f"{behind}. It knows no leader that a majority confirms")
