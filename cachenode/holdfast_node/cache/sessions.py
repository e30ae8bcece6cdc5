"""Makes writes exactly-once, by recording which writes of a session took effect and their results.

A write is permanently identified by (session, sequence). If it arrives again, it gets the recorded result. If
another operation uses the same sequence number, it is refused with SEQUENCE_REUSED. Refused writes leave no
record, so they can be retried.

Invariants:
- A record is kept until the group's clock has passed its not_after, or the client's mark has passed its
  sequence number. After either, the write can never execute again: it is TOO_LATE, or below the mark.
- A session's mark is kept until the clock has passed every not_after that the session has sent.
- The table is bounded in bytes. While it is full, writes with a session are refused with BUSY.

In the session for a user's idempotency keys, each attempt has its own not_after. A record there is kept for a
fixed time, which outlasts all attempts. A clock jump does not count towards that time.

Writes with an empty session ID have no records, so a retry would take effect again.
"""

from __future__ import annotations

import heapq
import zlib
from collections.abc import Iterable, Sequence
from itertools import islice, repeat
from operator import xor

from holdfast.errors import Reason
from msgspec.structs import replace

from holdfast_node import limits
from holdfast_node.cache.op import NO_REVISION, PUT, Columns, Op
from holdfast_node.cache.results import OpResult
from holdfast_node.limits import (
    IDEMPOTENCY_STEP_MS_MAX,
    REPEAT_RECORD_BYTES,
    REPEAT_SESSION_BYTES,
    REPEAT_SESSION_VALUE_BYTES_MAX,
    REPEAT_VALUE_BYTES_MAX,
)

OWN, FROZEN, SHARED = 0, 1, 2
"""Who else reads the records of a session: no one, images of this state, or another state."""
IDEMPOTENT = b"\0idemkey"
"""The ID prefix of the sessions for idempotency keys. Only nodes may use these sessions."""
_SWEEP_MS = 250


# A write that took effect: (check, not_after, revision, outcome). The outcome is None if the result has only
# a revision. This is a plain tuple, because the garbage collector then stops tracking records without an
# outcome.
Applied = tuple[int, int, int, OpResult | None]


def value_bytes(result: OpResult | None) -> int:
    """Returns the total size of the values in a result."""
    if result is None:
        return 0
    held = 0 if result.value is None else len(result.value)
    if result.txn is not None:
        held += sum(value_bytes(step) for step in result.txn.results)
    return held


def _step_count(records: Iterable[Applied]) -> int:
    return sum(len(kept.txn.results) for _, _, _, kept in records if kept and kept.txn)


def not_kept(revision: int) -> OpResult:
    """Returns the result for a retried write whose values are no longer kept."""
    return OpResult(
        int(Reason.PREVIOUS_NOT_KEPT),
        revision,
        message="the write took effect once; the values it answered are no longer kept",
    )


def is_below_mark(reason: int, message: str) -> bool:
    """Returns whether a write was refused because its client had acknowledged that sequence.

    Only the message shows this, in all releases.
    """
    return reason == Reason.SEQUENCE_REUSED and " is below " in message


def with_ttl_checks(columns: Columns) -> Columns:
    """Returns the columns of a PutMany with checks that cover the TTLs, as used from feature level 5."""
    extras = map(_ttl_check, columns.ttls) if columns.ttls else repeat(_ttl_check(0))
    return replace(columns, checks=list(map(xor, columns.checks, extras, strict=False)))


def _ttl_check(ttl_ms: int) -> int:
    return zlib.crc32(ttl_ms.to_bytes(8))


def _was_in_put_many(op: Op, check: int) -> bool:
    """Returns whether a put was first sent within a PutMany.

    Below level 5, the check of such a put covers only its key and value.
    """
    rest = check ^ zlib.crc32(op.key + op.value)
    is_plain = op.if_revision == NO_REVISION and not (op.presence or op.return_previous or op.meaning)
    return op.kind == PUT and (not rest or (is_plain and rest == _ttl_check(op.ttl_ms)))


