"""Rollouts among the jobs of the cluster (docs/design/jobs.md): reads, creates and changes their keys.

Invariant: a rollout is created only if no other one of its namespace was created since `guard` was read.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from google.protobuf import json_format
from holdfast._shared.documents import patches
from holdfast._shared.documents.store import Store
from holdfast._shared.job_keys import DEFINITIONS, LEASES, PARTS, STATES, STATUSES
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.rollouts import ENDS, KIND, Goal
from holdfast.errors import HoldfastError, Reason
from holdfast.v1 import cache_pb2 as cache
from holdfast.v1 import rollouts_pb2 as pb

from holdfast_node.rollouts import plans, ranks
from holdfast_node.rollouts.waiting import awaited

GUARD: Final = ".rollouts"
"""Among the states. No job can have this name."""
SETTINGS_BYTES_MAX: Final = 256 << 10
PAGE_KEYS: Final = 500
LISTED_IN_A_TURN: Final = 10
"""After decoding so many, a list lets the node's other work run."""
LISTED_BYTES_MAX: Final = 1024
_DAMAGED: Final = (ValueError, TypeError, LookupError, AttributeError, RecursionError, json_format.Error)


@dataclass
class Record:
    """A stored rollout.

    Attributes:
        job: its definition, as JSON.
        revision: of the definition.
        saved: the state of its job: holdfast_worker/rollout/stages.py.
    """

    job: dict[str, Any]
    plan: pb.RolloutPlan
    revision: int
    saved: dict[str, Any]

    @property
    def name(self) -> str:
        return str(self.job["name"])

    @property
    def goal(self) -> str:
        return str(self.job["settings"]["goal"])

    @property
    def state(self) -> str:
        """As Rollout.state."""
        ended = self.saved.get("ended", "")
        if self.goal == Goal.UNDO:  # which can be repeated
            is_over = ended == "undone" and self.saved.get("generation") == self.job["generation"]
            return "undone" if is_over else "undoing"
        if self.goal == Goal.ABORT or self.saved.get("reason"):
            return "aborted" if ended == "aborted" else "aborting"
        return "done" if ended == "done" else "paused" if self.job.get("paused") else ended or "running"

    @property
    def is_active(self) -> bool:
        """Whether it may still give its change to a device."""
        return self.state in {"running", "paused", "standing"}

    @property
    def needs_worker(self) -> bool:
        return self.state not in ENDS and self.state != "paused"

    def problem(self, status: bytes, *, is_held: bool) -> str:
        """As Rollout.problem. status: that of its job. is_held: a worker has its lease."""
        if not self.needs_worker:
            return ""
        problem = self._job_problem(status, is_held=is_held)
        if self.is_active:
            return problem or patches.printable(str(self.saved.get("problem", "")))
        return problem and f"the change is not taken back yet, so devices can still fetch it: {problem}"

    def _job_problem(self, status: bytes, *, is_held: bool) -> str:
        if self.job.get("paused"):
            return f"its job is paused: run `holdfast job resume {self.job['namespace']}/{self.name}`"
        with suppress(*_DAMAGED):
            latest = json.loads(status or b"{}")
            if latest.get("generation") == self.job["generation"] and latest.get("problem"):
                return patches.printable(latest["problem"])
        return "" if is_held else "no worker has taken it yet. If none runs, start `holdfast worker`"

    def set_devices(self, counts: Counter[str], by_rank: Counter[int]) -> None:
        """Completes a new record. by_rank: the devices whose answers would prove something."""
        canary = plans.canary_size(self.plan, total := counts.total())
        cuts = ranks.cuts_of(by_rank, canary)
        self.job["settings"] |= {"total": total, "counts": dict(counts), "canary": canary, "cuts": cuts}

    def message(self) -> pb.Rollout:
        settings, saved = self.job["settings"], self.saved
        found = pb.Rollout(
            namespace=self.job["namespace"], name=self.name, plan=self.plan, state=self.state,
            reason=saved.get("reason", ""), total=settings["total"], stage=saved.get("stage", 1),
            limit=saved.get("limit", settings["canary"]), counts=saved.get("counts", settings["counts"]),
            created_ms=self.job["created_ms"],
        )  # fmt: skip
        found.plan.ClearField("devices")
        found.waits_for = awaited(found)
        return found


