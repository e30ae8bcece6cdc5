"""Stores changes in a table, and finds the rows that the database refuses. No call blocks the event loop."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from holdfast._shared.cached_values import ABSENT, NO_VALUE_YET, RESERVED
from holdfast._shared.device_prefixes import DELETED_PREFIX
from holdfast._shared.documents.store import SCHEMA_KEY
from holdfast.changes import Change

from holdfast_worker.connections import Calls, Unusable
from holdfast_worker.write_behind.database.dialect import OF_REMOVAL, Refusal, Rejected, Stage
from holdfast_worker.write_behind.database.statements import Row, Verb
from holdfast_worker.write_behind.marks import Mark, assumed_at, removed_at
from holdfast_worker.write_behind.table import Table
from holdfast_worker.write_behind.values.cells import Misfit

IsClear = Callable[[Change], bool]

PARTS: Final = 8
"""The number of parts into which a transaction is split after it fails because of a row."""
ROWS_MAX: Final = 10_000
"""The maximum number of rows in a transaction. The limit drops for a while after a timeout."""
_ONLY_UPDATES: Final = Refusal("the job only updates rows, and deletes none")
_WAS_REFUSED: Final = Refusal("it was refused: see `write-behind retry` and `discard`")
_TAGS: Final = b"holdfast/tag/"  # the prefix of the tag keys of `Cached`


class Storing(Calls):
    """Turns changes into transactions, for one caller at a time. Database failures raise Unusable.

    Attributes:
        copy: The treatment of copied keys, with the values of `Settings.copy`.
        is_clear: Returns whether no write from before a change's removal can still refer to its row.
    """

    def __init__(self, table: Table, copy: str) -> None:
        super().__init__(table)
        self.table, self.copy = table, copy
        self.is_clear: IsClear = _always_clear
        self._rows_max = ROWS_MAX

    async def store(
        self, changes: Sequence[Change], stages: Mapping[bytes, Stage] | None = None,
        due: Sequence[Change] = (),
    ) -> dict[bytes, Refusal]:  # fmt: skip
        """Stores the changes, and returns the refusals by key. All other changes are in the database.

        Args:
            changes: The changes, in which no key may occur twice.
            stages: The stage of each key that is not FRESH, or None if no earlier change is waiting anywhere.
            due: The removals among the changes, oldest first, for which only the writes up to their revisions
                matter.
        """
        if stages is None:
            stages = {each.key: Stage.FINAL for each in changes}
        left = await self._store_in_order(changes, due) if due else changes
        return await self._store(left, stages, self.is_clear)

    async def _store_in_order(self, changes: Sequence[Change], due: Sequence[Change]) -> list[Change]:
        """Stores changes so that each removal in `due` runs after the writes that preceded it.

        It stops when a write fails, and returns the changes that are not stored yet.
        """
        left = {each.key: each for each in changes}
        for removal in due:
            writes = [each for each in left.values() if each.value is not None and each.key != removal.key]
            earlier = [each for each in writes if each.revision <= removed_at(removal)]
            refusals = await self._store(earlier, {}, self.is_clear) if earlier else {}
            for key in {each.key for each in earlier} - refusals.keys():
                del left[key]
            if refusals:  # these writes also come before all further removals
                break
            stages = {removal.key: Stage.TRIED}
            if removal.value is not None:  # the write that has replaced the removal keeps its own place
                await self._remove_old_rows([removal], stages, _always_clear)
            elif not await self._store([removal], stages, _always_clear):
                del left[removal.key]
        return list(left.values())

    async def _store(
        self, changes: Sequence[Change], stages: Mapping[bytes, Stage], is_clear: IsClear
    ) -> dict[bytes, Refusal]:
        refusals = await self._remove_old_rows(changes, stages, is_clear)
        rest = [each for each in changes if each.key not in refusals]
        await self._in_any_order(await self.call(partial(self._rows_of, rest, stages, refusals)), refusals)
        if held := self.table.neighbours.holding():
            removals = [each for each in rest if each.value is None and is_data(each)]
            refusals = {each.key: held for each in removals if not is_clear(each)} | refusals
        if fills := [each.key for each in changes if each.key in refusals and self._may_be_fill(each)]:
            for key in await self._with_rows(fills):
                del refusals[key]
        return refusals

    async def _remove_old_rows(
        self, changes: Sequence[Change], stages: Mapping[bytes, Stage], is_clear: IsClear
    ) -> dict[bytes, Refusal]:
        """Deletes the old rows of keys that were removed and then rewritten, in separate transactions.

        That way a removal holds even if its write is refused, and a deferred foreign key cannot hand the
        children of the old row to the new one.
        """
        table, rows = self.table, []
        refusals: dict[bytes, Refusal] = {}
        renewed = [each for each in changes if each.removed_at and is_data(each)]
        if renewed and table.neighbours.needs("remove"):
            await self.call(table.look_around)  # a job may be new
        held = table.neighbours.holding()
        for change in renewed:
            key, mark = change.key, Mark(change.key, change.removed_at)
            if mark in table.marks:
                continue
            if mark.refused() in table.marks:
                refusals[key] = _WAS_REFUSED
            elif not table.mapping.only_updates:
                with contextlib.suppress(Misfit):
                    stage = stages.get(key, Stage.FRESH)
                    row = Row(key, "remove", table.rows.key_cells(key), stage, renews=True)
                    rows.append(row if held and not is_clear(change) else row._replace(mark=mark))
            elif table.mapping.accepts is not None:
                refusals[key] = _ONLY_UPDATES
        if rows:
            await self._in_any_order(rows, refusals)
        refusals = {key: each._replace(reason=OF_REMOVAL + each.reason) for key, each in refusals.items()}
        return {row.key: held for row in rows if held and not row.mark} | refusals

    async def _in_any_order(self, rows: Sequence[Row], refusals: dict[bytes, Refusal]) -> None:
        await self._isolate(rows, refusals)
        if refusals and any(row.key not in refusals for row in rows):  # a stored row may unblock others
            rows = [row for row in reversed(rows) if row.key in refusals and refusals[row.key].may_be_order]
            for row in rows:
                del refusals[row.key]
            if rows:
                await self._isolate(rows, refusals)

    def _may_be_fill(self, change: Change) -> bool:
        return change.copied and change.ttl_ms > 0 and self.copy != "overwrite"

    async def _with_rows(self, keys: Sequence[bytes]) -> list[bytes]:
        rows = []
        for key in keys:
            with contextlib.suppress(Misfit):
                rows.append(Row(key, "find", self.table.rows.key_cells(key)))
        missing: dict[bytes, Refusal] = {}
        await self._isolate(rows, missing)
        return [row.key for row in rows if row.key not in missing]

    async def _isolate(self, rows: Sequence[Row], refusals: dict[bytes, Refusal]) -> None:
        """Stores the rows, splitting a failed batch until the rows to blame are isolated.

        The parts are transactions rather than savepoints, so deferred constraints need no special handling.
        """
        size = self._rows_max
        if len(rows) <= size:
            try:
                refusals |= await self.call(partial(self.table.store, rows))
                if len(rows) == size:
                    self._rows_max = min(size + size // PARTS + 1, ROWS_MAX)
                return  # noqa: TRY300
            except Rejected as rejected:
                if rejected.rows:
                    refusals |= rejected.rows
                    size, rows = -(-len(rows) // 2), [row for row in rows if row.key not in rejected.rows]
                elif len(rows) > 1:
                    size = -(-len(rows) // PARTS)
                    if rejected.refusal is None:
                        self._rows_max = size
                elif rejected.refusal is None:
                    raise Unusable("the database cancels the statement, even for a single row") from None
                else:
                    refusals[rows[0].key] = rejected.refusal
                    return
        for at in range(0, len(rows), size):
            await self._isolate(rows[at : at + size], refusals)

    def _rows_of(
        self, changes: Sequence[Change], stages: Mapping[bytes, Stage], refusals: dict[bytes, Refusal]
    ) -> list[Row]:
        """Converts queued changes to rows, and adds the ones that do not fit the table to `refusals`."""
        rows, builder = [], self.table.rows
        for change in filter(is_data, changes):
            key, value, stage = change.key, change.value, stages.get(change.key, Stage.FRESH)
            try:
                if value is None and self.table.mapping.only_updates:
                    refusals[key] = _ONLY_UPDATES
                elif value is None:
                    rows.append(Row(key, "remove", builder.key_cells(key), stage))
                elif value.startswith(RESERVED):
                    if not (change.copied or value in (*NO_VALUE_YET, ABSENT)):
                        refusals[key] = Refusal("the value is in a form of `Cached`: use write_behind=True")
                elif not change.copied or change.refusal or self.copy != "none":
                    rows.append(self._write_of(change, value, stage))
            except Misfit as misfit:
                if value is not None:  # a key that no row can have needs no removal
                    refusals[key] = Refusal(str(misfit))
            except Exception as error:  # noqa: BLE001 - no value may hold up the others
                refusals[key] = Refusal(f"the value cannot be read: {error}")
        return sorted(rows, key=lambda row: row.verb != "remove")  # a removal may free a unique value

    def _write_of(self, change: Change, value: bytes, stage: Stage) -> Row:
        key, verb, builder = change.key, self._verb_of(change), self.table.rows
        if self.table.mapping.devices:
            return Row(key, verb, builder.key_cells(key), stage, device=builder.device(change))
        row = Row(
            key, verb, builder.cells(key, value, may_be_loaded=change.copied and change.ttl_ms > 0), stage
        )
        return self._with_premise(row, change) if assumed_at(change) else row

    def _with_premise(self, row: Row, change: Change) -> Row:
        if (mark := Mark(change.key, assumed_at(change))) in self.table.marks:
            return row
        if change.inserted_at:
            return row._replace(before=list(row.cells), mark=mark, is_insert=True)
        if mark.refused() in self.table.marks:
            raise Misfit("it includes an increment that was refused: put the right sum")
        return row._replace(
            before=self.table.rows.cells(row.key, str(change.counted_from).encode()), mark=mark
        )

    def _verb_of(self, change: Change) -> Verb:
        if self.table.mapping.only_updates:
            return "find" if self._may_be_fill(change) else "update"
        return "add" if self._may_be_fill(change) else "write"


def _always_clear(_: Change) -> bool:
    return True


def is_data(change: Change) -> bool:
    is_of_devices = change.key == SCHEMA_KEY or change.key.startswith(DELETED_PREFIX)
    return not is_of_devices and not (change.copied and change.key.startswith(_TAGS))
