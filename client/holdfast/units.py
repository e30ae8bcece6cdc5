"""Defines units, the groups of keys that always share a shard, and places, which order keys in shards.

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
    """Describes how a namespace groups its keys into units.

    Attributes:
        parts: How many separators a unit includes, or 0 if every key is its own unit.
        separator: The byte that separates the parts of a key.
        hashed: Whether places start with the hash of the unit.
    """

    parts: int = 0
    separator: bytes = b"/"
    hashed: bool = False

    def unit_of(self, key: bytes) -> bytes:
        """Returns the unit that a key belongs to."""
        return unit_of(key, self.parts, self.separator)

    def may_cut(self, cut: bytes) -> bool:
        """Returns whether a shard may begin at the place `cut` without splitting a unit."""
        if self.hashed:
            return len(cut) <= HASH_BYTES
        # A cut splits a unit if it is strictly inside it, that is, if the unit is a proper prefix of the cut.
        return not self.parts or cut.count(self.separator) < self.parts or self.unit_of(cut) == cut

    def align(self, cut: bytes, places: KeyRange) -> bytes | None:
        """Returns the nearest shard boundary that splits no unit, preferring one at or before `cut`.

        Returns None if no such cut lies strictly inside `places`.
        """
        if self.may_cut(cut):
            return cut if _cuts(places, cut) else None
        unit = cut[:HASH_BYTES] if self.hashed else self.unit_of(cut)
        return next(
            (candidate for candidate in (unit, prefix_end(unit)) if candidate and _cuts(places, candidate)),
            None,
        )

    def placed(self, key: bytes) -> bytes:
        """Returns a key's place, which in a hashed namespace is the key preceded by its unit's hash."""
        if not self.hashed:
            return key
        hasher = _new_hasher()  # `hash_of` is inlined to save a call per key
        hasher.update(unit_of(key, self.parts, self.separator) if self.parts else key)
        return hasher.digest() + key

    def key_at(self, place: bytes) -> bytes:
        """Returns the key for a place, by removing any hash prefix that `placed` added."""
        return place[HASH_BYTES:] if self.hashed else place

    def places_of(self, keys: KeyRange) -> KeyRange | None:
        """Returns the range of places with exactly these keys, or None if hashing scatters them."""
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
    """Returns whether a hashed place's key, without its hash prefix, lies in the range `keys`."""
    return place[HASH_BYTES:] in keys


def unit_of(key: bytes, parts: int, separator: bytes) -> bytes:
    """Returns the key's prefix up to and including separator number `parts`.

    Returns the whole key if it has fewer separators, or if `parts` is 0.
    """
    at = 0
    for _ in range(parts):
        separator_at = key.find(separator, at)
        if separator_at < 0:
            return key
        at = separator_at + len(separator)
    return key[:at] if parts else key


def hash_of(unit: bytes) -> bytes:
    """Returns the 8-byte, big-endian hash of a unit."""
    hasher = _new_hasher()
    hasher.update(unit)
    return hasher.digest()


def even_cuts(shards: int) -> tuple[bytes, ...]:
    """Returns the boundaries that divide the hash space into equal shards."""
    space = 1 << (8 * HASH_BYTES)
    return tuple((space * i // shards).to_bytes(HASH_BYTES, "big") for i in range(1, shards))


def _cuts(places: KeyRange, cut: bytes) -> bool:
    return cut in places and cut != places.start
