"""Decides when a replica is so far behind that its watches should move to another replica."""

from __future__ import annotations

from typing import Final

from holdfast.errors import HoldfastError, Reason, error
from holdfast_raft.platform.clock import Clock

from holdfast_node.raft_group import Driver, RaftGroup

BEHIND_TIMEOUTS: Final = 3.3
"""The tolerated lag, in maximum election timeouts (2 s by default). An election takes less."""
SLOW_DISK_TIMEOUTS: Final = 0.7
"""The tolerated lag of a follower with a slow disk, in maximum election timeouts.

The leader limits how many unsynced entries it sends. Such a follower would therefore stall its watches before
each sync, and yet catch up within BEHIND_TIMEOUTS.
"""


class Lag:
    """Tracks how far one replica is behind. A new replica counts as current."""

    def __init__(self, group: RaftGroup, clock: Clock, driver: Driver) -> None:
        self._driver = driver
        self._group = group
        self._clock = clock
        self._current_at = clock.monotonic()

    def refusal(self) -> HoldfastError | None:
        """Returns the error for watches if the replica is too far behind, or None.

        The reason is LAGGING if the replica has a leader, so that another replica can serve, and NO_QUORUM if
        it has none.
        """
        if self._group.refuses_entries():
            return error(Reason.LAGGING, "the disk of this replica hangs: watch at another one")
        now, age_ms = self._clock.monotonic(), self._group.age_ms()
        if age_ms is not None:
            self._current_at = max(self._current_at, now - age_ms / 1000)
        if now - self._current_at <= self._tolerated_s():
            return None
        behind = (
            f"this replica may be missing {now - self._current_at:.1f} s of changes: watch at another one"
        )
        if self._group.has_quorum():
            return error(Reason.LAGGING, behind, applied_index=self._group.applied_index)
        return error(Reason.NO_QUORUM, f"{behind}. It knows no leader that a majority confirms")

    def _tolerated_s(self) -> float:
        group, driver = self._group, self._driver
        is_slow_follower = driver.disk.is_lagging and not group.is_leader and group.has_quorum()
        return (SLOW_DISK_TIMEOUTS if is_slow_follower else BEHIND_TIMEOUTS) * driver.timing.timeout_max
