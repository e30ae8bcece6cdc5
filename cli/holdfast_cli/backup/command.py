"""`holdfast backup create|verify|list|restore`."""

from __future__ import annotations

from typing import Any

import click

from holdfast_cli.access.calls import time_text
from holdfast_cli.backup import create, restore, store
from holdfast_cli.commands import (
    Options,
    cluster_options,
    dry_run_option,
    note,
    noun,
    output_option,
    run,
    verb,
)
from holdfast_cli.output import count_text, print_json, print_table, size_text

_CREATE = """
# Back up the cluster, and keep the newest 14 backups
$ holdfast backup create /var/backups/holdfast --keep 14

# To an object store; this one needs the package s3fs
$ holdfast backup create s3://bucket/holdfast
"""

_RESTORE = """
# Everything, from the newest backup, into nodes that were started with --restore
$ holdfast backup restore /var/backups/holdfast

# One namespace into a running cluster, beside the present one
$ holdfast backup restore /var/backups/holdfast -n devices --as devices-old
"""


def register(root: click.Group) -> None:
    """Registers the commands."""
    group = noun(root, "backup", "Creates, checks and restores backups.", _CREATE)
    verb(group, "create", _CREATE)(create_backup)
    verb(group, "list", "# List the backups in a place\n$ holdfast backup list s3://bucket/holdfast")(
        list_backups
    )
    verb(group, "verify", "# Check the newest backup\n$ holdfast backup verify /var/backups/holdfast")(verify)
    verb(group, "restore", _RESTORE)(restore_backup)


def _fields(folder: store.Folder) -> dict[str, Any]:
    found: dict[str, Any] = dict.fromkeys(
        ("cluster_id", "created_ms", "namespaces", "partial", "keys", "bytes")
    )
    try:
        manifest = folder.manifest()
    except store.DamagedBackupError:
        return {"backup": folder.shown, "state": "damaged" if folder.is_complete() else "unfinished", **found}
    sums = sum(image.keys for image in manifest.images), sum(image.size for image in manifest.images)
    facts = (manifest.catalog.cluster_id, manifest.created_ms, manifest.namespaces, manifest.partial, *sums)
    return {"backup": folder.shown, "state": "complete", **dict(zip(found, facts, strict=True))}


def _summary(found: dict[str, Any]) -> str:
    namespaces = count_text(len(found["namespaces"]), "namespace")
    return f"{count_text(found['keys'], 'key')} of {namespaces} in {size_text(found['bytes'])}"


@click.argument("place")
@click.option("-n", "--namespace", "only", multiple=True, help="Only this namespace. May be repeated.")
@click.option("--keep", type=click.IntRange(min=1), help="Afterwards delete all but so many backups.")
@click.option(
    "--load", "load_percent", type=click.IntRange(1, 100), default=20,
    help="Percent of its time that one node spends on it. Default: 20.",
)  # fmt: skip
@cluster_options
def create_backup(
    options: Options, place: str, only: tuple[str, ...], keep: int | None, load_percent: int
) -> None:
    """Backs up keys, namespaces and users while the cluster serves.

    PLACE is a folder or a URL. The backup gets a new folder in it, whose name is printed. Each shard is saved
    at one moment, and has every write that was acknowledged before the command started.
    """
    where = store.Folder(place)
    folder = run(create.create(options, where, only, load_percent))
    found = _fields(folder)
    if not options.is_json:
        note(f"saved and read back: {_summary(found)}")
        click.echo(folder.shown)
    deleted = where.prune(folder, keep) if keep else []
    if options.is_json:
        print_json({**found, "deleted": deleted})
    elif deleted:
        note(f"deleted: {', '.join(deleted)}")


@click.argument("place")
@output_option
def list_backups(options: Options, place: str) -> None:
    """Lists the backups in a place, oldest first. Reads only their manifests."""
    rows = [_fields(folder) for folder in store.Folder(place).backups()]
    if options.is_json:
        print_json(rows)
        return
    print_table(
        ("BACKUP", "CREATED", "STATE", "KEYS", "SIZE", "NAMESPACES"),
        [
            (
                r["backup"],
                time_text(r["created_ms"]),
                r["state"],
                r["keys"],
                r["bytes"] and size_text(r["bytes"]),
                r["namespaces"],
            )
            for r in rows
        ],
    )


@click.argument("backup")
@output_option
def verify(options: Options, backup: str) -> None:
    """Reads a whole backup and checks it. Needs no cluster.

    BACKUP is the folder of a backup, or a place: then its newest one is taken.
    """
    folder = store.Folder(backup).newest()
    create.verify(folder, folder.manifest())
    if options.is_json:
        print_json(_fields(folder))
    else:
        click.echo(f"{folder.shown} is whole: {_summary(_fields(folder))}")


@click.argument("backup", required=False)
@click.option("-n", "--namespace", "only", multiple=True, help="Only this namespace. May be repeated.")
@click.option("--as", "new_name", metavar="NAME", help="With one -n: restore it under this name.")
@click.option("--other-cluster", is_flag=True, help="Accept a backup of a cluster with another name.")
@click.option("--no-users", is_flag=True, help="Leave out users, roles and tokens. Rights stay off.")
@click.option("--abort", is_flag=True, help="End an unfinished restore, and leave its namespaces empty.")
@dry_run_option
@cluster_options
def restore_backup(
    options: Options, backup: str | None, only: tuple[str, ...], new_name: str | None, other_cluster: bool,
    no_users: bool, abort: bool, dry_run: bool,
) -> None:  # fmt: skip
    """Restores namespaces that are empty or do not exist.

    BACKUP is the folder of a backup, or a place: then its newest one is taken. All nodes must be up. If they
    were started with --restore, users, roles, tokens and the planner's settings are restored too.
    """
    if abort == (backup is not None) or (abort and (dry_run or only)):
        raise click.UsageError("give a BACKUP, or --abort alone")
    if new_name is not None and len(only) != 1:
        raise click.UsageError("--as needs exactly one -n")
    options.note_cluster()
    if backup is None:
        opened = run(restore.abort(options), continues=restore.UNFINISHED)
        found: dict[str, Any] = {"namespaces": opened}
        text = f"the restore of {', '.join(opened)} is undone"
    else:
        names = {name: name if new_name is None else new_name for name in only}
        folder = store.Folder(backup).newest()
        work = restore.restore(
            options, folder, names, other_cluster=other_cluster, users=not no_users, dry_run=dry_run
        )
        found = run(work, continues="" if dry_run else restore.UNFINISHED)
        what = "would restore" if dry_run else f"restored {count_text(found['keys'], 'key')} into"
        text = (
            f"{what} {', '.join(found['namespaces'])} from {folder.shown},"
            f" {'with' if found['users'] else 'without'}"
            f" users; rights are {'on' if found['rights_enabled'] else 'off'}"
        )
    if options.is_json:
        print_json(found)
    else:
        note(text)
