"""Implements `holdfast mqtt create`."""

from __future__ import annotations

import click
from holdfast._shared.jobs import entries
from holdfast._shared.jobs.records import Job
from holdfast_worker.mqtt import setup
from holdfast_worker.mqtt.topics import KIND, Settings

from holdfast_cli.commands import Options, note
from holdfast_cli.jobs import tracking


async def create(
    options: Options, namespace: str, name: str, to: str, prefix: str, allow: list[str], *, replace: bool
) -> None:
    """Creates the bridge job and prints it, or raises click.ClickException or HoldfastError."""
    try:
        topics = Settings(prefix).topic("DEVICE", "")
    except ValueError as flaw:
        raise click.UsageError(str(flaw)) from None
    destination = tracking.destination_name(options, to, "broker", namespace)
    settings = {"prefix": prefix, "allow": allow}
    job = Job(namespace=namespace, name=name, kind=KIND, destination=destination, settings=settings)
    entries.check(job)
    options.announce_cluster()
    async with tracking.open_tracker(options, namespace) as tracker:
        entry = await setup.create(tracker, job, replace=replace)
        problem = await tracker.problem_of(entry)
    if entry.phase != "running":
        note(
            f"warning: job {job.path} is {entry.phase}, so devices get no answers yet: {problem}".rstrip(": ")
        )
    serves = "serves" if entry.phase == "running" else "will serve"
    tracking.print_job(options, entry, problem, f"{serves} {topics} at broker {destination}")
