"""Seeded runs of two workers over SQLite: `python -m tests.property.write_behind_runs [FIRST END]`.

The workers have no lease, and each may be frozen between any two of its steps. They use the real table, with
its claim and its position row, and the real queues. No row may go back, and at the end each row is the last
write of its key.
"""

from __future__ import annotations

import contextlib
import random
import sqlite3
import sys
import tempfile
from collections import Counter
from collections.abc import Generator
from pathlib import Path

from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.policy import Consumer, Policy
from holdfast_worker.connections import Unusable
from holdfast_worker.write_behind.database.statements import Row
from holdfast_worker.write_behind.mapping import Mapping, fields_of
from holdfast_worker.write_behind.table import Table

from tests.property.shard_row import KEYS, ShardRow

SEEDS = 3
STEPS = 300
CONSUMER = Consumer(1, "database", stores=True, copies=False)


class Workers:
    """One run. A value is the number of its write. Its methods raise AssertionError."""

    def __init__(self, seed: int, file: Path, reader: sqlite3.Connection) -> None:
        self.rng, self._file, self._reader = random.Random(seed), file, reader
        self.cache = ShardRow(self.rng, Policy(400, consumers=(CONSUMER,)))
        self.written: dict[bytes, int] = {}
        self.rows: dict[bytes, int] = {}
        self.counts: Counter[str] = Counter()

    def write(self) -> None:
        key = self.rng.choice(KEYS[:6])
        self.counts["writes"] += 1
        self.written[key] = self.counts["writes"]
        assert not self.cache.execute(key, key=key, put=pb.Put(value=b"%d" % self.written[key])).error

    def worker(self) -> Generator[None]:
        """Yields between its steps. It claims the table again when it has lost it, as a job does."""
        while True:
            table = Table(
                f"sqlite:///{self._file}", Mapping("t", "", sources=fields_of(())), b"", creates=True
            )
            with contextlib.closing(table):
                try:
                    seen = table.open()
                    yield
                    table.claim(seen, "default/job", "term")
                    while True:
                        yield from self._page(table)
                except Unusable:
                    self.counts["workers fenced"] += 1

    def _page(self, table: Table) -> Generator[None]:
        yield
        page = self.cache.execute(b"", take=pb.Take(consumer=CONSUMER.id)).changes
        yield
        table.store([Row(each.key, "write", table.rows.cells(each.key, each.value)) for each in page.changes])
        self._check_rows()
        yield
        self.cache.execute(b"", confirm=pb.Confirm(consumer=CONSUMER.id, revision=page.revision))

    def _check_rows(self) -> None:
        before = self.rows
        self.rows = {key.encode(): int(value) for key, value in self._reader.execute("SELECT * FROM t")}
        older = [key for key, value in before.items() if self.rows[key] < value]
        assert not older, f"an older row has replaced a newer one: {before} became {self.rows}"

    def run(self) -> None:
        with contextlib.closing(self.worker()) as one, contextlib.closing(self.worker()) as other:
            for _ in range(STEPS):
                if self.rng.random() < 0.12:
                    one, other = other, one  # noqa: PLW2901 - the first one freezes
                self.write() if self.rng.random() < 0.3 else next(one)
            for _ in range(12):
                next(one)
        assert self.rows == self.written, f"the rows are {self.rows}, but the last writes {self.written}"


def run(seed: int) -> Counter[str]:
    """Counts what has happened. Raises AssertionError."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "rows.db")
        with contextlib.closing(sqlite3.connect(file)) as reader:
            reader.execute("PRAGMA journal_mode = WAL")
            workers = Workers(seed, file, reader)
            try:
                workers.run()
            except AssertionError as error:
                error.add_note(f"repeat with: python -m tests.property.write_behind_runs {seed} {seed + 1}")
                raise
    return workers.counts


if __name__ == "__main__":
    seeds = range(*map(int, sys.argv[1:] or [SEEDS]))
    sys.stdout.write(f"{dict(sum(map(run, seeds), Counter()))}\n")