class Session:
    """One session's applied writes, and its mark: the sequence below which writes are refused."""

    __slots__ = ("applied", "mark", "session_id", "shared", "until", "values")

    def __init__(self, session_id: bytes) -> None:
        self.session_id = session_id
        # sequence -> Applied, in the order in which they were applied.
        self.applied: dict[int, Applied] = {}
        # Sequences below it are refused.
        self.mark = 0
        # The latest not_after seen.
        self.until = 0
        # Bytes of the values in `applied`.
        self.values = 0
        # Unless it is OWN, `applied` must be copied before the next change.
        self.shared = OWN

    def shared_copy(self) -> Session:
        """Returns a copy for another state. The two share their dict of records until one changes it."""
        other = Session(self.session_id)
        other.applied, other.mark, other.until, other.values = (
            self.applied,
            self.mark,
            self.until,
            self.values,
        )
        self.shared = other.shared = SHARED
        return other

    def shifted(self, shift_ms: int) -> Session:
        """Returns a copy for another state, with every not_after moved `shift_ms` later."""
        other = self.shared_copy()
        if shift_ms:
            other.until += shift_ms
            other.applied = {
                sequence: (check, not_after + shift_ms, revision, outcome)
                for sequence, (check, not_after, revision, outcome) in self.applied.items()
            }
            other.shared = OWN
        return other

    def join(self, other: Session) -> None:
        """Adds the records of the same session from another source of a merge.

        Both have an operation if both were split from one shard. If the two sources used a sequence for
        different operations, the record with the later not_after is kept, because the other may expire first.
        """
        mark = self.mark = max(self.mark, other.mark)
        self.until = max(self.until, other.until)
        both = dict(self.applied)
        for sequence, applied in other.applied.items():
            known = both.get(sequence)
            if known is None or applied[1] > known[1]:
                both[sequence] = applied
        # Oldest first: records are dropped from the front when their not_after has passed.
        order = sorted(both.items(), key=lambda item: (item[1][1], item[0]))
        self.applied = {sequence: applied for sequence, applied in order if sequence >= mark}
        self.values = sum(value_bytes(applied[3]) for applied in self.applied.values())
        self.shared = OWN

    def writable(self) -> dict[int, Applied]:
        """Returns the records for modification, after copying them if others may be reading them."""
        if self.shared:
            self.applied = self.applied.copy()
            self.shared = OWN
        return self.applied

    def retry_result(self, op: Op, check: int, stamp_ms: int) -> OpResult | None:
        """Returns the result for a retried operation, or None if the operation is new."""
        if op.sequence < self.mark:
            return OpResult(
                int(Reason.SEQUENCE_REUSED),
                message=f"sequence {op.sequence} is below {self.mark}, the session's mark",
                field="sequence",
            )
        known = self.applied.get(op.sequence)
        if known is None or known[1] < stamp_ms:
            return None
        known_check, _, revision, outcome = known
        if known_check != check and not _was_in_put_many(op, known_check):
            return OpResult(
                int(Reason.SEQUENCE_REUSED),
                message=f"sequence {op.sequence} was already used for another operation",
                field="sequence",
            )
        return OpResult(revision=revision) if outcome is None else outcome


