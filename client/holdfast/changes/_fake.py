"""The change queues of `holdfast.testing`. They follow the fake's history, and are never full.

tests/integration/test_sdk_changes.py runs the same tests against them and against nodes.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
from collections.abc import Callable, Iterator
from copy import deepcopy
from dataclasses import dataclass, field
from typing import Any, Final

from holdfast._shared.consumers import DISCARDED, READER, settings_error
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.retry import NOT_YET, UNSTORED
from holdfast.changes._results import Change
from holdfast.errors import Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import ShardMap
from holdfast.types import EventKind
from holdfast.v1 import cache_pb2, placement_pb2, types_pb2
from holdfast.v1 import changes_pb2 as pb

CONSUMERS_MAX: Final = 16
_NAMES: Final = {
    pb.ChangesTakeRequest: "take",
    pb.ChangesConfirmRequest: "confirm",
    pb.ChangesWaitRequest: "wait",
    placement_pb2.ListNamespacesRequest: "list",
}


@dataclass
class _Queue:
    """The queue of one consumer. A reader's lease never expires, because no process can crash in the fake.

    `copied_to` is the key that the initial copy has reached, or None if no copy is in progress.
    """

    consumer: types_pb2.Consumer
    copied_to: bytes | None
    first_revision: int
    changes: dict[bytes, Change] = field(default_factory=dict)
    discarded: set[bytes] = field(default_factory=set)
    reader: str = ""

    def add(self, change: Change) -> None:
        before = self.changes.get(change.key)
        if self.consumer.stores and before and change.kind is EventKind.PUT:
            is_removal = before.kind is EventKind.DELETED
            change = change._replace(removed_at=before.revision if is_removal else before.removed_at)
        if self.consumer.stores and before:
            change = change._replace(hides_write=change.kind is EventKind.DELETED or before.hides_write)
        self.changes[change.key] = change
        self.discarded.discard(change.key)

    def has_missed(self, revision: int) -> bool:
        return 0 < revision <= self.first_revision and not self.consumer.copies

    def stores(self, key: bytes) -> bool:
        return self.consumer.stores and key.startswith(self.consumer.prefix)


class FakeChanges:
    """The in-memory change queue service of a `FakeBackend`, which runs its operations through `apply`."""

    incarnation = 1

    def __init__(self, backend: Any, namespace: str) -> None:
        self._backend, self._namespace = backend, namespace
        self._queues: dict[str, _Queue] = {}
        self._created = 0
        self._revision = 0  # the history has been queued up to this revision

    @property
    def _store(self) -> Any:
        return self._backend.store

    @property
    def map(self) -> ShardMap:
        shard_map: ShardMap = self._backend.map
        return shard_map

    @property
    def stored_prefixes(self) -> tuple[bytes, ...]:
        return tuple(queue.consumer.prefix for queue in self._queues.values() if queue.consumer.stores)

    # ---- changes in ----

    def apply(self, operation: wire.OperationMessage, now_ms: int) -> wire.Result:
        """Applies an operation to the store and queues the resulting changes."""
        store, queues, txn = self._store, self._queues.values(), operation.txn
        store.expire(now_ms)
        self._follow_history()
        steps: Any = [operation]
        if operation.HasField("txn"):
            steps = txn.then if all(map(store.holds, txn.compares)) else txn.otherwise
        if any(queue.stores(key) for queue in queues for key in _hidden_writes(steps)):
            raise invalid("txn", "a plain delete or a cached put follows a write of the same key")
        cached = {step.key for step in steps if step.put.cached or step.increment.cached}
        if any(queue.stores(key) and key in queue.changes for queue in queues for key in cached):
            raise error(Reason.BUSY, "a change of the key is not in the database yet", field=UNSTORED)
        counts = [count for at in range(len(steps)) for count in self._counts(steps, at)]
        result: wire.Result = store.apply(operation, now_ms)
        removed = [step.key for step in steps if step.delete.removes and not result.HasField("error")]
        if removed and queues and store.revision == self._revision:  # absent keys have no event
            result.revision = store.revision = store.revision + 1
        for queue in queues:
            for key in filter(queue.stores, removed):
                queue.add(Change(EventKind.DELETED, key, None, store.revision))
        self._follow_history(cached)
        for queue, key, start, at in () if result.HasField("error") else counts:
            change = queue.changes[key]
            queue.changes[key] = change._replace(counted_from=start, counted_at=at or change.revision)
        return result

    def _counts(self, steps: Any, at: int) -> Iterator[tuple[_Queue, bytes, int | None, int]]:
        """Sets the starting number of a key's first increment to its stored, or else queued, value.

        Yields the queue, key, `counted_from` and `counted_at` for each change that must be marked.
        """
        step, key = steps[at], steps[at].key
        pending = [(queue, queue.changes.get(key)) for queue in self._queues.values() if queue.stores(key)]
        if not pending or not step.HasField("increment") or step.increment.cached:
            return
        before, after = _writes_of(key, steps[:at]), _writes_of(key, steps[at:])
        if set(before) - {"delete", "cached"} or before[-1:] == ["cached"]:
            return
        record = None if before else self._store.keys.get(key)
        values = [
            each.value for each in (record, *(c for _, c in pending)) if each and each.value is not None
        ]
        if values:
            if not (re.fullmatch(rb"-?[0-9]{1,19}", values[0]) and -(2**63) <= int(values[0]) < 2**63):
                raise error(Reason.WRONG_TYPE, "the value is not the decimal text of an int64")
            step.increment.initial = int(values[0])
        for queue, change in pending if set(after) == {"increment"} else ():
            is_doubted = not record or key in queue.discarded or queue.has_missed(record.revision)
            is_refused = change and change.refusal and not change.refusal.startswith(NOT_YET)
            if change and change.counted_at:
                yield queue, key, change.counted_from, change.counted_at
            elif (change.copied or is_refused) if change else is_doubted:
                yield queue, key, step.increment.initial, 0

    def _follow_history(self, cached: Any = ()) -> None:
        events, self._revision = self._store.events_after(self._revision), self._store.revision
        for kind, key, value, revision, previous, deadline_ms in events:
            for queue in self._queues.values():
                is_write = kind is EventKind.PUT and key not in cached
                if not key.startswith(queue.consumer.prefix) or (queue.consumer.stores and not is_write):
                    continue
                # While the change is queued, `ttl_ms` holds the expiry time.
                change, before = Change(kind, key, value, revision, deadline_ms), queue.changes.get(key)
                if kind is EventKind.TOUCHED:
                    change = change._replace(kind=EventKind.PUT, value=previous)
                elif kind in (EventKind.EXPIRED, EventKind.EVICTED) and before is not None:
                    change = change._replace(value=before.value)
                queue.add(change)

    # ---- the methods ----

    async def call(self, request: Any, timeout_s: float, place: bytes | None = None) -> Any:
        del place
        await asyncio.sleep(0)
        name = _NAMES.get(type(request)) or ("drop" if request.drop_consumer else "create")
        with self._backend.calling(f"changes.{name}"):
            self._follow_history()
            return await getattr(self, f"_{name}")(request, timeout_s)

    async def _create(self, request: Any, _: float) -> Any:
        requested = request.set_consumer
        known = self._queues.get(requested.name)
        requested.bytes_max = requested.bytes_max or (known.consumer.bytes_max if known else 64 << 20)
        requested.copies |= requested.copy_number > 0
        if violation := settings_error(requested):
            raise error(Reason.INVALID, violation[1], field=violation[0])
        if known:
            if requested.copy_number > known.consumer.copy_number:
                known.consumer.copy_number, known.consumer.copies, known.copied_to = (
                    requested.copy_number,
                    True,
                    b"",
                )
            requested.copy_number = known.consumer.copy_number
            requested.copies |= requested.copy_number > 0
            requested.id, known.consumer.bytes_max = known.consumer.id, requested.bytes_max
            if requested != known.consumer:
                raise invalid("set_consumer", f"consumer {requested.name} has other settings: drop it first")
        elif len(self._queues) >= CONSUMERS_MAX:
            raise invalid("set_consumer", f"a namespace has at most {CONSUMERS_MAX} consumers")
        else:
            requested.id = self._created = self._created + 1
            self._queues[requested.name] = _Queue(
                requested, b"" if requested.copies else None, self._revision
            )
        return placement_pb2.SetNamespaceResponse(
            namespace=placement_pb2.Namespace(consumers=[self._described(requested.name)]),
            incarnation=self.incarnation,
        )

    async def _drop(self, request: Any, _: float) -> None:
        name = request.drop_consumer
        if name in self._queues and self._queues[name].changes and not request.discard_changes:
            message = f"consumer {name} has unconfirmed changes: let it finish, or discard them"
            raise error(Reason.CONDITION_FAILED, message, field="discard_changes")
        self._queues.pop(name, None)

    async def _list(self, *_: object) -> Any:
        response = placement_pb2.ListNamespacesResponse(incarnation=self.incarnation)
        response.namespaces.add(name=self._namespace, consumers=map(self._described, self._queues))
        return response

    def _described(self, name: str) -> Any:
        """Returns the `Consumer` protobuf message for a consumer, with its queue statistics filled in."""
        queue = self._queues[name]
        consumer = deepcopy(queue.consumer)
        stats = consumer.figures
        stats.refused = sum(bool(change.refusal) for change in queue.changes.values())
        stats.keys = len(queue.changes) - stats.refused
        stats.copying_shards = int(queue.copied_to is not None)
        return consumer

    def _queue(self, name: str, number: int) -> _Queue:
        if name not in self._queues or number not in (0, self._queues[name].consumer.id):
            raise error(Reason.UNKNOWN_CONSUMER, f"{name!r} is not a consumer of namespace {self._namespace}")
        return self._queues[name]

    def _waiting(self, request: Any) -> list[Change]:
        queue = self._queue(request.consumer, request.consumer_id)
        changes = dict(queue.changes)
        for key, (value, revision, deadline_ms) in self._store.keys.items() if queue.consumer.copies else ():
            if (
                queue.copied_to is not None
                and key >= queue.copied_to
                and key.startswith(queue.consumer.prefix)
            ):
                changes.setdefault(key, Change(EventKind.PUT, key, value, revision, deadline_ms, copied=True))
        keys = KeyRange(getattr(request, "from"), request.until)
        return [
            changes[key]
            for key in sorted(changes)
            if key in keys and bool(changes[key].refusal) == request.refused
        ]

    async def _take(self, request: Any, timeout_s: float) -> Any:
        if request.incarnation not in (0, self.incarnation):
            raise error(Reason.BAD_TOKEN, "the cluster was recovered or created again", field="incarnation")
        if request.receipt:
            await self._confirm(request, timeout_s)
            self._backend.watches.deliver()
        await self._lease(request, timeout_s)
        await self._until(lambda: bool(self._waiting(request)), request.wait_ms / 1000)
        queue, waiting, now_ms = self._queues[request.consumer], self._waiting(request), self._backend.now_ms
        changes, rest = waiting[: request.limit], waiting[request.limit :]
        following, is_copy = rest[0].key if rest else b"", queue.copied_to is not None and not request.refused
        seen = [(change.key.hex(), change.revision, change.refusal) for change in changes]
        receipt = json.dumps(
            [request.consumer, queue.consumer.id, seen, following.hex() if is_copy else None]
        )
        return pb.ChangesTakeResponse(
            changes=[_message(change, now_ms) for change in changes],
            places=cache_pb2.Places(start=getattr(request, "from"), end=following or request.until),
            is_copy=is_copy,
            receipt=receipt.encode() if (changes or is_copy) and not request.peek else b"",
            next=following,
            incarnation=self.incarnation,
            complete_ms=now_ms,
            consumer_id=queue.consumer.id,
        )

    async def _lease(self, request: Any, timeout_s: float) -> None:
        queue = self._queue(request.consumer, request.consumer_id)
        if request.release:
            queue.reader = "" if queue.reader == request.reader else queue.reader
            self._backend.watches.deliver()
        elif request.reader or not (request.refused or request.peek):
            if not await self._until(lambda: queue.reader in ("", request.reader), timeout_s):
                message = f"consumer {request.consumer} is being read by {queue.reader!r}"
                raise error(Reason.BUSY, message, field=READER)
            queue.reader = request.reader

    async def _confirm(self, request: Any, _: float) -> Any:
        name, number, seen, copied_to = json.loads(request.receipt)
        queue, confirmed = self._queue(name, number), 0
        reasons = {each.key: each.reason for each in request.refusals}
        discards = getattr(request, "discard", False)
        for text, revision, refusal in seen:
            key = bytes.fromhex(text)
            change = queue.changes.get(key)
            if change is None and key in reasons and (record := self._store.keys.get(key)):  # only copied
                change = Change(EventKind.PUT, key, *record)._replace(copied=True)
            if change is not None and (change.revision, change.refusal) == (revision, refusal):
                confirmed += 1
                queue.changes[key] = change._replace(refusal=reasons.get(key, ""))
                if key not in reasons:
                    del queue.changes[key]
                    queue.discarded.update([key] if discards else [])
            elif change is not None and key not in reasons and not discards:
                if change.counted_at <= revision:
                    change = change._replace(counted_from=None, counted_at=0)
                if 0 < change.removed_at <= revision:
                    change = change._replace(removed_at=0, hides_write=False)
                queue.changes[key] = change
        if copied_to is not None and queue.copied_to is not None:
            queue.copied_to = bytes.fromhex(copied_to) or None
        return pb.ChangesConfirmResponse(confirmed=confirmed)

    async def _wait(self, request: Any, timeout_s: float) -> None:
        def is_stored() -> bool:
            storing = [queue for queue in self._queues.values() if queue.stores(request.key)]
            if not storing:
                raise error(Reason.UNKNOWN_CONSUMER, "no consumer stores this key")
            waiting = [queue.changes[request.key] for queue in storing if request.key in queue.changes]
            reasons = (change.refusal for change in waiting if not change.refusal.startswith(NOT_YET))
            if refusal := next(filter(None, reasons), ""):
                raise error(Reason.NOT_STORED, f"the database has refused it: {refusal}")
            if any(request.key in queue.discarded for queue in storing):
                raise error(Reason.NOT_STORED, DISCARDED)
            record = self._store.keys.get(request.key)
            written = request.revision or (record.revision if record else 0)
            if any(queue.has_missed(written) for queue in storing):
                raise error(Reason.UNKNOWN_CONSUMER, "the write is older than the consumer's queue")
            return not waiting

        if not await self._until(is_stored, timeout_s):
            raise error(Reason.DEADLINE, "the write still waits in a queue")

    async def _until(self, holds: Callable[[], bool], limit_s: float) -> bool:
        """Waits in real time for another task to make the condition true, and returns whether it holds."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                while not (holds() or self._backend.closed):
                    self._backend.watches.waiting.append(woken := asyncio.get_running_loop().create_future())
                    await woken
                    self._follow_history()
        return holds()


def _writes_of(key: bytes, steps: Any) -> list[str]:
    """Returns the kinds of write that the steps make to the key's value."""
    kinds = (
        "cached"
        if step.put.cached or step.increment.cached
        else "remove"
        if step.delete.removes
        else step.WhichOneof("kind")
        for step in steps
        if step.key == key
    )
    return [kind for kind in kinds if kind not in ("get", "touch")]


def _hidden_writes(steps: Any) -> Iterator[bytes]:
    """Yields the keys whose write would not reach the database because a later step hides it.

    A plain delete or a cache-only write hides an earlier write from a storing consumer.
    """
    written: dict[bytes, str] = {}
    for step in steps:
        kind = step.WhichOneof("kind")
        if step.put.cached or step.increment.cached:
            if step.key in written:
                yield step.key
        elif step.delete.removes or kind in ("put", "increment"):
            written[step.key] = kind
        elif kind == "delete" and written.get(step.key, kind) != kind:
            yield step.key


def _message(change: Change, now_ms: int) -> cache_pb2.Change:
    left_ms = change.ttl_ms and max(1, change.ttl_ms - now_ms)
    return cache_pb2.Change(**change._replace(ttl_ms=left_ms)._asdict())
