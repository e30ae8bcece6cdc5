"""Runs programs through the SDK and write-behind, and tells the judge what it sees."""

from __future__ import annotations

import asyncio
import traceback
from contextlib import suppress
from dataclasses import make_dataclass, replace
from datetime import datetime

import msgspec
from holdfast import HoldfastError, Reason
from holdfast.errors import DeadlineError, UnavailableError
from holdfast.patterns import Cached
from holdfast_worker.write_behind.mapping import Mapping, fields_of

from tests.differential.judge import TANGLE, Judge, Result, judge_job
from tests.differential.programs import WRITES, Program, Row
from tests.differential.schemas import ROWS
from tests.differential.stage import KEYS_MAX, TIMEOUT_S, HeldJob

BRIEFLY_S = 2
"""Long enough for a job to give up on a row. Nothing has to happen in this time."""
_json = msgspec.json.Encoder(decimal_format="number").encode


async def play(stage, dialect, seeds, report):
    """Calls `report` with the result of each seed."""

    async def use(lane):
        for seed in left:
            result = Result(dialect, seed)
            await Player(stage, lane, Program(dialect, seed), result).run()
            report(result)

    left = iter(seeds)
    async with asyncio.TaskGroup() as tasks:
        for lane in stage.lanes:
            tasks.create_task(use(lane))


def mapping_of(table):
    fields = [name for name in table.filled if name != "value"]
    if table.form == "fields":
        fields[fields.index("note")] = "note=about.short_note"
    return Mapping(
        table.name, sources=fields_of(fields),
        only_updates="update only" in table.traits, accepts=tuple(sorted(table.accepts)),
    )  # fmt: skip


def _name(row):
    """The key without its prefix, by docs/reference/write-behind.md."""
    parts = [
        f"{it:%Y-%m-%dT%H:%M:%SZ}" if type(it) is datetime else str(it) for it in row.table.keys[row.number]
    ]
    return (
        parts[0] if len(parts) == 1 else "/".join(it.replace("%", "%25").replace("/", "%2F") for it in parts)
    )


