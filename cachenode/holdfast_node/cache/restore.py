"""Stores keys in a shard that serves no client yet: those of a backup (feature level 2), or of a survivor.

All keys get one new revision, above any that a client has seen, and the history starts after it. So an old
compare-and-set fails, and an old watch point is answered COMPACTED.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from holdfast.keys import KeyRange

from holdfast_node.cache.content import Content
from holdfast_node.cache.encoding.commands import RestoredKeys
from holdfast_node.cache.keyspace.bucket import HEADER, HEADER_BYTES
from holdfast_node.cache.keyspace.history import History
from holdfast_node.cache.op import INT64_MAX

STEP_KEYS = 2048


def apply(space: Content, keys: RestoredKeys) -> None:
    """Each key gets the time to live that it had left. One that had none left is skipped."""
    if keys.revision > space.revision:
        space.history = History()
        space.revision = space.history.oldest_revision = keys.revision
    for place, record in zip(keys.places, keys.records, strict=True):
        _, _, deadline_ms = HEADER.unpack_from(record)
        if deadline_ms:
            if deadline_ms <= keys.stamp_ms:
                continue
            deadline_ms = min(space.stamp_ms + deadline_ms - keys.stamp_ms, INT64_MAX)
        space.buckets.set(
            place, HEADER.pack(record[0] & 3, keys.revision, deadline_ms) + record[HEADER_BYTES:]
        )
    for queue in space.queues.values():
        queue.copy_again(space.revision)
        queue.first_revision = space.revision
    # The slice grows with the keys, or they would be evicted although their namespace has room.
    sizes = map(max, space.policy.slice, space.used())
    space.policy = space.policy.with_slice(sizes, max(space.policy.budget_bytes, space.buckets.byte_count))


def copy_steps(old: Content, new: Content, start: bytes, end: bytes, revision: int) -> Iterator[None]:
    """Fills an empty keyspace with the keys of [start, end). `old` must not change meanwhile.

    The clock continues, so keys expire when they would have.
    """
    new.stamp_ms, new.level = old.stamp_ms, old.level
    new.revision = new.history.oldest_revision = revision
    new.mirrored = old.mirrored.cut(KeyRange(start, end))
    for number, queue in old.queues.items():  # a write may be all that is left of an evicted key
        new.queues[number] = queue.cut(KeyRange(start, end))
        new.queues[number].copy_again(revision)
        new.queues[number].first_revision = revision
    packed, items = revision.to_bytes(8, "little"), old.buckets.items(start, end)
    while some := list(islice(items, STEP_KEYS)):
        new.buckets.append([key for key, _ in some], [record[:1] + packed + record[9:] for _, record in some])
        yield
