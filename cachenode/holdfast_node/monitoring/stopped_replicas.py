"""Ends the process when a replica has stopped, so that its supervisor restarts it.

A restart builds the replica again from its snapshot and log. That cures a fault of the state in memory. It
does not cure an entry that cannot be applied, and such an entry stops every replica of its group together.
So that one shard cannot take the others down:

- The node ends only while its other groups keep a majority without it. The members of the stopped group wait
  for different times, so they end one after the other.
- A replica that stops within AGAIN_S of such an end stays stopped, and the node serves its other shards.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from holdfast._shared import system
from holdfast_raft.consensus.group import Group

log = logging.getLogger(__name__)

MARK: Final = "restarted"
"""The name of an empty file whose mtime is when the node last exited for a stopped replica."""
AGAIN_S: Final = 3600.0
CHECK_S: Final = 1.0
FIRST_CHECKS, FURTHER_CHECKS = 2, 5
"""How many checks in a row must find it safe to exit.

The first member of the group needs `FIRST_CHECKS`, and each later member needs `FURTHER_CHECKS` more.
"""


class StoppedReplicas:
    """Decides when a node with a stopped replica exits."""

    def __init__(
        self, node: int, groups: Mapping[int, Group], is_connected: Callable[[int], bool], folder: Path
    ) -> None:
        """Creates the monitor for the node whose data directory is `folder`.

        `groups` holds the node's replicas, and is read again at each check.
        """
        self._node = node
        self._groups = groups
        self._is_connected = is_connected
        self._mark = folder / MARK
        self._staying: set[int] = set()
        self._safe_checks = 0

    async def wait_for_restart(self, stopping: asyncio.Event) -> str:
        """Waits until the process must exit and returns why, or returns '' once `stopping` is set."""
        while not stopping.is_set():
            if why := self.check():
                log.error("node.replica_stopped: %s", why)
                return why
            await asyncio.sleep(CHECK_S)
        return ""

    def check(self) -> str:
        """Returns why the process must exit now, or '' if it continues. Call this every `CHECK_S`."""
        groups = self._groups.values()
        stopped = next((group for group in groups if group.stopped and group.id not in self._staying), None)
        if stopped is None:
            return ""
        if self._was_restarted():
            return self._stay(stopped, "a restart for a stopped replica was less than an hour ago")
        self._safe_checks = self._safe_checks + 1 if all(map(self._can_spare_this_node, groups)) else 0
        if self._safe_checks < FIRST_CHECKS + FURTHER_CHECKS * sorted(stopped.members).index(self._node):
            return ""
        try:
            self._mark.touch(mode=0o600)
        except OSError as error:  # without the mark it could restart for ever
            return self._stay(stopped, f"{self._mark} cannot be written ({error.strerror})")
        return f"the node ends to be restarted, because shard/{stopped.id} has stopped: {stopped.stopped}"

    def _was_restarted(self) -> bool:
        with contextlib.suppress(OSError):
            return abs(system.wall() - self._mark.stat().st_mtime) < AGAIN_S
        return False

    def _can_spare_this_node(self, group: Group) -> bool:
        """Returns whether the group allows this node to restart now.

        Normally the group must keep a majority without the node. A group of one or two never could, and a
        group that is not serving loses nothing, so neither blocks the restart.
        """
        if group.stopped or len(group.members) < 3 or not group.has_quorum():
            return True
        others = sum(self._is_connected(member) for member in group.members if member != self._node)
        return 2 * others > len(group.members)

    def _stay(self, group: Group, why: str) -> str:
        self._staying.add(group.id)
        log.error(
            "node.replica_stays_stopped shard=%d: %s. It stopped because: %s", group.id, why, group.stopped
        )
        return ""
