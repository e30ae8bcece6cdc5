"""Makes a job the only writer of its table, and keeps the `Notes` in its position row current.

See docs/internals/write-behind.md.

Invariants:
- A table that another job may still write is taken only with `Settings.takes_over`.
- The notes say that the table may have a page before it is stored, and that it has the page only afterwards.
- The `Reach` of the former writer stays until the comparison and its copy have ended.
"""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final

import msgspec
from holdfast._admin.clients import cluster_of
from holdfast._admin.jobs import Jobs
from holdfast._shared.text import bytes_text, count_text
from holdfast.changes import ChangePage, Consumer, Refusals
from holdfast.keys import KeyRange
from holdfast.v1.types_pb2 import Mirror
from msgspec.structs import replace

from holdfast_worker.mirror import side
from holdfast_worker.mirror.side import Side
from holdfast_worker.run import Run, StoppedError
from holdfast_worker.write_behind.copies.ages import Ages, are_related
from holdfast_worker.write_behind.copies.comparing import UNCLEAR_MAX, Comparison, pages_of
from holdfast_worker.write_behind.copies.reading import position_of
from holdfast_worker.write_behind.position import Notes, Position, identity
from holdfast_worker.write_behind.reach import Heir, Reach
from holdfast_worker.write_behind.settings import Settings, State
from holdfast_worker.write_behind.storing import Storing

STILL_S: Final = 3.0
"""How long to watch a position row for activity. A job that has changes writes its notes sooner."""
LACKS_MAX, LACKS_BYTES_MAX = 100, 8192
"""The limits on the list of keys that the table lacks, which every transaction writes."""
SHOWN_CHARACTERS_MAX: Final = 1024


def undecided(run: Run, why: str) -> StoppedError:
    command = f"holdfast write-behind resolve {run.job.path} --trust newer"
    return StoppedError(f"{why}. To compare keys and rows and continue, run: {command}")


