"""The methods of holdfast.v1.Rollouts. Rights and the settings of the namespace are the caller's job."""

from __future__ import annotations

import secrets
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import Any, Final

from holdfast._shared.documents.document import Document
from holdfast._shared.documents.store import Store
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.rollouts import BATCH_MAX, Action, Goal, Outcome
from holdfast.errors import InvalidError, Reason, error
from holdfast.keys import KEY_BYTES_MAX, NAMESPACE
from holdfast.v1 import rollouts_pb2 as pb

from holdfast_node.devices.rollouts import plans
from holdfast_node.devices.rollouts.change import Change
from holdfast_node.devices.rollouts.fleet import Fleet, documents, overlap_error
from holdfast_node.devices.rollouts.records import Record, Records, new_record

PAGE_DEVICES, PAGE_KEYS = 1000, 2000
LISTED_BYTES_MAX: Final = 1024
REQUEST_ID_BYTES_MAX: Final = 64
_Change = pb.RolloutsChangeRequest


def check_name(name: str) -> None:
    if not NAMESPACE.match(name):
        allowed = "1 to 64 of a-z, 0-9, '.', '_' and '-', starting and ending with a letter or digit"
        raise invalid("name", f"{name[:200]!r} is not a valid name of a rollout: use {allowed}")


class Methods:
    """For one call. Methods raise HoldfastError."""

    def __init__(self, store: Store, records: Records, prepare: Callable[[], Awaitable[None]]) -> None:
        """store: of the devices. prepare: creates the namespace of jobs, unless it exists."""
        self._store, self._records, self._prepare = store, records, prepare

    async def _fleet(self, record: Record) -> Fleet:
        return Fleet(self._store, self._records, record, await self._store.schema())

    async def _shown(self, record: Record) -> pb.Rollout:
        found = record.message()
        found.problem = await self._records.problem(record)
        return found

    async def start(self, request: pb.RolloutsStartRequest) -> pb.RolloutsStartResponse:
        plans.complete(request.plan)
        if len(request.request_id.encode()) > REQUEST_ID_BYTES_MAX:
            raise invalid("request_id", f"has more than {REQUEST_ID_BYTES_MAX} bytes")
        job_id, records = request.request_id or secrets.token_hex(8), self._records
        fleet = await self._fleet(new_record(request, job_id, {}, 0))
        counts: dict[str, int] | None = None
        cleared: set[str] = set()
        while True:
            guard = await records.guard()
            if await records.is_taken(request.name):
                return pb.RolloutsStartResponse(rollout=await self._repeated(request, job_id))
            others = [
                each for each in await records.all() if each.is_active and each.job["id"] not in cleared
            ]
            rivals = [
                Change(each.plan, each.name, each.job["id"]) for each in others if each.name != request.name
            ]
            rivals = [each for each in rivals if fleet.change.shared_path(each.values)]
            if counts is None or rivals:
                counts = await self._examine(fleet, rivals)
            cleared.update(each.job["id"] for each in others)
            record = new_record(request, job_id, counts, self._store.now_ms)
            response = pb.RolloutsStartResponse(rollout=record.message())
            if request.dry_run:
                response.rollout.state = "planned"
                return response
            await self._prepare()
            if await records.create(record, guard):
                return response

    async def _repeated(self, request: pb.RolloutsStartRequest, job_id: str) -> pb.Rollout:
        found = await self._records.find(request.name)
        if found is None or found.job["id"] != job_id:
            path = f"{request.namespace}/{request.name}"
            advice = f"choose another name, or give up its undo with `holdfast job delete {path}`"
            raise invalid("name", f"job {path} already exists: {advice}")
        return await self._shown(found)

    async def _examine(self, fleet: Fleet, rivals: list[Change]) -> dict[str, int]:
        """Counts the devices. Raises INVALID if the rollout cannot start. rivals: they share a field."""
        plan, counts = fleet.change.plan, Counter[str]()
        for rival in rivals:
            if plan.standing and rival.plan.standing and _contains_or_is_within(plan, rival.plan):
                advice = f"to replace it, run `holdfast rollout abort {rival.name}` first"
                raise invalid(
                    "overlap", f"standing rollout {rival.name} sets a same field for this group: {advice}"
                )
        async for place, document in documents(self._store, plan):
            if document is None and plan.devices:
                raise invalid("devices", f"there is no device {plan.devices[int.from_bytes(place)]!r}")
            if document is not None and fleet.change.selects(document):
                counts[await _forecast(fleet, rivals, document)] += 1
        if not counts and not plan.standing:
            advice = "check the namespace, and try the selection with `holdfast device list`"
            raise invalid("selection", f"matches no device: {advice}")
        return dict(counts)

    async def get(self, request: pb.RolloutsGetRequest) -> pb.RolloutsGetResponse:
        return pb.RolloutsGetResponse(rollout=await self._shown(await self._records.get(request.name)))

    async def list(self, _: pb.RolloutsListRequest) -> pb.RolloutsListResponse:
        found = [await self._shown(record) for record in await self._records.all()]
        for each in found:
            if len(each.plan.desired.encode()) > LISTED_BYTES_MAX:
                each.plan.ClearField("desired")
        return pb.RolloutsListResponse(rollouts=found)

    async def change(self, request: pb.RolloutsChangeRequest) -> pb.RolloutsChangeResponse:
        while True:
            record = await self._records.get(request.name)
            goal, is_paused = _wanted(record, request.action)
            is_stuck = record.state != "paused" and bool(await self._records.problem(record))
            is_new = (goal, is_paused) != (record.goal, bool(record.job.get("paused")))
            if not (is_new or is_stuck or record.state == "undone"):
                return pb.RolloutsChangeResponse(rollout=await self._shown(record))
            if await self._records.change(record, goal, is_paused=is_paused):
                return pb.RolloutsChangeResponse(rollout=record.message())

    async def survey(self, request: pb.RolloutsSurveyRequest) -> pb.RolloutsSurveyResponse:
        _check_survey(request)
        record = await self._records.get(request.name)
        fleet, response = await self._fleet(record), pb.RolloutsSurveyResponse()
        wanted, examined = set(request.outcomes), 0
        pages: Any = documents(self._store, record.plan, request.page)
        async with aclosing(pages):
            async for place, document in pages:
                if request.until and place >= request.until:
                    break
                verdict = document and await fleet.verdict(document)
                is_listed = verdict and verdict.outcome in wanted
                if examined >= PAGE_KEYS or (is_listed and len(response.devices) >= request.limit):
                    response.next = place
                    break
                examined += 1
                if verdict:
                    response.counts[verdict.outcome] += 1
                if verdict and is_listed:
                    response.devices.add(
                        device=document.device, outcome=verdict.outcome, detail=verdict.detail
                    )
        response.now_ms = self._store.now_ms
        return response

    async def step(self, request: pb.RolloutsStepRequest) -> pb.RolloutsStepResponse:
        record = await self._records.get(request.name)
        saved = record.saved
        if (record.job["id"], saved.get("step")) != (request.id, request.step):
            raise error(Reason.CONDITION_FAILED, f"step {request.step} is not the job's latest")
        action, devices = Action(saved["action"]), saved["batch"][:BATCH_MAX]
        if record.job.get("paused") or (action is Action.GIVE and not record.is_active):
            raise error(Reason.CONDITION_FAILED, f"rollout {request.name} is {record.state}")
        return await (await self._fleet(record)).step(request.step, action, devices)


