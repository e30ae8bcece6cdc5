"""Reads, creates and changes the jobs that store rollouts (docs/internals/jobs.md).

Invariant: a rollout is created only if no other one of its namespace was created since `guard` was read.
"""

from __future__ import annotations

import asyncio
import json
import zlib
from collections import Counter
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import accumulate
from typing import Any, Final, NamedTuple

import msgspec
from google.protobuf import json_format
from holdfast._shared.documents import conditions
from holdfast._shared.documents.selection import Selection
from holdfast._shared.documents.store import Store
from holdfast._shared.job_keys import DEFINITIONS, LEASES, PARTS, STATES, STATUSES, WORKERS
from holdfast._shared.jobs.deletion import advising_if_full
from holdfast._shared.jobs.entries import DEFINITION_BYTES_MAX, Entry, entry_of
from holdfast._shared.jobs.matching import why_unheld
from holdfast._shared.jobs.records import Job, Status, Worker
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.rollouts import (
    ACTIVE,
    AWAITED_MAX,
    ENDS,
    KIND,
    START_BY,
    Goal,
    has_passed,
    mark_id,
    state_of,
    verdicts_of,
)
from holdfast._shared.text import printable
from holdfast.errors import HoldfastError, Reason
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1 import rollouts_pb2 as pb

from holdfast_node.jobs.guards import remove_jobs, set_home
from holdfast_node.jobs.listing import abort_reason, read_jobs
from holdfast_node.limits import TXN_BYTES_MAX, TXN_OPERATIONS_MAX
from holdfast_node.rollouts import plans, ranks, waits

GUARD: Final = ".rollouts"
"""The name of the guard key, which is stored among the job states. No job can have this name."""
LISTED_IN_A_TURN: Final = 10
"""The number of rollouts that a list decodes before it lets the node's other work run."""
LISTED_BYTES_MAX: Final = 1024
OTHER_BYTES: Final = 1024
"""The approximate size of a job's status and keys."""
AT_ONCE: Final = "stands_at_once"
"""The setting of a standing rollout that has no stages."""
COMPARES_FIELDS: Final = "compares_fields"
"""The setting of a rollout whose conditions name a second field. In one that 0.7.0 stored, that is text."""
EXCUSED_MAX: Final = 10_000
BATCH_BYTES: Final = TXN_BYTES_MAX // 2
"""The size after which a transaction takes no further job."""
_NEW_FIELDS: Final = (
    "namespace",
    "name",
    "kind",
    "format",
    "id",
    "generation",
    "paused",
    "created_ms",
    "settings",
    "home",
)
_DAMAGED: Final = (ValueError, TypeError, LookupError, AttributeError, RecursionError, json_format.Error)


