"""`holdfast del`: deletes a key or a range of keys, and asks before it empties a namespace."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from holdfast._shared.job_keys import JOBS_NAMESPACE
from holdfast.errors import HoldfastError, Reason

from holdfast_cli.commands import EXIT_UNKNOWN, CommandError, Options, dry_run_option, note, subcommand
from holdfast_cli.confirmation import confirm_deletion
from holdfast_cli.data import dry_runs
from holdfast_cli.data.client import Freshness, call_cluster, client_options, wait_option, wait_until_stored
from holdfast_cli.data.options import IF_REVISION, PREVIOUS, print_previous, warn_if_pattern
from holdfast_cli.data.scan import pages
from holdfast_cli.output import DRY_RUN, bytes_field, count_text, parse_bytes, print_line, print_notes

if TYPE_CHECKING:
    from holdfast.client import Client
    from holdfast.types import DeleteResult

EXAMPLES = """
# Delete a key
$ holdfast del device/17/brightness

# Delete a key, and its row in the write-behind table
$ holdfast del order/7 --remove

# Delete all keys of a device atomically
$ holdfast del --prefix device/17/

# Count the keys first, then delete any number of them, page by page
$ holdfast del --prefix device/ --dry-run
$ holdfast del --prefix device/ --paged

# Delete all keys of the namespace staging
$ holdfast del -n staging --prefix "" --paged --confirm staging
"""


def register(root: click.Group) -> None:
    subcommand(root, "del", EXAMPLES)(delete)


@click.argument("key", required=False)
@click.option("--prefix", help="Delete all keys that start with this prefix.")
@click.option("--start", help="Delete all keys from this one onwards ...")
@click.option("--end", help="... up to, but not including, this one.")
@click.option(
    "--paged",
    is_flag=True,
    help="Delete a range in pages of 1000 keys. Each page is atomic, but the whole range is not.",
)
@click.option(
    "--confirm", metavar="NAMESPACE",
    help="The namespace's name, to confirm that you want to delete all its keys. On a terminal, you are"
    " asked for it if you leave this out.",
)  # fmt: skip
@click.option(
    "--remove",
    is_flag=True,
    help="Make write-behind delete the key's database row too. By default the row stays.",
)
@wait_option
@IF_REVISION
@PREVIOUS
@dry_run_option
@client_options
def delete(
    options: Options, key: str | None, prefix: str | None, start: str | None, end: str | None, paged: bool,
    confirm: str | None, remove: bool, wait: bool, if_revision: int | None, previous: bool, dry_run: bool,
    namespace: str, session_file: Path | None,
) -> None:  # fmt: skip
    """Deletes a key or a range of keys.

    A range is deleted atomically, so it must lie within one shard and contain at most 1000 keys. --paged
    lifts both limits. Keys are guaranteed to share a shard only if they belong to the same unit (see
    `holdfast namespace create --unit`).

    If the range covers the whole namespace, as an empty --prefix does, you also need --confirm.
    """
    given = {"prefix": prefix, "start": start, "end": end}
    bounds = {name: parse_bytes(text) for name, text in given.items() if text is not None}
    if (key is None) != bool(bounds):
        raise click.UsageError("give either KEY or a range (--prefix, or --start and --end)")
    if bounds and (previous or if_revision is not None):
        raise click.UsageError("--previous and --if-revision only work with a single key")
    _check_removal(remove=remove, wait=wait, is_range=bool(bounds), previous=previous)
    call = partial(call_cluster, options, namespace, session_file)
    if key is None:
        _delete_keys(options, call, namespace, bounds, confirm, paged=paged, dry_run=dry_run)
        return
    if namespace == JOBS_NAMESPACE:
        note("warning: this skips the checks of `job delete`, and leaves a job's queue behind")
    if dry_run:
        trial = partial(dry_runs.try_delete, key=_key_of(key), if_revision=if_revision)
        _print_dry_run(options, call(partial(trial, remove=remove, wait=wait)))
    elif remove:
        _remove(options, call, _key_of(key), if_revision, wait=wait)
    else:
        _delete_key(options, call, _key_of(key), if_revision, previous=previous)


def _delete_keys(
    options: Options, call: Callable[..., Any], namespace: str, bounds: dict[str, Any], confirm: str | None,
    *, paged: bool, dry_run: bool,
) -> None:  # fmt: skip
    """Deletes a range. If it holds all keys only because there are no others, a warning is enough."""
    is_unbounded = not (bounds.get("prefix") or bounds.get("end")) and bounds.get("start", b"") <= b"\0"
    empty = [name for name, bound in bounds.items() if not bound]
    if empty and not is_unbounded:
        raise click.UsageError(f"--{empty[0]} is empty: is a shell variable not set?")
    if is_unbounded and not dry_run:
        options.announce_cluster()
        confirm_deletion(namespace, confirm)
    elif is_unbounded or call(partial(_holds_all_keys, bounds=bounds)):
        if confirm is not None:
            confirm_deletion(namespace, confirm)
        else:
            need = f", so the real run needs --confirm {namespace}" if is_unbounded else ""
            note(f"warning: the range holds all keys of {namespace}{need}")
    if dry_run:
        _print_dry_run(options, call(partial(dry_runs.try_range, bounds=bounds, paged=paged)))
        return
    chosen = {"all_keys": True} if is_unbounded else bounds
    deleted = call(lambda client: _delete_range(client, chosen, paged=paged), writes=True)
    _print_deleted(options, {"deleted": deleted})
    if not deleted:
        warn_if_pattern(bounds.get("prefix", b"").decode(errors="replace"))


async def _holds_all_keys(client: Client, bounds: dict[str, Any]) -> bool:
    """Returns whether the range has a key, and the rest of the namespace is known to have none."""
    from holdfast._shared.protocol.arguments import key_range  # help pages do not load the SDK

    async def has_key(**within: Any) -> bool:
        return any([page.items async for page in pages(client, within, 1, True, Freshness())])

    try:
        start, end = key_range(**bounds)
        has_others = (start and await has_key(end=start)) or (end and await has_key(start=end))
        return not has_others and await has_key(**bounds)
    except HoldfastError:  # the delete needs neither the other shards nor the permission to read them
        return False


def _key_of(key: str) -> bytes:
    if not key:
        raise click.UsageError("KEY is empty: is a shell variable not set?")
    return parse_bytes(key)


def _delete_key(
    options: Options, call: Callable[..., Any], key: bytes, if_revision: int | None, *, previous: bool
) -> None:
    result: DeleteResult = call(
        lambda client: client.delete(key, if_revision=if_revision, return_previous=previous), writes=True
    )
    before = bytes_field("previous", result.previous) if previous else {}
    fields = {**bytes_field("key", key), "revision": result.revision, "deleted": result.deleted, **before}
    _print_deleted(options, fields)
    if previous and not options.is_json:
        print_previous(result.previous)


def _check_removal(*, remove: bool, wait: bool, is_range: bool, previous: bool) -> None:
    if remove and is_range:
        raise click.UsageError(
            "--remove needs a single key: the table may have rows that are not in the cluster"
        )
    if remove and previous:
        raise click.UsageError("give only one of --remove and --previous")
    if wait and not remove:
        raise click.UsageError("--wait needs --remove: a plain delete does not reach the database")


def _remove(
    options: Options, call: Callable[..., Any], key: bytes, if_revision: int | None, *, wait: bool
) -> None:
    async def work(client: Client) -> DeleteResult:
        done = await client.remove(key, if_revision=if_revision)
        if wait:
            await wait_until_stored(client, key, done.revision)
        return done

    result = call(work, writes=True)
    _print_deleted(
        options, {**bytes_field("key", key), "revision": result.revision, "deleted": result.deleted}
    )


async def _delete_range(client: Client, bounds: dict[str, Any], *, paged: bool) -> int:
    try:
        return await client.delete_range(**bounds, atomic=not paged)
    except HoldfastError as error:
        before = "; ".join(getattr(error, "__notes__", ()))
        if not before:
            if error.reason in (Reason.CROSS_SHARD, Reason.TOO_MANY_KEYS):
                note("--paged deletes any number of keys in any number of shards, page by page")
            raise
        text = f"{error}; {before}: run the command again to delete the rest"
        raise CommandError(text, EXIT_UNKNOWN) from None


def _print_deleted(options: Options, fields: dict[str, Any]) -> None:
    print_line(options, fields, f"deleted {fields['deleted']}")


def _print_dry_run(options: Options, count: int) -> None:
    print_line(options, {"would_delete": count, "dry_run": True}, f"would delete {count_text(count, 'key')}")
    print_notes(options, DRY_RUN)
