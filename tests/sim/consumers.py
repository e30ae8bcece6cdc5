"""The callers of a namespace with consumers: writers that also fill and remove, and workers.

A worker does what the service Changes and a job do together. It reads its table's position, takes a page,
stores it if the position is still the same, and confirms it. Each table has two workers and no lease. Any
step can be slow, and a confirmation can be lost, or be repeated much later. The database refuses some rows,
and some rounds try them again.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from holdfast.errors import HoldfastError
from holdfast.keys import KeyRange
from holdfast.types import Level
from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.results import ChangePage, OpResult

from tests.property.cache_model import decode
from tests.shard_reads import read_at
from tests.sim.book import WALL_MS
from tests.sim.clients import DELAY, KEYS, Request
from tests.sim.core_cluster import NAMESPACE
from tests.sim.faults import Fault, Heal, _nothing
from tests.sim.ledger import Table
from tests.sim.roaming import Roamer

if TYPE_CHECKING:
    from tests.sim.core_cluster import CoreCluster
    from tests.sim.plan import Act, Workload
    from tests.sim.reshape_schedule import QueueSchedule

STEP_SECONDS = (0.001, 0.005, 0.02, 0.02, 0.05, 0.25)
"""Between two steps of a worker."""
LATE_SECONDS = (0.05, 0.3, 1.0)
"""After which a receipt is used again."""
REFUSED_SHARE = 0.15
"""Of the rows that a database is given."""
Then = Callable[[OpResult | None], None]
"""Gets the result of a call. None: it has failed, or there was no answer in time."""


class Receipt(NamedTuple):
    """A page, whether it has changes that were set aside, and the keys that the table has refused."""

    page: ChangePage
    is_retry: bool
    refused: list[bytes]


class Caller(Roamer):
    """A client that also makes single calls without a session."""

    _calls = 0

    def _call(self, message: pb.Operation, then: Then) -> None:
        """Makes one attempt at one node."""
        self._calls += 1
        message.sequence = self.number * 1_000_000 + 500_000 + self._calls  # used only by the oracle
        if message.HasField("confirm"):
            message.not_after_ms = int(WALL_MS + self._world.now * 1000 + 5000)
        data = message.SerializeToString()
        op = decode(data)
        assert op is not None, f"callers make only valid operations: {message}"
        entry, life, seconds = self._shard_of(op), self._life, self._workload.attempt_seconds
        is_over = False

        def ended(outcome: OpResult | HoldfastError | None) -> None:
            nonlocal is_over
            if is_over or self._life != life:
                return
            is_over = True
            if isinstance(outcome, OpResult) and not outcome.error:
                then(outcome)
                return
            self._leader.pop(entry.group, None)
            if isinstance(outcome, HoldfastError):
                self._learn(outcome, entry.group)
            else:
                self._ask_for_map()
            then(None)

        def answer(outcome: Any, _: int = 0) -> None:
            if not isinstance(outcome, HoldfastError):
                outcome = outcome[0] if op.is_write else outcome.results[0]
            self._later(self._rng.uniform(*DELAY), lambda: ended(outcome))

        def deliver(node: Any) -> None:
            shard = node.core.routing.locate_operation(NAMESPACE, op, whole=op.is_write)
            if isinstance(shard, HoldfastError):
                answer(shard)
                return
            done = Request(self._cluster, node, f"call of client {self.number}: {op}", seconds, answer)
            if op.is_write:
                shard.write(b"", 0, [data], [op], node.monotonic() + seconds, done)
            else:
                read_at(shard, Level.LINEARIZABLE, 0, False, [op], None, node.monotonic() + seconds, done)

        self._at_node(self._node_for(entry, leader=op.is_write or self._rng.random() < 0.5), deliver)
        self._later(seconds, lambda: ended(None))


class Writer(Caller):
    """Besides all other writes, it sets marks and fills as `Cached` does, and removes rows."""

    def _operation(self, rng: random.Random) -> pb.Operation:
        key, dice = rng.choice(KEYS), rng.random()
        if dice < 0.2:
            return pb.Operation(key=key, put=self._fill(rng, rng.choice((0, self._ttl_ms()))))
        if dice < 0.3:
            return pb.Operation(key=key, delete=pb.Delete(removes=True))
        if dice < 0.38:
            steps = [self._step(rng, rng.choice((key, rng.choice(KEYS)))) for _ in range(rng.choice((2, 3)))]
            compares = [pb.Compare(key=key, exists=True)] if dice < 0.33 else []
            return pb.Operation(txn=pb.Txn(compares=compares, then=steps, otherwise=steps[:1]))
        return super()._operation(rng)

    def _fill(self, rng: random.Random, ttl_ms: int = 0) -> pb.Put:
        return pb.Put(value=self._value(), cached=True, if_absent=rng.random() < 0.6, ttl_ms=ttl_ms)

    def _step(self, rng: random.Random, key: bytes) -> pb.TxnOperation:
        kind = rng.randrange(4)
        if kind < 2:
            return pb.TxnOperation(key=key, delete=pb.Delete(removes=bool(kind)))
        return pb.TxnOperation(key=key, put=self._fill(rng) if kind == 2 else pb.Put(value=self._value()))


class Worker(Caller):
    """A consumer that takes pages of changes, stores them and confirms them.

    Attributes:
        is_hurried: it is no longer slow, and loses no receipt.
        empty_rounds: so many of its last rounds have found nothing.
    """

    def __init__(
        self, cluster: CoreCluster, number: int, seed: str, workload: Workload, table: Table
    ) -> None:
        self.table = table
        self.is_hurried = False
        self.empty_rounds = 0
        super().__init__(cluster, number, seed, workload)

    def begin(self) -> None:
        """The worker's process starts."""
        self._cursor, self._has_found = b"", False
        self._is_retrying = False  # this round takes what was refused
        super().begin()

    def _next(self, step: Callable[[], None]) -> None:
        self._later(STEP_SECONDS[2] if self.is_hurried else self._rng.choice(STEP_SECONDS), step)

    def _act(self) -> None:
        """Takes a page."""
        table, position = self.table, self.table.position
        if table.is_down or not table.consumer.id:
            self._later(0.05, self._act)
            return

        def taken(result: OpResult | None) -> None:
            page = None if result is None else result.changes
            self._next(self._act if page is None else partial(self._store, position, page))

        take = pb.Take(
            consumer=table.consumer.id,
            places=pb.Places(start=self._cursor),
            limit=self._rng.choice((2, 5, 0)),
            refused=self._is_retrying,
        )
        self._call(pb.Operation(take=take), taken)

    def _store(self, position: int, page: ChangePage) -> None:
        table = self.table
        if table.is_down or table.position != position:
            table.counts["pages fenced"] += table.position != position
            self._act()
            return
        if page.changes or page.is_copy:
            may_refuse = table.consumer.stores and not self.is_hurried
            refused = [each.key for each in page.changes if may_refuse and self._rng.random() < REFUSED_SHARE]
            table.store(page, refused)
            self._has_found = True
            self._next(partial(self._send_receipt, Receipt(page, self._is_retrying, refused)))
        else:
            self._next(self._act)
        if not self._is_retrying:
            table.check_page(page)
        self._cursor = page.span.end
        if not self._cursor:
            self._end_round()

    def _end_round(self) -> None:
        self.table.is_followed = True
        self.empty_rounds = 0 if self._has_found else self.empty_rounds + 1
        self._has_found = False
        self._is_retrying = bool(self.table.refused) and not self._is_retrying and self._rng.random() < 0.4

    def _send_receipt(self, receipt: Receipt) -> None:
        confirm = partial(self._confirm, receipt, receipt.page.span)
        dice = 1.0 if self.is_hurried else self._rng.random()
        if dice < 0.4:
            self._later(self._rng.choice(LATE_SECONDS), partial(confirm, _nothing))
        if dice < 0.15:
            self._act()
        else:
            confirm(self._act)

    def _confirm(self, receipt: Receipt, rest: KeyRange, then: Callable[[], None], tries: int = 4) -> None:
        """Confirms the rest of a page, in each shard that has a part of it now. It may give up."""
        shard = self._router.map.locate(NAMESPACE, rest.start)
        assert shard is not None
        part = rest.intersect(shard.range)

        def confirmed(result: OpResult | None) -> None:
            if result is None and tries:
                self._later(0.01, lambda: self._confirm(receipt, rest, then, tries - 1))
            elif result is None or part.end == rest.end:
                then()
            else:
                self._confirm(receipt, KeyRange(part.end, rest.end), then)

        confirm = pb.Confirm(
            consumer=self.table.consumer.id,
            places=pb.Places(start=part.start, end=part.end),
            revision=receipt.page.revision,
            refused=receipt.is_retry,
            refusals=[
                pb.RefusedKey(key=key, reason="it does not fit") for key in receipt.refused if key in part
            ],
        )
        self._call(pb.Operation(confirm=confirm), confirmed)


# ---- acts ----------------------------------------------------------------------------------------------


def _crash_worker(schedule: QueueSchedule, act: Act) -> Heal | None:
    schedule.workers[act.how % len(schedule.workers)].begin()
    return _nothing


def _table_down(schedule: QueueSchedule, act: Act) -> Heal | None:
    """Its queues fill meanwhile."""
    table = schedule.ledger.copy if act.how % 3 == 0 else schedule.ledger.database
    table.is_down = True
    return lambda: setattr(table, "is_down", False)


ACTS: dict[str, Fault] = {
    "crash-worker": _crash_worker,  # type: ignore[dict-item]
    "table-down": _table_down,  # type: ignore[dict-item]
}
