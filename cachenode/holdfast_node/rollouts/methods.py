"""The methods of holdfast.v1.Rollouts. The caller checks permissions and the namespace's settings."""

from __future__ import annotations

from contextlib import aclosing
from functools import partial

from holdfast._shared.device_rules import DeviceRules
from holdfast._shared.documents import gate
from holdfast._shared.documents.groups import Groups, GroupStore
from holdfast._shared.documents.inputs import Inputs
from holdfast._shared.documents.listing import check_finalized
from holdfast._shared.documents.paging import Paging
from holdfast._shared.documents.selection import Selection
from holdfast._shared.documents.store import Store
from holdfast._shared.protocol.argument_types import invalid
from holdfast._shared.rollouts import BATCH_MAX, GIVING, OUTCOMES_ASKED, VERDICTS, Action, Goal, Outcome
from holdfast.errors import Reason, error
from holdfast.keys import KEY_BYTES_MAX
from holdfast.v1 import rollouts_pb2 as pb
from holdfast.v1.cache_pb2 import DeviceStep
from holdfast.v1.device_record_pb2 import DeviceSearch

from holdfast_node.rollouts import excuses, homes, plans
from holdfast_node.rollouts.one_rollout import OneRollout
from holdfast_node.rollouts.records import Record, Records
from holdfast_node.rollouts.recount import recount
from holdfast_node.rollouts.selecting import Selector, fleet_of
from holdfast_node.rollouts.standing import Standing
from holdfast_node.rollouts.starting import Host, Starter, planned
from holdfast_node.rollouts.steps import Allowed, run_step
from holdfast_node.rollouts.surroundings import LookedUp
from holdfast_node.v1.rollout_search_pb2 import RolloutSearch

PAGE_DEVICES = 1000
PAGE_KEYS = 2000
PAGE_MS = 1000
_Change = pb.RolloutsChangeRequest


