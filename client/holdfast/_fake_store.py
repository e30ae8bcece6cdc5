"""A single shard in memory, used by the fake client and by tests.

Invariant: for a client, operations have the same results, revisions, expiry and events as in the state
machine of a real shard; tests/integration/test_fake.py compares both. An error is a result, not an exception.

It does not evict keys, replicate, store data on disk or recognise retried operations. The caller passes the
time.
"""

from __future__ import annotations

import bisect
import re
from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

from holdfast._shared.device_values import WOULD_DESTROY, record_in
from holdfast._shared.documents import reserved
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.arguments import INT64_MAX, INT64_MIN
from holdfast._shared.revised import ending_with
from holdfast.errors import HoldfastError, Reason
from holdfast.keys import KEY_BYTES_MAX, KeyRange
from holdfast.types import Event, EventKind, Outcome

DELETE_KEYS_MAX: Final = 1000
SCAN_BYTES_MAX: Final = 1024 * 1024
ANSWER_BYTES_MAX: Final = (16 << 20) - (64 << 10)
_INTEGER = re.compile(rb"-?[0-9]{1,19}\Z")


class Record(NamedTuple):
    """A stored value with its revision and expiry time. `deadline_ms` is 0 if the key never expires."""

    value: bytes
    revision: int
    deadline_ms: int


class Refused(Exception):
    """The operation is refused and has no effect."""

    def __init__(self, reason: Reason, message: str, revision: int = 0, field: str = "") -> None:
        super().__init__(message)
        self.reason = reason
        self.revision = revision
        self.field = field


