"""What consumers should end with, according to the logs, and the tables that they really write.

The model of a shard has no queues, so these rules hold whatever a queue looks like inside. The ledger has
every write and every change of each key, from the models. A table is compared with it after each page.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Collection
from operator import itemgetter

from holdfast.types import EventKind
from holdfast_node.cache.policy import Consumer
from holdfast_node.cache.results import ChangePage, QueuedChange
from holdfast_node.shard.shard import Shard

from tests.sim import violation as rule
from tests.sim.clients import COUNTERS, KEYS
from tests.sim.lineage import LineageBook
from tests.sim.violation import Violation

Version = tuple[int, bytes | None]
"""(revision, value) of a key. The value is None after a removal."""
NEVER_WRITTEN: Version = (0, None)
QUEUES_SEEN = (
    "pages stored", "pages copied", "pages fenced", "rows removed", "values outlived their keys",
    "rows refused", "rows stored at a retry", "waits that a newer write has overtaken", "fills",
    "writes OUT_OF_SPACE", "keys evicted", "keys expired", "snapshots installed",
    "plans: split done", "plans: merge done", "plans: move done",
)  # fmt: skip
"""A campaign with consumers must have counted all of these."""


class Table:
    """Where one consumer puts its changes: a database, or a copy of the keys.

    Attributes:
        consumer: its id is 0 until the cluster has it.
        expected: the versions of each key that the consumer should get, in order.
        position: a page is stored only if this has not changed since before it was taken.
        refused: the keys that the table has refused, with the revisions of their changes.
        is_followed: a round has ended, so every shard must have the consumer.
    """

    def __init__(self, consumer: Consumer, counts: Counter[str]) -> None:
        self.consumer = consumer
        self.expected: defaultdict[bytes, list[Version]] = defaultdict(list)
        self.rows: dict[bytes, Version] = {}
        self.refused: set[tuple[bytes, int]] = set()
        self.position = 0
        self.is_down = self.is_followed = False
        self._values: set[tuple[bytes, bytes | None]] = set()  # all that it was ever given
        self.counts = counts

    def version_at(self, key: bytes, revision: float = float("inf")) -> Version:
        """The last version of a key that is not newer than this revision."""
        versions = self.expected[key]
        count = bisect_right(versions, revision, key=itemgetter(0))
        return versions[count - 1] if count else NEVER_WRITTEN

    def row(self, key: bytes) -> Version:
        return self.rows.get(key, NEVER_WRITTEN)

    def store(self, page: ChangePage, refused: Collection[bytes]) -> None:
        """Applies a page, apart from the refused keys. Raises Violation."""
        self.position += 1
        self.counts["pages copied" if page.is_copy else "pages stored"] += 1
        if page.is_copy:
            self.rows = {key: row for key, row in self.rows.items() if key not in page.span}
        for change in page.changes:
            if change.key in refused:
                self.refused.add((change.key, change.revision))
                self.counts["rows refused"] += 1
                continue
            if change.kind in (EventKind.EXPIRED, EventKind.EVICTED) and not page.is_copy:
                self._check_last_value(change)
            self._store_change(change)

    def _store_change(self, change: QueuedChange) -> None:
        key, before = change.key, self.row(change.key)
        row = self.rows[key] = change.revision, change.value if change.kind == EventKind.PUT else None
        self._values.add((key, change.value))
        self.counts["rows removed"] += self.consumer.stores and row[1] is None
        self.counts["rows stored at a retry"] += bool(change.refusal)
        if row[0] < before[0]:
            raise Violation(rule.ROW_ORDER, f"{self.consumer.name}: {key!r} goes from {before} to {row}")

    def _check_last_value(self, change: QueuedChange) -> None:
        _, last = self.version_at(change.key, change.revision - 1)
        self.counts["values outlived their keys"] += change.value is not None
        if change.value != last and (change.value is not None or (change.key, last) not in self._values):
            raise Violation(rule.LAST_VALUE, f"{self.consumer.name} gets {change}, but never got {last!r}")

    def check_page(self, page: ChangePage) -> None:
        """After a page, its range is as it was at the page's revision. Raises Violation."""
        for key in (*KEYS, *COUNTERS):
            version = self.version_at(key, page.revision)
            if key in page.span and (key, version[0]) not in self.refused:
                self._check_row(f"after a page of revision {page.revision}", key, version)

    def check_all(self) -> None:
        """Raises Violation."""
        for key in (*KEYS, *COUNTERS):
            self._check_row("at the end", key, self.version_at(key))

    def _check_row(self, when: str, key: bytes, version: Version) -> None:
        if self.row(key)[1] != version[1]:
            why = f"{self.consumer.name}, {when}: {key!r} is {self.row(key)}, but its last write is {version}"
            raise Violation(rule.ROWS, why)


class Ledger:
    """Follows the models of all shards, and tells the tables what to expect."""

    def __init__(self, database: Consumer, copy: Consumer) -> None:
        self.counts: Counter[str] = Counter()
        self.database, self.copy = Table(database, self.counts), Table(copy, self.counts)
        self._followed: dict[int, tuple[int, int]] = {}  # by group: so many events and writes

    def follow(self, book: LineageBook) -> None:
        """Takes what the model of a shard has done since the last call. Raises Violation."""
        model, database = book.model, self.database
        events, writes = self._followed.get(book.group, (0, 0))
        self._followed[book.group] = len(model.events), len(model.writes)
        for _, key, revision, value, _ in model.events[events:]:
            if self.copy.consumer.wants(key):
                self.copy.expected[key].append((revision, value))
        is_known = any(consumer.stores for consumer in model.policy.consumers)
        for key, revision, value, is_cached in model.writes[writes:]:
            if not (database.consumer.wants(key) and (is_known or database.is_followed)):
                continue
            if is_cached:
                self._check_fill(f"group {book.group}, index {book.model_index}", key)
            else:
                database.expected[key].append((revision, value))

    def check_waits(self, shard: Shard) -> None:
        """No replica may end a wait for a write that is not stored. Raises Violation."""
        database, state = self.database, shard.state
        for key, versions in database.expected.items():
            stored = bisect_right(versions, database.row(key)[0], key=itemgetter(0))
            if (
                key not in shard.entry.range
                or stored == len(versions)
                or versions[stored][0] > state.revision
            ):
                continue
            if state.verdicts(key, versions[stored][0]).get(database.consumer.name) == "":
                where = f"node {shard.node}, group {shard.entry.group}"
                why = f"{where}: {key!r} counts as stored at {versions[stored]}, but is {database.row(key)}"
                raise Violation(rule.WAITS, why)
            if stored and state.verdicts(key, versions[stored - 1][0]).get(database.consumer.name) == "":
                self.counts["waits that a newer write has overtaken"] += 1

    def _check_fill(self, where: str, key: bytes) -> None:
        self.counts["fills"] += 1
        row, last = self.database.row(key), self.database.version_at(key)
        if row != last:
            why = f"{where}: {key!r} may be loaded from the row {row}, but its last write is {last}"
            raise Violation(rule.FILLS, why)