async def _forecast(fleet: Fleet, rivals: list[Change], document: Document) -> str:
    for rival in rivals:
        if rival.selects(document):
            raise overlap_error(rival.name, fleet.change.shared_path(rival.values) or (), document.device)
    try:
        draft = await fleet.draft(document)
    except InvalidError as problem:
        if problem.field == "overlap":
            raise
        message = f"{problem.message} (for device {document.device!r}, and perhaps others)"
        raise error(Reason.INVALID, message, field=problem.field) from None
    return (
        Outcome.OVERRIDDEN
        if not draft.fields
        else Outcome.UNCHANGED
        if draft.is_unchanged
        else Outcome.WAITING
    )


def _contains_or_is_within(one: pb.RolloutPlan, other: pb.RolloutPlan) -> bool:
    """Whether all future members of one group are also in the other."""
    return any(
        inner.prefix.startswith(outer.prefix) and dict(outer.labels).items() <= dict(inner.labels).items()
        for inner, outer in ((one.selection, other.selection), (other.selection, one.selection))
    )


def _wanted(record: Record, action: int) -> tuple[str, bool]:
    """The goal after an action, and whether the job is then paused."""
    if action == _Change.ACTION_UNDO:
        return Goal.UNDO, False
    if action not in {_Change.ACTION_PAUSE, _Change.ACTION_RESUME, _Change.ACTION_ABORT}:
        raise invalid("action", "must be PAUSE, RESUME, ABORT or UNDO")
    if action == _Change.ACTION_ABORT and record.goal != Goal.UNDO:
        return (record.goal if record.state == "aborted" else Goal.ABORT), False
    if not record.is_active:
        raise invalid("name", f"rollout {record.name} is {record.state}: to go on, start a new one")
    return Goal.RUN, action == _Change.ACTION_PAUSE


def _check_survey(request: pb.RolloutsSurveyRequest) -> None:
    if unknown := set(request.outcomes) - set(Outcome):
        raise invalid("outcomes", f"{min(unknown)[:40]!r} is none of {', '.join(Outcome)}")
    if request.limit > PAGE_DEVICES:
        raise invalid("limit", f"may be {PAGE_DEVICES}, is {request.limit}")
    if max(len(request.page), len(request.until)) > 2 * KEY_BYTES_MAX:
        raise invalid("page", "must be `next` of an earlier page")
    request.limit = request.limit or PAGE_DEVICES