class Player:
    """Of one program. It has a method for each action of a step."""

    def __init__(self, stage, lane, program, result):
        self._stage, self._program, self._result = stage, program, result
        self._database, self._client = lane.database, lane.clients[program.shards]
        self._jobs, self._caches, self._classes, self._at = {}, {}, {}, 0

    async def run(self):
        try:
            await asyncio.to_thread(self._database.reset, self._program.setup)
            async with asyncio.timeout(2 * TIMEOUT_S), asyncio.TaskGroup() as tasks:
                try:
                    await self._run(tasks)
                finally:
                    await asyncio.gather(*(job.stop() for job in self._jobs.values()))
        except Exception as error:  # noqa: BLE001 - the other seeds go on
            cause = error.exceptions[0] if isinstance(error, ExceptionGroup) else error
            failures = [each for job in self._jobs.values() for each in await job.troubles()]
            stack = "".join(traceback.format_tb(cause.__traceback__, -1))
            self._result.faults.append(f"run: step {self._at}: {cause!r}; jobs: {failures}\n{stack}")
        for job in self._jobs.values():
            self._result.counts["lost confirmations"] += job.failures.pop("lost confirmation", 0)
            self._result.counts["other failures of jobs"] += job.failures.total()
            await self._stage.spared(job.delete())

    async def _run(self, tasks):
        program, result = self._program, self._result
        if not any("soft-deletes" in table.traits for table in program.tables):  # or no step is run
            self._judge = Judge(program, await asyncio.to_thread(self._database.rehearse, program), result)
        for table in program.jobs:
            if result.refused_jobs and table.parent not in (None, table):
                continue  # its risks assume that its parents have jobs
            self._jobs[table] = HeldJob(self._client, self._database.url, tasks)
            creating = self._jobs[table].create(self._prefix(table), mapping_of(table))
            judge_job(table, await self._stage.spared(creating), result)
            if table.form in ("cached", "whole"):
                self._add_cache(table)
        for self._at, step in enumerate(program.steps):
            is_behind = result.refused_writes[TANGLE] and program.steps[self._at - 1].action == "drain"
            if result.faults or result.refused_jobs or is_behind:  # the next steps need the rows of SQL
                return
            result.counts["writes"] += step.action in WRITES
            await getattr(self, step.action)(step)

    def _prefix(self, table):
        return f"{self._program.seed}/{table}/"

    def _key(self, row):
        return self._prefix(row.table) + _name(row)

    def _add_cache(self, table):
        rows = {_name(row := Row(table, number)): row for number in range(ROWS)}
        if table.form == "whole":
            kind = table.filled["value"].python
        else:
            kind = make_dataclass("Record", [(name, it.python | None) for name, it in table.filled.items()])

        async def load(name):
            self._result.counts["loads"] += 1
            cells = self._database.load(rows[name])
            return cells and kind(*cells)

        load.__annotations__ = {"name": str, "return": kind | None}
        self._classes[table] = kind
        self._caches[table] = Cached(
            self._client, prefix=self._prefix(table), load=load, ttl=600, write_behind=True,
            cache_timeout=TIMEOUT_S,
        )  # fmt: skip

    # ---- writes ----

    async def put(self, step):
        table, values = step.row.table, dict(step.values)
        if table.form == "cached":
            await self._caches[table].set(_name(step.row), self._classes[table](**values))
        elif table.form == "whole" and step.row.number % 2:
            await self._caches[table].set(_name(step.row), values["value"])
        else:
            if table.form == "fields":
                name = {"misspelling": "shortNote", "missing field": "shrot_note"}.get(
                    step.flaw, "short_note"
                )
                values["about"] = {name: values.pop("note")}
            value = values.get("value", values)
            await self._client.put(
                self._key(step.row), value if isinstance(value, str | bytes) else _json(value)
            )

    async def resave(self, step):
        """Reads a row through the cache, and saves it with one field changed."""
        self._start_jobs()
        cache, name = self._caches[step.row.table], _name(step.row)
        await cache.set(name, replace(await cache.get(name), **step.values))

    async def increment(self, step):
        await self._client.increment(self._key(step.row), step.values["delta"])

    async def remove(self, step):
        if cache := self._caches.get(step.row.table):
            await cache.remove(_name(step.row))
        else:
            await self._client.remove(self._key(step.row))

    # ---- the application's own statements ----

    async def direct(self, step):
        self._result.counts["direct writes"] += 1
        await asyncio.to_thread(self._database.connection.execute, step.sql)

    async def insert_with_new_ids(self, step):
        self._result.counts["tables with a sequence"] += 1
        await asyncio.to_thread(self._database.try_inserts, step.row.table)

    # ---- what must not show in the tables ----

    async def invalidate(self, step):
        await self._client.delete(self._key(step.row))

    async def expire(self, step):
        await self._client.touch(self._key(step.row), ttl_ms=10)

    async def evict(self, step):
        before = await self._client.get(self._key(step.row))
        pages = {f"page/{self._program.seed}/{self._at}/{number}": "" for number in range(KEYS_MAX)}
        await self._client.put_many(pages)
        if before.value is not None:
            self._result.counts["evictions seen"] += (
                await self._client.get(self._key(step.row))
            ).value is None

    async def pause(self, step):
        await asyncio.sleep(step.values["seconds"])

    async def stop_job(self, step):
        self._result.counts["stops of jobs"] += 1
        await self._jobs[step.row.table].stop()

    async def restart_job(self, step):
        await self.stop_job(step)
        self._start_jobs()

    async def lose_confirmation(self, step):
        self._jobs[step.row.table].loses_confirmation = True

    async def kill_node(self, _):
        self._result.counts["kills of the node"] += 1
        await self._stage.kill_node()

    def _start_jobs(self):
        for job in self._jobs.values():
            job.start()

    # ---- waits ----

    async def wait(self, step):
        self._start_jobs()
        await self._await_rows([step.row], TIMEOUT_S)

    async def wait_briefly(self, step):
        with suppress(DeadlineError, UnavailableError):
            await self._await_rows([step.row], BRIEFLY_S)

    async def drain(self, _):
        self._start_jobs()
        await self._await_rows(self._judge.last_writes(self._at), TIMEOUT_S)

    async def _await_rows(self, rows, timeout_s):
        refusals = dict.fromkeys(rows, "")
        for row in rows:
            try:
                await self._client.changes.wait(self._key(row), timeout_s=timeout_s)
            except HoldfastError as error:
                if error.reason is not Reason.NOT_STORED:
                    raise
                refusals[row] = error.message
        self._judge.waited(self._at, refusals, self._database.rows(self._program.tables))
