"""The `holdfast backup` subcommands: `create`, `verify`, `list` and `restore`."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import click

from holdfast_cli import progress_display
from holdfast_cli.backup import create, encryption, inventory, restore, store
from holdfast_cli.calls import call_admin
from holdfast_cli.commands import (
    CommandError,
    Options,
    cluster_options,
    command_group,
    dry_run_option,
    note,
    output_option,
    subcommand,
)
from holdfast_cli.data.client import open_client
from holdfast_cli.output import (
    Columns,
    Fields,
    count_text,
    print_line,
    print_notes,
    print_result,
    print_rows,
    size_text,
    time_text,
)

if TYPE_CHECKING:
    from holdfast._admin.connection import Connection

_CREATE = """
# Back up the cluster, and keep the newest 14 backups
$ holdfast backup create /var/backups/holdfast --keep 14

# Write an encrypted backup to an object store; S3 needs the s3fs package
$ holdfast backup create s3://bucket/holdfast --key-file backup.secret

# After losing a quorum, save everything that this node still has
$ holdfast backup create rescue --salvage --endpoints unix:/var/lib/holdfast/data/admin.sock
"""

_RESTORE = """
# Show what would be restored
$ holdfast backup restore /var/backups/holdfast --dry-run

# Restore everything from the newest backup, after `holdfast cluster init --restore`
$ holdfast backup restore /var/backups/holdfast