@dataclass
class Record:
    """A stored rollout. `saved` is the state of its job, as defined in holdfast_worker/rollout/stages.py."""

    entry: Entry
    plan: pb.RolloutPlan
    saved: dict[str, Any]

    @property
    def job(self) -> Job:
        return self.entry.job

    @property
    def goal(self) -> str:
        return str(self.job.settings["goal"])

    @property
    def state(self) -> str:
        """The rollout's state, as the API reports it in Rollout.state."""
        return state_of(self.goal, self.saved, self.job.generation, is_paused=self.job.paused)

    @property
    def is_active(self) -> bool:
        """Whether the rollout may still give its change to a device."""
        return self.state in ACTIVE

    @property
    def change_id(self) -> int:
        """The id of its marks, and of its change in a group's rule."""
        return mark_id(self.job.id)

    @property
    def is_standing(self) -> bool:
        """`plan.standing`, also before the plan is decoded."""
        plan = self.job.settings.get("plan")
        return isinstance(plan, dict) and bool(plan.get("standing"))

    @property
    def is_counted(self) -> bool:
        return "total" in self.job.settings

    @property
    def is_starting(self) -> bool:
        """Whether its change may have yet to reach its group's rule."""
        return isinstance(self.job.settings.get(START_BY), int)

    @property
    def has_passed(self) -> bool:
        return has_passed(self.job.settings, self.saved)

    @property
    def is_staging(self) -> bool:
        """Whether it gives its change in stages, and so claims the fields."""
        return self.is_active and not self.has_passed

    @property
    def stands(self) -> bool:
        """Whether its change counts for all members of its group, as far as the job knows."""
        return self.has_passed and not self.is_starting and self.state in (*ACTIVE, "standing")

    @property
    def may_be_pruned(self) -> bool:
        """An abort that no operator has acted on stays. So does a group of 0.7.0, until it is rewritten."""
        is_unserved = self.state == "standing" and not self.saved.get("passed")
        return self.state in ENDS and not is_unserved and not abort_reason(self.entry)

    @property
    def needs_worker(self) -> bool:
        return self.state not in ENDS and self.state != "paused"

    def problem(self, entry: Entry, workers: Sequence[Worker]) -> str:
        """Returns what is holding up the rollout, for Rollout.problem, or an empty string.

        `entry` is the entry of its job, with the status and the lease. `workers` are those that run.
        """
        if not self.needs_worker:
            return ""
        if self.is_starting and self.is_active:
            return "its start has not finished, so its group may be unchanged. If it failed, start it again"
        problem = _job_problem(entry, workers)
        if self.is_active:
            return problem or self._problem_of_stage()
        if self.plan.standing:
            return problem and f"every sync obeys, but the stored documents are not rewritten yet: {problem}"
        return problem and f"the change is not taken back yet, so devices can still fetch it: {problem}"

    def _problem_of_stage(self) -> str:
        problem = printable(str(self.saved.get("problem", "")))
        return problem and problem + waits.since_and_for_whom(self.message())

    def set_devices(self, counts: Counter[str], by_rank: Counter[int]) -> None:
        """Stores the device counts and the canary size in a new record.

        `by_rank` counts the devices that are waiting for the change, by rank.
        """
        total = counts.total()
        canary = plans.canary_size(self.plan, total)
        cuts = ranks.cuts_of(by_rank, canary)
        self.job.settings.update(total=total, counts=dict(counts), canary=canary, cuts=cuts)
        _check_size(self.job.settings | {"goal": Goal.ABORT})  # the longest goal

    def message(self) -> pb.Rollout:
        settings = self.job.settings
        saved = self.saved
        rollout = pb.Rollout(
            namespace=self.job.namespace, name=self.job.name, plan=self.plan, state=self.state,
            stands=self.stands, total=settings["total"], stage=saved.get("stage", 1),
            limit=saved.get("limit", settings["canary"]), counts=saved.get("counts", settings["counts"]),
            created_ms=self.job.created_ms, reason=saved.get("reason") or settings.get("reason", ""),
        )  # fmt: skip
        rollout.plan.ClearField("devices")
        rollout.needs_decision = bool(abort_reason(self.entry))
        rollout.verdicts.update(verdicts_of(rollout.counts, rollout.state, saved.get("kept_bad", 0)))
        if self.state == "running":
            rollout.waits_since_ms = saved.get("waits_since_ms", 0)
            rollout.awaited.extend(saved.get("awaited", [])[:AWAITED_MAX])
        rollout.waits_for = waits.awaited(rollout)
        return rollout


def _job_problem(entry: Entry, workers: Sequence[Worker]) -> str:
    """After each change of a job, a worker needs a moment to take it. That is no problem."""
    if entry.job.paused:
        return f"its job is paused: run `holdfast job resume {entry.job.path}`"
    if entry.latest and entry.latest.problem:
        return printable(entry.latest.problem)
    if entry.holder:
        return ""
    why = why_unheld(entry.job, workers)
    if not why:
        return ""
    if workers:  # `why` names them, and the namespace's administrator may lack the permission to see them
        return f"no worker can run it: `holdfast job show {entry.job.path}` says why"
    return printable(why)


