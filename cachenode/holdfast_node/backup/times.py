"""The end times of the latest backups, which `holdfast backup create` reports to this node.

The command calls each node itself, so this works while the placement group has no majority. A node that was
down or has joined since knows less than the others: alerts take the greatest time in the cluster.
"""

from __future__ import annotations

import contextlib
import logging

from holdfast_node.node.data_directory import DataDirectory
from holdfast_node.node.hints import BACKUP_TIMES

log = logging.getLogger(__name__)


class BackupTimes:
    """The end times of the latest backups, in Unix seconds by the local clock, or 0 if none.

    Attributes:
        whole: The time of the latest backup of all namespaces.
        partial: The time of the latest backup of only some namespaces.
    """

    def __init__(self, directory: DataDirectory) -> None:
        self._directory = directory
        self.whole = self.partial = 0
        with contextlib.suppress(OSError, ValueError):
            self.whole, self.partial = map(int, (directory.hints.read(BACKUP_TIMES) or b"").split())

    def record(self, now_s: int, *, is_partial: bool) -> None:
        """Records that a backup has just finished."""
        self.whole, self.partial = (self.whole, now_s) if is_partial else (now_s, self.partial)
        try:
            self._directory.hints.write(BACKUP_TIMES, b"%d %d\n" % (self.whole, self.partial))
        except OSError as error:
            log.warning("backup.time_not_stored: a restart will forget it: %s", error)
