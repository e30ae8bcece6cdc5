"""All that a rollout's job needs from its cluster."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from typing import Protocol

from holdfast._admin.clients import admin_of
from holdfast._admin.devices import listable_ranges
from holdfast._admin.methods import Admin
from holdfast.keys import KeyRange

from holdfast_worker.rollout.news import Feed, News
from holdfast_worker.run import Run


class Cluster(Protocol):
    """Tests have one in memory."""

    admin: Admin

    async def ranges_of(self, prefix: str) -> list[KeyRange]:
        """Divides all places into ranges that can be searched at the same time."""

    def following(self, news: News) -> AbstractAsyncContextManager[None]:
        """Keeps the news of a standing rollout up to date."""


class ConnectedCluster:
    """The cluster of a job's client."""

    def __init__(self, run: Run) -> None:
        self._run, self.admin = run, admin_of(run.client)

    async def ranges_of(self, prefix: str) -> list[KeyRange]:
        return await listable_ranges(self._run.client, prefix)

    def following(self, news: News) -> AbstractAsyncContextManager[None]:
        run = self._run
        feed: Feed = run.shared.setdefault((Feed, run.job.namespace, run.job.home), Feed())
        return feed.following(news, run.client)
