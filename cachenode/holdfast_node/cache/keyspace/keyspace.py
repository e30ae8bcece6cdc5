"""The keys of a shard and everything that changes with them: records, deadlines, history and counts.

Operations (operations.py) and eviction (eviction.py) decide what to change, and `change` does it. Every
change of a key passes through there, so the history is complete.

Invariants:
- `revision` is the number of applied changes. Neither it nor `stamp_ms` ever decreases.
- Results depend on these fields and the keys, never on the order in which keys were written.

Exactly-once is in sessions.py, entries are in state.py.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from itertools import islice

from holdfast_node.cache.keyspace.buckets import Buckets
from holdfast_node.cache.keyspace.change_queue import ChangeQueue
from holdfast_node.cache.keyspace.expiry import Deadlines
from holdfast_node.cache.keyspace.history import EVICTED, EXPIRED, History, change_of
from holdfast_node.cache.keyspace.inherited_events import Change
from holdfast_node.cache.keyspace.mirror_state import NO_MIRROR_STATE
from holdfast_node.cache.policy import Mirror, Policy, Role, Size
from holdfast_node.limits import EVICT_KEYS_MAX, EVICT_VISITS_MAX

_DEADLINE = struct.Struct("<Q")
_deadline_of = _DEADLINE.unpack_from
_DEADLINE_AT = 9


class Keyspace:
    """Records, deadlines and history of one shard."""

    __slots__ = (
        "_queued_events", "buckets", "evicted_total", "evicts_left", "expired_total", "hand",
        "has_full_queue", "history", "is_read_only", "level", "mirrored",
        "new_events", "policy", "queues", "revision", "stamp_ms", "visits_left",
    )  # fmt: skip

    def __init__(self, policy: Policy) -> None:
        self.revision = 0
        self.level = 0  # see feature_levels.py
        self.stamp_ms = 0
        # Eviction continues with the first key at or after this one.
        self.hand = b""
        self.buckets = Buckets()
        self.history = History()
        # By the id of the consumer, in the order of the policy.
        self.queues: dict[int, ChangeQueue] = {}
        self._queued_events = 0  # those of the history that the queues have had
        # A queue that refuses writes was full when this entry began.
        self.has_full_queue = False
        self.mirrored = NO_MIRROR_STATE
        # Another cluster takes the writes, or may do so, at the stamp of this entry.
        self.is_read_only = False
        # Events since State.take_events was last called; None: there are no watchers.
        self.new_events: list[Change] | None = None
        # How many keys this entry may still evict, and visit.
        self.evicts_left = EVICT_KEYS_MAX
        self.visits_left = EVICT_VISITS_MAX
        # For metrics, since this process started. They are not part of the state.
        self.evicted_total = 0
        self.expired_total = 0
        self.set_policy(policy)

    @property
    def deadlines(self) -> Deadlines:
        """The keys by deadline."""
        return self.buckets.deadlines

    def begin_entry(self, stamp_ms: int) -> None:
        """Adopts an entry's stamp (the clock never moves back) and resets what eviction may do."""
        self.stamp_ms = max(self.stamp_ms, stamp_ms)
        self.evicts_left = EVICT_KEYS_MAX
        self.visits_left = EVICT_VISITS_MAX
        if self.policy.mirror.role:
            self.is_read_only = self.refuses_writes_at(self.stamp_ms)
        if self.queues:
            self._queued_events = len(self.history.events)
            self.has_full_queue = any(q.is_full and not q.consumer.starts_over for q in self.queues.values())

    def refuses_writes_at(self, stamp_ms: int) -> bool:
        """Whether the namespace's part in a mirror forbids writes."""
        mirror = self.policy.mirror
        if mirror.role == Role.LEASED:
            return stamp_ms >= self.mirrored.renewed_ms + mirror.silence_ms
        return mirror.is_copy or mirror.role == Role.SUPERSEDED

    def follow_role(self, before: Mirror) -> None:
        """The policy has just replaced one with this part in a mirror."""
        mirror, self.is_read_only = self.policy.mirror, False
        self.mirrored = self.mirrored.under(mirror, before, self.stamp_ms)
        if mirror.ends_watches(before):
            self.restart_history()

    def restart_history(self) -> None:
        """No watch can continue, so whoever keeps copies of keys reads them again."""
        self.history, self._queued_events = History(), 0
        self.revision = self.history.oldest_revision = self.revision + 1

    def set_policy(self, policy: Policy) -> None:
        """Also starts the queues of new consumers, and drops those of former ones."""
        self.policy, self.has_full_queue, self._queued_events = policy, False, len(self.history.events)
        before, self.queues = self.queues, {}
        for consumer in policy.consumers:
            queue = self.queues[consumer.id] = before.get(consumer.id) or ChangeQueue(consumer, self.revision)
            copy_number, queue.consumer = queue.consumer.copy_number, consumer
            if consumer.copy_number > copy_number:
                self.revision += 1  # so that no earlier page counts as a part of the new copy
                queue.copy_again(self.revision)
            queue.bytes_max = min(consumer.bytes_max, policy.queue_bytes_max or consumer.bytes_max)

    def unqueued_changes(self) -> list[Change]:
        """This entry's changes since the last call. The caller adds them to the queues."""
        events = self.history.events
        count, self._queued_events = len(events) - self._queued_events, len(events)
        return list(islice(reversed(events), max(0, count)))[::-1]  # a restore may have replaced the history

    def queue_changes(self) -> None:
        """Brings the queues up to date."""
        if len(self.history.events) != self._queued_events:
            changes = self.unqueued_changes()
            for queue in self.queues.values():
                queue.add(changes, self.stamp_ms)

    def end_entry(self) -> None:
        """Queues the entry's changes, and trims the history to its bounds."""
        if self.queues:
            self.queue_changes()
        history, policy = self.history, self.policy
        if history.sift_entries:
            history.sift()
        elif (
            len(history.events) + history.closed_events > policy.history_events
            or history.byte_count > policy.history_bytes
        ):
            history.trim(policy.history_events, policy.history_bytes)

    def live(self, key: bytes) -> bytes | None:
        """The key's record. A key whose deadline has passed is expired first."""
        record = self.buckets.get(key)
        if record is not None:
            deadline_ms = _deadline_of(record, _DEADLINE_AT)[0]
            if deadline_ms and deadline_ms <= self.stamp_ms:
                self.expire((key,))
                return None
        return record

    def is_due(self, record: bytes) -> bool:
        """Whether the record's deadline has passed by the state's stamp."""
        deadline_ms: int = _deadline_of(record, _DEADLINE_AT)[0]
        return 0 < deadline_ms <= self.stamp_ms

    def change(
        self, kind: int, key: bytes, revision: int, record: bytes | None, previous: bytes | None
    ) -> None:
        """Sets the record of a key (None: removes the key) and adds the event to the history.

        previous: the key's present record.
        """
        if record is None:
            self.buckets.remove(key)
        else:
            self.buckets.set(key, record)
        event = change_of(kind, key, revision, record, previous)
        self.history.add(event)
        if self.new_events is not None:
            self.new_events.append(event)

    def expire(self, keys: Iterable[bytes]) -> None:
        """Removes keys as expired, in one revision. There must be at least one, and all must exist."""
        self.revision = revision = self.revision + 1
        for key in keys:
            self.change(EXPIRED, key, revision, None, self.buckets.get(key))
            self.expired_total += 1

    def evict(self, key: bytes, revision: int, record: bytes) -> None:
        """Removes a key as evicted, in the given revision."""
        self.change(EVICTED, key, revision, None, record)
        self.evicted_total += 1
        self.evicts_left -= 1

    def over_budget(self, more_bytes: int = 0, more_keys: int = 0) -> bool:
        """Whether the keys, and so much more, exceed the budget or the slice of a limit on keys."""
        buckets, policy = self.buckets, self.policy
        return buckets.byte_count + more_bytes > policy.budget_bytes or (
            policy.limit.keys > 0 and buckets.key_count + more_keys > policy.slice.keys
        )

    def used(self) -> Size:
        return Size(self.buckets.byte_count, self.buckets.key_count)

    def granted(self) -> Size:
        """The slice of each limit; without a limit, what is used."""
        parts = zip(self.policy.limit, self.policy.slice, self.used(), strict=True)
        return Size(*(granted if limit else used for limit, granted, used in parts))