def new_record(request: pb.RolloutsStartRequest, now_ms: int, home: int = 0) -> Record:
    """Builds the record of a new rollout, or raises INVALID if it is too large.

    The record has no devices until `set_devices` is called.
    """
    settings: dict[str, Any] = {
        "plan": json_format.MessageToDict(request.plan, preserving_proto_field_name=True),
        "goal": Goal.RUN.value, "request_id": request.request_id,
    }  # fmt: skip
    if request.plan.standing and request.plan.canary_percent == 100:
        settings[AT_ONCE] = True
    if Selection(request.plan.selection).comparisons:
        settings[COMPARES_FIELDS] = True
    _check_size(settings)
    job = Job(
        namespace=request.namespace,
        name=request.name,
        kind=KIND,
        created_ms=now_ms,
        settings=settings,
        home=home,
    )
    return Record(Entry(job, 0), request.plan, {})


def _check_size(settings: dict[str, Any]) -> None:
    """Raises INVALID if the settings are so large that the job would count as damaged."""
    size = len(json.dumps(settings))
    if size > DEFINITION_BYTES_MAX:
        advice = "give the devices a label instead of listing them"
        raise invalid(
            "plan", f"has {size} bytes as JSON, at most {DEFINITION_BYTES_MAX} are allowed: {advice}"
        )


def _outline(entry: Entry) -> Record | None:
    """Returns the record with an empty plan, which is much faster than decoding the plan.

    Returns None for another kind of job, and for a damaged one, since any administrator can write these keys.
    """
    with suppress(*_DAMAGED):
        if entry.job.kind == KIND and entry.job.generation > 0:
            record = Record(entry, pb.RolloutPlan(), json.loads(entry.state or b"{}"))
            if isinstance(record.state, str):
                return record
    return None


def _completed(record: Record) -> pb.Rollout | None:
    """Decodes the plan into the record, and returns the rollout's message, or None if it is damaged."""
    with suppress(*_DAMAGED, HoldfastError):
        json_format.ParseDict(record.job.settings["plan"], record.plan, ignore_unknown_fields=True)
        if record.plan.selection.where and COMPARES_FIELDS not in record.job.settings:
            record.plan.selection.where[:] = map(conditions.with_literal, record.plan.selection.where[:])
        plans.complete(record.plan)
        return record.message()
    return None


def decoded(outlines: Iterable[Record]) -> list[Record]:
    """Returns the records with their plans, without the damaged ones."""
    return [each for each in outlines if _completed(each) is not None]


def record_of(entry: Entry) -> Record | None:
    record = _outline(entry)
    if record is not None and _completed(record) is not None:
        return record
    return None


class Jobs(NamedTuple):
    """The jobs of a namespace at one reading.

    Attributes:
        names: Those of the jobs of all kinds.
        rollouts: Oldest first. Their plans are empty until they are passed to `decoded`.
    """

    guard: int
    names: set[str]
    rollouts: list[Record]


async def listed(entries: Iterable[Entry], workers: Sequence[Worker], limit: int) -> list[pb.Rollout]:
    """Returns the rollouts for Rollouts.List, decoding only the plans that are listed."""
    outlines = []
    rollouts = list[pb.Rollout]()
    for number, entry in enumerate(entries, 1):
        record = _outline(entry)
        if record is not None:
            outlines.append((record.state not in ENDS, entry.job.created_ms, entry.job.path, record))
        if number % (10 * LISTED_IN_A_TURN) == 0:
            await asyncio.sleep(0)
    for number, (*_, record) in enumerate(sorted(outlines, reverse=True), 1):
        message = _completed(record)
        if message is not None:
            message.problem = record.problem(record.entry, workers)
            if len(message.plan.desired.encode()) > LISTED_BYTES_MAX:
                message.plan.ClearField("desired")
            rollouts.append(message)
            if len(rollouts) == limit:
                break
        if number % LISTED_IN_A_TURN == 0:
            await asyncio.sleep(0)
    return sorted(rollouts, key=lambda each: (each.created_ms, each.namespace, each.name))


