"""A model client whose writes have idempotency keys, together with the part of the gateway that stamps them.

The times of docs/internals/state-machine.md#idempotency-keys are shortened, so that records expire within a
run.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from holdfast.v1 import cache_pb2 as pb
from holdfast_node.cache.results import OpResult
from holdfast_node.cache.sessions import IDEMPOTENT
from holdfast_node.shard.shard import Shard

from tests.property.cache_model import decode
from tests.sim.clients import Pending
from tests.sim.roaming import Roamer, Visit

if TYPE_CHECKING:
    from tests.sim.core_cluster import CoreNode

REPEAT_S, UNDER_WAY_S, ATTEMPT_MS = 1.5, 0.3, 400
CLOCK_ERROR_MS = 300
RECORD_MS = int(1000 * (REPEAT_S + UNDER_WAY_S)) + ATTEMPT_MS + CLOCK_ERROR_MS
KEYS_SEEN = (
    "writes repeated late", "writes repeated in a later group", "writes SEQUENCE_REUSED", "writes TOO_LATE",
    "snapshots installed", "plans: split done", "plans: merge done", "plans: move done",
)  # fmt: skip
"""A campaign with idempotency keys must have counted all of these."""


def _changed(write: Pending, **fields: Any) -> Pending:
    message = pb.Operation.FromString(write.data)
    message.MergeFrom(pb.Operation(**fields))
    data = message.SerializeToString()
    op = decode(data)
    assert op is not None
    return Pending(op.sequence, write.group, data, op, write.until)


class KeyedWriter(Roamer):
    """All are one user. After a success it may repeat the write, or use its key for another one."""

    def begin(self) -> None:
        super().begin()
        self.session = IDEMPOTENT + b"somebody"

    def _new_write(self, group: int, *, ranges: bool = False) -> Pending:
        self._sequence = self._rng.getrandbits(62)  # like a hash
        write = super()._new_write(group, ranges=ranges)
        write.until = self._world.now + REPEAT_S
        return write

    def _write_at(
        self, node: CoreNode, shard: Shard, session: bytes, part: list[Pending], below: int, visit: Visit,
        answered: Any,
    ) -> None:  # fmt: skip
        if any(self._world.now > write.until + UNDER_WAY_S for write in part):
            return  # a real node notices its pause
        not_after_ms = shard.stamp_ms() + self._rng.randint(-20, ATTEMPT_MS)
        attempts = [_changed(write, not_after_ms=not_after_ms) for write in part]
        super()._write_at(node, shard, session, attempts, 0, visit, answered)

    def _settle(self, pending: Pending, result: OpResult) -> None:
        super()._settle(pending, result)
        left_s, group = pending.until - self._world.now, self._shard_of(pending.op).group
        if not result.error and left_s > 0 and self._rng.random() < 0.4:
            self._later(left_s * self._rng.choice((0.1, 0.5, 0.95)), lambda: self._repeat(pending, group))

    def _repeat(self, write: Pending, first_group: int) -> None:
        if not self.writing:
            return
        if write.op.key and self._rng.random() < 0.25:
            write = _changed(write, put=pb.Put(value=self._value()))
        is_moved = self._shard_of(write.op).group != first_group
        self.outcomes["repeated in a later group" if is_moved else "repeated late"] += 1
        write.is_uncertain = True  # a refusal says nothing about the first attempt
        self.pending[write.sequence] = write
        self._frames += 1
        self._send(write.group, [write])
