"""Gaps in the watch, on the fake cluster and without a broker."""

from __future__ import annotations

import asyncio
import json

from holdfast.errors import Reason, error
from holdfast.testing import FakeClient
from holdfast_worker.mqtt.fetches import Fetches
from holdfast_worker.mqtt.notices import Notices
from holdfast_worker.mqtt.topics import Settings


class Deltas(asyncio.Queue):
    """In place of the connection."""

    is_backlogged = False

    def publish(self, topic, payload):
        if topic.endswith("/delta"):
            self.put_nowait(json.loads(payload)["state"])
        (taken := asyncio.Future()).set_result(True)
        return taken


def test_a_watch_that_has_fallen_behind_loses_no_delta():
    """The change that it has missed is read, and later ones come from a new watch."""

    async def scenario():
        async with FakeClient() as client, asyncio.timeout(60), asyncio.TaskGroup() as group:
            await client.devices.update("d", {"a": 1})
            notices = Notices(client, Settings(), deltas := Deltas(), Fetches(client, Settings()))
            tasks = [group.create_task(notices.fill_gaps(()))]
            assert await deltas.get() == {"a": 1}
            notices._watch.fail(error(Reason.COMPACTED, "the history is too short"))
            await client.devices.update("d", {"a": 2})
            tasks.append(group.create_task(notices.follow()))
            assert await deltas.get() == {"a": 2}
            await client.devices.update("d", {"a": 3})
            assert await deltas.get() == {"a": 3}
            for task in tasks:
                task.cancel()
            await notices.close()

    asyncio.run(scenario())
