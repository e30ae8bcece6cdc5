"""Creates or changes the job of a bridge, and follows it until it works."""

from __future__ import annotations

from typing import Any

import click
from holdfast._admin.jobs import Jobs
from holdfast._shared.jobs import entries
from holdfast._shared.jobs.records import Job
from holdfast_worker.mqtt.topics import DEFAULT_PREFIX, KIND, Settings

from holdfast_cli.commands import EXIT_REFUSED, CommandError, Options, note
from holdfast_cli.data.client import open_client
from holdfast_cli.jobs import tracking


async def create(
    options: Options, namespace: str, name: str, to: str, prefix: str, allow: list[str], *, replace: bool
) -> tuple[dict[str, Any], str]:
    """Returns the job as JSON and as a line. Raises click.ClickException, HoldfastError."""
    try:
        topics = Settings(prefix).topic("DEVICE", "")
    except ValueError as flaw:
        raise click.UsageError(str(flaw)) from None
    destination = tracking.destination_name(options, to, "broker")
    settings = {"prefix": prefix, "allow": allow}
    job = Job(namespace=namespace, name=name, kind=KIND, destination=destination, settings=settings)
    entries.check(job)
    options.note_cluster()
    async with open_client(options, namespace) as client:
        await client.devices.get_schema()  # fails unless the namespace can have devices
        jobs = Jobs(client)
        existing = await jobs.get(namespace, name)
        if existing and not (replace and existing.job.kind == KIND):
            advice = "choose another name" + ", or change it with --replace" * (existing.job.kind == KIND)
            raise CommandError(f"job {job.path} already exists: {advice}", EXIT_REFUSED)
        await _check_is_alone(jobs, job)
        home = await jobs.home_of(namespace)
        if existing:
            job = (await jobs.change(existing.job, settings=settings, destination=destination, home=home)).job
        else:
            job = (await jobs.create(job, home=home)).job
        entry = await tracking.settled(jobs, job)
        problem = await tracking.problem_of(jobs, entry)
        if entry.phase in {"retrying", "stopped"}:
            if existing:
                raise CommandError(f"the change is saved, but job {job.path} is {entry.phase}: {problem}")
            await jobs.delete(job)
            raise CommandError(f"{problem}. No job was created")
    if entry.phase != "running":
        note(
            f"warning: job {job.path} is {entry.phase}, so devices get no answers yet: {problem}".rstrip(": ")
        )
    serves = "serves" if entry.phase == "running" else "will serve"
    return tracking.fields_of(entry, problem), f"job {job.path} {serves} {topics} at broker {destination}"


async def _check_is_alone(jobs: Jobs, job: Job) -> None:
    """Two bridges on the same topics would both answer, each from its own documents."""
    for other in (entry.job for entry in await jobs.entries() if entry.job.path != job.path):
        place = other.kind, other.destination, other.settings.get("prefix", DEFAULT_PREFIX)
        if place == (KIND, job.destination, job.settings["prefix"]):
            advice = f"give another --prefix, or run `holdfast job delete {other.path}`"
            raise CommandError(f"job {other.path} serves these topics at that broker: {advice}", EXIT_REFUSED)
