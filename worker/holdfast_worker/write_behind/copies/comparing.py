"""Compares a job's keys with the rows of a table that was written before.

See docs/internals/write-behind.md.

Invariant: nothing is stored during a comparison, and no deletion begins while a key is unclear.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from typing import Any, Final, Literal

from holdfast._admin.clients import map_of
from holdfast._shared.cached_values import RESERVED
from holdfast._shared.jobs.entries import decoded
from holdfast._shared.protocol.arguments import Compare, Step
from holdfast._shared.retry import NOT_YET
from holdfast.changes import Change, ChangePage, Consumer
from holdfast.client import Client
from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE

from holdfast_worker.write_behind.copies.ages import Ages, Current
from holdfast_worker.write_behind.copies.reading import Likeness, keys_after, likenesses
from holdfast_worker.write_behind.mapping import has_columns
from holdfast_worker.write_behind.settings import Settings
from holdfast_worker.write_behind.storing import Storing, is_data

UNCLEAR_MAX: Final = 200
"""The maximum number of unclear keys that are listed."""
STEP_KEYS: Final = 500
_REMOVED: Final = "it has a row, and may have been removed"
_CACHED: Final = "it may be a newer write, or only a cached copy of its row"
_COUNTER: Final = "it is newer, but may be a counter that began without the number of its row"
_RENEWED: Final = (
    "if it was removed and written again, the other columns of its row must go. --unclear keeps them with"
    " either side; to reset them, remove the key and write it again"
)
_STALE: Final = "it is a later write, but may have been made from a value that was older than its row"
_QUEUED: Final = f"{_STALE}. It is queued, so write the right value to both, or give --unclear cache"
_ONLY_HERE: Final = "the table is newer, but the key cannot be loaded from it"
_DIFFERS: Final = "it differs from the table, and either may be newer"
Verdict = Literal["store", "delete", "leave"]


async def pages_of(client: Client, consumer: str | Consumer, *, refused: bool) -> AsyncIterator[ChangePage]:
    """Yields all pages of the queue, or of its set-aside changes, without confirming them."""
    start = b""
    while True:
        yield (page := await client.changes.take(consumer, start=start, refused=refused, limit=STEP_KEYS))
        if not (start := page.next):
            return


class Comparison:
    """Compares keys with their rows, and decides which to store and which to delete.

    The consumer must be at the start of a copy. `is_repeated` means that an earlier comparison has finished,
    so clients have not seen an older key since.

    Attributes:
        newer: The keys that the copy must store, with their revisions.
        older: The keys and queued changes that must not reach the table, with their revisions.
        unclear: The undecided keys, with the reasons. The search stops beyond UNCLEAR_MAX.
        alike: The undecided keys that equal their rows, kept apart so that they do not crowd out the others.
        is_whole: Whether the table will have received all keys after the copy.
    """

    def __init__(
        self, client: Client, consumer: Consumer, storing: Storing, settings: Settings, ages: Ages,
        *, is_repeated: bool,
    ) -> None:  # fmt: skip
        self._client, self._consumer, self._storing, self._ages = client, consumer, storing, ages
        self._mapping, self._winner = settings.mapping, settings.unclear
        self._units = map_of(client).units_of(client.namespace)
        self.newer: dict[bytes, int] = {}
        self.older: dict[bytes, int] = {}
        self.unclear: dict[bytes, str] = {}
        self.alike: dict[bytes, str] = {}
        self.is_whole, self._is_repeated = True, is_repeated
        self._queued: set[bytes] = set()
        self._deletions: dict[bytes, int] = {}

    async def compare_keys(self, on_page: Callable[[int], None]) -> None:
        """Compares all keys with their rows, and calls `on_page` with the number done so far."""
        done = 0
        for refused in (False, True):
            async for page in pages_of(self._client, self._consumer, refused=refused):
                await self._compare(list(filter(is_data, page.changes)))
                for change in page.changes if refused and not self._winner else ():
                    if not change.refusal.startswith(NOT_YET):  # only an operator brings it back
                        self.newer.pop(change.key, None)
                on_page(done := done + len(page.changes))
                if len(self.unclear) > UNCLEAR_MAX:
                    return

    def _to_look_up(self, changes: Sequence[Change]) -> list[tuple[Change, Current]]:
        lookups: list[tuple[Change, Current]] = []
        for change in changes:
            place = self._units.placed(change.key)
            if _is_queued(change):
                self._queued.add(change.key)
                current = self._ages.of_queued(place, change)
                if current is not Current.KEY or self._may_be_stale(change) or self._may_be_renewed(change):
                    lookups.append((change, current))
            elif (current := self._ages.of_key(place, change)) is not Current.BOTH:
                lookups.append((change, current))
            elif not (self._ages.is_whole or change.ttl_ms):
                self.is_whole = False
        return lookups

    async def _compare(self, changes: Sequence[Change]) -> None:
        if not (lookups := self._to_look_up(changes)):
            return
        matches = await self._storing.call(
            partial(likenesses, self._storing.table, [each for each, _ in lookups])
        )
        for (change, current), likeness in zip(lookups, matches, strict=True):
            verdict = self._verdict(change, current, likeness)
            if verdict == "store":
                self.newer[change.key] = change.revision
            elif verdict == "delete" or (_is_queued(change) and current is Current.ROW):
                self.older[change.key] = change.revision
            if verdict == "delete":
                await self._record_deletion(change)

    def _verdict(self, change: Change, current: Current, likeness: Likeness) -> Verdict:
        if likeness == "same":
            may_differ = Current.ROW not in current and self._may_be_renewed(change)
            if may_differ and not self._winner and len(self.alike) <= UNCLEAR_MAX:
                self.alike[change.key] = _RENEWED
            return "leave"
        if (change.value or b"").startswith(RESERVED):  # it belongs to `Cached`, which loads it again
            return "leave" if current is Current.KEY else "delete"
        if current is Current.KEY and (doubt := self._doubt_about(change, likeness)):
            if not _is_queued(change):
                return self._in_doubt(change, doubt)
            # A queued change is never dropped, because a caller that waits for it would believe that it was
            # stored.
            if not self._winner or (self._winner, doubt) == ("database", _QUEUED):
                self.unclear[change.key] = doubt
        if likeness == "impossible" or current is Current.KEY:
            return "store"  # an impossible value is refused then, with its reason
        if current is Current.ROW and self._can_be_loaded(change, likeness):
            return "delete"
        return self._in_doubt(change, _ONLY_HERE if current is Current.ROW else _DIFFERS)

    def _doubt_about(self, newer: Change, likeness: Likeness) -> str:
        if likeness != "impossible" and self._may_be_stale(newer):
            return _QUEUED if _is_queued(newer) else _STALE
        if likeness != "other":
            return ""
        if not _is_queued(newer):  # only a queue knows how a value came about
            if newer.ttl_ms:
                return _CACHED
            if (newer.value or b"").removeprefix(b"-").isdigit():
                return _COUNTER
        return _RENEWED * self._may_be_renewed(newer)

    def _may_be_stale(self, change: Change) -> bool:
        return self._builds_on_row(change) and self._ages.may_be_stale(self._units.placed(change.key), change)

    def _may_be_renewed(self, change: Change) -> bool:
        has_others = not (self._storing.table.statements.fills_all or self._mapping.only_updates)
        place = self._units.placed(change.key)
        return has_others and self._builds_on_row(change) and self._ages.may_be_removed(place, change.key)

    def _builds_on_row(self, change: Change) -> bool:
        """Returns whether a change is a write that builds on its table row and is still unsettled.

        A change is settled if an earlier comparison has already decided it.
        """
        is_settled = self._is_repeated and (_is_queued(change) or not self._winner)
        return change.value is not None and not (change.removed_at or is_settled)

    def _in_doubt(self, change: Change, reason: str) -> Verdict:
        if self._winner == "database":
            return "leave" if self._mapping.devices and not _is_queued(change) else "delete"
        if self._winner == "cache":
            return "store"
        self.unclear[change.key] = reason
        return "leave"

    def _can_be_loaded(self, change: Change, likeness: Likeness) -> bool:
        if self._mapping.devices:
            return False
        paths = [source.path for source in self._mapping.sources] or [()]
        is_expendable = change.ttl_ms > 0 or likeness == "missing" or change.value is None
        return is_expendable or has_columns(decoded(change.value, Any), paths)

    async def _record_deletion(self, change: Change) -> None:
        if not _is_queued(change):
            self._deletions[change.key] = change.revision
        elif change.value is not None and not self._mapping.devices:
            # A recovery renumbers the key, but not its change.
            entry = await self._client.get(change.key)
            if entry.value == change.value:
                self._deletions[change.key] = entry.revision

    async def find_removals(self) -> None:
        """Marks as unclear the rows whose keys may have been removed. Call it after `compare_keys`."""
        span = self._units.places_of(KeyRange.of_prefix(self._consumer.prefix)) or EVERYWHERE
        if self._winner or self._mapping.only_updates or not self._ages.may_have_removals(span):
            return
        last: Sequence[Any] | None = ()
        while last is not None and len(self.unclear) <= UNCLEAR_MAX:
            keys, last = await self._storing.call(partial(keys_after, self._storing.table, last, STEP_KEYS))
            keys = [key for key in keys if key.startswith(self._consumer.prefix) and key not in self._queued]
            keys = [key for key in keys if self._ages.may_be_removed(self._units.placed(key), key)]
            for key, entry in zip(keys, await self._client.get_many(keys), strict=True):
                if entry.value is None or entry.value.startswith(RESERVED):
                    self.unclear[key] = _REMOVED

    async def delete_older(self) -> int:
        """Deletes the keys that are older than their rows, and returns how many it deleted.

        A key that was written in the meantime stays, and may be unclear now.
        """
        client, keys, missed = self._client, list(self._deletions.items()), set[bytes]()
        for at in range(0, len(keys), STEP_KEYS):
            some = keys[at : at + STEP_KEYS]
            calls = (client.txn([Compare.revision(key, old)], [Step.delete(key)]) for key, old in some)
            results = zip(some, await asyncio.gather(*calls), strict=True)
            missed.update(key for (key, _), is_deleted in results if not is_deleted)
        if missed:
            async for page in pages_of(client, self._consumer, refused=False):
                await self._compare(
                    [each for each in page.changes if each.key in missed and _is_queued(each)]
                )
        async for page in pages_of(client, self._consumer, refused=True):
            kept = {each.key: each.refusal for each in page.changes if not self._is_older(each)}
            if len(kept) < len(page.changes):
                await client.changes.confirm(page, kept, discard=True)
        return len(keys) - len(missed)

    def to_store(self, changes: Sequence[Change]) -> tuple[Change, ...]:
        """Returns the changes of a queue page that the comparison allows to be written to the table."""
        return tuple(
            each._replace(copied=False)
            for each in changes
            if (self.newer.get(each.key) == each.revision if each.copied else not self._is_older(each))
        )

    def _is_older(self, change: Change) -> bool:
        return self.older.get(change.key) == change.revision


def _is_queued(change: Change) -> bool:
    return bool(change.refusal) or not change.copied
