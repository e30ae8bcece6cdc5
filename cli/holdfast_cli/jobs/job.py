"""Declares `holdfast job list|show|pause|resume|delete`, which managing.py implements."""

from __future__ import annotations

import click

from holdfast_cli.commands import Options, command_group, run, subcommand
from holdfast_cli.jobs import managing
from holdfast_cli.jobs.options import changing_job_options, job_options, job_path, path_to_change
from holdfast_cli.parameters import SECONDS

EXAMPLES = """
# List all jobs, with the reason if one is not running
$ holdfast job list

# Pause a job during maintenance of its database, then resume it
$ holdfast job pause orders
$ holdfast job resume orders
"""
LIST_EXAMPLES = """
# List the jobs of all namespaces
$ holdfast job list

# List the jobs of one namespace as JSON
$ holdfast job list -n shop -o json
"""
DELETE_EXAMPLES = """
# Delete a job, but only if it has delivered all changes
$ holdfast job delete orders

# Delete it and discard the undelivered changes
$ holdfast job delete orders --confirm orders
"""


def register(root: click.Group) -> None:
    text = (
        "Lists, pauses and deletes the jobs that workers run.\n\n"
        "Each kind of job is created by its own command. You can write NAME as NAMESPACE/NAME."
    )
    group = command_group(root, "job", text, EXAMPLES)
    subcommand(group, "list", LIST_EXAMPLES)(list_jobs)
    subcommand(group, "show", "# Find out why a job is not making progress\n$ holdfast job show orders")(show)
    subcommand(group, "pause", "# Pause a job before you alter its table\n$ holdfast job pause orders")(pause)
    subcommand(group, "resume", "# Resume a job in the namespace shop\n$ holdfast job resume shop/orders")(
        resume
    )
    subcommand(group, "delete", DELETE_EXAMPLES)(delete)


@job_options
def list_jobs(options: Options, namespace: str | None) -> None:
    """Lists the jobs and the workers."""
    run(managing.list_jobs(options, namespace))


@click.argument("name")
@job_options
def show(options: Options, name: str, namespace: str | None) -> None:
    """Shows a job's settings, its progress, and any problem that is blocking it."""
    run(managing.show(options, job_path(namespace, name)))


@click.argument("name")
@click.option(
    "--wait",
    "wait_s",
    type=SECONDS,
    default="60s",
    help="How long to wait for the worker to stop running the job. Default: 60s.",
)
@changing_job_options
def pause(options: Options, name: str, wait_s: float, namespace: str | None) -> None:
    """Pauses a job, and returns once no worker is running it.

    While the job is paused, changes accumulate in its queue, up to the queue's size.
    """
    run(managing.pause(options, path_to_change(options, namespace, name), wait_s), writes=True)


@click.argument("name")
@changing_job_options
def resume(options: Options, name: str, namespace: str | None) -> None:
    """Resumes a job that is paused or has stopped."""
    run(managing.resume(options, path_to_change(options, namespace, name)), writes=True)


@click.argument("name")
@click.option(
    "--confirm",
    metavar="NAME",
    help="The job's name, to confirm that you want to discard undelivered changes or a running rollout.",
)
@changing_job_options
def delete(options: Options, name: str, confirm: str | None, namespace: str | None) -> None:
    """Deletes a job and its change queue. Keys and database rows are kept."""
    run(managing.delete(options, path_to_change(options, namespace, name), confirm), writes=True)