class Records:
    """The rollouts of one namespace. Methods raise HoldfastError."""

    def __init__(self, jobs: Store, namespace: str) -> None:
        self._jobs = jobs
        self._namespace = namespace

    def _key(self, part: str, name: str) -> bytes:
        return f"{part}{self._namespace}/{name}".encode()

    async def _read(self, part: str, name: str) -> tuple[bytes, int]:
        try:
            return await self._jobs.read(self._key(part, name))
        except HoldfastError as error:
            if error.reason is not Reason.UNKNOWN_NAMESPACE:
                raise
            return b"", 0

    async def guard(self) -> int:
        return (await self._read(STATES, GUARD))[1]

    async def find(self, name: str) -> Record | None:
        definition, revision = await self._read(DEFINITIONS, name)
        if not revision:
            return None
        entry = entry_of(f"{self._namespace}/{name}", revision, definition, None, None)
        state, _ = await self._read(STATES, name)
        return record_of(entry._replace(state=state))

    async def get(self, name: str) -> Record:
        record = await self.find(name)
        if record is None:
            advice = f"`holdfast rollout status -n {self._namespace}` lists them"
            raise invalid("name", f"namespace {self._namespace} has no rollout {name!r}: {advice}")
        return record

    async def _entries(self, *parts: str) -> list[Entry]:
        return (await read_jobs(self._jobs, [f"{part}{self._namespace}/" for part in parts])).entries

    async def _workers(self) -> list[Worker]:
        return (await read_jobs(self._jobs, [WORKERS])).workers.running

    async def read(self) -> Jobs:
        guard = await self.guard()
        entries = await self._entries(DEFINITIONS, STATES, STATUSES)
        outlines = sorted(filter(None, map(_outline, entries)), key=lambda each: each.job.created_ms)
        return Jobs(guard, {each.job.name for each in entries}, outlines)

    async def listed(self, limit: int) -> list[pb.Rollout]:
        """Returns the namespace's rollouts for Rollouts.List."""
        return await listed(await self._entries(*PARTS), await self._workers(), limit)

    async def problem(self, record: Record) -> str:
        """Reads the job's status and lease, and returns the text for Rollout.problem."""
        if not record.needs_worker:
            return ""
        status, _ = await self._read(STATUSES, record.job.name)
        lease, _ = await self._read(LEASES, record.job.name)
        entry = entry_of(record.job.path, 0, record.entry.definition, status, lease or None)
        if entry.holder:
            return record.problem(entry, [])
        return record.problem(entry, await self._workers())

    async def create(self, records: Sequence[Record], guard: int) -> bool:
        """Stores new rollouts. Returns False if `guard` has changed, or a name is taken.

        Many rollouts need several transactions, so some may be stored even then. A record with a revision
        replaces that definition.
        """
        guard_key = self._key(STATES, GUARD)
        compares = [{"key": guard_key, "revision": guard}]
        writes = [
            self._replacing(each, {name: getattr(each.job, name) for name in _NEW_FIELDS}) for each in records
        ]
        for batch in _batches(writes):
            with advising_if_full():
                if not await self._write(batch, compares, [_put(guard_key, {})]):
                    return False
            compares = []
        return True

    def _replacing(
        self, record: Record, definition: object, others: dict[str, object] | None = None
    ) -> _Write:
        """Returns the write that leaves a job only this definition, and the values in `others`."""
        steps = []
        for part in PARTS:
            key = self._key(part, record.job.name)
            value = {DEFINITIONS: definition, **(others or {})}.get(part)
            if value is None:
                steps.append({"key": key, "delete": {}})
            else:
                steps.append(_put(key, value))
        return _Write(record, steps)

    async def finish_starts(self, records: Sequence[Record], ended: Container[str] = ()) -> bool:
        """Records that these rollouts' changes are in the rules. Those named in `ended` need no worker.

        Returns False if some job has changed since it was read.
        """
        writes = [self._finishing(each, has_ended=each.job.name in ended) for each in records]
        has_all = True
        for batch in _batches(writes):
            if not await self._write(batch):
                has_all = False
        return has_all

    def _finishing(self, record: Record, *, has_ended: bool) -> _Write:
        job = record.job
        now_ms = self._jobs.now_ms
        settings = {name: value for name, value in job.settings.items() if name != START_BY}
        definition = record.entry.changed(settings=settings)
        if not has_ended:
            return _Write(record, [_put(self._key(DEFINITIONS, job.name), definition)])
        saved = {"ended": "standing", "passed": True, "limit": 0, "counts": {}}
        status = Status(
            phase="done", generation=definition["generation"], worker="", since_ms=now_ms, updated_ms=now_ms
        )
        write = self._replacing(record, definition, {STATES: saved, STATUSES: msgspec.to_builtins(status)})
        return write._replace(saved=saved)

    async def trim(self, jobs: Jobs, capacity_bytes: int) -> None:
        """Deletes the oldest ended rollouts until the remaining ended ones fit in `capacity_bytes`.

        The latest always stays.
        """
        ended = [each.entry for each in jobs.rollouts if each.may_be_pruned]
        ended.sort(key=lambda each: -(each.status.updated_ms if each.status else each.job.created_ms))
        sizes = accumulate(len(each.definition) + len(each.state) + OTHER_BYTES for each in ended)
        fitting = sum(size <= capacity_bytes for size in sizes)
        await remove_jobs(self._jobs, ended[max(1, fitting) :])

    async def remove(self, records: Sequence[Record]) -> None:
        """Deletes rollouts, unless their jobs have changed since they were read."""
        await remove_jobs(self._jobs, [each.entry for each in records])

    async def change(self, record: Record, goal: str, *, is_paused: bool, reason: str = "") -> bool:
        """Stores a rollout's goal and paused flag. Returns False if its job changed since it was read.

        `reason` says why a node has aborted it.
        """
        settings = record.job.settings | {"goal": goal}
        if reason:
            settings["reason"] = reason
        return await self._redefine(record, record.entry.changed(settings=settings, paused=is_paused))

    async def add_excuses(self, record: Record, devices: Iterable[str]) -> bool:
        """Notes excuses in the job, where they outlast the documents. Returns False if it has changed."""
        excused = {*record.job.settings.get("excused", ()), *(zlib.crc32(each.encode()) for each in devices)}
        if len(excused) > EXCUSED_MAX:
            raise invalid(
                "devices", f"a rollout can excuse {EXCUSED_MAX} devices: raise --max-failures instead"
            )
        settings = record.job.settings | {"excused": sorted(excused)}
        _check_size(settings)
        return await self._redefine(record, record.entry.changed(settings=settings))

    async def _redefine(self, record: Record, definition: object) -> bool:
        put = _put(self._key(DEFINITIONS, record.job.name), definition)
        return await self._write([_Write(record, [put])])

    async def set_home(self, record: Record, home: int) -> None:
        """Stores the namespace's `home` id in the rollout's job, unless the job has changed meanwhile."""
        await set_home(self._jobs, record.entry, home)

    async def _write(
        self, writes: Sequence[_Write], compares: Sequence[Any] = (), steps: Sequence[Any] = ()
    ) -> bool:
        """Stores the writes and updates their records, or returns False if one of the jobs has changed."""
        unchanged = [{"key": it.steps[0]["key"], "revision": it.record.entry.revision} for it in writes]
        then = [step for each in writes for step in each.steps]
        assert len(then) + len(steps) <= TXN_OPERATIONS_MAX, "`_batches` leaves room for one more step"
        txn: Any = {"compares": [*unchanged, *compares], "then": [*then, *steps]}
        result = await self._jobs.ask(cache.Operation(txn=txn))
        if not result.txn.succeeded:
            return False
        for record, (put, *_), saved in writes:
            record.entry = entry_of(record.job.path, result.revision, put["put"]["value"], None, None)
            record.saved = saved or record.saved
        return True


class _Write(NamedTuple):
    """The steps that change one job. The first puts its definition. `saved` is its new state, if any."""

    record: Record
    steps: list[Any]
    saved: dict[str, Any] | None = None


def _batches(writes: Iterable[_Write]) -> Iterator[list[_Write]]:
    """Divides writes into transactions, which have room for one more step."""
    batch = list[_Write]()
    size = 0
    for write in writes:
        assert len(write.steps) <= len(PARTS), "a job has one key for each part"
        if len(batch) == (TXN_OPERATIONS_MAX - 1) // len(PARTS) or size > BATCH_BYTES:
            yield batch
            batch = []
            size = 0
        batch.append(write)
        size += len(write.steps[0]["put"]["value"])
    if batch:
        yield batch


def _put(key: bytes, value: object) -> Any:
    return {"key": key, "put": {"value": json.dumps(value).encode()}}
