"""Reads, creates and changes the jobs that store rollouts (docs/internals/jobs.md).

Invariant: a rollout is created only if no other one of its namespace was created since `guard` was read.
"""

from __future__ import annotations

import asyncio
import json
import math
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from itertools import accumulate
from typing import Any, Final, NamedTuple

from google.protobuf import json_format
from holdfast._shared.documents import patches
from holdfast._shared.documents.store import Store
from holdfast._shared.job_keys import DEFINITIONS, LEASES, PARTS, STATES, STATUSES
from holdfast._shared.jobs.deletion import advising_if_full
from holdfast._shared.jobs.entries import CACHED_BYTES_MAX, DEFINITION_BYTES_MAX, Entry, entry_of
from holdfast._shared.jobs.records import Job
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.rollouts import ACTIVE, ENDS, KIND, Goal, state_of, verdicts_of
from holdfast._shared.text import count_text, span_text
from holdfast.errors import HoldfastError, Reason
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1 import rollouts_pb2 as pb

from holdfast_node.jobs.guards import remove_jobs, set_home
from holdfast_node.jobs.listing import abort_reason, read_jobs
from holdfast_node.rollouts import plans, ranks
from holdfast_node.rollouts.change import Change

GUARD: Final = ".rollouts"
"""The name of the guard key, which is stored among the job states. No job can have this name."""
LISTED_IN_A_TURN: Final = 10
"""The number of rollouts that a list decodes before it lets the node's other work run."""
LISTED_BYTES_MAX: Final = 1024
OTHER_BYTES: Final = 1024
"""The approximate size of a job's status and keys."""
GROUPS_KNOWN_MS: Final = 10_000
"""How long a list of groups is used at most. A restore can bring one back without changing the guard."""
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
    def phase(self) -> str:
        """Its state, except that a standing rollout counts as standing once a stage has room for everyone."""
        has_room = self.saved.get("limit", -1) >= self.job.settings.get("total", math.inf)
        return "standing" if self.state == "running" and self.plan.standing and has_room else self.state

    @property
    def is_active(self) -> bool:
        """Whether the rollout may still give its change to a device."""
        return self.state in ACTIVE

    @property
    def seniority(self) -> tuple[int, str]:
        """A key that sorts rollouts by their start."""
        return self.job.created_ms, self.job.name

    @property
    def needs_worker(self) -> bool:
        return self.state not in ENDS and self.state != "paused"

    def problem(self, entry: Entry) -> str:
        """Returns what is holding up the rollout, for Rollout.problem, or an empty string.

        `entry` is the entry of its job, with the status and the lease.
        """
        if not self.needs_worker:
            return ""
        problem = _job_problem(entry)
        if self.is_active:
            return problem or patches.printable(str(self.saved.get("problem", "")))
        return problem and f"the change is not taken back yet, so devices can still fetch it: {problem}"

    def set_devices(self, counts: Counter[str], by_rank: Counter[int]) -> None:
        """Stores the device counts and the canary size in a new record.

        `by_rank` counts the devices that are waiting for the change, by rank.
        """
        canary = plans.canary_size(self.plan, total := counts.total())
        cuts = ranks.cuts_of(by_rank, canary)
        self.job.settings.update(total=total, counts=dict(counts), canary=canary, cuts=cuts)
        _check_size(self.job.settings | {"goal": Goal.ABORT})  # the longest goal

    def message(self) -> pb.Rollout:
        settings, saved = self.job.settings, self.saved
        rollout = pb.Rollout(
            namespace=self.job.namespace, name=self.job.name, plan=self.plan, state=self.state,
            reason=saved.get("reason", ""), total=settings["total"], stage=saved.get("stage", 1),
            limit=saved.get("limit", settings["canary"]), counts=saved.get("counts", settings["counts"]),
            created_ms=self.job.created_ms,
        )  # fmt: skip
        rollout.plan.ClearField("devices")
        rollout.verdicts.update(verdicts_of(rollout.counts, rollout.state, saved.get("kept_bad", 0)))
        rollout.waits_for = awaited(rollout)
        return rollout


def _job_problem(entry: Entry) -> str:
    if entry.job.paused:
        return f"its job is paused: run `holdfast job resume {entry.job.path}`"
    if entry.latest and entry.latest.problem:
        return patches.printable(entry.latest.problem)
    return "" if entry.holder else "no worker holds it. If none runs, start `holdfast worker`"


def new_record(request: pb.RolloutsStartRequest, now_ms: int, home: int = 0) -> Record:
    """Builds the record of a new rollout, or raises INVALID if it is too large.

    The record has no devices until `set_devices` is called.
    """
    settings = {
        "plan": json_format.MessageToDict(request.plan, preserving_proto_field_name=True),
        "goal": Goal.RUN.value, "request_id": request.request_id,
    }  # fmt: skip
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
    if (size := len(json.dumps(settings))) > DEFINITION_BYTES_MAX:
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
            return record if isinstance(record.state, str) else None
    return None