def new_record(request: pb.RolloutsStartRequest, now_ms: int) -> Record:
    """It has no devices until `set_devices`. Raises INVALID if it is too large."""
    settings = {
        "plan": json_format.MessageToDict(request.plan, preserving_proto_field_name=True),
        "goal": Goal.RUN.value, "request_id": request.request_id,
    }  # fmt: skip
    if (size := len(json.dumps(settings))) > SETTINGS_BYTES_MAX:
        advice = "give the devices a label instead of listing them"
        raise invalid("plan", f"has {size} bytes as JSON, at most {SETTINGS_BYTES_MAX} are allowed: {advice}")
    job = {
        "namespace": request.namespace, "name": request.name, "kind": KIND, "format": 1,
        "id": secrets.token_hex(8), "generation": 1, "paused": False, "created_ms": now_ms,
        "settings": settings,
    }  # fmt: skip
    return Record(job, request.plan, 0, {})


def _outline(definition: bytes, revision: int, state: bytes) -> Record | None:
    """The record with an empty plan, which takes a small part of the time.

    None for another kind of job, and for a damaged one: any administrator can write these keys.
    """
    with suppress(*_DAMAGED):
        job = json.loads(definition)
        if job["kind"] == KIND and isinstance(job["id"], str) and job["generation"] > 0:
            record = Record(job, pb.RolloutPlan(), revision, json.loads(state or b"{}"))
            return record if isinstance(record.state, str) and isinstance(job["created_ms"], int) else None
    return None


def _completed(record: Record) -> pb.Rollout | None:
    """Gives an outline its plan, and returns its message. None: it is damaged."""
    with suppress(*_DAMAGED, HoldfastError):
        json_format.ParseDict(record.job["settings"]["plan"], record.plan, ignore_unknown_fields=True)
        plans.complete(record.plan)
        return record.message()
    return None


def _record(definition: bytes, revision: int, state: bytes) -> Record | None:
    record = _outline(definition, revision, state)
    return record if record is not None and _completed(record) is not None else None


async def listed(
    parts: Mapping[str, Mapping[str, Any]], paths: Iterable[str], limit: int
) -> list[pb.Rollout]:
    """As Rollouts.List. parts: for each part of a job, the items by path. Only those listed are decoded."""

    def value(part: str, path: str) -> bytes:
        return parts[part][path].value if path in parts[part] else b""

    outlines, found = [], list[pb.Rollout]()
    for number, path in enumerate(paths, 1):
        if (record := _outline(value(DEFINITIONS, path), 0, value(STATES, path))) is not None:
            outlines.append((record.state not in ENDS, record.job["created_ms"], path, record))
        if number % (10 * LISTED_IN_A_TURN) == 0:
            await asyncio.sleep(0)
    for number, (_, _, path, record) in enumerate(sorted(outlines, reverse=True), 1):
        if (message := _completed(record)) is not None:
            message.problem = record.problem(value(STATUSES, path), is_held=path in parts[LEASES])
            if len(message.plan.desired.encode()) > LISTED_BYTES_MAX:
                message.plan.ClearField("desired")
            found.append(message)
            if len(found) == limit:
                break
        if number % LISTED_IN_A_TURN == 0:
            await asyncio.sleep(0)
    return sorted(found, key=lambda each: (each.created_ms, each.namespace, each.name))


