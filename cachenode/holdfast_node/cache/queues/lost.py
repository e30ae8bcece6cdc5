"""Remembers the keys whose last write may never reach a database, although no queue has it.

This happens in two ways. A queue that is dropped loses its changes. And the initial copy does not overwrite
the row of a key that has a deadline, which a touch can remove afterwards. Without this record, Wait would
report such a key as stored.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from holdfast.keys import KeyRange

from holdfast_node.cache.keyspace.pages import Pages
from holdfast_node.cache.keyspace.record import HEADER

KEYS_MAX: Final = 10_000


class LostWrites:
    """The keys of a shard whose last write may be lost. They are tracked from feature level 5 on.

    Attributes:
        keys: The keys, each with the revision of a record that a copy would store, or 0.
        is_incomplete: Whether keys are missing because there were more than KEYS_MAX.
    """

    __slots__ = ("is_incomplete", "keys")

    def __init__(self, keys: Pages | None = None, *, is_incomplete: bool = False) -> None:
        self.keys, self.is_incomplete = Pages() if keys is None else keys, is_incomplete

    def add(self, writes: Iterable[tuple[bytes, int]]) -> None:
        """Records the writes as lost. It stops at KEYS_MAX keys, which also bounds its running time."""
        for key, revision in writes:
            if self.keys.key_count >= KEYS_MAX:
                self.is_incomplete = True
                return
            self.keys.set(key, HEADER.pack(0, revision, 0))

    def forget(self, keys: Iterable[bytes]) -> None:
        """Forgets keys for which a queue has received later changes."""
        for key in keys:
            self.keys.remove(key)

    def has(self, key: bytes, revision: int) -> bool:
        """Returns whether the key's last write may be lost.

        `revision` is the revision of the key's record if a copy stores it, and otherwise 0.
        """
        record = self.keys.get(key)
        return record is not None and not 0 < revision == HEADER.unpack_from(record)[1]

    def cut(self, span: KeyRange) -> LostWrites:
        return LostWrites(self.keys.cut(*span), is_incomplete=self.is_incomplete)

    def joined(self, following: LostWrites) -> LostWrites:
        is_incomplete = self.is_incomplete or following.is_incomplete
        return LostWrites(self.keys.joined(following.keys), is_incomplete=is_incomplete)
