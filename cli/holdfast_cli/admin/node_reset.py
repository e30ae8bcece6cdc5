"""`holdfast node reset`: sets a damaged data directory aside, without contacting a cluster."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click

from holdfast_cli.commands import CommandError, Options, dry_run_option, note, output_option
from holdfast_cli.output import print_json, print_table
from holdfast_cli.server import requirements

# These names are copied from holdfast_node.node.data_directory, which is only installed with the server.
LOCK_FILE = "LOCK"
IDENTITY_FILE = "node.json"
MEMBERS_FILE = "members.json"
ACCESS_FILE = "access.table"

EXAMPLES = """
# Set aside the data of a stopped node whose WAL is damaged
$ holdfast node reset --data ./.holdfast/node-2/data --yes

# Show what that would do
$ holdfast node reset --data ./.holdfast/node-2/data --dry-run

# If the node has the last copy of a shard, keep what is still readable for a recovery
$ holdfast node reset --data ./.holdfast/node-2/data --salvage --dry-run
"""
AFTER_SALVAGE = (
    "Next: start this node, and every other one that has data. Then run `holdfast recover plan`, and the"
    " command that it prints. Until then the replicas of this node neither vote nor serve"
)


@click.option(
    "--data", "folder", required=True, type=click.Path(path_type=Path, exists=True, file_okay=False),
    help="The node's data directory.",
)  # fmt: skip
@click.option("--salvage", is_flag=True, help="Keep the data that is still readable, for `holdfast recover`.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@dry_run_option
@output_option
def reset(options: Options, folder: Path, salvage: bool, yes: bool, dry_run: bool) -> None:
    """Resets a stopped node by renaming its data directory.

    Use this if the directory is damaged or outdated, holds a replica that differs from the others, or belongs
    to a cluster that you are abandoning. Nothing is deleted, but the cluster loses any data that only this
    node had, and continues with its other replicas.

    Without its data the node cannot rejoin under its old id, because the other nodes refuse it. If its
    configuration has `seeds` or `join`, it joins as a new node with a new id. The planner then replaces the
    old replicas, and `holdfast node replace` removes the old id.

    The folders of the host's other `processes` stay where they are. If the directory is a mount point or a
    link, its files are moved into a subfolder instead.

    Use --salvage if a damaged node may have the last copy of a shard. The node then keeps its id and all data
    that is still readable, and only the old WAL and snapshots are set aside. You can start it again, but its
    replicas never vote: `holdfast recover` rebuilds each of their shards from the best replica on any node.
    """
    folder = folder.absolute()
    if not any((folder / name).exists() for name in (IDENTITY_FILE, MEMBERS_FILE, ACCESS_FILE)):
        raise CommandError(f"{folder} is not a node's data directory: it has no {IDENTITY_FILE}")
    name = f"reset-{time.strftime('%Y%m%dT%H%M%S')}"
    if salvage:
        if not yes and not dry_run:
            click.confirm(f"Salvage {folder}? The cluster then needs a recovery", abort=True, err=True)
        _salvage(options, folder, folder / name, dry_run=dry_run)
        return
    if not yes and not dry_run:
        click.confirm(
            f"Rename {folder}? The node cannot return to the cluster under its id", abort=True, err=True
        )
    stays = folder.is_symlink() or os.path.ismount(folder)
    aside = folder / name if stays else folder.with_name(f"{folder.name}.{name}")
    with _locked(folder):
        try:
            if not dry_run:
                (_move_files if stays else _rename)(folder, aside)
        except OSError as error:
            raise CommandError(f"cannot rename {folder} to {aside}: {error.strerror}") from None
    if options.is_json:
        print_json({"data": str(folder), "aside": str(aside), "dry_run": dry_run})
    elif dry_run:
        note(f"would rename {folder} to {aside}; nothing was changed")
    else:
        note(f"renamed {folder} to {aside}")
        note(
            "Next: start it as a new node, with `seeds` in its configuration and a certificate that is not"
            " tied to its old id. Then `holdfast node replace HOST` removes the old id"
        )


def _salvage(options: Options, folder: Path, aside: Path, *, dry_run: bool) -> None:
    requirements.check()
    from holdfast_node.node.data_directory import DirectoryRefusedError
    from holdfast_node.recovery.salvage import salvage

    try:
        replicas = salvage(folder, aside, dry_run=dry_run)
    except DirectoryRefusedError as refusal:
        raise CommandError(str(refusal)) from None
    except OSError as error:
        raise CommandError(
            f"cannot salvage {folder}: {error}. Remove the cause, and run this again"
        ) from None
    if options.is_json:
        replica_fields = [replica._asdict() for replica in replicas]
        print_json({"data": str(folder), "aside": str(aside), "dry_run": dry_run, "replicas": replica_fields})
        return
    rows = [
        (str(each.group), each.namespace, str(each.last_index or "NOTHING"), str(each.noted_index or "-"))
        for each in replicas
    ]
    print_table(("GROUP", "NAMESPACE", "KEPT UP TO ENTRY", "HAD AT LEAST"), rows)
    note("nothing was changed" if dry_run else f"the former files are in {aside}\n{AFTER_SALVAGE}")


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    import fcntl  # exists on Unix only, and other commands load this module everywhere

    with (folder / LOCK_FILE).open("a+") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            lock.seek(0)
            raise CommandError(
                f"{folder} is in use by pid {lock.read().strip()}: stop the node first"
            ) from None
        yield


def _rename(folder: Path, aside: Path) -> None:
    folder.rename(aside)
    for other in list(aside.glob("process-*")):
        folder.mkdir(mode=0o700, exist_ok=True)
        os.chown(folder, aside.stat().st_uid, aside.stat().st_gid)
        other.rename(folder / other.name)


def _move_files(folder: Path, aside: Path) -> None:
    """Moves the node's files into `aside`, the lock file last so that no node starts meanwhile."""
    files = [file for file in folder.iterdir() if not file.name.startswith(("process-", "reset-", "lost+"))]
    aside.mkdir(mode=0o700)
    for file in sorted(files, key=lambda file: (file.name == LOCK_FILE, file.name == IDENTITY_FILE)):
        file.rename(aside / file.name)
