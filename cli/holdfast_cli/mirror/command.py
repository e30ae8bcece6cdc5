"""The verbs of `holdfast mirror`, and their options."""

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
    complete_context,
    noun,
    run,
    verb,
)
from holdfast_cli.mirror import managing, status
from holdfast_cli.output import Columns, Fields, print_rows, remark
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
# Keep a copy of two namespaces of region eu in region us
$ holdfast mirror create shop devices --from eu --context us
$ holdfast mirror status --context us

# Region eu is lost
$ holdfast mirror promote shop devices --context us

# It is back
$ holdfast mirror reverse shop devices --from us --context eu
$ holdfast mirror promote shop devices --planned --context eu
"""

_CREATE = """
# Workers of us reach eu as their destination eu
$ holdfast mirror create shop devices --from eu --context us

# The source was restored, and is right: copy it again
$ holdfast mirror create shop --from eu --overwrite --context us
"""

_STATUS = """
# All mirrors of this cluster
$ holdfast mirror status

# As a check in a script
$ holdfast mirror status shop --max-lag 2s -o json
"""

_PROMOTE = """
# The source is lost
$ holdfast mirror promote shop devices --context us

# The source is alive: hand over without loss
$ holdfast mirror promote shop devices --planned --context us
"""

_REVERSE = """
# eu is back, and becomes the mirror of us
$ holdfast mirror reverse shop devices --from us --save old-values --context eu
"""

_DELETE = """
# Stop following; the copy stays
$ holdfast mirror delete shop --context us
"""


def register(root: click.Group) -> None:
    """Registers the commands."""
    group = noun(root, "mirror", "Keeps a copy of namespaces of another region.", EXAMPLES)
    verb(group, "create", _CREATE)(create_mirrors)
    verb(group, "status", _STATUS)(show_status)
    verb(group, "promote", _PROMOTE)(promote_mirrors)
    verb(group, "reverse", _REVERSE)(reverse_mirrors)
    verb(group, "delete", _DELETE)(delete_mirrors)


def _namespaces(*, required: bool = True) -> Callable[[Function], Function]:
    metavar = "NAMESPACE..." if required else "[NAMESPACE]..."
    return click.argument(
        "names", metavar=metavar, nargs=-1, required=required,
        callback=lambda _ctx, _parameter, names: tuple(dict.fromkeys(names)),
    )  # fmt: skip


def _source_option(*, required: bool) -> Callable[[Function], Function]:
    default = "" if required else " Default: as at the creation."
    return click.option(
        "--from", "source", metavar="CLUSTER", required=required, shell_complete=complete_context,
        help=f"The source: a context, or HOST:PORT without TLS.{default}",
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
            help="The source's name in the workers' configuration. Default: that of its context, or"
            " `default`.",
        ),
        click.option(
            "--queue-size", "queue_bytes", type=BYTES, callback=_within(*QUEUE_BYTES, "1MiB to 1TiB"),
            help="Size of the queue in each shard of the source. If it fills, the shard is copied again."
            " Default: 64MiB.",
        ),
        click.option(
            "--fence-after", "fence_after_ms", type=MILLISECONDS,
            callback=_within(*FENCE_AFTER_MS, "3s to 1m"),
            help="The source refuses writes after this silence of the mirror. Default: never.",
        ),
        click.option(
            "--save", "folder", type=click.Path(path_type=Path, file_okay=False), default=".",
            help="The folder for the values that the copy replaces. Default: the current one.",
        ),
        click.option("--no-wait", is_flag=True, help="Do not wait for the first copy."),
        cluster_options,
    )  # fmt: skip
    for option in reversed(options):
        function = option(function)
    return function


@click.option("--overwrite", is_flag=True, help="Replace the keys here. Those that differ are saved first.")
@_copy_options
def create_mirrors(options: Options, names: tuple[str, ...], **asked: Any) -> None:
    """Makes namespaces of this cluster mirrors of those in another.

    A namespace is created with the source's settings, or must be empty. A worker of this cluster copies the
    keys, then each change. A mirror serves reads, and refuses writes. Repeat the command to continue after an
    interruption, or to change --queue-size or --fence-after.
    """
    _copy(options, names, **asked)


@_copy_options
def reverse_mirrors(options: Options, names: tuple[str, ...], **asked: Any) -> None:
    """Makes the old primary a mirror of the promoted side.

    Run it against the old primary. The promoted side wins. Each key that will be overwritten or deleted is
    first saved to a file, in which the writes that never reached the mirror are marked.
    """
    _copy(options, names, **asked, overwrite=True, reverses=True)


def _copy(options: Options, names: tuple[str, ...], **asked: Any) -> None:
    options.note_cluster()
    run(managing.create(options, names, **asked), continues="run the same command again to continue")


@_namespaces(required=False)
@click.option(
    "--max-lag",
    "max_lag_s",
    type=SECONDS,
    default="10s",
    show_default=True,
    help="The greatest lag that counts as healthy.",
)
@cluster_options
def show_status(options: Options, names: tuple[str, ...], max_lag_s: float) -> None:
    """Shows how far mirrors are behind, in seconds and keys.

    It needs neither the source nor a worker. Exit code 1: there is no mirror, or one has a problem, has not
    ended its first copy, or lags more than --max-lag.
    """
    rows = run(status.collect(options, names, max_lag_s))
    print_rows(options, rows, _STATUS_COLUMNS)
    remark(options, *(f"{row['namespace']}: {row['problem']}" for row in rows if row["problem"]))
    if not all(row["healthy"] for row in rows):
        click.get_current_context().exit(EXIT_ERROR)


@_namespaces()
@click.option("--planned", is_flag=True, help="The source is alive: fence it, take its last writes, promote.")
@click.option(
    "--force", is_flag=True,
    help="Also if the source may be alive, or the first copy is incomplete. Reopens a fenced old primary.",
)  # fmt: skip
@_source_option(required=False)
@cluster_options
def promote_mirrors(
    options: Options, names: tuple[str, ...], planned: bool, force: bool, source: str | None
) -> None:
    """Lets mirrors accept writes, and names the time up to which they are complete.

    Without an option it is refused while the source answers. It needs no worker, and is safe to repeat. The
    old primary refuses writes as soon as this command or a worker reaches it. --planned also waits until
    the write-behind jobs of the source have stored their queues.
    """
    if planned and force:
        raise click.UsageError("--planned loses no write, and --force may: give one of them")
    options.note_cluster()
    work = managing.promote(options, names, source, planned=planned, force=force)
    run(work, continues="neither side may accept writes until you run the same command again")


@_namespaces()
@click.option("--force", is_flag=True, help="Also without the other cluster, which then keeps its part.")
@_source_option(required=False)
@cluster_options
def delete_mirrors(options: Options, names: tuple[str, ...], force: bool, source: str | None) -> None:
    """Ends mirrors: deletes their jobs, and their queues at the source.

    The keys stay, and writes are still refused. Then delete the namespace, or use it apart from the source
    with `holdfast mirror promote --force`.

    If the cluster of the copy is lost, run it against the source, with --force.
    """
    options.note_cluster()
    run(managing.delete(options, names, source, force=force), writes=True)
