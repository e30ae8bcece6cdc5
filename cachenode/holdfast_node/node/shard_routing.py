"""Finds the local shard that serves a key, or the error that corrects the caller's map.

Holds the node's shard map and the shards on this node. WRONG_SHARD and CROSS_SHARD errors carry the current
map entries. Generic over the shard type, so it needs no clock, network or files. Who leads a shard is decided
elsewhere.

Requests are located by places (holdfast/units.py). The decoder of a request computes them with `hashed_by`.

Invariant: a shard only receives places that were computed with its own units. Every located place has a map
entry; all entries of a namespace have the same units; and a local shard whose units differ from the map's
receives nothing until they agree.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from functools import cached_property
from typing import Protocol

from holdfast.errors import HoldfastError, Reason, error
from holdfast.keys import KeyRange
from holdfast.shardmap import Shard as MapEntry
from holdfast.shardmap import ShardMap
from holdfast.units import Units

from holdfast_node.cache.op import PAGED_KINDS, Op

RETRY_AFTER_MS = 100
# The advice in a CROSS_SHARD error.
KEEP_TOGETHER = "keys of one unit always share a shard (holdfast namespace create --unit)"
SEND_PARTS = (
    "set `paged` in a unary Delete, which is then not atomic, or send one for the part of each shard in the"
    f" error; {KEEP_TOGETHER}"
)


class RoutableShard(Protocol):
    """The part of a local shard that routing needs."""

    @property
    def entry(self) -> MapEntry: ...

    @property
    def leader(self) -> int | None: ...


class Routing[H: RoutableShard]:
    """The shard map and the shards on this node.

    Derived tables are computed lazily, because a recovery replaces thousands of shards one by one.
    """

    def __init__(self, shard_map: ShardMap, local: Iterable[H] = ()) -> None:
        self._published = shard_map
        # Entries from local replicas and Seals that no published map contains yet.
        self._ahead: dict[int, MapEntry] = {}
        # The map so far, and the entries that are still to be laid over it.
        self._laid = shard_map
        self._unlaid: list[MapEntry] = []
        self._local: dict[int, H] = {shard.entry.group: shard for shard in local}
        # The last result of live_map, and the leaders at that time.
        self._live: tuple[list[int | None], ShardMap] | None = None

    @cached_property
    def map(self) -> ShardMap:
        """The published map, corrected by what local logs have decided since."""
        if self._unlaid:
            self._laid, self._unlaid = self._laid.overlaid(self._unlaid), []
        return self._laid

    def add(self, shard: H) -> None:
        """Starts to route to a local shard."""
        self._local[shard.entry.group] = shard
        self._changed()

    def remove(self, group: int) -> None:
        """Stops routing to a local shard."""
        if self._local.pop(group, None) is not None:
            self._changed()

    def replace_map(self, shard_map: ShardMap) -> None:
        """Adopts a published shard map if it is newer. Locally learned map entries stay in effect."""
        if shard_map.epoch > self._published.epoch:
            self._published = shard_map
            self._overlay()

    def update_addresses(self, corrected: Callable[[ShardMap], ShardMap]) -> None:
        """Updates the shard map with node addresses that the placement group has not published yet."""
        self._published = corrected(self._published)
        self._overlay()

    def learn(self, entries: Iterable[MapEntry]) -> None:
        """Adds map entries for local replicas, and for the successors of a shard that was sealed here.

        They serve before a published map contains them.
        """
        if newer := self._newer(entries):
            is_known = not self._ahead.keys().isdisjoint(newer)
            self._ahead |= newer
            if is_known:  # the entry may now have other addresses
                self._overlay()
            else:
                self._unlaid += newer.values()
                self._changed()

    def _newer(self, entries: Iterable[MapEntry]) -> dict[int, MapEntry]:
        """Returns the entries that are newer than the published map, by group.

        Each split, merge or move gives a key's shard a higher group id, so the higher id is the newer one.
        """
        published = self._published
        return {
            entry.group: entry
            for entry in entries
            if any(known.group < entry.group for known in published.overlapping(entry.namespace, entry.range))
        }

    def _overlay(self) -> None:
        """Overlays the published map with the learned entries that are newer, and forgets the others."""
        self._ahead = self._newer(self._ahead.values())
        self._laid, self._unlaid = self._published, list(self._ahead.values())
        self._changed()

    def local_shards(self) -> list[H]:
        """Returns the shards on this node, sorted by group."""
        return [self._local[group] for group in sorted(self._local)]

    def group(self, group: int) -> H | None:
        """Returns the local shard of the group, or None."""
        return self._local.get(group)

    def sole(self, namespace: str) -> H | None:
        """Returns the local shard that serves all keys of the namespace, if there is one."""
        return self._sole.get(namespace)

    def shard_table(self, namespace: str) -> tuple[Sequence[bytes], Sequence[H | None]]:
        """Returns two parallel sequences for a namespace: its shards' start keys, and the local shards.

        A shard that is not served here is None, and `locate` returns the error for it.
        """
        return self._shard_tables.get(namespace) or ((b"",), (None,))

    def hashed_by(self, namespace: str) -> Units | None:
        """Returns the units of a hashed namespace, or None if it is not hashed or is unknown here."""
        return self.map.hashed_by(namespace)

    def locate(self, namespace: str, place: bytes) -> H | HoldfastError:
        """Returns the local shard that serves `place`, or the error for the caller."""
        sole = self._sole.get(namespace)
        if sole is not None:
            return sole
        entry = self.map.at(namespace, place)
        if entry is None:
            return self.unknown_namespace(namespace)
        shard = self._serving.get(entry.group)
        return self._not_here((entry,)) if shard is None else shard

    def locate_all(self, namespace: str, places: Iterable[bytes]) -> H | HoldfastError:
        """Returns the local shard that serves all `places`, or an error such as CROSS_SHARD.

        There must be at least one place.
        """
        entries: dict[int, MapEntry] = {}
        for place in places:
            entry = self.map.at(namespace, place)
            if entry is None:
                return self.unknown_namespace(namespace)
            entries[entry.group] = entry
        return self._one_of(tuple(entries.values()), KEEP_TOGETHER)

    def locate_range(self, namespace: str, places: KeyRange) -> H | HoldfastError:
        """Returns the local shard that serves the whole range, or an error such as CROSS_SHARD."""
        if namespace not in self.map.namespaces():
            return self.unknown_namespace(namespace)
        entries = self.map.overlapping(namespace, places)
        if not entries:  # an empty range: any shard can answer that it holds nothing
            return self.locate(namespace, places.start)
        return self._one_of(entries, SEND_PARTS)

    def locate_operation(self, namespace: str, op: Op, *, whole: bool = True) -> H | HoldfastError:
        """Returns the local shard that serves an operation, or the error for the caller.

        If `whole` is False, as for scans, the shard need only contain the first key of the operation's range.
        """
        if op.key:
            return self.locate(namespace, op.key)
        if op.range is None:  # a transaction or columns: the lowest and highest key decide the shard
            keys = op.keys() if op.many is None else op.many.keys
            starts, shards = self.shard_table(namespace)
            at = bisect_right(starts, min(keys))
            shard = shards[at - 1] if at == bisect_right(starts, max(keys)) else None
            return self.locate_all(namespace, op.keys()) if shard is None else shard
        if whole:
            return self.locate_range(namespace, op.range)
        return self.locate(namespace, op.range.start)

    def locate_each(self, namespace: str, ops: Sequence[Op]) -> list[H | HoldfastError]:
        """Returns each operation's local shard, or an error with the map entries for its keys."""
        starts, shards = self.shard_table(namespace)
        return [
            (shards[bisect_right(starts, op.key) - 1] if op.key else None)
            or self.sole(namespace)
            or self.locate_operation(namespace, op, whole=op.kind not in PAGED_KINDS)
            for op in ops
        ]

    def live_map(self) -> ShardMap:
        """Returns the shard map, updated with the current leaders of this node's shards.

        The same object is returned until something changes. It is cached because every connecting client
        receives it, and after a failure all clients connect at once.
        """
        leaders = [shard.leader for shard in self._local.values()]
        if self._live is None or self._live[0] != leaders:
            self._live = leaders, ShardMap(self.map.epoch, map(self.live_entry, self.map.shards))
        return self._live[1]

    def live_entry(self, entry: MapEntry) -> MapEntry:
        """Returns the map entry, updated with the shard's current leader if this node has a replica."""
        shard = self._local.get(entry.group)
        if shard is None:
            return entry
        return entry._replace(leader=shard.leader or 0)

    def unknown_namespace(self, namespace: str) -> HoldfastError:
        """Builds the error for a namespace that has no map entries."""
        message = f"no namespace is called {namespace[:80]!r}"
        return error(Reason.UNKNOWN_NAMESPACE, message, field="namespace")

    def _one_of(self, entries: tuple[MapEntry, ...], advice: str) -> H | HoldfastError:
        if len(entries) > 1:
            live = tuple(map(self.live_entry, entries))
            message = f"the keys are in {len(entries)} shards; an operation must stay inside one: {advice}"
            return error(Reason.CROSS_SHARD, message, shards=live)
        shard = self._serving.get(entries[0].group)
        return self._not_here(entries) if shard is None else shard

    def _not_here(self, entries: tuple[MapEntry, ...]) -> HoldfastError:
        if entries[0].group in self._local:
            message = (
                f"the map and shard {entries[0].group} disagree about how keys are hashed; retry when this"
                " node has a newer map"
            )
            return error(Reason.BUSY, message, retry_after_ms=RETRY_AFTER_MS)
        nodes = ", ".join(str(replica.node) for replica in entries[0].replicas)
        message = f"this node does not serve the key; nodes {nodes} do"
        return error(Reason.WRONG_SHARD, message, shards=entries)

    def _changed(self) -> None:
        self._live = None
        for derived in ("map", "_serving", "_shard_tables", "_sole"):
            vars(self).pop(derived, None)

    @cached_property
    def _serving(self) -> dict[int, H]:
        """Local shards whose units agree with the map: only these receive requests."""
        return {
            group: shard
            for group, shard in self._local.items()
            if (entry := self.map.group(group)) is None or entry.units == shard.entry.units
        }

    @cached_property
    def _shard_tables(self) -> dict[str, tuple[list[bytes], list[H | None]]]:
        """The start of each shard, and the shard if it is served here, by namespace."""
        tables: dict[str, tuple[list[bytes], list[H | None]]] = {}
        for entry in self.map.shards:
            starts, shards = tables.setdefault(entry.namespace, ([], []))
            starts.append(entry.range.start)
            shards.append(self._serving.get(entry.group))
        return tables

    @cached_property
    def _sole(self) -> dict[str, H]:
        """The local shard of each single-shard namespace, which lets routing skip the key search."""
        return {
            name: shards[0]
            for name, (_, shards) in self._shard_tables.items()
            if len(shards) == 1 and shards[0] is not None
        }

    def __repr__(self) -> str:
        return f"<Routing epoch {self.map.epoch}, {len(self._local)} of {len(self.map.shards)} shards here>"
