"""`holdfast consumer ...`: manages a namespace's consumers, and prints their pending changes."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from holdfast_cli.commands import (
    CommandError,
    InterruptedCommandError,
    Options,
    cluster_options,
    command_group,
    namespace_option,
    note,
    run,
    subcommand,
)
from holdfast_cli.data.client import call_cluster, open_client
from holdfast_cli.output import (
    Columns,
    age_text,
    bytes_field,
    bytes_text,
    parse_bytes,
    print_json_line,
    print_line,
    print_rows,
    size_text,
    warn,
)
from holdfast_cli.parameters import BYTES

if TYPE_CHECKING:
    from holdfast.changes import ChangePage, Consumer
    from holdfast.client import Client

EXAMPLES = """
# Queue the changes to orders, then print and confirm them as they arrive
$ holdfast consumer create search --prefix order/
$ holdfast consumer read search --confirm --follow -o json
"""
_CREATE = """
# Deliver the existing orders first, then their changes
$ holdfast consumer create search --prefix order/ --copy
"""
_LIST = "# See which consumers are behind\n$ holdfast consumer list"
_READ = """
# Look at the pending changes without removing them from the queue
$ holdfast consumer read search

# Print and confirm changes until Ctrl-C, one JSON object per line
$ holdfast consumer read search --confirm --follow -o json
"""
_RESUME = "# Continue after a restore or recovery\n$ holdfast consumer resume search"
_DROP = "# Remove a consumer, and discard its pending changes\n$ holdfast consumer drop search --discard"
_COLUMNS: Columns[Consumer] = {
    "CONSUMER": "name",
    "PREFIX": lambda each: bytes_text(each.prefix),
    "STORES": "stores",
    "WAITING": lambda each: each.backlog.keys,
    "REFUSED": lambda each: each.backlog.refused,
    "OLDEST": lambda each: age_text((each.backlog.oldest_ms or 0) / 1000) if each.backlog.keys else None,
    "SIZE": lambda each: None if each.backlog.bytes is None else size_text(each.backlog.bytes),
    "FULL": lambda each: None if each.backlog.fullness is None else f"{each.backlog.fullness:.0%}",
    "COPYING": lambda each: None if each.backlog.copying_shards is None else each.backlog.copying_shards > 0,
}
UNKNOWN_BACKLOG = (
    "the backlog is not known: a shard or the placement group has no leader (see `holdfast cluster health`),"
    " or you may not read all keys of the namespace"
)


def register(root: click.Group) -> None:
    group = command_group(root, "consumer", "Manages consumers and reads their change queues.", EXAMPLES)
    subcommand(group, "create", _CREATE)(create)
    subcommand(group, "list", _LIST)(list_consumers)
    subcommand(group, "read", _READ)(read)
    subcommand(group, "resume", _RESUME)(resume)
    subcommand(group, "drop", _DROP)(drop)


@click.argument("name")
@click.option("--prefix", default="", help="Only the keys with this prefix. Default: all keys.")
@click.option("--copy", is_flag=True, help="Deliver the existing keys first, then the changes.")
@click.option(
    "--stores",
    is_flag=True,
    help="The consumer writes to a database, so deliver only writes and removals (`del --remove`).",
)
@click.option("--queue-size", type=BYTES, help="Size of the consumer's queue in each shard. Default: 64MiB.")
@click.option(
    "--start-over", is_flag=True, help="With --copy: if the queue fills up, drop it and copy the keys again."
)
@namespace_option
@cluster_options
def create(
    options: Options, name: str, prefix: str, copy: bool, stores: bool, queue_size: int | None,
    start_over: bool, namespace: str,
) -> None:  # fmt: skip
    """Creates a consumer, or changes the size of its change queue.

    The queue keeps the latest change to each key until the consumer confirms it. A full queue applies
    backpressure: writes to the prefix are refused, unless you give --start-over. You should therefore drop a
    consumer that is no longer read.
    """
    if start_over and (stores or not copy):
        raise click.UsageError("--start-over would lose changes without --copy, or with --stores")
    if _is_of_job(name):
        note(
            f"{name} has the kind of name that jobs use for their consumers, so `consumer read` will not"
            " confirm its changes"
        )
    raw = parse_bytes(prefix)
    created = call_cluster(
        options, namespace, None,
        lambda client: client.changes.create(
            name, prefix=raw, copies=copy, stores=stores, bytes_max=queue_size, starts_over=start_over
        ),
        writes=True,
    )  # fmt: skip
    keys = bytes_text(raw) or "all keys"
    print_line(options, _settings(created), f"consumer {name} gets the changes of {keys} in {namespace}")


@namespace_option
@cluster_options
def list_consumers(options: Options, namespace: str) -> None:
    """Lists the consumers and their backlogs. The statistics may be a few seconds old."""
    print_consumers(options, call_cluster(options, namespace, None, lambda client: client.changes.list()))


def consumer_fields(consumer: Consumer) -> dict[str, Any]:
    """Returns a consumer's settings and backlog as JSON fields."""
    return {**_settings(consumer), "backlog": consumer.backlog._asdict()}


def print_consumers(options: Options, consumers: Sequence[Consumer]) -> None:
    """Prints the consumers and their backlogs."""
    print_rows(options, consumers, _COLUMNS, consumer_fields)
    if any(each.backlog.keys is None for each in consumers):
        warn(options, UNKNOWN_BACKLOG)


