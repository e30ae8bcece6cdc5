"""Consumers with readers: workers that hold leases, and a table that checks marks and leases."""

from __future__ import annotations

from collections import Counter

from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.op import Confirm
from holdfast_node.cache.policy import Consumer
from holdfast_node.cache.results import OpResult, QueuedChange

from tests.sim import violation as rule
from tests.sim.clients import COUNTERS, KEYS
from tests.sim.consumers import Then, Worker
from tests.sim.core_cluster import NAMESPACE
from tests.sim.ledger import Ledger, Table
from tests.sim.lineage import LineageBook
from tests.sim.violation import Violation

LEASE_MS = 300
READERS_SEEN = ("removals marked", "counters marked", "leases taken over", "confirmations fenced")
"""A campaign with readers must have counted all of these."""


class Reader(Worker):
    """A worker that asks for a lease after each Take that has failed."""

    def _call(self, message: pb.Operation, then: Then) -> None:
        call, reader = super()._call, f"reader {self.number}"
        if message.HasField("confirm"):
            message.confirm.reader = reader
            call(message, then)
            return
        take = message.take
        shard = self._router.map.locate(NAMESPACE, take.places.start)
        assert shard is not None
        take.reader, take.lease_ms, take.places.end = reader, LEASE_MS // 2, shard.range.end
        lease = pb.Confirm(consumer=take.consumer, places=take.places, reader=reader, lease_ms=LEASE_MS)

        def taken(result: OpResult | None) -> None:
            if result is None:
                call(pb.Operation(confirm=lease), lambda _: call(message, then))
            else:
                then(result)

        call(message, taken)


class MarkedTable(Table):
    """A database that demands a mark wherever a write alone would leave a wrong row."""

    def _store_change(self, change: QueuedChange) -> None:
        key, (removed_at, _, counted_at, *_) = change.key, change.marks or (0, 0, 0, False)
        stored_at, value = self.row(key)
        skipped = [each for each in self.expected[key] if stored_at < each[0] <= change.revision]
        removals = [revision for revision, each in skipped if each is None]
        if change.value is not None and removals and removed_at != removals[-1]:
            raise Violation(rule.MARKS, f"{change} lacks the removal of revision {removals[-1]}")
        if key in COUNTERS and not counted_at:  # they are only incremented
            numbers = [int(each or 0) for _, each in [(0, value), *skipped]]
            if numbers != sorted(set(numbers)):
                raise Violation(rule.MARKS, f"{change} has no mark, but its counter went through {numbers}")
        self.counts.update({"removals marked": bool(removed_at), "counters marked": bool(counted_at)})
        super()._store_change(change)


class ReadersLedger(Ledger):
    """Also follows which reader has each key, by the leases that the shards have granted."""

    def __init__(self, database: Consumer, copy: Consumer) -> None:
        super().__init__(database, copy)
        self.database = MarkedTable(database, self.counts)
        # By consumer and key: the reader, since which revision, and until when.
        self._holders: dict[tuple[int, bytes], tuple[str, int, int]] = {}
        self._checked: Counter[int] = Counter()

    def follow(self, book: LineageBook) -> None:
        super().follow(book)
        confirms = book.model.confirms
        for span, page, answer, stamp_ms in confirms[self._checked[book.group] :]:
            self.counts["confirmations fenced"] += answer.field == "reader" and page.lease_ms is None
            for key in () if answer.error else (key for key in KEYS if key in span):
                self._check_holder(key, page, answer, stamp_ms)
        self._checked[book.group] = len(confirms)

    def _check_holder(self, key: bytes, page: Confirm, answer: OpResult, stamp_ms: int) -> None:
        reader, since, until_ms = self._holders.get((page.consumer, key), ("", 0, 0))
        if page.lease_ms is None:
            if reader != page.reader or since > page.revision:
                raise Violation(rule.READERS, f"{page} passes, but {reader} has had {key!r} since {since}")
            return
        if reader != page.reader:
            if stamp_ms < until_ms:
                raise Violation(
                    rule.READERS, f"{page} takes {key!r} from {reader} {until_ms - stamp_ms} ms early"
                )
            self.counts["leases taken over"] += bool(reader)
            since = answer.revision
        self._holders[page.consumer, key] = page.reader, since, stamp_ms + page.lease_ms
