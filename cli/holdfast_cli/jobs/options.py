"""The options of the commands that create jobs."""

from __future__ import annotations

import click

from holdfast_cli.commands import Function, Options, cluster_options


def destination_option(function: Function) -> Function:
    """Adds the --to option, whose value must be passed through `tracking.destination_name`."""
    return click.option(
        "--to", "destination", metavar="DESTINATION", default="default", show_default=True,
        help="The name of a destination in the workers' configuration. With `holdfast dev`, you can also"
        " give a URL or address.",
    )(function)  # fmt: skip


def job_options(function: Function) -> Function:
    option = click.option(
        "-n", "--namespace", help="Only the jobs of this namespace. Default: all namespaces."
    )
    return cluster_options(option(function))


def changing_job_options(function: Function) -> Function:
    """Adds the options of a command that changes a job, which it names with `path_to_change`."""
    option = click.option(
        "-n", "--namespace", help="The job's namespace. Default: the context's namespace, or 'default'."
    )
    return cluster_options(option(function))


def path_to_change(options: Options, namespace: str | None, name: str) -> str:
    """Returns NAMESPACE/NAME. A bare name is in the current namespace, even if only another has the job."""
    return job_path(namespace if "/" in name else namespace or options.namespace, name)


def job_path(namespace: str | None, name: str) -> str:
    if namespace and "/" in name and not name.startswith(f"{namespace}/"):
        raise click.UsageError(f"{name!r} is not in namespace {namespace}: leave out -n")
    return f"{namespace}/{name}" if namespace and "/" not in name else name
