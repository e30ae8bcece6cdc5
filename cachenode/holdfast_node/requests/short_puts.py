"""The short path for a batch that has only plain puts: checks its permissions, and sorts it by shard.

This is step 2 of docs/design/puts.md. Puts that may have to be refused, recorded or held go to the executor.
Every outcome but a success becomes a `Reply`, as it does there.

Invariant: every put is answered exactly once, by the batch's deadline.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable

from holdfast.errors import HoldfastError

from holdfast_node.cache.encoding.plain import DATA_AT, PLACE_AT, Put, op_of
from holdfast_node.cache.results import Successes
from holdfast_node.requests.context import NodeContext
from holdfast_node.requests.executor import Batch, Executor, Reply
from holdfast_node.shard.deadlines import Deadlines
from holdfast_node.shard.puts import Puts
from holdfast_node.shard.shard import Shard
from holdfast_node.shard.writes import Outcomes

Succeeded = Callable[[Batch, Shard, Puts, Successes], None]


class ShortPuts:
    """Starts the batches of one stream, or of the unary calls of one method."""

    def __init__(self, context: NodeContext, executor: Executor, succeeded: Succeeded) -> None:
        """succeeded: takes the puts of one shard that are all applied."""
        self.context = context
        self.executor = executor
        self.succeeded = succeeded
        self.under_way: Deadlines[_BatchPuts] = Deadlines(context.now, context.call_at)

    def start(self, batch: Batch, rows: list[Put]) -> None:
        """The puts must have been read with the present units of the namespace."""
        if batch.spans or batch.earlier is not None or not self._is_permitted(batch, rows):
            self._run_generally(batch, rows)
            return
        starts, shards = self.context.routing.row(batch.namespace)
        by_shard: dict[Shard | None, list[Put]] = {}
        for row in rows:
            shard = shards[bisect_right(starts, row[PLACE_AT]) - 1]
            if shard in by_shard:
                by_shard[shard].append(row)
            else:
                by_shard[shard] = [row]
        asker = _BatchPuts(self, batch)
        general: list[Put] = []
        for shard, of_shard in by_shard.items():
            puts = Puts(asker, of_shard)
            if shard is not None and shard.put(puts):
                asker.unanswered[puts] = shard
            else:
                general += of_shard
        if asker.unanswered:
            self.under_way.add(asker)
        if general:
            self._run_generally(batch, general)

    def _is_permitted(self, batch: Batch, rows: list[Put]) -> bool:
        """Whether the caller may write all keys, and the namespace records neither authors nor writes."""
        gate, namespace = self.context.gate, batch.namespace
        if not gate.is_active:
            return True
        settings = gate.settings_of(namespace)
        if settings.keep_authors or settings.audit_writes:
            return False
        prefixes, skip = batch.caller.usable(namespace).write, self.context.key_offset(namespace)
        return b"" in prefixes or all(row[PLACE_AT].startswith(prefixes, skip) for row in rows)

    def _run_generally(self, batch: Batch, rows: list[Put]) -> None:
        self.executor.run(batch, [row[DATA_AT] for row in rows], list(map(op_of, rows)))


class _BatchPuts:
    """A batch whose puts are under way. It is their `Asker`. unanswered: the puts of each shard."""

    __slots__ = ("_batch", "_owner", "answered_below", "deadline", "session", "unanswered")

    def __init__(self, owner: ShortPuts, batch: Batch) -> None:
        self.session = batch.session
        self.answered_below = batch.answered_below
        self.deadline = batch.deadline
        self.unanswered: dict[Puts, Shard] = {}
        self._owner = owner
        self._batch = batch

    def answer(self, puts: Puts, outcome: Outcomes | HoldfastError) -> None:
        shard = self._end(puts)
        shard.count_puts(puts, outcome)
        if type(outcome) is Successes:
            self._owner.succeeded(self._batch, shard, puts, outcome)
        else:
            self._batch.reply(reply_of(self._batch, shard, puts, outcome, self._owner.context.now()))

    def pass_on(self, puts: Puts) -> None:
        self._owner.executor.write(self._batch, self._end(puts), puts.data, list(map(op_of, puts.rows)))

    def late(self) -> None:
        for puts, shard in list(self.unanswered.items()):
            if not puts.is_over:
                shard.puts.overdue(puts)

    def _end(self, puts: Puts) -> Shard:
        shard = self.unanswered.pop(puts)
        if not self.unanswered:
            self._owner.under_way.discard(self)
        return shard


def reply_of(batch: Batch, shard: Shard, puts: Puts, outcome: Outcomes | HoldfastError, now: float) -> Reply:
    """What the executor would have replied."""
    ops = list(map(op_of, puts.rows))
    return Reply(batch, shard, ops, outcome, (0.0, now, puts.times, None), puts.applied_index)