class Methods:
    """Implements the Rollouts methods for one call. Methods raise HoldfastError."""

    def __init__(self, store: Store, records: Records, groups: GroupStore, host: Host) -> None:
        """`store` has the devices of the namespace, and `records` its rollouts."""
        self._store = store
        self._records = records
        self._host = host
        self._standing = Standing(store.namespace, records, groups)

    async def _own(self, name: str) -> Record:
        """Returns the rollout, or raises CONDITION_FAILED if it began in another namespace of this name."""
        while True:
            record = await self._records.get(name)
            home = self._host.home()
            if record.job.home == home:
                return record
            if not await homes.belongs(record, self._store, home):
                raise homes.other_home(record.job)
            await self._records.set_home(record, home)

    async def _aligned(self, name: str) -> tuple[Record, Groups]:
        """Returns the rollout, and the groups by which its devices are judged."""
        while True:
            record = await self._own(name)
            if not record.plan.standing:
                return record, self._store.groups
            groups = await self._standing.align(record, self._store.now_ms)
            if groups is not None:
                return record, groups

    async def _shown(self, record: Record) -> pb.Rollout:
        rollout = record.message()
        rollout.problem = await self._records.problem(record)
        return rollout

    async def start(self, request: pb.RolloutsStartRequest) -> pb.RolloutsStartResponse:
        plans.check_start(request)
        _check_is_standing(request.plan, self._store.rules, self._store.namespace)
        check_finalized(self._store, Selection(request.plan.selection))
        order = OneRollout(request, self._store.now_ms, self._host.home())
        started = await Starter(self._store, self._records, self._standing, self._host).start(order)
        (record,) = started.records
        if started.before is None:
            return pb.RolloutsStartResponse(rollout=await self._shown(record))
        if request.dry_run:
            return pb.RolloutsStartResponse(rollout=planned(record))
        return pb.RolloutsStartResponse(rollout=record.message())

    async def get(self, request: pb.RolloutsGetRequest) -> pb.RolloutsGetResponse:
        rollout = await self._shown(await self._records.get(request.name))
        await recount(rollout, partial(self._selector, pb.RolloutsSurveyRequest(name=request.name)))
        return pb.RolloutsGetResponse(rollout=rollout)

    async def list(self, request: pb.RolloutsListRequest) -> pb.RolloutsListResponse:
        return pb.RolloutsListResponse(rollouts=await self._records.listed(request.limit))

    async def change(self, request: pb.RolloutsChangeRequest) -> pb.RolloutsChangeResponse:
        while True:
            record = await self._own(request.name)
            if request.HasField("if_created_ms") and request.if_created_ms != record.job.created_ms:
                why = f"another rollout has the name {request.name} now: look at it first"
                raise error(Reason.CONDITION_FAILED, why, field="if_created_ms")
            goal, is_paused = _wanted(record, request.action)
            if record.plan.standing and goal != Goal.RUN:
                has_ended = await self._standing.end(record, goal)
                if not has_ended:
                    rollout = await self._shown(record)
                    rollout.stands = True
                    return pb.RolloutsChangeResponse(rollout=rollout)
            is_stuck = bool(await self._records.problem(record))
            is_new = (goal, is_paused) != (record.goal, record.job.paused)
            must_write = is_new or is_stuck or record.state == "undone"
            if not must_write or await self._records.change(record, goal, is_paused=is_paused):
                return pb.RolloutsChangeResponse(rollout=await self._shown(record))

    async def excuse(self, request: pb.RolloutsExcuseRequest) -> pb.RolloutsExcuseResponse:
        if not 0 < len(request.devices) <= PAGE_DEVICES:
            raise invalid("devices", f"has {len(request.devices)} names, but needs 1 to {PAGE_DEVICES}")
        plans.check_names(request.devices)
        record = await self._own(request.name)
        if not record.is_staging:
            state = "has no stages left" if record.is_active else f"is {record.state}"
            raise invalid("name", f"rollout {request.name} {state}, so no stage waits for a device")
        if not self._store.groups.is_adopted:
            raise gate.not_finalized(self._store.namespace, "this call excuses devices")
        present = await excuses.check(self._store, record, request.devices)
        while not await self._records.add_excuses(record, request.devices):
            record = await self._own(request.name)
        await excuses.excuse(self._store, record, present)
        response = pb.RolloutsExcuseResponse()
        survey = pb.RolloutsSurveyRequest(name=request.name, outcomes=list(Outcome), devices=request.devices)
        while True:
            page = await self.survey(survey)
            response.devices.extend(page.devices)
            if not page.next:
                return response
            survey.page = page.next

    async def survey(self, request: pb.RolloutsSurveyRequest) -> pb.RolloutsSurveyResponse:
        _check_survey(request)
        store = self._store
        selector = await self._selector(request)
        tally = selector.survey.tally
        following = b""
        asked = pb.RolloutsSurveyRequest(
            name=request.name,
            outcomes=request.outcomes,
            only_marked=request.only_marked,
            devices=request.devices,
        )
        paging = Paging(store, request, asked)
        steps = selector.read(paging.places(), lambda: request.limit - len(tally.devices))
        async with aclosing(steps):
            async for documents, following in steps:  # noqa: B007 - the last one is the page's `next`
                for document in documents:
                    await selector.count(document)
                is_long = tally.counts.total() >= PAGE_KEYS or store.elapsed_ms >= PAGE_MS
                if is_long or len(tally.devices) >= request.limit:
                    break
        if not selector.is_by_names:  # those that this node has judged came after their shard's
            tally.devices.sort(key=lambda each: store.place_of(each.device.encode()))
        return pb.RolloutsSurveyResponse(
            **tally.fields(), next=paging.next_at(following), now_ms=store.now_ms, stands=selector.stands
        )

    async def _selector(self, request: pb.RolloutsSurveyRequest) -> Selector:
        inputs = Inputs(self._store)
        record, inputs.groups = await self._aligned(request.name)
        schema_text = await inputs.supply(inputs.schema)
        around = LookedUp(inputs, self._records, record, schema_text)
        query = DeviceSearch(marks=[record.change_id], only_marked=request.only_marked)
        rank_max = request.rank_max if request.HasField("rank_max") else None
        search = RolloutSearch(outcomes=sorted(set(request.outcomes)), rank_max=rank_max)
        return Selector(record, around, query, search, request.devices)

    async def step(self, request: pb.RolloutsStepRequest) -> pb.RolloutsStepResponse:
        record, groups = await self._aligned(request.name)
        _check_step(record, request)
        return await run_step(self._store, request, record.saved["batch"][:BATCH_MAX], record.plan, groups)

    async def allow(self, request: DeviceStep, inputs: Inputs, rules: str, checked_ms: int) -> Allowed:
        """Reads a rollout for the writer of one of its devices. This is an `Allow`."""
        record = await self._own(request.name)
        _check_step(record, request)
        if record.saved["action"] in GIVING:  # it may have begun just as the table was claimed
            _check_is_standing(record.plan, inputs.rules, self._store.namespace)
        fleet = fleet_of(record, LookedUp(inputs, self._records, record, rules))
        return Allowed(fleet, Action(record.saved["action"]), checked_ms)


