"""holdfast_worker.mqtt.setup: which bridges are rivals."""

from __future__ import annotations

import asyncio

import pytest
from holdfast._shared.jobs.entries import Entry
from holdfast._shared.jobs.records import Job, Offer, Worker
from holdfast_worker.mqtt.setup import rivals

OURS, THEIRS = (Job(namespace=name, name="mqtt", kind="mqtt", destination="default") for name in "ab")


class Listing:
    """Both bridges, and a worker with a broker called `default` for each group of namespaces."""

    def __init__(self, groups) -> None:
        self._offers = [Offer(type="broker", namespaces=tuple(group)) for group in groups]

    async def entries(self):
        return [Entry(OURS, 1), Entry(THEIRS, 2)]

    async def workers(self):
        return [Worker(name="w", kinds={"mqtt": 1}, destinations={"default": it}) for it in self._offers]


@pytest.mark.parametrize(("groups", "found"), [(["ab"], [THEIRS]), (["a", "b"], []), (["a"], []), ([], [])])
def test_a_name_means_one_broker_only_within_a_worker(groups, found):
    assert [each.job for each in asyncio.run(rivals(Listing(groups), OURS))] == found
