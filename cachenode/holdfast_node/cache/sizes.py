"""Estimates how much memory and disk space the state of a shard takes. It only reads the state."""

from __future__ import annotations

from holdfast_node import limits
from holdfast_node.cache.content import Content
from holdfast_node.cache.keyspace.dictionary import DICTIONARY_BYTES
from holdfast_node.cache.keyspace.page import Page
from holdfast_node.cache.keyspace.pages import Pages
from holdfast_node.cache.sessions import Sessions

_IMAGE_HEAD_BYTES = 4096
_STEP_DISK_BYTES = 32
_PAGE_DISK_BYTES = 40
_PAGE_MEMORY_BYTES = 450
"""The memory overhead of a page: its objects, and its share of the allocator's gaps."""
_EVICTION_KEY_BYTES = 20
"""The memory that a key takes in the eviction queues, in addition to the copy of the key."""
_OUTSIDE_MEMORY_BYTES, _OUTSIDE_DISK_BYTES = 120, 7


class Sizes:
    """The memory and disk estimates for one state, as returned by `State.sizes`."""

    __slots__ = ("_sessions", "_space")

    def __init__(self, space: Content, sessions: Sessions) -> None:
        self._space = space
        self._sessions = sessions

    def _queue_parts(self) -> list[Pages]:
        return [part for queue in self._space.queues.values() for part in queue.parts]

    @property
    def memory_bytes(self) -> int:
        """The memory that the keys, the tombstones and the queues take.

        It includes eviction queues, because any replica may become the leader and keep them.
        """
        space = self._space
        queued_bytes = 0
        if evictable := space.pages.key_count - space.kept().keys:
            queued_bytes = evictable * (_EVICTION_KEY_BYTES + space.pages.mean_key_bytes())
        others = sum(map(_packed_bytes, (space.tombstones, *self._queue_parts())))
        return _packed_bytes(space.pages, queued_bytes) + others

    @property
    def kept_share(self) -> float:
        """The share of the keys' size that the policy does not allow to be evicted."""
        space = self._space
        if not space.policy.eviction.evicts:
            return 1.0
        return space.kept().bytes / max(1, space.pages.byte_count)

    @property
    def queues_memory_bytes(self) -> int:
        """The part of `memory_bytes` that the queues take."""
        return sum(map(_packed_bytes, self._queue_parts()))

    @property
    def unpacked_bytes(self) -> int:
        """The memory that the keys, tombstones and queues would take if neither packed nor compressed."""
        space = self._space
        deadlines_bytes = space.pages.deadlines.count * limits.DEADLINE_MEMORY_BYTES
        return deadlines_bytes + sum(
            map(_unpacked_bytes, (space.pages, space.tombstones, *self._queue_parts()))
        )

    @property
    def disk_bytes(self) -> int:
        """An upper bound on the size of a snapshot, excluding the history."""
        sessions = self._sessions.byte_count - self._sessions.record_count * (limits.REPEAT_RECORD_BYTES - 48)
        sessions += self._sessions.step_count * _STEP_DISK_BYTES
        keys = self._disk_bytes(self._space.pages) + self._disk_bytes(self._space.tombstones)
        return _IMAGE_HEAD_BYTES + keys + sessions + self.queues_disk_bytes

    @property
    def queues_disk_bytes(self) -> int:
        """The part of `disk_bytes` that the queues take."""
        return sum(map(self._disk_bytes, self._queue_parts()))

    def _disk_bytes(self, pages: Pages) -> int:
        """Returns an upper bound on the size of these pages in a snapshot.

        Compression is ignored, because overwrites must fit even if they compress worse. A record's header and
        the tags of a key take at most 24 bytes, and one more byte allows for the chunks.
        """
        as_records = pages.byte_count - pages.key_count * (limits.KEY_OVERHEAD_BYTES - 25)
        as_pages = pages.stored_bytes + pages.page_count * _PAGE_DISK_BYTES
        as_pages += pages.outside_count * _OUTSIDE_DISK_BYTES
        return max(as_records, as_pages + DICTIONARY_BYTES * bool(pages.compressed_count))

    @property
    def history_disk_bytes(self) -> int:
        """An upper bound on the history's size in a snapshot, excluding a split's unfiltered events."""
        history = self._space.history
        return history.byte_count - history.event_count * (limits.EVENT_OVERHEAD_BYTES - 32)

    @property
    def history_bytes(self) -> int:
        """The size of the history as counted against its bound."""
        return self._space.history.byte_count


def page_memory_bytes(page: Page, page_count: float = 1) -> float:
    """Estimates the memory of a page's keys, if they take up this many pages."""
    outside_bytes = page.outside_bytes() + len(page.outside or ()) * _OUTSIDE_MEMORY_BYTES
    return len(page.data) + outside_bytes + page_count * _PAGE_MEMORY_BYTES


def _unpacked_bytes(pages: Pages) -> int:
    return pages.byte_count + pages.key_count * limits.KEY_MEMORY_BYTES


def _packed_bytes(pages: Pages, more_bytes: int = 0) -> int:
    """Estimates the memory of these pages, capped at what their keys would take unpacked."""
    more_bytes += pages.page_count * _PAGE_MEMORY_BYTES + pages.outside_count * _OUTSIDE_MEMORY_BYTES
    return min(pages.stored_bytes + more_bytes, _unpacked_bytes(pages))