def _check_step(record: Record, request: pb.RolloutsStepRequest | DeviceStep) -> None:
    """Raises CONDITION_FAILED unless the rollout has saved this step, and still allows it."""
    if (record.job.id, record.saved.get("step")) != (request.id, request.step):
        raise error(Reason.CONDITION_FAILED, f"step {request.step} is not the job's latest")
    if record.job.paused or (record.saved["action"] in GIVING and not record.is_active):
        raise error(Reason.CONDITION_FAILED, f"rollout {request.name} is {record.state}")


def _check_is_standing(plan: pb.RolloutPlan, rules: DeviceRules, namespace: str) -> None:
    """In a namespace that follows a table, only the defaults of groups can be rolled out."""
    if rules.table is not None and not plan.standing:
        command = f"holdfast group apply FILE -n {namespace}"
        owned = f"the settings of its devices, except for the defaults of groups (`{command}`)"
        raise rules.table.refusal(owned, namespace)


def _wanted(record: Record, action: int) -> tuple[str, bool]:
    """Returns a rollout's goal after an operator's action, and whether its job is then paused."""
    if action == _Change.ACTION_UNDO:
        return Goal.UNDO, False
    if action not in {_Change.ACTION_PAUSE, _Change.ACTION_RESUME, _Change.ACTION_ABORT}:
        raise invalid("action", "must be PAUSE, RESUME, ABORT or UNDO")
    if action == _Change.ACTION_ABORT and record.goal != Goal.UNDO:
        return Goal.ABORT, False
    if not (record.is_active or (record.stands and action == _Change.ACTION_RESUME)):
        raise invalid("name", f"rollout {record.job.name} is {record.state}: to continue, start a new one")
    return Goal.RUN, action == _Change.ACTION_PAUSE


def _check_survey(request: pb.RolloutsSurveyRequest) -> None:
    unknown = set(request.outcomes) - OUTCOMES_ASKED
    if unknown:
        raise invalid("outcomes", f"{min(unknown)[:40]!r} is none of {', '.join(VERDICTS)}")
    if request.limit > PAGE_DEVICES:
        raise invalid("limit", f"must be at most {PAGE_DEVICES}, not {request.limit}")
    if len(request.page) > 2 * KEY_BYTES_MAX:
        raise invalid("page", "must be `next` of an earlier page")
    if len(request.devices) > PAGE_DEVICES:
        raise invalid("devices", f"has {len(request.devices)} names, at most {PAGE_DEVICES} are allowed")
    plans.check_names(request.devices)
    request.limit = request.limit or PAGE_DEVICES