class FakeStore:
    """The keys, the revision and the history of one shard."""

    def __init__(self) -> None:
        self.keys: dict[bytes, Record] = {}
        self.tombstones: set[bytes] = set()  # the devices whose documents were deleted
        self.kept_versions: dict[bytes, int] = {}  # the last version of each deleted document
        self.revision = 0
        self.events: list[Event] = []  # in the order of their revisions
        self._due_ms = 0.0  # no key expires earlier, so most operations need not check every key

    def apply(self, operation: wire.OperationMessage, now_ms: int) -> wire.Result:
        """Executes one operation. `now_ms` must not decrease from call to call."""
        self.expire(now_ms)
        kind = operation.WhichOneof("kind") or ""
        result = wire.Result(sequence=operation.sequence)
        try:
            if kind == "scan":
                self._scan(operation.scan, result, now_ms)
            elif kind == "txn":
                self._txn(operation.txn, result, now_ms)
            elif kind == "delete" and operation.delete.HasField("range"):
                self._delete_range(operation.delete, result)
            else:
                _check_bounds(operation.increment, "increment")
                after = dict[bytes, Record | None]()
                self._step(operation, after, result, now_ms)
                self._commit(after, result, now_ms)
                if operation.delete.leaves_tombstone:
                    self._leave_tombstone(operation.key, result)
                if operation.delete.kept_version:
                    self.kept_versions[operation.key] = operation.delete.kept_version
        except Refused as refused:
            failed = wire.Result(sequence=operation.sequence, revision=refused.revision)
            failed.error.reason = int(refused.reason)  # type: ignore[assignment]
            failed.error.outcome = int(Outcome.REFUSED)  # type: ignore[assignment]
            failed.error.message, failed.error.field = str(refused), refused.field
            return failed
        return result

    def expire(self, now_ms: int) -> None:
        """Removes the keys that have expired, in one revision."""
        if now_ms >= self._due_ms:
            late = sorted(key for key, record in self.keys.items() if 0 < record.deadline_ms <= now_ms)
            self.remove(late, EventKind.EXPIRED)
            left = (record.deadline_ms for record in self.keys.values() if record.deadline_ms)
            self._due_ms = min(left, default=float("inf"))

    def events_after(self, revision: int) -> list[Event]:
        """Returns the changes after a revision."""
        first = bisect.bisect_right(self.events, revision, key=lambda event: event.revision)
        return self.events[first:]

    def remove(self, keys: Iterable[bytes], kind: EventKind) -> int:
        """Removes keys and returns how many existed."""
        gone = [key for key in keys if key in self.keys]
        if gone:
            self.revision += 1
        for key in gone:
            before = self.keys.pop(key)
            if kind is EventKind.DELETED:
                self._keep_version(key, before)
            self.events.append(Event(kind, key, None, self.revision, before.value, 0))
        return len(gone)

    # ---- single keys ----

    def _step(
        self, operation: Any, after: dict[bytes, Record | None], result: wire.Result, now_ms: int
    ) -> None:
        """Executes an operation on one key. Its answer goes to `result`, the key's new record to `after`."""
        kind, key, revision = operation.WhichOneof("kind"), operation.key, self.revision + 1
        if kind not in _STEPS:
            raise Refused(Reason.INVALID, "the operation has no kind")
        old = after.get(key, self.keys.get(key))
        changed, record = _STEPS[kind](getattr(operation, kind), old, result, revision, now_ms)
        if changed and record is not None and kind != "touch":
            _check_value(key, old, record, now_ms)
        if changed:
            result.revision = revision
            after[key] = record

    def _commit(self, after: dict[bytes, Record | None], result: wire.Result, now_ms: int) -> None:
        """Writes an operation's changed records to the store, all under one new revision."""
        if not after:
            return
        self.revision += 1
        result.revision = self.revision
        for key in sorted(after):
            old, record = self.keys.get(key), after[key]
            previous = old.value if old else None
            if record is None:
                if old is not None:
                    self._keep_version(key, self.keys.pop(key))
                    self.events.append(Event(EventKind.DELETED, key, None, self.revision, previous, 0))
                continue
            self.keys[key] = record
            self.tombstones.discard(key)
            self.kept_versions.pop(key, None)
            self._due_ms = min(self._due_ms, record.deadline_ms or self._due_ms)
            is_touch = record.revision != self.revision
            kind = EventKind.TOUCHED if is_touch else EventKind.PUT
            value = None if is_touch else record.value
            self.events.append(Event(kind, key, value, self.revision, previous, record.deadline_ms))
        self.expire(now_ms)

    def _keep_version(self, key: bytes, deleted: Record) -> None:
        if document := record_in(deleted.value):
            self.kept_versions[key] = document.version

    def _leave_tombstone(self, key: bytes, result: wire.Result) -> None:
        """A new tombstone is an event even if the key was absent."""
        if key not in self.tombstones and not result.deleted:
            result.revision = self.revision = self.revision + 1
            self.events.append(Event(EventKind.DELETED, key, None, self.revision, None, 0))
        self.tombstones.add(key)

    # ---- ranges and transactions ----

    def _in(self, range_: Any) -> list[bytes]:
        keys = KeyRange.of_prefix(range_.prefix) if range_.prefix else KeyRange(range_.start, range_.end)
        return sorted(key for key in self.keys if key in keys)

    def _delete_range(self, delete: Any, result: wire.Result) -> None:
        keys = self._in(delete.range)
        if len(keys) > DELETE_KEYS_MAX and not delete.paged:
            raise Refused(Reason.TOO_MANY_KEYS, f"the range holds more than {DELETE_KEYS_MAX} keys")
        result.deleted = self.remove(keys[:DELETE_KEYS_MAX], EventKind.DELETED)
        result.more = len(keys) > DELETE_KEYS_MAX
        result.revision = self.revision if result.deleted else 0

    def _scan(self, scan: Any, result: wire.Result, now_ms: int) -> None:
        # The client sends its cursor as the start of the range, and does not check it.
        if len(scan.range.start) > KEY_BYTES_MAX:
            raise _invalid("scan.range.start", f"may have up to {KEY_BYTES_MAX} bytes")
        if scan.range.end and scan.range.start > scan.range.end:
            raise _invalid("scan.range.end", "is before start")
        size, limit = 0, scan.limit or 100
        result.page.SetInParent()
        for key in self._in(scan.range):
            if getattr(scan, "from") and key < getattr(scan, "from"):
                continue
            if len(result.page.items) >= limit or size >= SCAN_BYTES_MAX:
                result.page.next = key
                return
            record = self.keys[key]
            item = result.page.items.add(key=key, revision=record.revision, ttl_ms=_ttl(record, now_ms))
            if not scan.keys_only:
                item.value = record.value
                size += len(record.value)

    def _txn(self, txn: Any, result: wire.Result, now_ms: int) -> None:
        for branch in ("then", "otherwise"):
            for index, step in enumerate(getattr(txn, branch)):
                _check_bounds(step.increment, f"txn.{branch}[{index}].increment")
        result.txn.succeeded = all(self.holds(compare) for compare in txn.compares)
        branch, after = "then" if result.txn.succeeded else "otherwise", dict[bytes, Record | None]()
        for index, step in enumerate(getattr(txn, branch)):
            try:
                self._step(step, after, result.txn.results.add(), now_ms)
            except Refused as refused:
                field = f"txn.{branch}[{index}]"
                raise Refused(refused.reason, f"{field}: {refused}", refused.revision, field) from None
        if (size := sum(len(step.value) for step in result.txn.results)) > ANSWER_BYTES_MAX:
            raise _invalid("txn", f"the answer would have {size} bytes, and {ANSWER_BYTES_MAX} are allowed")
        self._commit(after, result, now_ms)

    def holds(self, compare: Any) -> bool:
        """Returns whether a condition of a transaction is currently true."""
        record = self.keys.get(compare.key)
        if compare.WhichOneof("test") == "exists":
            return bool(compare.exists) == (record is not None)
        return bool(compare.revision == (record.revision if record else 0))