def _completed(record: Record) -> pb.Rollout | None:
    """Decodes the plan into the record, and returns the rollout's message, or None if it is damaged."""
    with suppress(*_DAMAGED, HoldfastError):
        json_format.ParseDict(record.job.settings["plan"], record.plan, ignore_unknown_fields=True)
        plans.complete(record.plan)
        return record.message()
    return None


def _record(entry: Entry) -> Record | None:
    record = _outline(entry)
    return record if record is not None and _completed(record) is not None else None


class Group(NamedTuple):
    """What never changes about a standing rollout. `change` knows no schema."""

    seniority: tuple[int, str]
    change: Change


class _Reading(NamedTuple):
    groups: list[Group]
    guard: int
    at_ms: int


class KnownGroups:
    """The groups that a node has read recently. They are valid while their namespace's guard is unchanged."""

    def __init__(self) -> None:
        self._readings: dict[str, _Reading] = {}

    def get(self, namespace: str, guard: int, now_ms: int) -> list[Group] | None:
        self._readings = {
            name: each for name, each in self._readings.items() if abs(now_ms - each.at_ms) <= GROUPS_KNOWN_MS
        }
        reading = self._readings.get(namespace)
        return reading.groups if reading and reading.guard == guard else None

    def put(self, namespace: str, guard: int, now_ms: int, groups: list[Group]) -> None:
        self._readings[namespace] = _Reading(groups, guard, now_ms)


@lru_cache(maxsize=1024)
def _group_in(path: str, definition: bytes) -> Group | None:
    """It is cached, because all groups are read again whenever a rollout has started."""
    record = _record(entry_of(path, 1, definition, None, None))
    if record is None or not record.plan.standing:
        return None
    return Group(record.seniority, Change(record.plan, record.job.name, record.job.id))


