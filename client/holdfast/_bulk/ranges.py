"""Operations on a range of keys: scan pages and deletes, one shard after another.

Invariant: no key is skipped or processed twice, even if shards split, merge or move during the operation.
Each request covers a part of one shard, according to the map known here. If the map was outdated, the node
refuses the request without effect, and the same part is requested again with the new map. The next request
starts where the answer ended, never at a shard boundary that may have moved since.

Cursors and parts are places (units.py). In a hashed namespace a range of several units is spread over all
places, so every shard is asked, and each selects the keys that belong to the range.

`client.py` has checked the arguments. Requests go through a `Backend`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Coroutine
from dataclasses import dataclass
from typing import Any, Final, NoReturn, Protocol

from holdfast._session.call import WRITE, Answer, Call
from holdfast._session.seen import Seen
from holdfast._shared.protocol import wire
from holdfast._shared.retry import backoff_ms
from holdfast.errors import HoldfastError, InvalidTypeError, Reason, RefusedError, error
from holdfast.keys import KeyRange
from holdfast.shardmap import ShardMap
from holdfast.types import Item, Level, Page
from holdfast.units import EVERYWHERE, ORDERED

MAP_CHANGES_MAX: Final = 16  # how often the map may change under one request before it fails
TIMEOUT_S_MIN: Final = 0.001
_MAP_CHANGED: Final = frozenset({Reason.WRONG_SHARD, Reason.CROSS_SHARD})


class Backend(Protocol):
    """The interface that executes a client's operations, implemented by `Session` and `FakeBackend`."""

    seen: Seen

    @property
    def map(self) -> ShardMap: ...

    def submit(
        self,
        namespace: str,
        where: bytes,
        key: bytes,
        kind: wire.Kind,
        level: int,
        timeout_s: float,
        *,
        is_place: bool = False,
        paced: bool = False,
        make: type[Call] = Call,
    ) -> asyncio.Future[Answer]: ...

    def spawn[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]: ...

    def clock_ms(self) -> float: ...

    def heard_ms(self, group: int | None, is_write: bool) -> float: ...

    def is_cut_off(self, group: int, within_s: float) -> bool: ...

    def ping(self, group: int) -> asyncio.Event: ...

    @property
    def may_lack_news(self) -> bool: ...

    async def wait_for_cluster(self, timeout_s: float | None) -> None: ...

    def stored_prefixes(self, namespace: str) -> tuple[bytes, ...] | None: ...

    async def evicts(self, namespace: str, timeout_s: float) -> bool: ...

    async def renew_apart(
        self, namespace: str, key: bytes, revision: int, ttl_ms: int, timeout_s: float
    ) -> bool: ...

    async def close(self) -> None: ...


@dataclass(frozen=True, slots=True)
class ScanRequest:
    """The parameters of a scan, which are the same for all of its pages."""

    keys: KeyRange
    limit: int
    keys_only: bool
    level: Level
    bound_ms: int
    or_linearizable: bool


async def read_page(
    backend: Backend, namespace: str, request: ScanRequest, from_: bytes, timeout_s: float
) -> Page:
    """Reads one page from the cursor `from_`, or from the start of the range if the cursor is empty."""
    progress = _RangeProgress(backend, namespace, request.keys, timeout_s, from_)
    while True:
        part = progress.next_part()
        keys, places = progress.request_range(part)
        kind = wire.scan(
            keys,
            request.limit,
            request.keys_only,
            request.level,
            request.bound_ms,
            request.or_linearizable,
            places,
        )
        try:
            result, served = await progress.submit(part, kind, request.level)
        except RefusedError as refused:
            await progress.wait_for_new_map(refused)
            continue
        progress.cursor = result.page.next or part.end
        return Page(wire.items(result.page), b"" if progress.is_done else progress.cursor, served)


async def delete_atomically(backend: Backend, namespace: str, keys: KeyRange, timeout_s: float) -> int:
    """Deletes a range in one step. The node refuses it if there are too many keys or several shards."""
    progress = _RangeProgress(backend, namespace, keys, timeout_s)
    while True:
        part = progress.remaining()
        try:
            result, _ = await progress.submit(part, progress.encode_delete(part, paged=False), WRITE)
        except RefusedError as refused:
            # If CROSS_SHARD lists no shards, the range may be fine, and the client's map was outdated.
            if refused.reason is not Reason.CROSS_SHARD or refused.shards:
                raise
            await progress.wait_for_new_map(refused)
            continue
        return int(result.deleted)