# Whether the key changes, and its new record: None deletes the key.
Change = tuple[bool, Record | None]


def _ttl(record: Record, now_ms: int) -> int:
    return max(1, record.deadline_ms - now_ms) if record.deadline_ms else 0


def _invalid(field: str, message: str) -> Refused:
    return Refused(Reason.INVALID, f"{field}: {message}", field=field)


def _check_value(key: bytes, old: Record | None, new: Record, now_ms: int) -> None:
    """Refuses a value that would destroy a device's document, or that a reserved key must not have."""
    if old is not None and record_in(old.value) and not record_in(new.value):
        raise Refused(Reason.WRONG_TYPE, WOULD_DESTROY)
    if reserved.is_reserved(key):
        try:
            reserved.check_value(key, new.value, _ttl(new, now_ms))
        except HoldfastError as refusal:
            raise Refused(refusal.reason, refusal.message, field=refusal.field) from None


def _check_bounds(increment: Any, field: str) -> None:
    if (
        increment.HasField("minimum")
        and increment.HasField("maximum")
        and increment.minimum > increment.maximum
    ):
        raise _invalid(f"{field}.minimum", "is above maximum")


def _check(request: Any, old: Record | None) -> None:
    if request.HasField("if_revision"):
        _check_revision(request.if_revision, old)


def _check_revision(wanted: int, old: Record | None) -> None:
    if old is None and wanted:
        raise Refused(Reason.CONDITION_FAILED, f"the key does not exist, so its revision is not {wanted}")
    if old is not None and old.revision != wanted:
        message = f"the key's revision is {old.revision}, not {wanted}"
        raise Refused(Reason.CONDITION_FAILED, message, old.revision)


def _get(_: Any, old: Record | None, result: wire.Result, __: int, now_ms: int) -> Change:
    if old is not None:
        result.revision, result.value, result.ttl_ms = old.revision, old.value, _ttl(old, now_ms)
    return False, None


def _put(request: Any, old: Record | None, result: wire.Result, revision: int, now_ms: int) -> Change:
    _check(request, old)
    if request.if_absent and old is not None:
        raise Refused(Reason.CONDITION_FAILED, "the key exists", old.revision)
    if request.if_present and old is None:
        raise Refused(Reason.CONDITION_FAILED, "the key does not exist")
    if request.return_previous and old is not None:
        result.value = old.value
    return True, Record(request.value, revision, now_ms + request.ttl_ms if request.ttl_ms else 0)


def _delete(request: Any, old: Record | None, result: wire.Result, _: int, __: int) -> Change:
    _check(request, old)
    if old is None:
        return False, None
    result.deleted = 1
    if request.return_previous:
        result.value = old.value
    return True, None


def _cas(request: Any, old: Record | None, _: wire.Result, revision: int, now_ms: int) -> Change:
    _check_revision(request.revision, old)
    value = ending_with(request.value, revision) if request.ends_with_revision else request.value
    return True, Record(value, revision, now_ms + request.ttl_ms if request.ttl_ms else 0)


def _increment(request: Any, old: Record | None, result: wire.Result, revision: int, now_ms: int) -> Change:
    present, base = old.revision if old else 0, request.initial
    if old is not None:
        if not (_INTEGER.match(old.value) and INT64_MIN <= int(old.value) <= INT64_MAX):
            raise Refused(Reason.WRONG_TYPE, "the value is not the decimal text of an int64", present)
        base = int(old.value)
    total = base + request.by
    lowest = request.minimum if request.HasField("minimum") else INT64_MIN
    highest = request.maximum if request.HasField("maximum") else INT64_MAX
    if not lowest <= total <= highest:
        message = f"the sum {total} is outside {lowest}..{highest}"
        raise Refused(Reason.CONDITION_FAILED, message, present)
    result.number = total
    fresh = now_ms + request.ttl_ms if request.ttl_ms else 0
    return True, Record(b"%d" % total, revision, old.deadline_ms if old else fresh)


def _touch(request: Any, old: Record | None, _: wire.Result, __: int, now_ms: int) -> Change:
    if old is None:
        return False, None
    # The key keeps the revision that wrote its value.
    return True, old._replace(deadline_ms=now_ms + request.ttl_ms if request.ttl_ms else 0)


_STEPS: dict[str, Callable[[Any, Record | None, wire.Result, int, int], Change]] = {
    "get": _get,
    "put": _put,
    "delete": _delete,
    "compare_and_set": _cas,
    "increment": _increment,
    "touch": _touch,
}
