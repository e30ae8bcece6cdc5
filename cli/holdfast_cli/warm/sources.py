"""Reads the rows of a file or another cluster in pages, each with the position after it."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Iterator
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import Any

import click
from holdfast._shared.cached_values import NO_VALUE_YET, PREFIX_BYTES_MAX, shortened
from holdfast._shared.protocol.arguments import TTL_MS_MIN
from holdfast._shared.text_files import TextFileError
from holdfast._shared.threads import in_new_thread

from holdfast_cli.bulk.file_pages import pages_of
from holdfast_cli.bulk.pipeline import Page
from holdfast_cli.commands import CommandError, Options, note
from holdfast_cli.data.client import open_client
from holdfast_cli.files.errors import FileError, RowReporter
from holdfast_cli.files.load_progress import size_of
from holdfast_cli.files.opening import FileOptions, open_file
from holdfast_cli.files.repeats import Repeats
from holdfast_cli.files.rows import BadRow, Row

Pages = AsyncGenerator[Page]


async def of_file(
    path: Path, file_settings: FileOptions, prefix: bytes, size: int, done: int | None
) -> Pages:
    """Yields the rows of a file in pages, resuming after the position `done`."""
    warnings, repeats = RowReporter(note, shown=1), Repeats()

    def key_of(whole: bytes) -> bytes:
        """Shortens a long key as the caches do. One from a dump may be shortened already."""
        return shortened(whole) if len(prefix) <= PREFIX_BYTES_MAX else whole

    def with_prefix(rows: Iterable[Row | BadRow]) -> Iterator[Row | BadRow]:
        for row in rows:
            if isinstance(row, Row):
                repeats.add(row.key, row.line)
            yield row._replace(key=key_of(prefix + row.key)) if isinstance(row, Row) else row

    try:
        with click.open_file(path, "rb") as source:
            # Read unbuffered, because a thread that waits for stdin must not hold a buffer's lock at exit.
            raw: Any = getattr(source, "raw", source)
            total = size_of(raw)
            file = await in_new_thread(partial(open_file, raw, file_settings, warnings.add))
            file = file._replace(rows=with_prefix(file.rows))
            async with aclosing(pages_of(file, warnings, done, size)) as pages:
                async for page in pages:
                    read = file.lines.bytes_read
                    yield page._replace(left=total and page.position * (total - read) // max(1, read))
    except (FileError, TextFileError) as error:
        raise CommandError(f"{path}: {error}") from None
    warnings.finish()
    if any(twice := repeats.find()):
        note("warning: {} rows repeat a key, as in lines {} and {}; the first is kept".format(*twice))


async def of_cluster(
    own: Options, name: str, namespace: str, prefix: bytes, size: int, at: str | None
) -> Pages:
    """Yields the keys of another cluster in pages, with the scan's cursor as the position.

    The target's credentials are never sent to the source.
    """
    async with open_client(Options.of_cluster(name, own.timeout_s), namespace) as client:
        while at != "":
            page = await client.scan_page(prefix=prefix, limit=size, from_=bytes.fromhex(at or ""))
            items = [i for i in page.items if i.value not in NO_VALUE_YET and not 0 < i.ttl_ms < TTL_MS_MIN]
            at = page.next.hex()
            yield Page([Row(0, item.key, item.value, item.ttl_ms) for item in items], at)
