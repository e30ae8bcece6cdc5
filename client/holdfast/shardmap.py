"""The shard map: which group serves which keys. It is immutable; a newer map replaces it as a whole.

Shards are ranges of places: keys, or hashed places in a hashed namespace (units.py). Use `locate` to find the
shard of a key, and `at` for the shard of a place, such as the start of a range or a cursor.

Invariant: the shards of a namespace are ordered by start, cover all places without gaps or overlaps, and have
the same units.
"""

from __future__ import annotations

import itertools
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from operator import attrgetter
from typing import NamedTuple

from holdfast.keys import KeyRange, namespace_span, position
from holdfast.units import ORDERED, Units

__all__ = ["ORDERED", "KeyRange", "Replica", "Shard", "ShardMap", "Units", "namespace_span", "position"]


class Replica(NamedTuple):
    """A replica of a shard: node id and gRPC address (HOST:PORT)."""

    node: int
    address: str


class Shard(NamedTuple):
    """An entry of the shard map, which says where a range of a namespace is stored.

    Attributes:
        namespace: The shard's namespace.
        range: The range of places that the shard serves.
        group: The id of the shard's Raft group, which also identifies the shard.
        replicas: The shard's replicas.
        leader: The leader's node id according to the node that sent this entry, or 0 if it is unknown.
        units: The units of a hashed namespace, or None if the namespace is not hashed.
    """

    namespace: str
    range: KeyRange
    group: int
    epoch: int
    replicas: tuple[Replica, ...]
    leader: int
    units: Units | None = None

    def address_of(self, node: int) -> str | None:
        """Returns the gRPC address of the replica on `node`, or None if the shard has none there."""
        return next((r.address for r in self.replicas if r.node == node), None)

    def span(self) -> tuple[bytes, bytes]:
        """Returns the shard's half-open range as cluster-wide positions, which include the namespace."""
        _, last = namespace_span(self.namespace)
        return (
            position(self.namespace, self.range.start),
            position(self.namespace, self.range.end) if self.range.end else last,
        )


class ShardMap:
    """All shards of a cluster at one epoch."""

    __slots__ = ("_by_group", "_by_namespace", "epoch", "shards")

    def __init__(self, epoch: int, shards: Iterable[Shard]) -> None:
        self.epoch = epoch
        self.shards = tuple(sorted(shards, key=lambda s: (s.namespace, s.range.start)))
        self._by_group = {shard.group: shard for shard in self.shards}
        self._by_namespace: dict[str, tuple[list[bytes], list[Shard], Units | None]] = {}
        for shard in self.shards:
            starts, ordered, _ = self._by_namespace.setdefault(shard.namespace, ([], [], shard.units))
            starts.append(shard.range.start)
            ordered.append(shard)
        for namespace, (_, ordered, _) in self._by_namespace.items():
            _check_coverage(namespace, ordered)

    def namespaces(self) -> tuple[str, ...]:
        """Returns the names of all namespaces, in order."""
        return tuple(self._by_namespace)

    def hashed_by(self, namespace: str) -> Units | None:
        """Returns a hashed namespace's `Units` settings, or None for any other or unknown namespace."""
        layout = self._by_namespace.get(namespace)
        return None if layout is None else layout[2]

    def units_of(self, namespace: str) -> Units:
        """Returns a hashed namespace's `Units` settings, or `ORDERED` for any other or unknown namespace."""
        return self.hashed_by(namespace) or ORDERED

    def locate(self, namespace: str, key: bytes) -> Shard | None:
        """Returns the shard that serves `key`, or None if the namespace does not exist."""
        layout = self._by_namespace.get(namespace)
        if layout is None:
            return None
        starts, shards, units = layout
        return shards[bisect_right(starts, key if units is None else units.placed(key)) - 1]

    def at(self, namespace: str, place: bytes) -> Shard | None:
        """Returns the shard that contains a place, or None if the namespace does not exist."""
        layout = self._by_namespace.get(namespace)
        return None if layout is None else layout[1][bisect_right(layout[0], place) - 1]

    def overlapping(self, namespace: str, places: KeyRange) -> tuple[Shard, ...]:
        """Returns the shards that overlap a range of places, in order."""
        layout = self._by_namespace.get(namespace)
        if layout is None:
            return ()
        low = max(0, bisect_right(layout[0], places.start) - 1)
        high = bisect_right(layout[0], places.end) if places.end else None
        return tuple(s for s in layout[1][low:high] if not s.range.intersect(places).is_empty())

    def group(self, group: int) -> Shard | None:
        """Returns the shard with this group id, or None if the map has none."""
        return self._by_group.get(group)

    def overlaid(self, entries: Iterable[Shard]) -> ShardMap:
        """Returns a copy of this shard map, updated with any newer `entries`. The epoch stays the same.

        Group ids only grow over the life of a key, so at every key the greatest group is the latest. Where
        the new entries do not reach, an earlier entry remains: it may become narrower, or be cut in two.
        Entries of unknown namespaces are ignored. So are entries with other units: their namespace was
        dropped and created again, and its places cannot be mixed with the old ones.
        """
        by_namespace = {namespace: shards for namespace, (_, shards, _) in self._by_namespace.items()}
        for entry in sorted(entries, key=lambda entry: entry.group):
            if entry.namespace in by_namespace and entry.units == by_namespace[entry.namespace][0].units:
                by_namespace[entry.namespace] = _laid_over(by_namespace[entry.namespace], entry)
        return ShardMap(self.epoch, itertools.chain.from_iterable(by_namespace.values()))

    def __repr__(self) -> str:
        return f"<ShardMap epoch {self.epoch}, {len(self.shards)} shards>"


def _laid_over(shards: list[Shard], entry: Shard) -> list[Shard]:
    """Returns a namespace's shards with the shard `entry` replacing older ones where they overlap it."""
    (start, end), start_of = entry.range, attrgetter("range.start")
    low = bisect_right(shards, start, key=start_of) - 1
    high = bisect_left(shards, end, low, key=start_of) if end else len(shards)
    laid = shards[:low]
    for known in shards[low:high]:
        shared = known.range.intersect(entry.range)
        if known.group >= entry.group or shared.is_empty():
            laid.append(known)
            continue
        if known.range.start < shared.start:
            laid.append(known._replace(range=KeyRange(known.range.start, shared.start)))
        if laid and laid[-1].group == entry.group:  # it also covers the end of the previous shard
            laid[-1] = entry._replace(range=KeyRange(laid[-1].range.start, shared.end))
        else:
            laid.append(entry._replace(range=shared))
        if shared.end != known.range.end:
            laid.append(known._replace(range=KeyRange(shared.end, known.range.end)))
    return laid + shards[high:]


def _check_coverage(namespace: str, shards: list[Shard]) -> None:
    """Raises ValueError unless the shards cover the namespace without gaps or overlaps."""
    if shards[0].range.start != b"" or shards[-1].range.end != b"":
        raise ValueError(f"shards of namespace {namespace!r} do not cover all keys")
    for left, right in itertools.pairwise(shards):
        if left.range.end != right.range.start or not left.range.end:
            raise ValueError(
                f"shards {left.group} and {right.group} of namespace {namespace!r} are not adjacent"
            )
        if left.units != right.units:
            message = f"shards {left.group} and {right.group} of namespace {namespace!r} have different units"
            raise ValueError(message)
