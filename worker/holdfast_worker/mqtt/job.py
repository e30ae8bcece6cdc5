"""Runs a bridge: one connection to the broker, with requests coming in and notices going out."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

from holdfast.errors import HoldfastError

from holdfast_worker.destinations import Broker
from holdfast_worker.mqtt.connection import Connection
from holdfast_worker.mqtt.notices import Notices
from holdfast_worker.mqtt.requests import Requests
from holdfast_worker.mqtt.topics import NOBODY, Settings
from holdfast_worker.run import RetryError, Run

WATCH_S: Final = 5.0
"""So long the start waits for a shard that is down."""
RESEND_AFTER_S: Final = (3.0, 7.0, 20.0, 60.0)
"""A broker that has failed may have forgotten its devices. They return over a minute or more, and not all of
them ask what they have missed.
"""
REPORT_S: Final = 0.5


async def work(run: Run) -> None:
    """See run.py."""
    assert isinstance(run.destination, Broker), "kinds.py says so"
    settings = run.settings(Settings)
    await run.client.devices.get_schema()  # fails unless the namespace can have devices
    # With this id in each call, the broker disconnects an earlier holder and hands over its requests.
    connection = Connection(run.destination, f"holdfast{run.job.id[:15]}")
    notices = Notices(run.client, settings, connection)
    try:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(notices.until_watching(), WATCH_S)
        run.check_held()
        async with asyncio.TaskGroup() as tasks:
            requests = Requests(run, settings, connection, notices, tasks)
            try:
                await _serve(run, settings, connection, notices, requests, tasks)
            finally:
                connection.close()  # no request may arrive while the tasks end
    except* RetryError:
        with contextlib.suppress(HoldfastError, RetryError):
            if run.state.get("broker") == "connected":
                await run.save({"broker": "lost"})
        raise
    finally:
        await notices.close()


async def _serve(
    run: Run,
    settings: Settings,
    connection: Connection,
    notices: Notices,
    requests: Requests,
    tasks: asyncio.TaskGroup,
) -> None:
    await connection.open(settings.filters(), requests.receive)
    tasks.create_task(connection.keep())
    # Mosquitto accepts any subscription, and then withholds what the user may not read.
    connection.publish(settings.topic(NOBODY, "get"), b"")
    await connection.expect(
        requests.has_received,
        f"delivers nothing below {settings.prefix}/: check the rights of the bridge's user",
    )
    was_lost = bool(run.state) and (run.state.get("broker") == "lost" or not connection.has_session)
    tasks.create_task(notices.follow())
    tasks.create_task(notices.record_fetches())
    tasks.create_task(notices.fill_gaps(RESEND_AFTER_S if was_lost else ()))
    await run.save({"broker": "connected"})
    while True:
        doing = "sending deltas again" if notices.is_resending else "connected"
        rejected = f", {requests.rejected} of {run.items} requests rejected" * bool(requests.rejected)
        run.report(doing=doing + rejected)
        await asyncio.sleep(REPORT_S)
