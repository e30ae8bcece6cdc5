"""The job of `holdfast dev --mqtt`. It keeps its settings from one start to the next."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Final

import holdfast
from holdfast._admin.jobs import Jobs
from holdfast._shared.jobs.records import Job
from holdfast_worker.mqtt.topics import DEFAULT_PREFIX, KIND

from holdfast_cli.commands import CommandError, note
from holdfast_cli.tools.dev import worker as dev_worker
from holdfast_cli.tools.dev.layout import Shape

NAME: Final = "dev-mqtt"
"""Not the default of `holdfast mqtt create`, so that a user's own bridge is left alone."""
START_S: Final = 60.0


async def start(folder: Path, shape: Shape, namespace: str, url: str) -> None:
    """Returns when the bridge serves at this broker. Raises CommandError, HoldfastError."""
    destination = dev_worker.add_destination(folder, "broker", url)
    async with _connect(shape) as client:
        jobs = Jobs(client)
        # The user may have replaced it by one of another name. Two on the same topics would both answer.
        known = [entry.job for entry in await jobs.entries() if entry.job.kind == KIND]
        own = [job for job in known if (job.namespace, job.name) == (namespace, NAME)]
        if found := own or [job for job in known if job.destination == destination]:
            job = (await jobs.change(found[0], destination=destination, paused=False)).job
        else:
            settings = {"prefix": DEFAULT_PREFIX}
            job = Job(namespace=namespace, name=NAME, kind=KIND, destination=destination, settings=settings)
            await jobs.create(job)
        entry = await jobs.wait(job, lambda each: each.phase in {"running", "stopped"}, START_S)
    if entry is None or entry.phase != "running":
        raise CommandError(f"the bridge has not started: see `holdfast job show {job.path}`")


async def pause(shape: Shape, namespace: str) -> None:
    """For a start without the broker, which the job would try to reach forever. Raises HoldfastError."""
    async with _connect(shape) as client:
        jobs = Jobs(client)
        if (entry := await jobs.get(namespace, NAME)) and not entry.job.paused:
            await jobs.change(entry.job, paused=True)
            note(f"job {entry.job.path} is paused until the next start with --mqtt")


def _connect(shape: Shape) -> AbstractAsyncContextManager[holdfast.Client]:
    return holdfast.connect(
        map(shape.address, shape.node_ids()), tls=False, api_token="", timeout_s=15, name="dev"
    )
