"""Creates or changes an MQTT bridge job, and waits until it is running. See procedures.py."""

from __future__ import annotations

from holdfast._admin.jobs import Jobs
from holdfast._shared.jobs.entries import Entry
from holdfast._shared.jobs.matching import obstacle, permits
from holdfast._shared.jobs.records import Job

from holdfast_worker.mqtt.topics import DEFAULT_PREFIX
from holdfast_worker.procedures import FAILING, ObstacleError, ProcedureError, Tracker


async def create(tracker: Tracker, job: Job, *, replace: bool) -> Entry:
    """Creates or replaces a bridge job, and waits for it to start.

    A new job that fails at its first attempt is deleted again.
    """
    await tracker.client_for(job).devices.get_schema()  # fails unless the namespace can have devices
    existing = await tracker.predecessor(job, replace=replace)
    await _check_is_permitted(tracker, job)
    if other := next(iter(await rivals(tracker.jobs, job)), None):  # or a working bridge would be stopped
        advice = f"give another --prefix, or run `holdfast job delete {other.job.path}`"
        raise ObstacleError(f"job {other.job.path} serves these topics at that broker: {advice}")
    home = await tracker.jobs.home_of(job.namespace)
    if existing:
        await tracker.jobs.change(existing, settings=job.settings, destination=job.destination, home=home)
        return await tracker.restarted(existing)
    job = (await tracker.jobs.create(job, home=home)).job
    if (entry := await tracker.settled(job)).phase in FAILING:
        await tracker.jobs.delete(job)
        raise ProcedureError(f"{await tracker.problem_of(entry)}. No job was created")
    return entry


async def _check_is_permitted(tracker: Tracker, job: Job) -> None:
    """Raises ObstacleError if the workers that have the broker keep it from the job's namespace."""
    workers = [each for each in await tracker.jobs.workers() if job.destination in each.destinations]
    if workers and not any(permits(each.destinations[job.destination], job) for each in workers):
        await tracker.check_can_run(job, advice="")


async def rivals(jobs: Jobs, job: Job) -> list[Entry]:
    """Returns the other bridges that serve the same topics at the job's broker, or may begin to.

    Both would respond, each from its own documents, and each would store the reports of the other's devices.
    A name means one broker only within a worker, so bridges of two namespaces are rivals only if a worker can
    run both.
    """

    def place_of(each: Job) -> tuple[str, str, object]:
        return each.kind, each.destination, each.settings.get("prefix", DEFAULT_PREFIX)

    def shares_workers(other: Job) -> bool:
        return other.namespace == job.namespace or any(not obstacle(other, worker) for worker in workers)

    workers = [each for each in await jobs.workers() if not obstacle(job, each)]
    others = [each for each in await jobs.entries() if each.job.path != job.path and each.phase != "stopped"]
    return [each for each in others if place_of(each.job) == place_of(job) and shares_workers(each.job)]
