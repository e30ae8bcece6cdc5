"""The rows of a file or of another cluster, in pages. Each page comes with the position behind it."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from pathlib import Path
from typing import Any

from holdfast._shared.cached_values import LOADING
from holdfast._shared.protocol.arguments import TTL_MS_MIN
from holdfast._shared.text_files import TextFileError

from holdfast_cli.commands import CommandError, Options, note
from holdfast_cli.data.client import open_client
from holdfast_cli.files.background import Batch, batches
from holdfast_cli.files.opening import Asked, open_file
from holdfast_cli.files.problems import FileError, Problems
from holdfast_cli.files.repeats import Repeats
from holdfast_cli.files.rows import Row

Pages = AsyncGenerator[tuple[Batch, Any], None]


async def of_file(path: Path, prefix: bytes, size: int, done: int | None) -> Pages:
    """The position is the number of rows."""
    read, repeats = 0, Repeats()
    try:
        with path.open("rb", buffering=0) as raw:
            async with aclosing(batches(open_file(raw, Asked(), Problems(note, shown=1).add))) as found:
                async for batch in found:
                    for first in range(max(0, (done or 0) - read), len(batch), size):
                        rows = batch[first : first + size]
                        rows = [r._replace(key=prefix + r.key) if isinstance(r, Row) else r for r in rows]
                        yield rows, read + first + len(rows)
                    read += len(batch)
                    for row in (row for row in batch if isinstance(row, Row)):
                        repeats.add(row.key, row.line)
        if any(twice := repeats.find()):
            note("warning: {} rows repeat a key, as in lines {} and {}; the first is kept".format(*twice))
    except (FileError, TextFileError) as problem:
        raise CommandError(f"{path}: {problem}. For options of that kind, use `holdfast load`") from None


async def of_cluster(
    own: Options, name: str, namespace: str, prefix: bytes, size: int, at: str | None
) -> Pages:
    """The position is that of the scan. The credentials of the target are never sent to the source."""
    options, field = Options(), "endpoints" if ":" in name else "context"
    options.given, options.typed = {field: name}, {field}
    async with open_client(options, namespace) as client:
        while at != "":
            page = await client.scan_page(
                prefix=prefix, limit=size, from_=bytes.fromhex(at or ""), timeout_s=own.timeout_s
            )
            items = [i for i in page.items if i.value != LOADING and not 0 < i.ttl_ms < TTL_MS_MIN]
            at = page.next.hex()
            yield [Row(0, item.key, item.value, item.ttl_ms) for item in items], at
