"""Units: groups of keys that are never split over shards. Places: where the keys of a hashed namespace are.

A unit is the prefix of a key up to and including its n-th separator. A key with fewer separators is its own
unit. If units are devices, all keys of a device are in one shard, for transactions and prefix scans.

A shard serves a range of *places*. In an ordered namespace the place of a key is the key itself. In a hashed
namespace it is 8 bytes of hash of the unit, followed by the key, so it is up to 8 bytes longer. Routing
treats both the same way. A unit's keys remain adjacent and in order. Shards of a hashed namespace are cut at
places of at most 8 bytes, which never fall inside a unit.

A range of keys inside one unit is one range of places (`places_of`). Any other range is spread over all
places: such a scan, delete or watch asks every shard, which selects the keys that belong to the range
(`is_among`).

Invariant: the hash never changes, because stored data depends on it.

Clients and nodes share this module: a client computes the place of a key to find its shard, a node to store
it.
"""

from __future__ import annotations

import hashlib
from typing import Final, NamedTuple

from holdfast.keys import KeyRange, prefix_end

__all__ = [
    "EVERYWHERE",
    "HASH_BYTES",
    "ORDERED",
    "KeyRange",
    "Units",
    "even_cuts",
    "hash_of",
    "is_among",
    "prefix_end",
    "unit_of",
]

HASH_BYTES: Final = 8
EVERYWHERE: Final = KeyRange(b"", b"")
_new_hasher: Final = hashlib.blake2b(digest_size=HASH_BYTES).copy  # quicker than the constructor


class Units(NamedTuple):
    """How a namespace groups its keys.

    Attributes:
        parts: how many separators a unit includes; 0: every key is its own unit.
        separator: the byte that separates the parts of a key.
        hashed: whether places start with the hash of the unit.
    """

    parts: int = 0
    separator: bytes = b"/"
    hashed: bool = False

    def unit_of(self, key: bytes) -> bytes:
        """The unit of a key."""
        return unit_of(key, self.parts, self.separator)

    def may_cut(self, cut: bytes) -> bool:
        """Whether a shard may begin at the place `cut` without splitting a unit."""
        if self.hashed:
            return len(cut) <= HASH_BYTES
        # A cut splits a unit if it is strictly inside it, that is, if the unit is a proper prefix of the cut.
        return not self.parts or cut.count(self.separator) < self.parts or self.unit_of(cut) == cut

    def align(self, cut: bytes, places: KeyRange) -> bytes | None:
        """The nearest allowed cut at or before `cut`, otherwise after it. None: there is none strictly
        inside `places`.
        """
        if self.may_cut(cut):
            return cut if _cuts(places, cut) else None
        unit = cut[:HASH_BYTES] if self.hashed else self.unit_of(cut)
        return next((found for found in (unit, prefix_end(unit)) if found and _cuts(places, found)), None)

    def placed(self, key: bytes) -> bytes:
        """The place of a key."""
        if not self.hashed:
            return key
        hasher = _new_hasher()  # as `hash_of`, which would be one more call for every key
        hasher.update(unit_of(key, self.parts, self.separator) if self.parts else key)
        return hasher.digest() + key

    def key_at(self, place: bytes) -> bytes:
        """The key at a place."""
        return place[HASH_BYTES:] if self.hashed else place

    def places_of(self, keys: KeyRange) -> KeyRange | None:
        """The range of places that holds exactly the keys of `keys`. None: they are spread over all
        places.
        """
        if not self.hashed:
            return keys
        if keys.end == keys.start + b"\0":  # one key
            return KeyRange(self.placed(keys.start), self.placed(keys.start) + b"\0")
        if not self.parts or keys.start.count(self.separator) < self.parts:
            return None
        unit = self.unit_of(keys.start)
        if not KeyRange.of_prefix(unit).covers(keys):
            return None
        place = hash_of(unit)
        return KeyRange(place + keys.start, place + keys.end if keys.end else prefix_end(place))


ORDERED: Final = Units()
"""The units of an ordered namespace, as far as routing needs them: every place is its key."""


def is_among(place: bytes, keys: KeyRange) -> bool:
    """Whether the key at a place of a hashed namespace is in `keys`."""
    return place[HASH_BYTES:] in keys


def unit_of(key: bytes, parts: int, separator: bytes) -> bytes:
    """The key's prefix up to and including its n-th separator. The whole key if it has fewer, or if
    `parts` is 0.
    """
    at = 0
    for _ in range(parts):
        found = key.find(separator, at)
        if found < 0:
            return key
        at = found + len(separator)
    return key[:at] if parts else key


def hash_of(unit: bytes) -> bytes:
    """The hash of a unit: 8 bytes, big-endian."""
    hasher = _new_hasher()
    hasher.update(unit)
    return hasher.digest()


def even_cuts(shards: int) -> tuple[bytes, ...]:
    """Cuts that divide the hash space into equal shards."""
    space = 1 << (8 * HASH_BYTES)
    return tuple((space * i // shards).to_bytes(HASH_BYTES, "big") for i in range(1, shards))


def _cuts(places: KeyRange, cut: bytes) -> bool:
    return cut in places and cut != places.start
