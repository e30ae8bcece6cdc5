"""`holdfast put|cas|incr|touch`: each makes one call of the client and prints the result."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from holdfast_cli.commands import EXIT_ERROR, Options, note, subcommand
from holdfast_cli.data.client import call_cluster, client_options, wait_option, wait_until_stored
from holdfast_cli.data.options import IF_REVISION, PREVIOUS, TTL, print_previous, value_arguments, value_of
from holdfast_cli.output import bytes_field, bytes_text, parse_bytes, print_line
from holdfast_cli.parameters import NEW_TTL_MS, TTL_MS

if TYPE_CHECKING:
    from holdfast.client import Client
    from holdfast.types import PutResult

_PUT = """
# Write a key
$ holdfast put device/17/brightness 80

# Write it only if it does not exist, and let it expire after an hour
$ holdfast put device/17/override '{"mode":"eco"}' --ttl 1h --if-absent

# Store a file, or the output of a command, byte for byte
$ holdfast put device/17/firmware --file ./manifest.json
$ gzip -c report.csv | holdfast put report --file -
"""

_CAS = """
# Write 60 only if the key still has revision 42
$ holdfast cas device/17/brightness 42 60

# Write only if the key does not exist
$ holdfast cas device/17/owner 0 alice
"""

_INCR = """
# Add 1
$ holdfast incr device/17/reboots

# Subtract 5, but refuse a result below 0
$ holdfast incr --min 0 -- device/17/credits -5
"""

_TOUCH = """
# Let a key expire in ten minutes
$ holdfast touch device/17/override --ttl 10m

# Keep it for good
$ holdfast touch device/17/override --ttl never
"""


def register(root: click.Group) -> None:
    subcommand(root, "put", _PUT)(put)
    subcommand(root, "cas", _CAS)(compare_and_set)
    subcommand(root, "incr", _INCR)(increment)
    subcommand(root, "touch", _TOUCH)(touch)


@click.argument("key")
@value_arguments
@TTL
@IF_REVISION
@click.option("--if-absent", is_flag=True, help="Only if the key does not exist.")
@click.option("--if-present", is_flag=True, help="Only if the key exists.")
@PREVIOUS
@wait_option
@client_options
def put(
    options: Options, key: str, value: str | None, file: Path | None, ttl_ms: int | None,
    if_revision: int | None, if_absent: bool, if_present: bool, previous: bool, wait: bool, namespace: str,
    session_file: Path | None,
) -> None:  # fmt: skip
    """Writes a key.

    Without --ttl the key does not expire, even if it had a TTL before.

    VALUE is text, or base64:... for other bytes. To store text that itself starts with base64:, use --file.
    """
    if (if_revision is not None) + if_absent + if_present > 1:
        raise click.UsageError("give only one of --if-revision, --if-absent, --if-present")
    raw, body = parse_bytes(key), value_of(value, file)

    async def work(client: Client) -> PutResult:
        done = await client.put(
            raw, body, ttl_ms=ttl_ms, if_revision=if_revision, if_absent=if_absent, if_present=if_present,
            return_previous=previous,
        )  # fmt: skip
        if wait:
            await wait_until_stored(client, raw, done.revision)
        return done

    result = call_cluster(options, namespace, session_file, work, writes=True)
    before = bytes_field("previous", result.previous) if previous else {}
    fields = {**bytes_field("key", raw), "revision": result.revision, **before}
    print_line(options, fields, f"revision {result.revision}")
    if previous and not options.is_json:
        print_previous(result.previous)


def _print_revision(options: Options, key: bytes, revision: int) -> None:
    print_line(options, {**bytes_field("key", key), "revision": revision}, f"revision {revision}")


@click.argument("key")
@click.argument("revision", type=click.IntRange(min=0))
@value_arguments
@TTL
@client_options
def compare_and_set(
    options: Options, key: str, revision: int, value: str | None, file: Path | None, ttl_ms: int | None,
    namespace: str, session_file: Path | None,
) -> None:  # fmt: skip
    """Writes a key if its revision matches (compare-and-set).

    REVISION 0 means that the key must not exist. The exit code is 3 if the key has a different revision.
    """
    raw, body = parse_bytes(key), value_of(value, file)
    result = call_cluster(
        options, namespace, session_file,
        lambda client: client.compare_and_set(raw, revision, body, ttl_ms=ttl_ms), writes=True,
    )  # fmt: skip
    _print_revision(options, raw, result.revision)


@click.argument("key")
@click.argument("by", type=int, default=1)
@click.option("--initial", type=int, default=0, help="Starting value if the key does not exist. Default: 0.")
@click.option("--min", "minimum", type=int, help="Refuse a result below this.")
@click.option("--max", "maximum", type=int, help="Refuse a result above this.")
@click.option(
    "--ttl",
    "ttl_ms",
    type=TTL_MS,
    help="TTL (time to live) if this command creates the key. An existing key keeps its TTL.",
)
@client_options
def increment(
    options: Options, key: str, by: int, initial: int, minimum: int | None, maximum: int | None,
    ttl_ms: int | None, namespace: str, session_file: Path | None,
) -> None:  # fmt: skip
    """Increments a counter and prints the result.

    BY defaults to 1. If it is negative, write -- before the arguments: holdfast incr -- KEY -5
    """
    raw = parse_bytes(key)
    result = call_cluster(
        options, namespace, session_file,
        lambda client: client.increment(
            raw, by, initial=initial, minimum=minimum, maximum=maximum, ttl_ms=ttl_ms
        ),
        writes=True,
    )  # fmt: skip
    fields = {**bytes_field("key", raw), "value": result.value, "revision": result.revision}
    print_line(options, fields, str(result.value))


@click.argument("key")
@click.option("--ttl", "ttl_ms", type=NEW_TTL_MS, help="The new TTL, such as 30s, 1h30m or 7d, or never.")
@client_options
def touch(options: Options, key: str, ttl_ms: int | None, namespace: str, session_file: Path | None) -> None:
    """Changes the TTL (time to live) of a key.

    --ttl is required. The exit code is 1 if the key does not exist.
    """
    if ttl_ms is None:
        raise click.UsageError("give the new TTL with --ttl, or --ttl never if the key must never expire")
    raw = parse_bytes(key)
    revision = call_cluster(
        options, namespace, session_file, lambda client: client.touch(raw, ttl_ms=ttl_ms), writes=True
    )
    if options.is_json or revision:
        _print_revision(options, raw, revision)
    else:
        note(f"key {bytes_text(raw)} does not exist")
    if not revision:
        click.get_current_context().exit(EXIT_ERROR)