async def listed(entries: Iterable[Entry], limit: int) -> list[pb.Rollout]:
    """Returns the rollouts for Rollouts.List, decoding only the plans that are listed."""
    outlines, rollouts = [], list[pb.Rollout]()
    for number, entry in enumerate(entries, 1):
        if (record := _outline(entry)) is not None:
            outlines.append((record.state not in ENDS, entry.job.created_ms, entry.job.path, record))
        if number % (10 * LISTED_IN_A_TURN) == 0:
            await asyncio.sleep(0)
    for number, (*_, record) in enumerate(sorted(outlines, reverse=True), 1):
        if (message := _completed(record)) is not None:
            message.problem = record.problem(record.entry)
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

    def __init__(self, jobs: Store, namespace: str, known: KnownGroups) -> None:
        self._jobs, self._namespace, self._known = jobs, namespace, known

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

    async def is_taken(self, name: str) -> bool:
        """Returns whether a job of any kind has this name."""
        return bool((await self._read(DEFINITIONS, name))[1])

    async def find(self, name: str) -> Record | None:
        definition, revision = await self._read(DEFINITIONS, name)
        if not revision:
            return None
        entry = entry_of(f"{self._namespace}/{name}", revision, definition, None, None)
        return _record(entry._replace(state=(await self._read(STATES, name))[0]))

    async def get(self, name: str) -> Record:
        if (record := await self.find(name)) is None:
            advice = f"`holdfast rollout status -n {self._namespace}` lists them"
            raise invalid("name", f"namespace {self._namespace} has no rollout {name!r}: {advice}")
        return record

    async def _entries(self, *parts: str) -> list[Entry]:
        return (await read_jobs(self._jobs, [f"{part}{self._namespace}/" for part in parts])).entries

    async def active(self) -> list[Record]:
        """Returns the active rollouts, oldest first. No other plans are decoded."""
        outlines = filter(None, map(_outline, await self._entries(DEFINITIONS, STATES)))
        records = [each for each in outlines if each.is_active and _completed(each) is not None]
        return sorted(records, key=lambda each: each.seniority)

    async def groups(self) -> list[Group]:
        """Returns the standing rollouts, oldest first. Some may have ended, or have been deleted."""
        guard = await self.guard()
        now_ms = self._jobs.now_ms
        groups = self._known.get(self._namespace, guard, now_ms)
        if groups is None:
            groups = await self._read_groups()
            self._known.put(self._namespace, guard, now_ms, groups)
        return groups

    async def _read_groups(self) -> list[Group]:
        entries = await self._entries(DEFINITIONS)
        groups = [
            (_group_in if len(each.definition) <= CACHED_BYTES_MAX else _group_in.__wrapped__)(
                each.job.path, each.definition
            )
            for each in entries
        ]
        return sorted(filter(None, groups), key=lambda each: each.seniority)

    async def listed(self, limit: int) -> list[pb.Rollout]:
        """Returns the namespace's rollouts for Rollouts.List."""
        return await listed(await self._entries(*PARTS), limit)

    async def problem(self, record: Record) -> str:
        """Reads the job's status and lease, and returns the text for Rollout.problem."""
        if not record.needs_worker:
            return ""
        status, _ = await self._read(STATUSES, record.job.name)
        lease, _ = await self._read(LEASES, record.job.name)
        return record.problem(entry_of(record.job.path, 0, record.entry.definition, status, lease or None))

    async def create(self, record: Record, guard: int) -> bool:
        """Stores a new rollout. Returns False if the name is taken or `guard` has changed."""
        definition, *others = (self._key(part, record.job.name) for part in PARTS)
        guard_key = self._key(STATES, GUARD)
        compares = [{"key": definition, "revision": 0}, {"key": guard_key, "revision": guard}]
        steps = [
            _put(definition, {name: getattr(record.job, name) for name in _NEW_FIELDS}),
            _put(guard_key, {}),
        ]
        with advising_if_full():
            return await self._txn(compares, steps + [{"key": key, "delete": {}} for key in others])

    async def trim(self, capacity_bytes: int) -> None:
        """Deletes the oldest ended rollouts until the remaining ended ones fit in `capacity_bytes`.

        The latest always stays, and so does an aborted rollout that no operator has acted on yet.
        """
        outlines = filter(None, map(_outline, await self._entries(DEFINITIONS, STATES, STATUSES)))
        ended = [each.entry for each in outlines if each.state in ENDS and not abort_reason(each.entry)]
        ended.sort(key=lambda each: -(each.status.updated_ms if each.status else each.job.created_ms))
        sizes = accumulate(len(each.definition) + len(each.state) + OTHER_BYTES for each in ended)
        await remove_jobs(self._jobs, ended[max(1, sum(size <= capacity_bytes for size in sizes)) :])

    async def change(self, record: Record, goal: str, *, is_paused: bool) -> bool:
        """Stores a rollout's goal and paused flag. Returns False if its job changed since it was read."""
        old, key = record.entry, self._key(DEFINITIONS, record.job.name)
        put = _put(key, old.changed(settings=old.job.settings | {"goal": goal}, paused=is_paused))
        record.entry = entry_of(old.job.path, old.revision, put["put"]["value"], None, None)
        return await self._txn([{"key": key, "revision": old.revision}], [put])

    async def set_home(self, record: Record, home: int) -> None:
        """Stores the namespace's `home` id in the rollout's job, unless the job has changed meanwhile."""
        await set_home(self._jobs, record.entry, home)

    async def _txn(self, compares: list[Any], steps: list[Any]) -> bool:
        txn: Any = {"compares": compares, "then": steps}
        return (await self._jobs.ask(cache.Operation(txn=txn))).txn.succeeded


def _put(key: bytes, value: object) -> Any:
    return {"key": key, "put": {"value": json.dumps(value).encode()}}


def awaited(rollout: pb.Rollout) -> str:
    """Describes what the rollout is waiting for, or returns "" if it has ended or was not started."""
    if rollout.state == "running":
        return _awaited_in_stage(rollout)
    if rollout.state == "undoing" and (count := rollout.counts.get("reverting", 0)):
        limit = span_text(rollout.plan.deadline_ms)
        return f"{count_text(count, 'device')} to report the earlier values within {limit}, and keep them"
    return {
        "paused": f"`holdfast rollout resume {rollout.name} -n {rollout.namespace}`",
        "standing": "devices that join or leave the group",
        "aborting": "the worker to take the change back from the devices that have not fetched it",
        "undoing": "the worker to restore the earlier values",
    }.get(rollout.state, "")


def _awaited_in_stage(rollout: pb.Rollout) -> str:
    counts, plan = Counter(dict(rollout.counts)), rollout.plan
    written = sum(counts[each] for each in ("pending", "trying", "succeeded", "failed", "kept", "overridden"))
    parts = []
    if unwritten := max(0, min(counts["waiting"], rollout.limit - written)):
        parts.append(f"the worker to write {count_text(unwritten, 'device')}")
    if counts["pending"]:
        parts.append(f"{count_text(counts['pending'], 'device')} to come online and fetch the change")
    if counts["trying"]:
        parts.append(
            f"{count_text(counts['trying'], 'device')} to report it within {span_text(plan.deadline_ms)}"
            + (f" and keep it for {span_text(plan.soak_ms)}" if plan.soak_ms else "")
            + (", and then to be heard again" if plan.heard_again else "")
        )
    return "; ".join(parts) or "the worker's next count"
