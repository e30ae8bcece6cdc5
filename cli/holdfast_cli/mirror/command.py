"""Declares the `holdfast mirror` subcommands and their options."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from holdfast_cli.commands import (
    EXIT_ERROR,
    Function,
    Options,
    cluster_options,
    command_group,
    complete_context,
    run,
    subcommand,
)
from holdfast_cli.mirror import managing, status
from holdfast_cli.output import Columns, Fields, print_notes, print_rows
from holdfast_cli.parameters import BYTES, MILLISECONDS, SECONDS

FENCE_AFTER_MS = (3000, 60_000)
QUEUE_BYTES = (1 << 20, 1 << 40)
_STATUS_COLUMNS: Columns[Fields] = {
    "NAMESPACE": "namespace",
    "STATE": "state",
    "LAG": ("lag_s", "{:.2f} s".format),
    "KEYS BEHIND": "lag_keys",
    "COMPLETE UNTIL": "complete_until",
    "OTHER CLUSTER": "peer",
}

EXAMPLES = """
# Mirror two namespaces from region eu to region us
$ holdfast mirror create shop devices --from eu --context us
$ holdfast mirror status --context us

# Fail over to us when region eu is lost
$ holdfast mirror promote shop devices --context us

# Fail back when eu has returned
$ holdfast mirror reverse shop devices --from us --context eu
$ holdfast mirror promote shop devices --planned --context eu
"""

_CREATE = """
# The workers in region us must have a destination called eu
$ holdfast mirror create shop devices --from eu --context us

# Copy the source again after it has been restored from a backup
$ holdfast mirror create shop --from eu --overwrite --context us
"""

_STATUS = """
# Show all mirrors in this cluster
$ holdfast mirror status

# Check the lag from a script
$ holdfast mirror status shop --max-lag 2s -o json
"""

_PROMOTE = """
# Fail over after the source is lost
$ holdfast mirror promote shop devices --context us

