"""`holdfast scan`: lists or counts the keys of a range."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from holdfast_cli.commands import Options, note, print_staleness, subcommand
from holdfast_cli.data.client import (
    Freshness,
    call_cluster,
    client_options,
    freshness_options,
    parse_freshness,
)
from holdfast_cli.data.options import warn_if_pattern
from holdfast_cli.output import (
    bytes_field,
    bytes_text,
    count_text,
    json_line,
    parse_bytes,
    print_line,
    served_fields,
)

if TYPE_CHECKING:
    from holdfast.client import Client
    from holdfast.types import Page

EXAMPLES = """
# List all keys of a device
$ holdfast scan device/17/

# List the first ten keys without their values
$ holdfast scan --limit 10 --keys-only

# Count keys
$ holdfast scan device/ --count

# Copy a namespace, including binary keys and TTLs
$ holdfast scan -n old -o json | holdfast load -n new -
"""

PAGE_KEYS = 1000


def register(root: click.Group) -> None:
    subcommand(root, "scan", EXAMPLES)(scan)


@click.argument("prefix", default="")
@click.option("--start", help="Instead of PREFIX: list keys from this one onwards ...")
@click.option("--end", help="... up to, but not including, this one.")
@click.option("--limit", type=click.IntRange(min=1), help="Maximum number of keys. Default: all.")
@click.option("--keys-only", is_flag=True, help="Do not print values.")
@click.option("--count", "count_only", is_flag=True, help="Only print the number of keys.")
@freshness_options
@client_options
def scan(
    options: Options, prefix: str, start: str | None, end: str | None, limit: int | None, keys_only: bool,
    count_only: bool, level: str | None, bound_ms: int | None, or_linearizable: bool, namespace: str,
    session_file: Path | None,
) -> None:  # fmt: skip
    """Lists keys in order, with their values.

    Each line has a key, a TAB and the value, or one JSON object with -o json. Without PREFIX, all keys are
    listed. Keys and values that contain newlines, TABs or other unprintable characters are shown as
    base64:...

    Keys are read in pages of up to 1000. Each page is a consistent snapshot, but the scan as a whole is not.
    In a hashed namespace, units are ordered by their hash, and keys are ordered only within their unit.
    """
    if prefix and (start is not None or end is not None):
        raise click.UsageError("give either PREFIX or --start and --end")
    fresh = parse_freshness(level, bound_ms, or_linearizable)
    bounds: dict[str, Any] = {"prefix": parse_bytes(prefix)}
    if not prefix:
        bounds = {name: parse_bytes(text or "") or None for name, text in (("start", start), ("end", end))}

    async def print_keys(client: Client) -> int:
        count, ages_ms = 0, set()
        async for page in pages(client, bounds, limit, keys_only or count_only, fresh):
            count += len(page.items)
            ages_ms.add(page.served.age_ms)
            if page.items and not count_only:
                lines = _json_lines(page, keys_only) if options.is_json else _text_lines(page, keys_only)
                click.echo("\n".join(lines))
        if level is None and bound_ms is None:
            print_staleness(ages_ms)
        return count

    count = call_cluster(options, namespace, session_file, print_keys)
    if not count_only:
        note(count_text(count, "key"))
    else:
        print_line(options, {"count": count}, str(count))
    if not count:
        warn_if_pattern(prefix)


async def pages(
    client: Client, bounds: dict[str, Any], limit: int | None, keys_only: bool, fresh: Freshness
) -> AsyncIterator[Page]:
    """Reads a range page by page, up to `limit` keys."""
    cursor, left = b"", limit
    while left is None or left > 0:
        page = await client.scan_page(
            **bounds, limit=min(PAGE_KEYS, left or PAGE_KEYS), from_=cursor, keys_only=keys_only,
            **fresh.arguments(),
        )  # fmt: skip
        yield page
        if left is not None:
            left -= len(page.items)
        if not page.next:
            return
        cursor = page.next


def _json_lines(page: Page, keys_only: bool) -> Iterator[str]:
    """Formats a page that has just been read. `holdfast load` counts each TTL from that time."""
    of_page = {"read_at_ms": time.time_ns() // 1_000_000, **served_fields(page.served)}
    for item in page.items:
        value = {} if keys_only else bytes_field("value", item.value)
        fields = {**bytes_field("key", item.key), **value, "revision": item.revision, "ttl_ms": item.ttl_ms}
        yield json_line({**fields, **of_page})


def _text_lines(page: Page, keys_only: bool) -> Iterator[str]:
    for item in page.items:
        yield bytes_text(item.key) if keys_only else f"{bytes_text(item.key)}\t{bytes_text(item.value)}"
