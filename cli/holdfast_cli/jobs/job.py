"""`holdfast job list|show|pause|resume|delete`: the verbs. managing.py does their work."""

from __future__ import annotations

import click

from holdfast_cli.commands import Options, noun, run, verb
from holdfast_cli.jobs import managing
from holdfast_cli.jobs.options import job_options, job_path
from holdfast_cli.parameters import SECONDS

EXAMPLES = """
# All jobs, and why one does not work
$ holdfast job list

# Keep a job away from its database for a while
$ holdfast job pause orders
$ holdfast job resume orders
"""
LIST_EXAMPLES = """
# The jobs of all namespaces
$ holdfast job list

# Those of one, for a script
$ holdfast job list -n shop -o json
"""
DELETE_EXAMPLES = """
# Only if it has delivered all changes
$ holdfast job delete orders

# Discard those that it has not
$ holdfast job delete orders --confirm orders
"""


def register(root: click.Group) -> None:
    """Registers the commands."""
    text = """Lists, pauses and deletes the jobs of workers.

    Each kind of job has its own command that creates one. NAME may be written NAMESPACE/NAME.
    """
    group = noun(root, "job", text, EXAMPLES)
    verb(group, "list", LIST_EXAMPLES)(list_jobs)
    verb(group, "show", "# Why does it not work?\n$ holdfast job show orders")(show)
    verb(group, "pause", "# Before its table is changed\n$ holdfast job pause orders")(pause)
    verb(group, "resume", "# The job of namespace shop\n$ holdfast job resume shop/orders")(resume)
    verb(group, "delete", DELETE_EXAMPLES)(delete)


@job_options
def list_jobs(options: Options, namespace: str | None) -> None:
    """Lists the jobs and the workers."""
    run(managing.list_jobs(options, namespace))


@click.argument("name")
@job_options
def show(options: Options, name: str, namespace: str | None) -> None:
    """Shows a job's settings, its progress, and why it does not work."""
    run(managing.show(options, job_path(namespace, name)))


@click.argument("name")
@click.option(
    "--wait", "wait_s", type=SECONDS, default="60s", help="How long to wait for that. Default: 60s."
)
@job_options
def pause(options: Options, name: str, wait_s: float, namespace: str | None) -> None:
    """Pauses a job, and returns when no worker runs it any more.

    Its changes are kept meanwhile, up to the size of its queue.
    """
    run(managing.pause(options, job_path(namespace, name), wait_s), writes=True)


@click.argument("name")
@job_options
def resume(options: Options, name: str, namespace: str | None) -> None:
    """Starts a job again that is paused or has stopped."""
    run(managing.resume(options, job_path(namespace, name)), writes=True)


@click.argument("name")
@click.option(
    "--confirm", metavar="NAME", help="Repeat the name to discard undelivered changes, or a running rollout."
)
@job_options
def delete(options: Options, name: str, confirm: str | None, namespace: str | None) -> None:
    """Deletes a job and its queue of changes. Keys and rows stay."""
    run(managing.delete(options, job_path(namespace, name), confirm), writes=True)