# Restore one namespace into a running cluster, under another name
$ holdfast backup restore /var/backups/holdfast -n devices --as devices-old
"""


def register(root: click.Group) -> None:
    group = command_group(root, "backup", "Creates, verifies and restores backups.", _CREATE)
    subcommand(group, "create", _CREATE)(create_backup)
    subcommand(group, "list", "# List all backups\n$ holdfast backup list s3://bucket/holdfast")(list_backups)
    subcommand(group, "verify", "# Check the newest backup\n$ holdfast backup verify /var/backups/holdfast")(
        verify
    )
    subcommand(group, "restore", _RESTORE)(restore_backup)


_key_option = click.option(
    "--key-file",
    metavar="FILE",
    help="File with the backup's encryption key, as 64 hexadecimal digits.",
)
_FIELDS = (
    "cluster_id", "incarnation", "created_ms", "namespaces", "partial", "keys", "bytes", "user_count",
    "rights_enabled", "key_id",
)  # fmt: skip


def _folder(url: str, key_file: str | None) -> store.Folder:
    return store.Folder(url, None if key_file is None else encryption.Key.from_file(key_file))


def _fields(backup: inventory.Backup | inventory.Unusable) -> Fields:
    if isinstance(backup, inventory.Unusable):
        return {"backup": backup.folder.shown, "state": backup.state, **dict.fromkeys(_FIELDS)}
    summary = backup.summary
    values = (
        summary.cluster_id,
        summary.incarnation,
        summary.created_ms,
        list(summary.keys),
        summary.partial,
        summary.keys_in(()),
        summary.size,
        summary.users,
        summary.rights_enabled,
        summary.key_id,
    )
    return {"backup": backup.folder.shown, "state": "complete", **dict(zip(_FIELDS, values, strict=True))}


def _summary(fields: Fields) -> str:
    namespaces = count_text(len(fields["namespaces"]), "namespace")
    text = f"{count_text(fields['keys'], 'key')} of {namespaces} in {size_text(fields['bytes'])}"
    return f"{text}, encrypted with key {fields['key_id']}" if fields["key_id"] else text


def _warn(*warnings: str) -> None:
    for text in filter(None, warnings):
        note(f"warning: {text}")


@click.argument("place")
@click.option("-n", "--namespace", "only", multiple=True, help="Only this namespace. May be repeated.")
@click.option(
    "--keep",
    type=click.IntRange(min=1),
    help="After the backup, delete old ones so that only this many remain.",
)
@click.option(
    "--load", "load_percent", type=click.IntRange(1, 100), default=20,
    help="Percentage of its time that a node may spend on the backup. Default: 20.",
)  # fmt: skip
@click.option(
    "--salvage", is_flag=True, help="Also save shards that have no quorum. Their data may be stale."
)
@_key_option
@cluster_options
def create_backup(
    options: Options,
    place: str,
    only: tuple[str, ...],
    keep: int | None,
    load_percent: int,
    salvage: bool,
    key_file: str | None,
) -> None:
    """Backs up keys, namespaces and users while the cluster continues to serve.

    PLACE is a folder or a URL. The command creates a new folder in it for the backup, and prints that
    folder's name. Each shard is saved as of a single moment, and includes every write that was acknowledged
    before the command started. Every shard needs a quorum, but the placement group does not.

    With --salvage, a shard without a quorum is saved from its most advanced replica, or as empty if no
    replica answers. The command prints a warning for each such shard. `restore` never picks a salvaged backup
    by itself, so you have to give it that backup's own folder.
    """
    if salvage and keep:
        raise click.UsageError(
            "--salvage cannot be combined with --keep: a salvaged backup must not replace complete ones"
        )
    where = _folder(place, key_file)

    async def work(admin: Connection) -> store.Folder:
        with progress_display.ProgressDisplay("backup", is_quiet=True) as display:
            return await create.create(admin, where, only, load_percent, display.show, salvage=salvage)

    folder = call_admin(options, work)
    backup, manifest = inventory.Backup(folder, folder.summary()), folder.manifest()
    fields = _fields(backup) | {"warnings": manifest.warnings}
    _warn(*fields["warnings"])
    if not options.is_json:
        note(f"saved and read back: {_summary(fields)}")
        click.echo(folder.shown)
    if keep and manifest.skipped:
        _warn("--keep deletes nothing meanwhile, because only older backups have those keys")
        keep = None
    deleted, warnings, failures = inventory.prune(where, backup, keep) if keep else ([], [], [])
    _warn(*warnings)
    print_result(options, {**fields, "deleted": deleted})
    if deleted:
        print_notes(options, f"deleted: {', '.join(deleted)}")
    if failures:
        raise CommandError(
            f"the backup is complete, but --keep could not delete {count_text(len(failures), 'old one')}:"
            f" {failures[0]}. If the store forbids deleting, leave out --keep and let it expire them"
        )


@click.argument("place")
@output_option
def list_backups(options: Options, place: str) -> None:
    """Lists the backups in PLACE, oldest first.

    It reads only their manifests, so it does not need the encryption key.
    """
    backups = inventory.survey(store.Folder(place))
    _warn(
        *(each.why for each in backups if isinstance(each, inventory.Unusable) and each.state != "unfinished")
    )
    columns: Columns[inventory.Backup | inventory.Unusable] = {
        "BACKUP": "backup", "CREATED": ("created_ms", time_text), "STATE": "state", "KEYS": "keys",
        "SIZE": ("bytes", size_text), "INCARNATION": "incarnation", "USERS": "user_count",
        "RIGHTS": "rights_enabled", "KEY": "key_id", "NAMESPACES": "namespaces",
    }  # fmt: skip
    print_rows(options, backups, columns, _fields)


@click.argument("backup")
@_key_option
@output_option
def verify(options: Options, backup: str, key_file: str | None) -> None:
    """Reads a whole backup and verifies it, without a cluster.

    BACKUP is the folder of one backup. It may also be the place that holds your backups, in which case the
    newest backup of the whole cluster is verified.
    """
    folder, ambiguity, warnings = inventory.newest(_folder(backup, key_file))
    _warn(*warnings, ambiguity)
    manifest = folder.manifest()
    create.verify(folder, manifest)
    fields = _fields(inventory.Backup(folder, manifest.summary(folder.key))) | {"warnings": manifest.warnings}
    _warn(*manifest.warnings)
    print_line(options, fields, f"{folder.shown} is intact: {_summary(fields)}")


@click.argument("backup", required=False)
@click.option("-n", "--namespace", "only", multiple=True, help="Only this namespace. May be repeated.")
@click.option(
    "--as", "new_name", metavar="NAME", help="Restore the namespace under this name. Needs exactly one -n."
)
@click.option(
    "--other-cluster",
    is_flag=True,
    help="Accept a backup that was taken from a cluster with a different name.",
)
@click.option(
    "--no-users", is_flag=True,
    help="Do not restore users, roles, tokens and revoked certificates. Access control stays as it is.",
)  # fmt: skip
@click.option(
    "--replace-users", is_flag=True,
    help="Replace the cluster's users, roles and tokens with the backup's, and turn access control on if it"
    " is on in the backup.",
)  # fmt: skip
@click.option(
    "--restart-ttls", is_flag=True,
    help="Give each key the TTL that it had left in the backup. This also brings back keys that have expired"
    " since, such as sessions and tokens.",
)  # fmt: skip
@click.option("--abort", is_flag=True, help="Abort an unfinished restore, and leave its namespaces empty.")
@_key_option
@dry_run_option
@cluster_options
def restore_backup(
    options: Options, backup: str | None, only: tuple[str, ...], new_name: str | None, other_cluster: bool,
    no_users: bool, replace_users: bool, restart_ttls: bool, abort: bool, key_file: str | None, dry_run: bool,
) -> None:  # fmt: skip
    """Restores a backup into namespaces that are empty or do not exist yet.

    BACKUP is the folder of one backup. It may also be the place that holds your backups, in which case the
    newest backup of the whole cluster is used. If it is unclear which backup you want, the command asks you
    to name one.

    All nodes must be up. After `cluster init --restore`, the command also restores users, roles, tokens and
    the planner's settings.
    """
    if abort == (backup is not None) or (abort and (dry_run or only or restart_ttls)):
        raise click.UsageError("give a BACKUP, or --abort alone")
    if new_name is not None and len(only) != 1:
        raise click.UsageError("--as needs exactly one -n")
    if no_users and replace_users:
        raise click.UsageError("give --no-users or --replace-users, not both")
    options.announce_cluster()
    if backup is None:
        opened = call_admin(
            options, restore.abort, if_unknown=restore.UNFINISHED, continues=restore.UNFINISHED
        )
        print_result(options, {"namespaces": opened}, f"the restore of {', '.join(opened)} is undone")
        return
    names = {name: name if new_name is None else new_name for name in only}
    folder, ambiguity, warnings = inventory.newest(_folder(backup, key_file), names)
    _warn(*warnings)
    if ambiguity:
        raise CommandError(ambiguity)
    _warn(*folder.manifest().warnings)
    users = replace_users if replace_users or no_users else None

    async def work(admin: Connection) -> Fields:
        with progress_display.ProgressDisplay("restore", is_quiet=True) as display:
            return await restore.restore(
                admin, folder, names, display.show, partial(open_client, options),
                other_cluster=other_cluster, users=users, restart_ttls=restart_ttls, dry_run=dry_run,
            )  # fmt: skip

    fields = call_admin(options, work, continues="" if dry_run else restore.UNFINISHED)
    print_result(options, fields, *fields["notes"], _restored(fields))


def _restored(fields: Fields) -> str:
    is_dry, settings = fields["dry_run"], ", ".join(fields["access_settings"])
    return (
        f"{'would restore' if is_dry else 'restored'} {count_text(fields['keys'], 'key')} into"
        f" {', '.join(fields['namespaces'])} from {fields['backup']} (incarnation {fields['incarnation']}),"
        f" {'with ' + count_text(fields['user_count'], 'user') if fields['users'] else 'without users'}"
        f"{settings and ', with the access settings of ' + settings};"
        f" access control {'would be' if is_dry else 'is'} {'on' if fields['rights_enabled'] else 'off'}"
    )
