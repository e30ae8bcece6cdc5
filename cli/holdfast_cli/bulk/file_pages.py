"""Turns the rows of a file into pages that can be resumed."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator
from contextlib import aclosing

from holdfast_cli.bulk.pipeline import Page
from holdfast_cli.files.background import BATCH_ROWS, batches
from holdfast_cli.files.errors import RowReporter
from holdfast_cli.files.expiry import EXPIRED
from holdfast_cli.files.opening import OpenFile
from holdfast_cli.files.rows import BadRow, Row


async def pages_of(
    file: OpenFile,
    warnings: RowReporter,
    done: int | None,
    size: int = BATCH_ROWS,
    skipped: Callable[[Row | BadRow], None] = lambda _: None,
) -> AsyncGenerator[Page]:
    """Yields the rows after the position `done`, in pages of at most `size`.

    The position is the number of rows read. It counts the expired keys of a dump too, which `warnings` gets,
    because more of them expire over time. `skipped` gets the earlier rows in the reading thread, before the
    first page.
    """
    positions: deque[int] = deque()

    def rest(rows: Iterable[Row | BadRow]) -> Iterator[Row | BadRow]:
        for number, row in enumerate(rows, 1):
            if (position := number + warnings.counts[EXPIRED]) > (done or 0):
                positions.append(position)
                yield row
            else:
                skipped(row)

    async with aclosing(batches(file._replace(rows=rest(file.rows)))) as file_batches:
        async for batch in file_batches:
            for first in range(0, len(batch), size):
                rows = batch[first : first + size]
                keys = frozenset(row.key for row in rows if isinstance(row, Row))
                yield Page(rows, max(positions.popleft() for _ in rows), keys)
