"""The one way to select devices: a walk through a range of places, by scans that their shards examine.

Lists, counts, exports and rollouts differ only in their `Examiner`. See docs/internals/searches.md.

Invariant: the cursor is a place in the namespace rather than in a shard, so no split, merge or retry makes a
device count twice.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, NamedTuple, Self

from holdfast._shared.documents.search import Examiner
from holdfast._shared.documents.store import Store
from holdfast._shared.protocol.argument_types import invalid
from holdfast.errors import InvalidError
from holdfast.keys import KeyRange
from holdfast.shardmap import ShardMap
from holdfast.units import EVERYWHERE
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1.device_record_pb2 import DeviceSearch

SHARDS_AT_ONCE: Final = 4
"""The most shards that one query searches at the same time."""
SCAN_KEYS: Final = 100
"""The most documents that one scan returns. Other work runs between two scans."""


def shard_ranges(known: ShardMap, namespace: str, prefix: str) -> list[KeyRange]:
    """Divides all places at the shard boundaries within a prefix, giving a `page` and an `until` for each."""
    places = known.units_of(namespace).places_of(KeyRange.of_prefix(prefix.encode())) or EVERYWHERE
    starts = [shard.range.start for shard in known.overlapping(namespace, places)]
    cuts = [start for start in starts if start > places.start]
    return [KeyRange(start, end) for start, end in itertools.pairwise([b"", *cuts, b""])]


async def visit_all(ranges: Sequence[KeyRange], visit: Callable[[KeyRange], Awaitable[None]]) -> None:
    """Visits the ranges, `SHARDS_AT_ONCE` at a time. The first error ends the other visits, and is raised."""
    left = iter(ranges)

    async def visit_some() -> None:
        for places in left:
            await visit(places)

    try:
        async with asyncio.TaskGroup() as tasks:
            for _ in ranges[:SHARDS_AT_ONCE]:
                tasks.create_task(visit_some())
    except ExceptionGroup as failures:
        raise failures.exceptions[0] from None


class Part(NamedTuple):
    """What one scan has found.

    Attributes:
        tally: The encoded `PageResult.tally`.
        next: Where the walk continues, or b'' at its end.
    """

    items: list[cache.KeyValue]
    tally: bytes
    next: bytes


class Walk:
    """Returns the parts of a search in order. Use it in `with`.

    A shard with an index needs only one scan. So whenever the walk reaches a new shard, it asks the following
    ones at the same time.

    Attributes:
        place: Where the next part begins. It is b'' at the start and at the end.
    """

    def __init__(
        self, store: Store, query: DeviceSearch, examiner: Examiner, places: KeyRange, keys: int
    ) -> None:
        """`keys` is the most documents that one scan examines. `query` may change between two parts."""
        self._store = store
        self._query = query
        self._examiner = examiner
        self._keys = keys
        self.place, self._until = places
        query.may_use_index = store.may_read_all
        self._is_at_shards = store.searches_at_shards
        starts = (each.start for each in store.ranges_of(query.selection.prefix))
        self._cuts = [start for start in starts if start > self.place and start in places]
        self._ahead: deque[tuple[bytes, asyncio.Task[Part]]] = deque()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._drop_ahead()

    async def next_part(self, limit: int) -> Part:
        """Returns the next part, with at most `limit` devices. With 0, matches are only counted."""
        limit = min(limit, SCAN_KEYS)
        part = None
        if self._ahead and self._ahead[0][0] == self.place:
            part = await self._ahead.popleft()[1]
        elif not self._ahead and self._is_at_shards and self.place in self._cuts:
            for start in self._cuts[self._cuts.index(self.place) + 1 :][: SHARDS_AT_ONCE - 1]:
                self._ahead.append((start, asyncio.create_task(self._scan(start, limit))))
        assert len(self._ahead) < SHARDS_AT_ONCE, "one more scan is of the present shard"
        if part is None or len(part.items) + self._examiner.listed_in(part.tally) > limit:
            part = await self._scan(self.place, limit)
        self.place = part.next
        if self._ahead and self._ahead[0][0] != self.place:
            self._drop_ahead()
        return part

    def _drop_ahead(self) -> None:
        while self._ahead:
            _, task = self._ahead.pop()
            if not task.cancel() and not task.cancelled():
                task.exception()  # nobody needs this part, so its error does not matter

    async def _scan(self, start: bytes, limit: int) -> Part:
        store = self._store
        query = self._query
        scan: Any = {"range": self._range(), "limit": min(self._keys, SCAN_KEYS), "from": start}
        if self._is_at_shards:
            query.limit = limit
            scan |= {"device_search": query.SerializeToString(), "limit": self._keys}
        try:
            page = (await store.ask(cache.Operation(sequence=1, scan=scan))).page
        except InvalidError as exc:
            if exc.field == "scan.from":
                raise invalid(
                    "page", "must be the `next` of the previous page, with the same prefix"
                ) from None
            if self._until and exc.field.startswith("scan.range"):
                raise invalid("until", "must be the end of a shard that has keys of the prefix") from None
            raise
        items = page.items[:]
        if self._is_at_shards:
            return Part(items, page.device_tally, page.next)
        result = self._examiner.run([(it.key, it.value, it.revision) for it in items], store.now_ms, limit)
        rest = items[result.examined :]
        following = store.place_of(rest[0].key) if rest else page.next
        return Part([items[at] for at in result.matches], result.tally.SerializeToString(), following)

    def _range(self) -> dict[str, Any]:
        """Returns Scan.range."""
        prefix = self._query.selection.prefix.encode()
        if not self._until:
            return {"prefix": prefix}
        if self._store.is_hashed:
            return {"prefix": prefix, "places": {"end": self._until}}
        keys = KeyRange.of_prefix(prefix).intersect(KeyRange(b"", self._until))
        return {"start": keys.start, "end": keys.end}