async def scan_jobs(jobs: Store, prefix: str) -> dict[str, Any]:
    """The items of the namespace of jobs, by what follows the prefix. Raises HoldfastError."""
    found: dict[str, Any] = {}
    scan: Any = {"range": {"prefix": prefix.encode()}, "limit": PAGE_KEYS}
    while True:
        try:
            page = (await jobs.ask(cache.Operation(sequence=1, scan=scan))).page
        except HoldfastError as problem:
            if problem.reason is not Reason.UNKNOWN_NAMESPACE:
                raise
            return {}
        found |= {item.key.decode(errors="replace").removeprefix(prefix): item for item in page.items}
        if not page.next:
            return found
        scan["from"] = page.next


class Records:
    """The rollouts of one namespace. Methods raise HoldfastError."""

    def __init__(self, jobs: Store, namespace: str) -> None:
        self._jobs, self._namespace = jobs, namespace

    def _key(self, part: str, name: str) -> bytes:
        return f"{part}{self._namespace}/{name}".encode()

    async def _read(self, part: str, name: str) -> tuple[bytes, int]:
        try:
            return await self._jobs.read(self._key(part, name))
        except HoldfastError as problem:
            if problem.reason is not Reason.UNKNOWN_NAMESPACE:
                raise
            return b"", 0

    async def guard(self) -> int:
        return (await self._read(STATES, GUARD))[1]

    async def is_taken(self, name: str) -> bool:
        """By any kind of job."""
        return bool((await self._read(DEFINITIONS, name))[1])

    async def find(self, name: str) -> Record | None:
        definition, revision = await self._read(DEFINITIONS, name)
        return _record(definition, revision, (await self._read(STATES, name))[0]) if revision else None

    async def get(self, name: str) -> Record:
        if (found := await self.find(name)) is None:
            advice = "`holdfast rollout status` lists them"
            raise invalid("name", f"namespace {self._namespace} has no rollout {name!r}: {advice}")
        return found

    async def _scan(self, part: str) -> dict[str, Any]:
        return await scan_jobs(self._jobs, self._key(part, "").decode())

    async def all(self) -> list[Record]:
        """Oldest first."""
        definitions = await self._scan(DEFINITIONS)
        states = await self._scan(STATES) if definitions else {}
        found = (
            _record(item.value, item.revision, states[name].value if name in states else b"")
            for name, item in definitions.items()
        )
        return sorted(filter(None, found), key=lambda each: each.job["created_ms"])

    async def listed(self, limit: int) -> list[pb.Rollout]:
        """As Rollouts.List."""
        parts = {part: await self._scan(part) for part in PARTS}
        return await listed(parts, parts[DEFINITIONS], limit)

    async def problem(self, record: Record) -> str:
        """As Rollout.problem."""
        if not record.needs_worker:
            return ""
        status, _ = await self._read(STATUSES, record.name)
        _, lease = await self._read(LEASES, record.name)
        return record.problem(status, is_held=bool(lease))

    async def create(self, record: Record, guard: int) -> bool:
        """False: the name is taken, or `guard` has changed."""
        definition, *others = (self._key(part, record.name) for part in PARTS)
        guard_key = self._key(STATES, GUARD)
        compares = [{"key": definition, "revision": 0}, {"key": guard_key, "revision": guard}]
        steps = [_put(definition, record.job), _put(guard_key, {})]
        return await self._txn(compares, steps + [{"key": key, "delete": {}} for key in others])

    async def change(self, record: Record, goal: str, *, is_paused: bool) -> bool:
        """Changes the record, and stores it unless another change came first."""
        job, key = record.job, self._key(DEFINITIONS, record.name)
        job["settings"]["goal"], job["paused"], job["generation"] = goal, is_paused, job["generation"] + 1
        return await self._txn([{"key": key, "revision": record.revision}], [_put(key, job)])

    async def _txn(self, compares: list[Any], steps: list[Any]) -> bool:
        txn: Any = {"compares": compares, "then": steps}
        return (await self._jobs.ask(cache.Operation(txn=txn))).txn.succeeded


def _put(key: bytes, value: object) -> Any:
    return {"key": key, "put": {"value": json.dumps(value).encode()}}
