"""Creates or changes an MQTT bridge job, and waits until it is running. See procedures.py."""

from __future__ import annotations

from holdfast._shared.jobs.entries import Entry
from holdfast._shared.jobs.records import Job

from holdfast_worker.mqtt.topics import DEFAULT_PREFIX, KIND
from holdfast_worker.procedures import FAILING, ObstacleError, ProcedureError, Tracker


async def create(tracker: Tracker, job: Job, *, replace: bool) -> Entry:
    """Creates or replaces a bridge job, and waits for it to start.

    A new job that fails at its first attempt is deleted again.
    """
    await tracker.client_for(job).devices.get_schema()  # fails unless the namespace can have devices
    existing = await tracker.predecessor(job, replace=replace)
    await _check_is_alone(tracker, job)
    home = await tracker.jobs.home_of(job.namespace)
    if existing:
        await tracker.jobs.change(existing, settings=job.settings, destination=job.destination, home=home)
        return await tracker.restarted(existing)
    job = (await tracker.jobs.create(job, home=home)).job
    if (entry := await tracker.settled(job)).phase in FAILING:
        await tracker.jobs.delete(job)
        raise ProcedureError(f"{await tracker.problem_of(entry)}. No job was created")
    return entry


async def _check_is_alone(tracker: Tracker, job: Job) -> None:
    """Raises ObstacleError if another bridge serves the same topics at this broker.

    Both would respond, each from its own documents.
    """
    for other in (entry.job for entry in await tracker.jobs.entries() if entry.job.path != job.path):
        place = other.kind, other.destination, other.settings.get("prefix", DEFAULT_PREFIX)
        if place == (KIND, job.destination, job.settings["prefix"]):
            advice = f"give another --prefix, or run `holdfast job delete {other.path}`"
            raise ObstacleError(f"job {other.path} serves these topics at that broker: {advice}")