async def delete_in_pages(backend: Backend, namespace: str, keys: KeyRange, timeout_s: float) -> int:
    """Deletes a range page by page. Each page is atomic and has its own timeout.

    An error after the first page has a note (PEP 678) with the number of keys that are deleted.
    """
    deleted = 0
    progress = _RangeProgress(backend, namespace, keys, timeout_s)
    try:
        while True:
            part = progress.next_part()
            try:
                result, _ = await progress.submit(part, progress.encode_delete(part, paged=True), WRITE)
            except RefusedError as refused:
                await progress.wait_for_new_map(refused)
                continue
            progress.restart_timeout()
            deleted += result.deleted
            if result.more:
                progress.cursor = result.next or part.start
                continue
            progress.cursor = part.end
            if progress.is_done:
                return int(deleted)
    except HoldfastError as exc:
        if deleted:
            exc.add_note(f"{deleted} keys were deleted before")
        raise


class _RangeProgress:
    """How far an operation on a range has come, and which part of the range comes next."""

    def __init__(
        self, backend: Backend, namespace: str, keys: KeyRange, timeout_s: float, cursor: bytes = b""
    ) -> None:
        self.cursor = cursor
        self._backend = backend
        self._namespace = namespace
        self._keys = keys
        self._timeout_s = timeout_s
        self._units = ORDERED
        self._knows_units = False  # whether the map has the namespace
        self.restart_timeout()

    def restart_timeout(self) -> None:
        """Gives the next request the full timeout."""
        self._deadline = asyncio.get_running_loop().time() + self._timeout_s
        self._map_changes = 0

    def remaining(self) -> KeyRange:
        """Returns the part of the range that has not been processed yet, as a range of places."""
        known = self._backend.map
        units = known.units_of(self._namespace)
        if self._knows_units and units != self._units:
            self.cursor = b""  # the namespace was dropped and created again: the cursor means nothing in it
        self._units, self._knows_units = units, known.at(self._namespace, b"") is not None
        whole = units.places_of(self._keys) or EVERYWHERE
        return KeyRange(max(self.cursor, whole.start), whole.end)

    def next_part(self) -> KeyRange:
        """Returns the part of the remaining range that lies in its first shard."""
        rest = self.remaining()
        shard = self._backend.map.at(self._namespace, rest.start)
        return rest.intersect(shard.range) if shard is not None else rest

    def request_range(self, part: KeyRange) -> tuple[KeyRange, KeyRange | None]:
        """Returns the key range and place range to request for a subrange.

        Only hashed namespaces need places.
        """
        return (self._keys, part) if self._units.hashed else (part, None)

    def encode_delete(self, part: KeyRange, *, paged: bool) -> bytes:
        """Encodes the operation that deletes the keys in the subrange `part`."""
        keys, places = self.request_range(part)
        return wire.delete_range(keys, paged, places)

    def submit(self, part: KeyRange, kind: bytes, level: int) -> Awaitable[Answer]:
        """Sends an operation to the shard that holds the start of the subrange `part`."""
        left_s = self._left_s()
        return self._backend.submit(self._namespace, part.start, b"", kind, level, left_s, is_place=True)

    @property
    def is_done(self) -> bool:
        """Whether the cursor, as set after an answer, has reached the end of the range."""
        end = (self._units.places_of(self._keys) or EVERYWHERE).end
        return not self.cursor or (bool(end) and self.cursor >= end)

    def _left_s(self) -> float:
        return max(TIMEOUT_S_MIN, self._deadline - asyncio.get_running_loop().time())

    async def wait_for_new_map(self, refused: RefusedError) -> None:
        """Waits until a refused request can be retried with a newer shard map, or raises if it cannot."""
        self._map_changes += 1
        if refused.reason not in _MAP_CHANGED:
            raise refused
        if self._map_changes >= MAP_CHANGES_MAX or self._left_s() <= TIMEOUT_S_MIN:
            raise _map_keeps_changing(self._map_changes) from refused
        if not refused.shards:  # the error has no newer entries: the session is fetching the map
            await asyncio.sleep(backoff_ms(self._map_changes, 0.0) / 1000)


def _map_keeps_changing(times: int) -> HoldfastError:
    message = f"the shards of this range changed {times} times during the request: try again"
    return error(Reason.WRONG_SHARD, message)


class ItemIterator(AsyncIterator[Item]):
    """An async iterator over scanned items that raises a helpful error if it is used like a list."""

    def __init__(self, items: AsyncGenerator[Item]) -> None:
        self._items = items

    def __aiter__(self) -> AsyncIterator[Item]:  # noqa: PYI034 - saves `async for` one call for each item
        return self._items

    async def __anext__(self) -> Item:
        return await anext(self._items)

    async def aclose(self) -> None:
        """Ends the scan early; used by `contextlib.aclosing`."""
        await self._items.aclose()

    def __iter__(self) -> NoReturn:
        message = "write `async for item in client.scan(...)`; with a client of connect_blocking write `for`"
        raise InvalidTypeError(Reason.INVALID, message)

    def __await__(self) -> NoReturn:
        message = "write `async for item in client.scan(...)`, or `[item async for item in client.scan(...)]`"
        raise InvalidTypeError(Reason.INVALID, message)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._items, name)  # the other methods of a generator

    def __repr__(self) -> str:
        return f"<ItemIterator {self._items!r}>"