class Claim:
    """Claims a table for one attempt of a job, and tracks which changes the table has received.

    Call `make` before any other method.
    """

    def __init__(self, run: Run, settings: Settings, consumer: Consumer, storing: Storing) -> None:
        self._run, self._settings, self._consumer, self._storing = run, settings, consumer, storing
        self._table, self._label = storing.table, settings.mapping.label
        self.state = msgspec.convert(run.state, State)
        self._comparison: Comparison | None = None
        self._copied_ms = 0  # the time of the latest page of a copy
        self._recorded_fence: bool | None = None  # None until a round has ended
        self._lacks: set[bytes] = set()
        # inherited from the previous claim, until a round has ended
        self._lacked: tuple[bytes, ...] | None = ()
        self._reach = Reach(
            term=settings.term, incarnation=settings.incarnation, consumer_id=settings.consumer_id,
            namespace=run.job.namespace, prefix=settings.prefix,
        )  # fmt: skip

    async def make(self, check: Callable[[], Awaitable[object]]) -> None:
        """Claims the table for this job, and compares keys with rows if necessary.

        `check` runs just before the claim. Raises StoppedError or Unusable on failure.
        """
        settings, job, client = self._settings, self._run.job, self._run.client
        self._first = await client.changes.take(self._consumer, limit=1)  # fails if the queue has a gap
        namespace = await Side(client).describe()
        self._promoted_from = 0
        if namespace and namespace.mirror.role == Mirror.ROLE_PROMOTED:
            self._promoted_from = namespace.mirror.incarnation
        seen = await self._storing.call(self._table.open)
        if self.state.term == settings.term:
            self._check_continuity(seen)
        elif seen is not None and seen.term != settings.term:
            await self._check_is_free(seen)
        if self.state.term != settings.term:
            self._check_skips_nothing(seen)
        await check()
        around = self._table.neighbours
        self._table.position_row.notes = Notes(
            cluster=cluster_of(client).id, incarnation=settings.incarnation, job=identity(job),
            escapes=around.escapes, allows_escapes=around.allows_escapes,
        )  # fmt: skip
        await self._storing.call(partial(self._table.claim, seen, job.path, settings.term))
        before = self._table.position_row.notes.reach
        if self.state.term != settings.term:
            await self._begin_term(seen)
        elif before.term == settings.term:
            self._reach, self._lacked = before, before.lacks
        if self.state.compares:
            await self._compare(before)
        async for page in pages_of(client, self._consumer, refused=True):
            self._lacks.update(each.key for each in page.changes)
        if self.state.whole != settings.layout:
            self.state.whole = 0
        self._publish()

    async def save(self) -> None:
        self.state.position = self._table.position
        if (state := msgspec.to_builtins(self.state)) != self._run.state:
            await self._run.save(state)

    # ---- whose table it is ----

    def _check_continuity(self, seen: Position | None) -> None:
        table, reached = self._label, self.state.position
        if seen is None:
            why = f"the database has no position row for table {table}: it is another one, or was restored"
        elif seen.term != self._settings.term:
            why = f"table {table} was taken over by {seen.owner}, or was restored"
        elif seen.position < reached:
            why = (
                f"the database has lost transactions: it is at position {seen.position}, and was at {reached}"
            )
        else:
            return
        raise undecided(self._run, why)

    async def _check_is_free(self, seen: Position) -> None:
        """Raises StoppedError if another job may still write the table.

        The keys of two jobs could name the same row.
        """
        job, client, notes = self._run.job, self._run.client, seen.notes
        is_this_job = (notes.cluster, notes.job.partition(" ")[0]) == (cluster_of(client).id, job.id)
        if is_this_job and notes.incarnation == self._settings.incarnation:
            return
        if lives := await seen.lives(client):
            raise StoppedError(
                f"job {seen.job} writes table {self._label}, and a table can have only one job"
            )
        if lives is False or self._settings.takes_over:
            return
        is_former_term = seen.term == self.state.term and not self._settings.may_be_clone
        if is_former_term and not notes.incarnation:
            return
        is_source = 0 < notes.incarnation == self._promoted_from and seen.job.startswith(f"{job.namespace}/")
        why = "may still exist"
        if is_former_term or (is_source and await self._mirror()):
            if is_source and notes.is_fenced:
                return
            await asyncio.sleep(STILL_S)
            now = await self._storing.call(partial(position_of, self._table))
            if now == seen or (is_source and now and now.notes.is_fenced):
                return
            why = "is running"
        raise StoppedError(
            f"table {self._label} belongs to {seen.owner}, which {why}. Check the destination. To stop that"
            " job and take its table, run the command again with --take-over"
        )

    async def _mirror(self) -> side.Settings | None:
        """Returns the settings of the job that fences this promoted mirror's source, if it exists."""
        entry = await Jobs(self._run.client).get(self._run.job.namespace, side.KIND)
        if entry is None or entry.job.kind != side.KIND:
            return None
        return msgspec.convert(entry.job.settings, side.Settings)

    # ---- which side is newer ----

    def _begins_by_comparing(self, seen: Position | None) -> bool:
        settings = self._settings
        if not settings.is_new:
            return settings.past is not None
        has_past = settings.past is not None or settings.copy != "none" or bool(self._promoted_from)
        if not has_past or seen is None or self._is_own(seen.notes.reach):
            return False
        return seen.position > 0 or bool(seen.notes.reach.term)

    def _continues(self, seen: Position | None) -> bool:
        """Returns whether an earlier job has written the table from this job's queue."""
        if seen is None:
            return False
        return seen.notes.reach.consumer_id == self._settings.consumer_id and self._is_own(seen.notes.reach)

    def _check_skips_nothing(self, seen: Position | None) -> None:
        """Raises StoppedError if a new job would leave out the keys that exist, and nobody has said so.

        A job whose queue has fed the table before continues an earlier one, for which that was decided.
        """
        settings, path = self._settings, self._run.job.path
        if not settings.needs_choice or self._continues(seen) or self._begins_by_comparing(seen):
            return
        raise StoppedError(
            f"there are keys at {bytes_text(settings.prefix_bytes)!r} already, which table {self._label} may"
            " lack. Create the job with --copy to store them, or with --no-copy to store only later writes."
            f" If the job exists, run `holdfast write-behind resolve {path} --trust cache` to store them, or"
            " `--trust both` not to"
        )

    async def _begin_term(self, seen: Position | None) -> None:
        settings, compares = self._settings, self._begins_by_comparing(seen)
        if settings.copy == "overwrite" and not compares:
            await self._copy_again()  # only now: a worker of the term before would skip the copy
        self.state = State(
            term=settings.term, is_copying=compares or settings.copy != "none", compares=compares,
            whole=settings.layout if settings.begins_empty else 0,
        )  # fmt: skip
        await self.save()

    async def _copy_again(self) -> None:
        changes, name = self._run.client.changes, self._consumer.name
        for each in await changes.list():
            if each.id == self._consumer.id:
                await changes.create(name, prefix=each.prefix, stores=True, copy_number=each.copy_number + 1)

    def _is_of(self, reach: Reach, incarnation: int) -> bool:
        wanted = incarnation, self._reach.namespace, self._reach.prefix
        return (reach.incarnation, reach.namespace, reach.prefix) == wanted

    def _is_own(self, reach: Reach) -> bool:
        """Returns whether the keys have kept their revisions since `reach` was recorded."""
        assert self._first.message is not None, "a node has sent it"
        revision = self._first.message.revision
        is_related = any(are_related(revision, part.high) for part in reach.parts)
        return is_related and self._is_of(reach, self._settings.incarnation)

    async def _ages(self, reach: Reach, position: int) -> Ages:
        """Gathers the evidence for whether the cached keys or the table's rows are newer.

        `position` is the table's position when the former job ended.
        """
        settings, past, client = self._settings, self._settings.past, self._run.client
        is_same_queue = past is not None and past.consumer_id == settings.consumer_id and not past.restored
        is_whole, copies = reach.whole == settings.layout, settings.copy != "none"
        ages = partial(Ages, is_queue_newer=not is_same_queue, is_whole=is_whole, copies=copies)
        follows = past is not None and is_same_queue and reach.consumer_id == past.consumer_id
        is_confirmed = past is not None and follows and past.incarnation > 0 and position >= past.position
        if self._is_own(reach):
            now = await self._revisions()
            return ages(reach=reach, ranges=now, is_own=True, is_confirmed=is_confirmed, is_queue_newer=True)
        if past is not None and self._is_of(reach, past.incarnation):
            if past.restored:
                return ages(reach=reach, ranges=past.restored)
            if follows:
                return ages(reach=reach, is_confirmed=is_confirmed)
        shards = (await Side(client).status()).ranges if self._promoted_from else ()
        if not shards or not all(each.promoted_revision for each in shards):
            return ages()
        if not self._is_of(reach, self._promoted_from):
            return ages() if reach.term else ages(promoted=max(each.promoted_revision for each in shards))
        ranges: list[tuple[bytes, int | None]] = []
        for shard in shards:
            ranges += [(each.places.start, each.revision) for each in shard.parts] or [
                (shard.places.start, None)
            ]
        mirror = await self._mirror()
        return ages(
            is_level=mirror is not None and (reach.term, position) in mirror.positions,
            reach=reach, ranges=ranges, promoted=max(each.promoted_revision for each in shards),
            has_removals=any(each.has_unstored_removals for each in shards),
        )  # fmt: skip

    async def _revisions(self) -> list[tuple[bytes, int | None]]:
        """Returns the start and the current revision of each shard."""
        revisions: list[tuple[bytes, int | None]] = []
        async for page in pages_of(self._run.client, self._consumer, refused=True):
            revisions += [(span.start, revision) for span, revision in _spans(page)]
        return revisions

    async def _compare(self, before: Reach) -> None:
        run, state, settings = self._run, self.state, self._settings
        heir = Heir(settings.incarnation, settings.consumer_id, self._table.position)
        if before.heir and before.heir._replace(position=heir.position) != heir:
            before = Reach(term=before.term)
        heir = before.heir or heir
        await self._copy_again()
        ages = await self._ages(before, heir.position)
        comparison = Comparison(
            run.client, self._consumer, self._storing, settings, ages, is_repeated=state.is_clear
        )
        await comparison.compare_keys(
            lambda done: run.report(doing=f"comparing with {self._label}", done=done)
        )
        if not state.is_clear:  # a second search would find the keys that the first comparison deleted
            await comparison.find_removals()
        if not (comparison.unclear or comparison.alike):
            state.newer = len(comparison.newer)
            state.older += await comparison.delete_older()
        await self._check_is_clear([*sorted(comparison.unclear.items()), *sorted(comparison.alike.items())])
        self._comparison = comparison
        self._publish(reach=replace(before, heir=heir))

    async def _check_is_clear(self, unclear: list[tuple[bytes, str]]) -> None:
        state, listed = self.state, unclear[:UNCLEAR_MAX]
        state.unclear = {bytes_text(key)[:SHOWN_CHARACTERS_MAX]: why for key, why in listed}
        state.is_clear |= not listed
        await self.save()
        if listed:
            count = count_text(len(listed), "key")
            if len(unclear) > len(listed):
                count = f"more than {count}"
            some = ", ".join(key[:40] for key in list(state.unclear)[:3])
            if len(listed) > 3:
                some += ", ..."
            what = f"it cannot decide which side is right for {count}"
            advice = (
                f"and stores nothing. `holdfast write-behind resolve {self._run.job.path}` compares again and"
                " lists them. Correct the keys or rows that you know, and add --unclear cache|database for"
                " the others"
            )
            raise StoppedError(f"{what} ({some}), {advice}", logged=f"{what}, {advice}")

    # ---- the notes ----

    async def handle(self, store: Callable[[ChangePage], Awaitable[Refusals]], page: ChangePage) -> Refusals:
        """Stores a queue page, which may be empty, and records which revisions the table has received."""
        assert page.message is not None, "a node has sent it"
        is_fenced = page.message.is_fenced
        refusals: Refusals = {}
        if page.changes or page.is_copy:
            newest = max((each.revision for each in page.changes), default=0)
            self._reach = self._reach.offered(page.places, page.message.revision, newest)
            self._publish()
            if self._comparison is not None:
                page = dataclasses.replace(page, changes=self._comparison.to_store(page.changes))
            if page.is_copy:
                self._copied_ms = max(self._copied_ms, page.complete_ms)
            refusals = await store(page)
            self._lacks.update(refusals)
        for span, revision in _spans(page):
            self._reach = self._reach.stored(span, revision)
        self._publish(is_fenced=is_fenced)
        return refusals

    def record_stored(self, keys: Iterable[bytes]) -> None:
        """Records that these keys are stored, and are no longer set aside."""
        if self._lacks:
            self._lacks.difference_update(keys)

    def record_round(self, complete_ms: int) -> bool:
        """Records that the job has completed a pass over its queue in every key range.

        Returns whether the notes and the state must be written now.
        """
        state, self._lacked = self.state, ()
        # Only the next round proves that the last pages of a copy are confirmed, and will not come again.
        if has_ended := state.is_copying and complete_ms > self._copied_ms:
            is_whole = self._comparison is None or self._comparison.is_whole
            state.whole = self._settings.layout if is_whole else 0
            state.is_copying = state.compares = False
            self._comparison = None
        self._publish(complete_ms=complete_ms)
        before, self._recorded_fence = self._recorded_fence, self._table.position_row.notes.is_fenced
        return has_ended or before != self._recorded_fence

    def _publish(self, **notes: object) -> None:
        row = self._table.position_row
        if not self.state.compares:
            lacks = None
            if self._lacked is not None and len(self._lacks) + len(self._lacked) <= LACKS_MAX:
                lacks = tuple(self._lacks.union(self._lacked))
                lacks = lacks if sum(map(len, lacks)) <= LACKS_BYTES_MAX else None
            notes["reach"] = replace(self._reach, lacks=lacks, whole=self.state.whole)
        around = self._table.neighbours
        row.notes = replace(row.notes, escapes=around.escapes, allows_escapes=around.allows_escapes, **notes)


def _spans(page: ChangePage) -> list[tuple[KeyRange, int]]:
    """Returns the key ranges that a queue page covers, each with the revision of its shard."""
    assert page.message is not None, "a node has sent it"
    skipped = [(KeyRange(each.places.start, each.places.end), each.revision) for each in page.message.skipped]
    return [*skipped, (page.places, page.message.revision)]