class Sessions:
    """The session table of a shard."""

    __slots__ = ("_wakes", "byte_count", "idempotent", "record_count", "step_count", "table")

    def __init__(self) -> None:
        self.table: dict[bytes, Session] = {}
        self.idempotent: set[bytes] = set()  # the sessions of idempotency keys
        self.byte_count = 0
        # The number of transaction steps in the records. Their results take up space in a snapshot.
        self.step_count = 0
        self.record_count = 0
        # (stamp, session), a heap. The stamp is never later than the session's `until`. It says when to check
        # the session again; only `until` decides when the session is dropped.
        self._wakes: list[tuple[int, bytes]] = []

    def free(self, count: int) -> int:
        """Drops about `count` records of a state that is no longer used.

        Returns the part of `count` that is left over.
        """
        while self.table and count > 0:
            count -= len(self.table.popitem()[1].applied) + 1
        return count

    def __repr__(self) -> str:
        return f"<Sessions sessions={len(self.table)} records={self.record_count} bytes={self.byte_count}>"

    def is_full(self) -> bool:
        """Returns whether the table is too full to accept new records."""
        return self.byte_count >= limits.REPEAT_TABLE_BYTES_MAX

    def result_of(self, session_id: bytes, op: Op, check: int, stamp_ms: int) -> OpResult | None:
        """Returns the result for a retried device call, or None if the call is new. It changes nothing.

        A record from below feature level 8 has no answer, and the check of the write in place of the call's.
        """
        if (session := self.table.get(session_id)) is None:
            return None
        known = session.applied.get(op.sequence)
        if known and (known[3] is None or known[3].value is None):
            check = known[0]
        return session.retry_result(op, check, stamp_ms)

    def sampled_ends_ms(self, every: int) -> list[int]:
        """Returns the expiry time of one in `every` records, from each session for idempotency keys."""
        return [
            not_after
            for session in self._of_idempotency_keys(every)
            for _, not_after, _, _ in islice(session.applied.values(), every - 1, None, every)
        ]

    def with_expired_keys(self, stamp_ms: int, records_min: int) -> list[bytes]:
        """Returns the idempotency sessions that have at least `records_min` records, some of them expired.

        A run in such a session would drop the expired records.
        """
        session_ids = []
        for session in self._of_idempotency_keys(records_min):
            _, not_after, _, _ = next(iter(session.applied.values()))
            if not_after + _SWEEP_MS < stamp_ms:
                session_ids.append(session.session_id)
        return session_ids

    def _of_idempotency_keys(self, records_min: int) -> list[Session]:
        large = [session for session in self.table.values() if len(session.applied) >= records_min]
        return [session for session in large if session.session_id in self.idempotent]

    def open(self, session_id: bytes, answered_below: int, until: int, stamp_ms: int) -> Session:
        """Returns or creates a session, and drops its acknowledged and expired write records.

        `until` is the latest not_after of the run's operations.
        """
        session = self.table.get(session_id)
        if session is None:
            session = self.table[session_id] = Session(session_id)
            self.byte_count += REPEAT_SESSION_BYTES
            session.until = max(until, stamp_ms)
            if session_id.startswith(IDEMPOTENT):
                self.idempotent.add(session_id)
            heapq.heappush(self._wakes, (session.until, session_id))
        elif until > session.until:
            session.until = until
        if answered_below > session.mark:
            self._drop_below(session, answered_below)
        if session.applied:
            self._drop_late(session, stamp_ms)
        return session

    def open_idempotent(self, session_id: bytes, until: int, stamp_ms: int) -> Session:
        """Returns a session for idempotency keys. Unlike `open`, it drops records only now and then.

        A dict finds its first entry by walking over the deleted ones, and this dict may have very many.
        """
        session = self.table.get(session_id)
        if session is None or session.until // _SWEEP_MS != until // _SWEEP_MS:
            return self.open(session_id, 0, until, stamp_ms)
        session.until = max(session.until, until)
        return session

    def record(self, session: Session, op: Op, check: int, result: OpResult, keyed_until: int) -> None:
        """Records a write that took effect.

        If the write has an idempotency key, `keyed_until` is the time at which its record expires, and
        otherwise it is 0. The values of such a session, and the answers of devices, are limited only by the
        size of the table.
        """
        kept: OpResult | None = None
        if (op.kind != PUT or result.value is not None) and result != OpResult(revision=result.revision):
            held = value_bytes(result)
            has_capacity = keyed_until or op.answer or session.values + held <= REPEAT_SESSION_VALUE_BYTES_MAX
            if held > REPEAT_VALUE_BYTES_MAX or not has_capacity:
                kept = not_kept(result.revision)
            else:
                # `next` is not in snapshots. Replicas must answer alike, so it is not recorded.
                kept = replace(result, next=b"") if result.next else result
                session.values += held
                self.byte_count += held
                self.step_count += len(result.txn.results) if result.txn else 0
        applied = session.applied if not session.shared else session.writable()
        sequence = op.sequence
        if sequence in applied:  # for an earlier operation whose not_after has passed
            self._drop(session, (sequence,))
        applied[sequence] = (check, keyed_until or op.not_after, result.revision, kept)
        self.byte_count += REPEAT_RECORD_BYTES
        self.record_count += 1

    def skip_if_jump(self, step_ms: int) -> None:
        """Extends the records of idempotency keys if the stamp jumps, since no real time may have passed."""
        if step_ms > IDEMPOTENCY_STEP_MS_MAX:
            self.table.update({name: self.table[name].shifted(step_ms) for name in self.idempotent})

    def forget_late(self, stamp_ms: int) -> None:
        """Drops sessions whose last not_after has passed."""
        wakes = self._wakes
        while wakes and wakes[0][0] < stamp_ms:
            _, session_id = heapq.heappop(wakes)
            session = self.table[session_id]
            if session.until >= stamp_ms:
                heapq.heappush(wakes, (session.until, session_id))
                continue
            del self.table[session_id]
            self.idempotent.discard(session_id)
            if self.step_count:
                self.step_count -= _step_count(session.applied.values())
            self.record_count -= len(session.applied)
            self.byte_count -= (
                REPEAT_SESSION_BYTES + session.values + len(session.applied) * REPEAT_RECORD_BYTES
            )

    def shared_copy(self) -> Sessions:
        """Returns a copy of the table for another state, in time proportional to the number of sessions."""
        other = Sessions()
        other.table = {name: session.shared_copy() for name, session in self.table.items()}
        other.byte_count, other.record_count = self.byte_count, self.record_count
        other.step_count, other.idempotent = self.step_count, self.idempotent.copy()
        other._wakes = self._wakes.copy()
        return other

    @staticmethod
    def joined(parts: Sequence[tuple[Sessions, int]]) -> Sessions:
        """Merges the session tables of several shards, moving the times in each by its `shift_ms`.

        The result may exceed the table's bound. Then new writes with a session wait, as they do whenever it
        is full.
        """
        whole = Sessions()
        for part, shift_ms in parts:
            whole.idempotent |= part.idempotent
            for name, session in part.table.items():
                moved = session.shifted(shift_ms)
                held = whole.table.setdefault(name, moved)
                if held is not moved:
                    held.join(moved)
        for session in whole.table.values():
            whole.record_count += len(session.applied)
            whole.byte_count += REPEAT_SESSION_BYTES + session.values
            whole._wakes.append((session.until, session.session_id))
        whole.byte_count += whole.record_count * REPEAT_RECORD_BYTES
        if any(part.step_count for part, _ in parts):
            whole.step_count = sum(_step_count(each.applied.values()) for each in whole.table.values())
        heapq.heapify(whole._wakes)
        return whole

    def restore(self, session_id: bytes, mark: int, until: int) -> Session:
        """Returns a session that is being restored from a snapshot, creating it for its first part.

        Raises ValueError if its parts disagree.
        """
        session = self.table.get(session_id)
        if session is None:
            session = self.open(session_id, 0, until, 0)
            session.mark = mark
        elif (session.mark, session.until) != (mark, until):
            raise ValueError("parts of a session differ")
        return session

    def restore_record(self, session: Session, sequence: int, applied: Applied) -> None:
        """Adds a record from a snapshot. Raises ValueError if the record already exists."""
        if sequence in session.applied:
            raise ValueError("a session contains a sequence twice")
        session.applied[sequence] = applied
        self.step_count += _step_count((applied,))
        held = value_bytes(applied[3])
        session.values += held
        self.byte_count += held + REPEAT_RECORD_BYTES
        self.record_count += 1

    def _drop(self, session: Session, sequences: Sequence[int]) -> None:
        """Removes a session's records for these sequence numbers, all of which must exist."""
        applied = session.writable() if session.shared else session.applied
        for sequence in sequences:
            if (kept := applied.pop(sequence)[3]) is not None:
                held = value_bytes(kept)
                session.values -= held
                self.byte_count -= held
                self.step_count -= len(kept.txn.results) if kept.txn else 0
        self.byte_count -= len(sequences) * REPEAT_RECORD_BYTES
        self.record_count -= len(sequences)

    def _drop_below(self, session: Session, mark: int) -> None:
        applied, gone = session.applied, []
        for sequence in range(session.mark, mark) if mark - session.mark <= len(applied) else applied:
            if sequence < mark and sequence in applied:
                gone.append(sequence)  # noqa: PERF401 - a comprehension costs more than these few records
        self._drop(session, gone)
        session.mark = mark

    def _drop_late(self, session: Session, stamp_ms: int) -> None:
        """Drops the oldest records whose not_after has passed."""
        gone = []
        for sequence, applied in session.applied.items():
            if applied[1] >= stamp_ms:
                break
            gone.append(sequence)
        if gone:
            self._drop(session, gone)