# Switch over without losing writes, while the source is still up
$ holdfast mirror promote shop devices --planned --context us
"""

_REVERSE = """
# When eu has returned, make it the mirror of us
$ holdfast mirror reverse shop devices --from us --save old-values --context eu
"""

_DELETE = """
# Stop mirroring, but keep the copy
$ holdfast mirror delete shop --context us
"""


def register(root: click.Group) -> None:
    group = command_group(root, "mirror", "Mirrors namespaces from a cluster in another region.", EXAMPLES)
    subcommand(group, "create", _CREATE)(create_mirrors)
    subcommand(group, "status", _STATUS)(show_status)
    subcommand(group, "promote", _PROMOTE)(promote_mirrors)
    subcommand(group, "reverse", _REVERSE)(reverse_mirrors)
    subcommand(group, "delete", _DELETE)(delete_mirrors)


def _namespaces(*, required: bool = True) -> Callable[[Function], Function]:
    metavar = "NAMESPACE..." if required else "[NAMESPACE]..."
    return click.argument(
        "names", metavar=metavar, nargs=-1, required=required,
        callback=lambda _ctx, _parameter, names: tuple(dict.fromkeys(names)),
    )  # fmt: skip


def _source_option(*, required: bool) -> Callable[[Function], Function]:
    default = "" if required else " Default: the source that the mirror was created with."
    return click.option(
        "--from", "source", metavar="CLUSTER", required=required, shell_complete=complete_context,
        help=f"The source cluster: a context, or HOST:PORT if it does not use TLS.{default}",
    )  # fmt: skip


def _within(least: int, most: int, text: str) -> Any:
    def check(_ctx: click.Context, _parameter: click.Parameter, value: int | None) -> int | None:
        if value is not None and not least <= value <= most:
            raise click.BadParameter(f"must be {text}")
        return value

    return check


def _copy_options(function: Function) -> Function:
    options: tuple[Callable[[Function], Function], ...] = (
        _namespaces(),
        _source_option(required=True),
        click.option(
            "--destination", metavar="NAME",
            help="The source's name in the workers' configuration. Default: the name of its context, or"
            " `default`.",
        ),
        click.option(
            "--queue-size", "queue_bytes", type=BYTES, callback=_within(*QUEUE_BYTES, "1MiB to 1TiB"),
            help="Size of the change queue in each shard of the source. If a queue fills up, its shard is"
            " copied again. Default: 64MiB.",
        ),
        click.option(
            "--fence-after", "fence_after_ms", type=MILLISECONDS,
            callback=_within(*FENCE_AFTER_MS, "3s to 1m"),
            help="Make the source refuse reads and writes when it has not heard from the mirror for this"
            " long. Default: never.",
        ),
        click.option(
            "--save", "folder", type=click.Path(path_type=Path, file_okay=False), default=".",
            help="Folder in which to save the values that the copy replaces. Default: the current folder.",
        ),
        click.option("--no-wait", is_flag=True, help="Do not wait for the initial copy."),
        cluster_options,
    )  # fmt: skip
    for option in reversed(options):
        function = option(function)
    return function


@click.option(
    "--overwrite",
    is_flag=True,
    help="Overwrite existing keys in this cluster. Keys that differ from the source are saved first.",
)
@_copy_options
def create_mirrors(options: Options, names: tuple[str, ...], **asked: Any) -> None:
    """Mirrors namespaces from another cluster into this one, for disaster recovery.

    Each namespace is created with the source's settings. If it already exists, it must be empty. A worker of
    this cluster copies the keys and then every change. A mirror serves reads, but refuses writes.

    Run the command again to continue after an interruption, or to change --queue-size or --fence-after.
    """
    _copy(options, names, **asked)


@_copy_options
def reverse_mirrors(options: Options, names: tuple[str, ...], **asked: Any) -> None:
    """Turns the old primary into a mirror of the promoted cluster.

    Run this against the old primary. Where the two clusters differ, the promoted one wins. Every key that
    will be overwritten or deleted is first saved to a file, which also marks the writes that never reached
    the mirror.
    """
    _copy(options, names, **asked, overwrite=True, reverses=True)


def _copy(options: Options, names: tuple[str, ...], **copy_options: Any) -> None:
    options.announce_cluster()
    run(managing.create(options, names, **copy_options), continues="run the same command again to continue")


@_namespaces(required=False)
@click.option(
    "--max-lag",
    "max_lag_s",
    type=SECONDS,
    default="10s",
    show_default=True,
    help="Maximum lag that counts as healthy.",
)
@cluster_options
def show_status(options: Options, names: tuple[str, ...], max_lag_s: float) -> None:
    """Shows how far mirrors lag behind their sources, in seconds and in keys.

    The command works without the source and without a worker. The exit code is 1 if there is no mirror, or if
    a mirror has a problem, has not finished its initial copy, or lags by more than --max-lag.
    """
    rows = run(status.collect(options, names, max_lag_s))
    print_rows(options, rows, _STATUS_COLUMNS)
    print_notes(options, *(f"{row['namespace']}: {row['problem']}" for row in rows if row["problem"]))
    print_notes(options, *(f"{row['namespace']}: {row['warning']}" for row in rows if row["warning"]))
    if not all(row["healthy"] for row in rows):
        click.get_current_context().exit(EXIT_ERROR)


@_namespaces()
@click.option(
    "--planned",
    is_flag=True,
    help="Planned switchover while the source is up: fence the source, copy its last writes, then promote.",
)
@click.option(
    "--force", is_flag=True,
    help="Promote even if the source may still be up, or the initial copy is incomplete. This also reopens"
    " an old primary that was fenced.",
)  # fmt: skip
@_source_option(required=False)
@cluster_options
def promote_mirrors(
    options: Options, names: tuple[str, ...], planned: bool, force: bool, source: str | None
) -> None:
    """Fails over to mirrors: lets them accept writes, and prints the time up to which they are complete.

    Without --planned or --force, the command refuses as long as the source answers. It needs no worker, and
    is safe to run again.

    The old primary is fenced, which means that it refuses reads and writes, as soon as this command or a
    worker reaches it. --planned also waits until the source's write-behind jobs have stored everything in
    their queues.
    """
    if planned and force:
        raise click.UsageError("give only one of --planned (loses no writes) and --force (may lose some)")
    options.announce_cluster()
    work = managing.promote(options, names, source, planned=planned, force=force)
    run(work, continues="both sides may refuse writes until you run the same command again")


@_namespaces()
@click.option(
    "--force",
    is_flag=True,
    help="Continue even if the other cluster cannot be reached. That cluster then keeps its side of the"
    " mirror.",
)
@_source_option(required=False)
@cluster_options
def delete_mirrors(options: Options, names: tuple[str, ...], force: bool, source: str | None) -> None:
    """Stops mirroring: deletes the mirrors' jobs, and their queues at the source.

    The copied keys stay, and the namespace still refuses writes. You can then delete the namespace, or make
    it independent of the source with `holdfast mirror promote --force`.

    If the cluster with the copy is lost, run this command against the source, with --force.
    """
    options.announce_cluster()
    run(managing.delete(options, names, source, force=force), writes=True)