@click.argument("name")
@click.option("--confirm", is_flag=True, help="Remove the changes from the queue once they are printed.")
@click.option("--follow", is_flag=True, help="With --confirm: continue until Ctrl-C.")
@click.option(
    "--refused",
    is_flag=True,
    help="Print only the changes that the consumer has refused (its dead letters), with the reasons.",
)
@namespace_option
@cluster_options
def read(options: Options, name: str, confirm: bool, follow: bool, refused: bool, namespace: str) -> None:
    """Prints the pending changes in a consumer's queue.

    Each line has the event (PUT, DELETED, EXPIRED or EVICTED), the revision, the key and the value. Changes
    to different keys come in no particular order. Once you confirm a change, no other reader of this consumer
    receives it.
    """
    if follow and (refused or not confirm):
        raise click.UsageError(
            "--follow needs --confirm, because changes would otherwise be printed again, and cannot be"
            " combined with --refused"
        )

    if confirm and _is_of_job(name):
        raise click.UsageError(
            f"consumer {name} is named like the consumer of a job, and that job would lose the changes that"
            " you confirm"
        )

    async def show(page: ChangePage) -> None:
        _print_page(options, page)

    async def work(client: Client) -> None:
        if confirm and not refused:
            await client.changes.follow(name, show, once=not follow)
            return
        page = None
        while page is None or page.next:
            start: bytes = page.next if page else b""
            page = await client.changes.take(name, start=start, refused=refused, peek=not confirm)
            await show(page)
            if confirm:
                await client.changes.confirm(page, discard=True)

    async def connect_and_work() -> None:
        async with open_client(options, namespace, writes=confirm) as client:
            await work(client)

    normal_ends = [InterruptedCommandError] if follow else []  # Ctrl-C is the normal end of --follow
    with suppress(*normal_ends):
        run(connect_and_work())


@click.argument("name")
@namespace_option
@cluster_options
def resume(options: Options, name: str, namespace: str) -> None:
    """Sends a consumer all existing keys again, so that it can continue after it has missed changes.

    Its queue is kept. Keys that were removed in the meantime are absent from the copy, but are no changes.
    """
    if _is_of_job(name):
        raise click.UsageError(
            f"consumer {name} is named like the consumer of a job: see `holdfast job list`"
        )

    async def work(client: Client) -> Consumer:
        consumers = {each.name: each for each in await client.changes.list()}
        if (old := consumers.get(name)) is None:
            names = ", ".join(consumers) or "none"
            raise CommandError(f"namespace {namespace} has no consumer {name}; it has: {names}")
        return await client.changes.create(
            name, prefix=old.prefix, stores=old.stores, starts_over=old.starts_over,
            copy_number=old.copy_number + 1,
        )  # fmt: skip

    resumed = call_cluster(options, namespace, None, work, writes=True)
    print_line(options, _settings(resumed), f"consumer {name} gets the existing keys, and then their changes")


@click.argument("name")
@click.option(
    "--discard", is_flag=True, help="Drop the consumer even if it has pending changes. They are lost."
)
@namespace_option
@cluster_options
def drop(options: Options, name: str, discard: bool, namespace: str) -> None:
    """Removes a consumer and its queue.

    If the consumer belongs to a job, use `holdfast job delete` instead.
    """

    async def work(client: Client) -> bool:
        names = [each.name for each in await client.changes.list()]
        await client.changes.drop(name, discard=discard)
        if name not in names:
            note(f"namespace {namespace} had no consumer {name}; it has: {', '.join(names) or 'none'}")
        return name in names

    from holdfast._shared.jobs.kinds import job_warning  # help pages do not load the SDK

    existed = call_cluster(options, namespace, None, work, writes=True)
    if existed and (warning := job_warning(name, namespace)):
        note(f"warning: {warning}")
    print_line(options, {"name": name, "dropped": existed}, f"dropped consumer {name}" if existed else "")


def _is_of_job(consumer: str) -> bool:
    from holdfast._shared.jobs.kinds import job_kind_of  # help pages do not load the SDK

    return bool(job_kind_of(consumer))


def _settings(consumer: Consumer) -> dict[str, Any]:
    names = ("name", "id", "stores", "copies", "bytes_max", "starts_over")
    return {name: getattr(consumer, name) for name in names} | bytes_field("prefix", consumer.prefix)


def _print_page(options: Options, page: ChangePage) -> None:
    for change in page.changes:
        if options.is_json:
            value = {} if change.value is None else bytes_field("value", change.value)
            fields = {"event": change.kind.name, **bytes_field("key", change.key), **value}
            rest = {
                "revision": change.revision,
                "ttl_ms": change.ttl_ms or None,
                "refusal": change.refusal or None,
            }
            if change.removed_at or change.counted_at:
                rest |= {name: getattr(change, name) for name in ("removed_at", "counted_from", "counted_at")}
            print_json_line(fields | rest)
            continue
        cells = [change.kind.name.ljust(8), str(change.revision), bytes_text(change.key)]
        if change.value is not None:
            cells.append(bytes_text(change.value))
        if change.refusal:
            cells.append(f"refused: {change.refusal!r}")
        click.echo("\t".join(cells))
