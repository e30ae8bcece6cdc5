"""All that a rollout's job needs from its cluster."""

from __future__ import annotations

from typing import Protocol

from holdfast._admin.clients import admin_of
from holdfast._admin.devices import listable_ranges
from holdfast._admin.methods import Admin
from holdfast.keys import KeyRange

from holdfast_worker.run import Run


class Cluster(Protocol):
    """Tests have one in memory."""

    admin: Admin

    async def ranges_of(self, prefix: str) -> list[KeyRange]:
        """Divides all places into ranges that can be searched at the same time."""


class ConnectedCluster:
    """The cluster of a job's client."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self.admin = admin_of(run.client)

    async def ranges_of(self, prefix: str) -> list[KeyRange]:
        return await listable_ranges(self._run.client, prefix)
