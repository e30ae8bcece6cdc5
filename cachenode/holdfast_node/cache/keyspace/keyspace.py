"""The keys of a shard and everything that changes with them: records, deadlines, history and counts.

Operations (operations.py) and eviction (eviction.py) decide what to change, and `change` does it. Every
write, expiry and eviction passes through there, so the history is complete.

Invariants:
- `revision` grows with each applied change. Neither it nor `stamp_ms` ever decreases.
- Results depend on these fields and the keys, never on the order in which keys were written.

sessions.py recognises retried writes, and state.py applies log entries. content.py adds the state of the
change queues and the mirror.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable

from holdfast_node.cache.keyspace.event_log import Change
from holdfast_node.cache.keyspace.expiry import Deadlines
from holdfast_node.cache.keyspace.history import EVICTED, EXPIRED, History
from holdfast_node.cache.keyspace.pages import Pages
from holdfast_node.cache.keyspace.record import has_deadline
from holdfast_node.cache.policy import NO_SIZE, Eviction, Policy, Size
from holdfast_node.limits import EVENT_OVERHEAD_BYTES, EVICT_KEYS_MAX, EVICT_VISITS_MAX

_DEADLINE = struct.Struct("<Q")
_deadline_of = _DEADLINE.unpack_from
_DEADLINE_AT = 9

Observer = Callable[[bytes, bytes | None, bytes | None], None]
"""Is told a key, its new record and its previous one. It must not raise or change the state."""


class Keyspace:
    """Records, deadlines and history of one shard."""

    __slots__ = (
        "evicted_total",
        "evicts_left",
        "expired_total",
        "forgotten_version",
        "hand",
        "history",
        "key_offset",
        "level",
        "new_events",
        "observer",
        "pages",
        "policy",
        "revision",
        "stamp_ms",
        "tombstones",
        "visits_left",
    )  # fmt: skip

    def __init__(self, policy: Policy) -> None:
        self.policy = policy
        self.revision = 0
        self.level = 0  # see feature_levels.py
        self.stamp_ms = 0
        # Eviction continues with the first key at or after this one.
        self.hand = b""
        self.pages = Pages()
        self.tombstones = Pages()  # see tombstones.py
        self.forgotten_version = 0  # the highest that has no tombstone any more
        self.history = History()
        # The events since `State.pop_events` was last called, or None if there are no watchers.
        self.new_events: list[Change] | None = None
        # It learns of every change of a value, also of those by a restore, which are no events.
        self.observer: Observer | None = None
        # The number of bytes that precede the key in the places of this entry.
        self.key_offset = 0
        # How many keys this entry may still evict, and visit.
        self.evicts_left = EVICT_KEYS_MAX
        self.visits_left = EVICT_VISITS_MAX
        # These metrics count from the start of the process. They are not part of the replicated state.
        self.evicted_total = 0
        self.expired_total = 0

    @property
    def deadlines(self) -> Deadlines:
        """The index that orders the keys by their expiry time."""
        return self.pages.deadlines

    def live(self, key: bytes) -> bytes | None:
        """Returns the key's record, or None if it is absent. A key that is due is expired first."""
        record = self.pages.get(key)
        if record is not None:
            deadline_ms = _deadline_of(record, _DEADLINE_AT)[0]
            if deadline_ms and deadline_ms <= self.stamp_ms:
                self.expire((key,))
                return None
        return record

    def is_due(self, record: bytes) -> bool:
        """Returns whether the record's deadline has passed at the state's stamp."""
        deadline_ms: int = _deadline_of(record, _DEADLINE_AT)[0]
        return 0 < deadline_ms <= self.stamp_ms

    def change(
        self, kind: int, key: bytes, revision: int, record: bytes | None, previous: bytes | None
    ) -> None:
        """Sets the record of a key, and adds the event to the history.

        If `record` is None, the key is removed. `previous` must be the key's current record.
        """
        self.pages.set(key, record)
        if self.observer is not None:
            self.observer(key, record, previous)
        if previous is None and record is not None and self.tombstones.key_count:
            self.tombstones.remove(key)
        # This inlines `change_of` and `History.add`, which saves two calls for every write on every replica.
        size = EVENT_OVERHEAD_BYTES + len(key) + len(record or b"") + len(previous or b"")
        event = kind, key, revision, record, previous, size
        self.history.events.newest.append(event)
        self.history.byte_count += size
        if self.new_events is not None:
            self.new_events.append(event)

    def restore(self, key: bytes, record: bytes) -> None:
        """Sets the record of a key without an event."""
        if self.observer is not None:
            self.observer(key, record, self.pages.get(key))
        self.pages.set(key, record)

    def expire(self, keys: Iterable[bytes]) -> None:
        """Removes keys as expired, in one revision. There must be at least one, and all must exist."""
        self.revision = revision = self.revision + 1
        for key in keys:
            self.change(EXPIRED, key, revision, None, self.pages.get(key))
            self.expired_total += 1

    def evict(self, key: bytes, revision: int, record: bytes) -> None:
        """Removes a key as evicted, in the given revision."""
        self.change(EVICTED, key, revision, None, record)
        self.evicted_total += 1
        self.evicts_left -= 1

    def over_budget(self, more_bytes: int = 0, more_keys: int = 0) -> bool:
        """Returns whether the usage plus this growth exceeds the budget or the slice of the key limit."""
        pages, policy = self.pages, self.policy
        return pages.byte_count + more_bytes > policy.budget_bytes or (
            policy.limit.keys > 0 and pages.key_count + more_keys > policy.slice.keys
        )

    def used(self) -> Size:
        return Size(self.pages.byte_count, self.pages.key_count)

    def kept(self) -> Size:
        """Returns the part of the usage that the policy does not allow to be evicted."""
        pages, eviction = self.pages, self.policy.eviction
        if eviction is Eviction.EXPIRING:
            return Size(pages.byte_count - pages.expiring_bytes, pages.key_count - pages.deadlines.count)
        return NO_SIZE if eviction.evicts else self.used()

    def may_evict(self, record: bytes) -> bool:
        """Returns whether the policy allows the key with this record to be evicted."""
        eviction = self.policy.eviction
        return has_deadline(record) if eviction is Eviction.EXPIRING else eviction.evicts

    def granted(self) -> Size:
        """Returns the shard's slice of each limit, or its usage where there is no limit."""
        parts = zip(self.policy.limit, self.policy.slice, self.used(), strict=True)
        return Size(*(granted if limit else used for limit, granted, used in parts))
