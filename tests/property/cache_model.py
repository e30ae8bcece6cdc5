"""A simple model of the cache state machine, with which the real one is compared.

It has one dict of keys, and computes counts, deadlines, order and evictions again whenever they are needed.
It shares only the decoder, the result tuples and the limits with the real one.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Any, NamedTuple

from holdfast.errors import Reason
from holdfast.v1 import cache_pb2 as pb
from holdfast_node import limits
from holdfast_node.cache.bounds import DecodeError
from holdfast_node.cache.encoding import commands
from holdfast_node.cache.encoding.operations import decode_operation
from holdfast_node.cache.op import ABSENT, COMPARE_AND_SET, DELETE, GET, INCREMENT, PRESENT, PUT, Compare, Op
from holdfast_node.cache.policy import BYTES, KEYS, Eviction, Policy, Size
from holdfast_node.cache.results import OpResult, TxnOutcome
from holdfast_node.cache.sessions import IDEMPOTENT, value_bytes
from msgspec.structs import replace


class Held(NamedTuple):
    value: bytes
    revision: int
    deadline: int
    recency: int


class Refused(Exception):
    def __init__(self, reason: Reason, revision: int = 0) -> None:
        self.result = OpResult(int(reason), revision)


def size(key: bytes, held: Held) -> int:
    return len(key) + len(held.value) + 64


def bare(result: OpResult) -> OpResult:
    """The result without its message."""
    txn = result.txn
    if txn is not None:
        txn = TxnOutcome(txn.succeeded, tuple(bare(step) for step in txn.results))
    return replace(result, message="", field="", retry_after_ms=0, txn=txn)


@lru_cache(4096)
def decode(data: bytes) -> Op | None:
    """The operation; None: the bytes are invalid."""
    try:
        return decode_operation(data)
    except DecodeError:
        return None


class Model:
    def __init__(self, policy: Policy) -> None:
        self.policy = policy
        self.keys: dict[bytes, Held] = {}
        self.revision = self.stamp = 0
        self.hand = b""
        self.sessions: dict[bytes, dict[str, Any]] = {}
        self.events: list[tuple[Any, ...]] = []
        self.evicts_left = self.visits_left = 0
        self.named = 0  # evicted keys that entries have named
        self.fitted = False  # whether the present write evicted, and so made its revision

    def bytes(self) -> int:
        return sum(size(key, held) for key, held in self.keys.items())

    def used(self) -> Size:
        return Size(self.bytes(), len(self.keys))

    def room(self) -> Size:
        """How much may be added. Negative: so much must go."""
        keys_max = self.policy.slice.keys if self.policy.limit.keys else 2**63
        return Size(self.policy.budget_bytes - self.bytes(), keys_max - len(self.keys))

    def event(self, kind: str, key: bytes) -> None:
        held = self.keys.get(key)
        self.events.append((kind, key, self.revision, held and held.value, held.deadline if held else 0))

    def drop(self, kind: str, keys: list[bytes]) -> None:
        if keys:
            self.revision += 1
        for key in keys:
            del self.keys[key]
            self.event(kind, key)

    def late(self, key: bytes) -> bool:
        return key in self.keys and 0 < self.keys[key].deadline <= self.stamp

    # ---- entries

    def apply(self, entry: bytes) -> list[list[OpResult]]:
        opened = commands.decode_entry(entry)
        if (step := opened.stamp_ms - self.stamp) > limits.IDEMPOTENCY_STEP_MS_MAX:
            for session in (each for name, each in self.sessions.items() if name.startswith(IDEMPOTENT)):
                session["until"] += step
                session["done"] = {
                    n: (data, until + step, result) for n, (data, until, result) in session["done"].items()
                }
        self.stamp = max(self.stamp, opened.stamp_ms)
        self.evicts_left, self.visits_left = limits.EVICT_KEYS_MAX, limits.EVICT_VISITS_MAX
        self.sessions = {name: s for name, s in self.sessions.items() if s["until"] >= self.stamp}
        if opened.kind == commands.BATCH:
            return self.batch(opened.runs, opened.victims or commands.Victims([], [], is_all=False))
        if opened.kind == commands.EXPIRE:
            due = sorted((held.deadline, key) for key, held in self.keys.items() if self.late(key))
            self.drop("EXPIRED", [key for _, key in due[: opened.keys_max]])
        elif opened.kind == commands.TOUCH_SAMPLES:
            for key in opened.keys:
                if key in self.keys:
                    self.keys[key] = self.keys[key]._replace(recency=min(3, self.keys[key].recency + 1))
        elif opened.kind == commands.SET_POLICY:
            assert opened.policy
            if opened.policy.epoch >= self.policy.epoch:
                self.policy = opened.policy
        elif opened.kind == commands.EVICT and self.policy.eviction is not Eviction.NOEVICT:
            self.evicts_left = min(self.evicts_left, opened.keys_max)
            self.evict(Size(), [])
        return []

    def batch(self, runs: Sequence[commands.Run], victims: commands.Victims) -> list[list[OpResult]]:
        self.evict_named(victims.before)
        if victims.is_all:
            self.evicts_left = 0
        results = [self.run(run) for run in runs]
        self.evict_named(victims.after)
        return results

    def evict_named(self, keys: Sequence[bytes]) -> None:
        gone = [key for key in dict.fromkeys(keys) if key in self.keys and self.may_evict(key)]
        self.drop("EVICTED", gone)
        self.named += len(gone)

    def may_evict(self, key: bytes) -> bool:
        eviction = self.policy.eviction
        return eviction is Eviction.CLOCK or (eviction is Eviction.EXPIRING and self.keys[key].deadline > 0)

    def fits(self, growth: Size) -> bool:
        return all(more <= room for more, room in zip(growth, self.room(), strict=True))

    def evict(self, growth: Size, spared: list[bytes]) -> None:
        is_clock = self.policy.eviction is Eviction.CLOCK
        gone = self.turn_hand(growth, spared) if is_clock else self.take_next_to_expire(growth, spared)
        if gone:
            self.revision += 1
            for key in gone:
                self.event("EVICTED", key)

    def take_next_to_expire(self, growth: Size, spared: list[bytes]) -> list[bytes]:
        gone = []
        for _, key in sorted((held.deadline, key) for key, held in self.keys.items() if held.deadline):
            if self.fits(growth) or not self.evicts_left or key in spared:
                break
            del self.keys[key]
            gone.append(key)
            self.evicts_left -= 1
        return gone

    def turn_hand(self, growth: Size, spared: list[bytes]) -> list[bytes]:
        gone = []
        while not self.fits(growth) and self.evicts_left and self.visits_left > 0:
            key = min((key for key in self.keys if key >= self.hand), default=None)
            if key is None:
                if not self.hand:
                    break
                self.visits_left, self.hand = self.visits_left - 1, b""
                continue
            self.visits_left, self.hand = self.visits_left - 1, key + b"\0"
            held = self.keys[key]
            if key not in spared:
                if held.recency:
                    self.keys[key] = held._replace(recency=held.recency - 1)
                else:
                    del self.keys[key]
                    gone.append(key)
                    self.evicts_left -= 1
        return gone

    # ---- operations

    def run(self, run: commands.Run) -> list[OpResult]:
        if run.session.startswith(IDEMPOTENT):
            return self.idempotent_run(run)
        ops = [decode(data) for data in run.operations]
        session = None
        if run.session:
            latest = min(
                max((op.not_after for op in ops if op), default=0), self.stamp + limits.NOT_AFTER_AHEAD_MS_MAX
            )
            session = self.sessions.setdefault(run.session, {"mark": 0, "until": self.stamp, "done": {}})
            session["until"] = max(session["until"], latest)
            session["mark"] = max(session["mark"], run.answered_below)
        return [self.operation(op, data, session) for op, data in zip(ops, run.operations, strict=True)]

    def idempotent_run(self, run: commands.Run) -> list[OpResult]:
        """An attempt that is in time is compared without its not_after, and recorded for a fixed time."""
        session = self.sessions.setdefault(run.session, {"mark": 0, "until": 0, "done": {}})
        session["until"] = until = self.stamp + limits.IDEMPOTENCY_RECORD_MS
        results = []
        for data in run.operations:
            op, message = decode(data), pb.Operation.FromString(data)
            message.ClearField("not_after_ms")
            if op and op.not_after >= self.stamp:
                op = replace(op, not_after=until) if op.not_after <= until else None
            results.append(self.operation(op, message.SerializeToString(), session))
        return results

    def operation(self, op: Op | None, data: bytes, session: dict[str, Any] | None) -> OpResult:
        if op is None:
            return OpResult(int(Reason.INVALID))
        if op.not_after < self.stamp:
            return OpResult(int(Reason.TOO_LATE))
        if op.not_after > self.stamp + limits.NOT_AFTER_AHEAD_MS_MAX:
            return OpResult(int(Reason.INVALID))
        if session is not None:
            if op.sequence < session["mark"]:
                return OpResult(int(Reason.SEQUENCE_REUSED))
            if op.sequence in session["done"]:
                known, not_after, result = session["done"][op.sequence]
                if not_after >= self.stamp:
                    return result if known == data else OpResult(int(Reason.SEQUENCE_REUSED))
        named = op.keys()
        for_expiry = [key for key in named if self.late(key)]
        if op.range is not None and not op.consumer:
            within = sorted(key for key in self.keys if key in op.range)
            if len(within) > limits.DELETE_KEYS_MAX and not op.paged:
                return OpResult(int(Reason.TOO_MANY_KEYS))
            for_expiry = [key for key in within[: limits.DELETE_KEYS_MAX] if self.late(key)]
        self.drop("EXPIRED", for_expiry)
        try:
            result = self.write(op)
        except Refused as refused:
            return refused.result
        if session is not None:
            kept = result
            if value_bytes(result) > limits.REPEAT_VALUE_BYTES_MAX:
                kept = OpResult(int(Reason.PREVIOUS_NOT_KEPT), result.revision)
            session["done"][op.sequence] = (data, op.not_after, kept)
        return result

    def write(self, op: Op) -> OpResult:
        if op.range is not None:
            gone = sorted(key for key in self.keys if key in op.range)
            self.drop("DELETED", gone)
            return OpResult(0, self.revision if gone else 0, deleted=len(gone))
        before, hand, names = dict(self.keys), self.hand, set(self.keys)
        steps, succeeded = (op,), True
        if op.txn is not None:
            succeeded = all(self.holds(compare) for compare in op.txn.compares)
            steps = op.txn.then if succeeded else op.txn.otherwise
        changed: dict[bytes, str] = {}
        try:
            results = tuple(self.step(step, changed) for step in steps)
            after, self.keys = self.keys, before
            self.fit(after, op, changed)
        except Refused:
            self.keys, self.hand = before, hand
            raise
        if changed:
            for key in changed:
                self.keys.pop(key, None)
                if key in after:
                    self.keys[key] = after[key]
            if not self.fitted:  # victims share the write's revision
                self.revision += 1
            for key in sorted(changed):
                if key in names or key in self.keys:
                    self.event(changed[key], key)
        if op.txn is not None:
            return OpResult(0, self.revision if changed else 0, txn=TxnOutcome(succeeded, results))
        return results[0]

    def fit(self, after: dict[bytes, Held], op: Op, changed: dict[bytes, str]) -> None:
        """Evicts until the write fits, in the revision that the write will have."""
        self.fitted = False
        total = sum(size(key, held) for key, held in after.items())
        growth = Size(total - self.bytes(), len(after) - len(self.keys))
        lacking = [unit for unit in (KEYS, BYTES) if growth[unit] > max(0, self.room()[unit])]
        if not lacking:
            return
        sizes = [size(key, after[key]) for key in changed if key in after]
        needed = sizes
        if self.policy.eviction is Eviction.EXPIRING:
            named = op.keys()
            needed = [size(key, held) for key, held in after.items() if key in named or not held.deadline]
        for unit in lacking:
            self.require_eviction(unit, Size(sum(needed), len(needed))[unit])
        revision = self.revision
        self.evict(growth, list(op.keys()))
        self.fitted = self.revision > revision

    def require_eviction(self, unit: int, needed: int) -> None:
        """Refuses a write that lacks room in this unit, unless eviction may make it."""
        policy = self.policy
        most, overshoot = policy.slice[unit], limits.SLICE_OVERSHOOT
        if unit == BYTES and (not policy.limit.bytes or policy.budget_bytes < most):
            most, overshoot = policy.budget_bytes, limits.BUDGET_OVERSHOOT
        if policy.eviction is Eviction.NOEVICT or needed > most:
            raise Refused(Reason.OUT_OF_SPACE)
        if self.used()[unit] > most + most // overshoot:
            raise Refused(Reason.BUSY)

    def holds(self, compare: Compare) -> bool:
        held = self.keys.get(compare.key)
        if compare.revision >= 0:
            return compare.revision == (held.revision if held else 0)
        return compare.exists == (held is not None)

    def step(self, op: Op, changed: dict[bytes, str]) -> OpResult:
        """Applies one step to self.keys. The caller undoes it if a later step is refused."""
        old, revision = self.keys.get(op.key), self.revision + 1
        present = old.revision if old else 0
        previous = old.value if old and op.return_previous else None
        recency = min(3, old.recency + 1) if old else 1
        deadline = self.stamp + op.ttl_ms if op.ttl_ms else 0
        if op.kind == GET:
            if old is None:
                return OpResult()
            ttl = old.deadline - self.stamp if old.deadline else 0
            return OpResult(0, old.revision, old.value, ttl_ms=ttl)
        if (
            (op.presence == ABSENT and old)
            or (op.presence == PRESENT and not old)
            or op.if_revision not in (-1, present)
        ):
            raise Refused(Reason.CONDITION_FAILED, present)
        if op.kind in (PUT, COMPARE_AND_SET):
            self.keys[op.key] = Held(op.value, revision, deadline, recency)
            changed[op.key] = "PUT"
            return OpResult(0, revision, previous)
        if op.kind == INCREMENT:
            assert op.sum
            if old and not re.fullmatch(rb"-?[0-9]{1,19}", old.value):
                raise Refused(Reason.WRONG_TYPE, present)
            total = (int(old.value) if old else op.sum.initial) + op.sum.by
            if old and not -(2**63) <= int(old.value) < 2**63:
                raise Refused(Reason.WRONG_TYPE, present)
            if not op.sum.minimum <= total <= op.sum.maximum:
                raise Refused(Reason.CONDITION_FAILED, present)
            deadline = old.deadline if old else deadline
            self.keys[op.key] = Held(str(total).encode(), revision, deadline, recency)
            changed[op.key] = "PUT"
            return OpResult(0, revision, number=total)
        if old is None:
            return OpResult()
        if op.kind == DELETE:
            del self.keys[op.key]
            changed[op.key] = "DELETED"
            return OpResult(0, revision, previous, deleted=1)
        self.keys[op.key] = Held(old.value, old.revision, deadline, recency)
        changed[op.key] = "PUT" if changed.get(op.key) == "PUT" else "TOUCHED"
        return OpResult(0, revision)
