"""Estimates how much memory and disk space the state of a shard takes. It only reads the state."""

from __future__ import annotations

from holdfast_node import limits
from holdfast_node.cache.content import Content
from holdfast_node.cache.keyspace.buckets import Buckets
from holdfast_node.cache.sessions import Sessions

_IMAGE_HEAD_BYTES = 4096
_STEP_DISK_BYTES = 32


class Sizes:
    """A view of one state: `State.sizes`."""

    __slots__ = ("_sessions", "_space")

    def __init__(self, space: Content, sessions: Sessions) -> None:
        self._space = space
        self._sessions = sessions

    @property
    def memory_bytes(self) -> int:
        """An estimate of the memory that the keys, the tombstones and the queues take."""
        buckets, tombstones = self._space.buckets, self._space.tombstones
        deadlines = (buckets.deadlines.count + tombstones.key_count) * limits.DEADLINE_MEMORY_BYTES
        return _memory_bytes(buckets) + _memory_bytes(tombstones) + deadlines + self.queues_memory_bytes

    @property
    def queues_memory_bytes(self) -> int:
        """The part of `memory_bytes` that the queues take. Values that they share with keys count again."""
        queues = self._space.queues.values()
        return sum(_memory_bytes(part) for queue in queues for part in queue.parts) if queues else 0

    @property
    def disk_bytes(self) -> int:
        """The most that a snapshot takes for everything but the history."""
        sessions = self._sessions.byte_count - self._sessions.record_count * (limits.REPEAT_RECORD_BYTES - 48)
        sessions += self._sessions.step_count * _STEP_DISK_BYTES
        keys = _disk_bytes(self._space.buckets) + _disk_bytes(self._space.tombstones)
        return _IMAGE_HEAD_BYTES + keys + sessions + self.queues_disk_bytes

    @property
    def queues_disk_bytes(self) -> int:
        """The part of `disk_bytes` that the queues take."""
        queues = self._space.queues.values()
        return sum(_disk_bytes(part) for queue in queues for part in queue.parts) if queues else 0

    @property
    def history_disk_bytes(self) -> int:
        """The most that it takes for the history, without the events of a split that are not filtered yet."""
        history = self._space.history
        return history.byte_count - history.event_count * (limits.EVENT_OVERHEAD_BYTES - 32)

    @property
    def history_bytes(self) -> int:
        """The size of the history as counted against its bound."""
        return self._space.history.byte_count


def _memory_bytes(buckets: Buckets) -> int:
    return buckets.byte_count + buckets.key_count * limits.KEY_MEMORY_BYTES


def _disk_bytes(buckets: Buckets) -> int:
    """A record's header and the tags of a key take at most 24 bytes. One more is for the chunks."""
    return buckets.byte_count - buckets.key_count * (limits.KEY_OVERHEAD_BYTES - 25)
