"""The operations of a client on lists and ranges of keys: their arguments and documentation.

`Client` inherits them and has all other operations. `many.py` carries out lists, `ranges.py` ranges.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from datetime import timedelta

from holdfast._bulk import many, ranges
from holdfast._bulk.item_iterator import ItemIterator
from holdfast._bulk.ranges import Backend
from holdfast._process.home_loop import HomeLoop
from holdfast._session.call import WRITE, Answer
from holdfast._shared.protocol import wire
from holdfast._shared.protocol.argument_types import invalid, octets, whole
from holdfast._shared.protocol.arguments import (
    SCAN_LIMIT_MAX,
    checked_bound,
    checked_level,
    checked_timeout,
    key_range,
    ttl_in_ms,
)
from holdfast.types import Item, Level, Page, PutResult, Reading


class BulkOperations:
    """The part of `Client` for many keys. `Client` sets the attributes."""

    namespace: str
    level: Level
    timeout_s: float
    _home: HomeLoop
    _backend: Backend

    # ---- lists ----

    async def get_many(
        self,
        keys: Iterable[str | bytes],
        *,
        level: Level | None = None,
        bound_ms: int | None = None,
        or_linearizable: bool = False,
        timeout_s: float | None = None,
    ) -> list[Reading]:
        """Reads many keys. Each is read separately, as by `get`, but they share requests and so are much
        faster.

        The values are not from one point in time. Use `scan_page` or `txn` for that.

        Args:
            keys: the keys to read; any number.
            level: as for `get`.
            bound_ms: as for `get`.
            or_linearizable: as for `get`.
            timeout_s: seconds for all keys together. Default: the client's timeout, restarted by every
                answer.

        Returns:
            One reading for each key, in the order given.

        Raises:
            SomeFailedError: at least one read failed. `.outcomes` has a Reading or a HoldfastError for each
                key.
        """
        self._home.check()
        raws = many.keys_of(keys)
        level, bound = self._level(level, bound_ms, or_linearizable)
        kind = wire.get(level, bound, or_linearizable)
        reads = [(raw, kind) for raw in raws]
        limit_s = self._timeout(timeout_s)
        return await many.run_all(
            self._backend, self.namespace, reads, level, limit_s, reading, extend_deadline=timeout_s is None
        )

    async def put_many(
        self,
        items: many.Items,
        *,
        ttl_ms: int | None = None,
        ttl: float | timedelta | None = None,
        timeout_s: float | None = None,
    ) -> list[PutResult]:
        """Writes many keys. Each is written separately, as by `put`, but they share requests and so are much
        faster.

        This is not a transaction: some writes may succeed and others fail. Use `txn` to write all keys or
        none.

        Args:
            items: a dict, or pairs (key, value). They take effect in any order.
            ttl_ms: time to live of each key in milliseconds. Default: the keys do not expire.
            ttl: time to live in seconds or as a timedelta, instead of ttl_ms.
            timeout_s: seconds for all items together. Default: the client's timeout, restarted by every
                answer.

        Returns:
            One result for each item, in the order given.

        Raises:
            SomeFailedError: at least one write failed. `.outcomes` has a PutResult or a HoldfastError for
                each item.
        """
        self._home.check()
        lifetime = ttl_in_ms(ttl_ms, ttl, "put.ttl_ms")
        writes = [(key, (value, lifetime)) for key, value in many.pairs_of(items)]
        limit_s = self._timeout(timeout_s)
        return await many.run_all(
            self._backend,
            self.namespace,
            writes,
            WRITE,
            limit_s,
            _put_result,
            extend_deadline=timeout_s is None,
        )

    # ---- ranges ----

    async def scan_page(
        self,
        *,
        prefix: str | bytes | None = None,
        start: str | bytes | None = None,
        end: str | bytes | None = None,
        limit: int = 100,
        from_: bytes = b"",
        keys_only: bool = False,
        level: Level | None = None,
        bound_ms: int | None = None,
        or_linearizable: bool = False,
        timeout_s: float | None = None,
    ) -> Page:
        """Reads one page of a range of keys, in key order. `scan` reads all pages.

        All items of a page are from the same state of one shard. A page ends at `limit` items, at about 1 MiB
        of values, or at the end of its shard. So it may have fewer items than `limit`, or none, and still
        have a `next`.

        In a hashed namespace the keys of one unit are in order, and units are ordered by their hash. If the
        range spans several units, every shard is searched; each page then checks at most 2000 keys.

        Args:
            prefix: read the keys that start with this.
            start: read the keys from this one on, instead of prefix.
            end: read the keys before this one, instead of prefix.
            limit: the greatest number of items, 1 to 1000.
            from_: `next` of the previous page. Default: the start of the range.
            keys_only: leave out the values.
            level: as for `get`.
            bound_ms: as for `get`.
            or_linearizable: as for `get`.
            timeout_s: seconds until the call fails. Default: the client's.
        """
        self._home.check()
        keys = key_range(prefix, start, end)
        if not 1 <= whole(limit, "scan.limit") <= SCAN_LIMIT_MAX:
            raise invalid("scan.limit", f"must be 1 to {SCAN_LIMIT_MAX}, not {limit}")
        chosen, bound = self._level(level, bound_ms, or_linearizable)
        ask = ranges.ScanRequest(keys, limit, keys_only, chosen, bound, or_linearizable)
        cursor = octets(from_, "scan.from_")
        return await ranges.read_page(self._backend, self.namespace, ask, cursor, self._timeout(timeout_s))

    def scan(
        self,
        *,
        prefix: str | bytes | None = None,
        start: str | bytes | None = None,
        end: str | bytes | None = None,
        limit: int | None = None,
        keys_only: bool = False,
        level: Level | None = None,
        bound_ms: int | None = None,
        or_linearizable: bool = False,
        timeout_s: float | None = None,
    ) -> AsyncIterator[Item]:
        """Iterates over a range of keys in order.

        Example: `async for item in client.scan(prefix="device/7/"): ...`

        It reads page after page, also across shards. Each page is consistent, but the pages are not from one
        point in time. `limit` ends the scan after that many items, and `timeout_s` applies to each page. The
        other arguments are those of `scan_page`, which also explains the order in a hashed namespace.
        """
        if limit is not None and whole(limit, "scan.limit") < 0:
            raise invalid("scan.limit", f"must not be negative, but is {limit}")

        async def items() -> AsyncGenerator[Item, None]:
            left = limit if limit is not None else float("inf")
            cursor = b""
            while left > 0:
                page = await self.scan_page(
                    prefix=prefix,
                    start=start,
                    end=end,
                    limit=int(min(SCAN_LIMIT_MAX, left)),
                    from_=cursor,
                    keys_only=keys_only,
                    level=level,
                    bound_ms=bound_ms,
                    or_linearizable=or_linearizable,
                    timeout_s=timeout_s,
                )
                for item in page.items:
                    yield item
                left -= len(page.items)
                cursor = page.next
                if not cursor:
                    return

        return ItemIterator(items())

    async def delete_range(
        self,
        *,
        prefix: str | bytes | None = None,
        start: str | bytes | None = None,
        end: str | bytes | None = None,
        atomic: bool = False,
        timeout_s: float | None = None,
    ) -> int:
        """Deletes all keys of a range. Give a prefix, a start or an end; `prefix=""` deletes all keys.

        Args:
            prefix: delete the keys that start with this.
            start: delete the keys from this one on, instead of prefix.
            end: delete the keys before this one, instead of prefix.
            atomic: delete all keys in one step. This is refused if there are more than 1000 keys, or if they
                are in more than one shard. In a hashed namespace only the keys of one unit are always in one
                shard.
                Default: delete in steps of up to 1000 keys; if a step fails, the steps before it remain done.
            timeout_s: seconds for each step. Default: the client's.

        Returns:
            The number of deleted keys.
        """
        self._home.check()
        if prefix is None and start is None and end is None:
            raise invalid("delete.range", 'give prefix, start or end; prefix="" deletes all keys')
        keys = key_range(prefix, start, end)
        delete = ranges.delete_atomically if atomic else ranges.delete_in_pages
        return await delete(self._backend, self.namespace, keys, self._timeout(timeout_s))

    # ---- defaults of the client ----

    def _timeout(self, timeout_s: float | None) -> float:
        return self.timeout_s if timeout_s is None else checked_timeout(timeout_s)

    def _level(self, level: Level | None, bound_ms: int | None, or_linearizable: bool) -> tuple[Level, int]:
        if level is None:
            level = self.level if bound_ms is None else Level.BOUNDED
        level = checked_level(level)
        return level, checked_bound(level, bound_ms, or_linearizable)


def reading(answer: Answer) -> Reading:
    """The result of a read."""
    result, served = answer
    if type(result) is Reading:
        return result
    revision = result.revision
    return Reading(result.value if revision else None, revision, result.ttl_ms, served)


def _put_result(answer: Answer) -> PutResult:
    return answer[0] if type(answer[0]) is PutResult else PutResult(answer[0].revision)
