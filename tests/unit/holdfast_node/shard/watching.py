"""A watch hub with a scripted source, and receivers for its batches."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from holdfast.errors import HoldfastError
from holdfast.keys import KeyRange
from holdfast.types import EventKind
from holdfast_node.cache.keyspace.history import CompactedError, Event, RemainingEvents
from holdfast_node.cache.keyspace.record import HEADER, pack_record
from holdfast_node.shard.watch_hub import WatchHub
from holdfast_node.shard.watcher import WatchBatch, WatchBudget, Watcher

from tests.unit.holdfast_node.scripted import encode

ALL = KeyRange(b"", b"")
GROUP = 7


class Source:
    """A small shard: keys with their revisions, and a history."""

    def __init__(self) -> None:
        self.revision = 0
        self.oldest_revision = 0
        self.records: dict[bytes, bytes] = {}
        self.events: list[Event] = []
        self.ancestor = 0  # counts the own revisions
        self.ended = RemainingEvents(0, [], 0, (GROUP, 0))
        self.may_lag = False  # then proofs wait in `proofs`
        self.proofs: list[Callable[[HoldfastError | None], None]] = []
        self.watched: list[bool] = []
        self.turns_requested = 0

    def keep_events(self, keep: bool) -> None:
        self.watched.append(keep)

    def request_turn(self) -> None:
        self.turns_requested += 1

    def events_after(self, revision: int) -> list[Event]:
        if revision < self.oldest_revision:
            raise CompactedError(self.oldest_revision)
        return [event for event in self.events if event.revision > revision]

    def resume(self, group: int, revision: int) -> int | RemainingEvents:
        if group in (GROUP, self.ancestor):
            return revision
        if group != self.ended.group or not self.oldest_revision <= self.ended.then[1]:
            raise CompactedError(self.oldest_revision)
        return self.ended._replace(events=[event for event in self.ended.events if event.revision > revision])

    def prove(self, done: Callable[[HoldfastError | None], None]) -> None:
        if self.may_lag:
            self.proofs.append(done)
        else:
            done(None)

    def page(self, start: bytes, end: bytes, keys_max: int, bytes_max: int) -> tuple[list[Event], bytes]:
        keys = sorted(key for key in self.records if key in KeyRange(start, end))
        found = [
            Event(
                int(EventKind.SNAPSHOT),
                key,
                HEADER.unpack_from(self.records[key])[1],
                self.records[key],
                None,
            )
            for key in keys[:keys_max]
        ]
        return found, keys[keys_max] if len(keys) > keys_max else b""

    def write(self, *keys: bytes, value: bytes = b"v", kind: EventKind = EventKind.PUT) -> list[Event]:
        """One revision that changes all the keys."""
        self.revision += 1
        made = []
        for key in keys:
            record = None if kind is EventKind.DELETED else pack_record(0, self.revision, 0, value)
            made.append(Event(int(kind), key, self.revision, record, self.records.pop(key, None)))
            if record is not None:
                self.records[key] = record
        self.events += made
        return made

    def compact(self) -> None:
        self.oldest_revision = self.revision
        self.events.clear()


class Receiver:
    """Collects batches. `drain` reports them as taken."""

    def __init__(self) -> None:
        self.batches: list[WatchBatch] = []
        self.watcher: Watcher

    def __call__(self, piece: WatchBatch) -> None:
        self.batches.append(piece)

    @property
    def events(self) -> list[bytes]:
        return [event for piece in self.batches for event in piece.events]

    @property
    def cancelled(self) -> HoldfastError | None:
        return self.batches[-1].cancelled if self.batches else None

    def drain(self) -> None:
        self.watcher.taken(self.watcher.pending_bytes)


class Stage:
    """A hub with its source."""

    def __init__(
        self, budget: WatchBudget | None = None, encode: Callable[[Event, bool, bool], bytes] = encode
    ) -> None:
        self.source = Source()
        self.encoded = 0
        self._encode = encode
        self.hub = WatchHub(GROUP, self.source, self.count, budget=budget)

    def count(self, event: Event, with_previous: bool, keys_only: bool) -> bytes:
        self.encoded += 1
        return self._encode(event, with_previous, keys_only)

    def watch(self, keys: KeyRange = ALL, point: int | None = None, **fields: Any) -> Receiver:
        receiver = Receiver()
        at = None if point is None else (GROUP, point)
        receiver.watcher = self.hub.subscribe(keys, receiver, point=at, **fields)
        return receiver

    def write(self, *keys: bytes, **fields: Any) -> None:
        """Writes a revision and publishes its events as those of one entry."""
        self.hub.publish(self.source.write(*keys, **fields))

    def settle(self, *receivers: Receiver) -> None:
        """Turns until nothing is left to deliver."""
        for _ in range(1000):
            before = sum(len(receiver.batches) for receiver in receivers)
            for receiver in receivers:
                receiver.drain()
            self.hub.turn()
            if before == sum(len(receiver.batches) for receiver in receivers) and not self.hub._replaying:
                return
        raise AssertionError("deliveries do not end")
