"""Leads a rollout: chooses the devices of each step, counts their outcomes, and takes the change back.

The nodes apply a group's rule at each write and sync. So once a change of a group stands or is taken back,
all that is left to do here is to *rewrite* the members, for those who only read them.

Invariants:
- A step is saved, with its devices, before a node writes one of them.
- A step that gives the change is either finished or withdrawn before the next one is saved.
"""

from __future__ import annotations

import asyncio
import copy
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import nullcontext
from functools import partial
from typing import Any, Final

import msgspec
from google.protobuf import json_format
from holdfast._shared.rollouts import AWAITED_MAX, BATCH_MAX, DELETED, GIVING, Action, Goal, Outcome, Vacancy
from holdfast.errors import BusyError, ConditionFailedError
from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE
from holdfast.v1.rollouts_pb2 import (
    RolloutDevice,
    RolloutPlan,
    RolloutsStepRequest,
    RolloutsSurveyRequest,
    RolloutsSurveyResponse,
)

from holdfast_worker.rollout.cluster import Cluster, ConnectedCluster
from holdfast_worker.rollout.pace import IDLE_REST_FACTOR, REST_FACTOR, WRITING_REST_FACTOR, Pace
from holdfast_worker.rollout.permits import Permits
from holdfast_worker.rollout.search import Search, Totals, devices_in
from holdfast_worker.rollout.stages import Settings, State, Tally, decide
from holdfast_worker.run import Run, StoppedError

CALL_S: Final = 30.0
UPGRADE_POLL_S: Final = 2.0
BATCH_S: Final = 0.25
"""A step covers as many devices as the rate allows in this time."""
COUNTED_PER_S: Final = 1000
"""A pessimistic number of devices, which only orders the counts that wait for a permit."""

Actions = Mapping[Any, Action]
"""What to do with the devices that have each `Outcome` or `Vacancy`."""

_HAVE_IT: Final = (
    Outcome.PENDING, Outcome.TRYING, Outcome.SUCCEEDED, Outcome.FAILED, Outcome.UNCHANGED, Outcome.OVERRIDDEN,
)  # fmt: skip
_WITHDRAW: Final = dict.fromkeys((Outcome.PENDING, Outcome.TRYING, Outcome.OVERRIDDEN), Action.WITHDRAW)
_UNDO: Final = dict.fromkeys((*_HAVE_IT, Outcome.KEPT), Action.UNDO)
_REFILL: Final[Actions] = {Vacancy.VACANT: Action.REFILL}
_REWRITE: Final[Actions] = {Outcome.WAITING: Action.REWRITE}


async def work(run: Run) -> None:
    try:
        await Rollout(run, ConnectedCluster(run)).work()
    except ConditionFailedError as error:
        if error.field != "home":  # "home" means that the rollout began in an earlier namespace of this name
            raise
        raise StoppedError(error.message) from None


class Rollout:
    """Drives a rollout for one attempt of its job."""

    def __init__(self, run: Run, cluster: Cluster) -> None:
        self._run = run
        self._cluster = cluster
        self._admin = cluster.admin
        self._settings = run.settings(Settings)
        counts = self._settings.counts
        passed_over = {name: count for name, count in counts.items() if name == Outcome.OVERRIDDEN}
        first = {"limit": self._settings.canary, "counts": counts, "passed_over": passed_over}
        try:
            self._plan = json_format.ParseDict(self._settings.plan, RolloutPlan(), ignore_unknown_fields=True)
            self._state = msgspec.convert(run.state or first, State)
        except (json_format.Error, msgspec.ValidationError) as error:
            what = "its plan or state is damaged"
            raise StoppedError(f"{what}: {error}. Delete the job", logged=what) from None
        self._clock = asyncio.get_running_loop().time
        self._pace = Pace(self._plan, self._clock)
        self._give_at = 0.0
        self._must_count_refusals = False
        self._refusals_stage = 0  # the last stage that has counted them
        self._counting: Permits = run.shared.setdefault((Permits, "counting", run.job.namespace), Permits())
        self._giving: Permits = run.shared.setdefault((Permits, "giving", run.job.namespace), Permits())
        self._search: Search | None = None
        self._searched = 0, 0, b""  # the stage, search and page at which `_search` stands
        self._batch_size = max(1, min(BATCH_MAX, int(self._plan.rate * BATCH_S)))

    @property
    def _is_running(self) -> bool:
        return self._settings.goal is Goal.RUN and not self._state.reason

    @property
    def _has_stood(self) -> bool:
        """A group of 0.7.0 stood without `passed`, which it gets once its members have been rewritten."""
        return self._settings.stands_at_once or self._state.passed or self._state.ended == "standing"

    async def work(self) -> None:
        state = self._state
        while self._plan.standing and not self._plan.group and not await self._is_adopted():
            self._run.report(doing="waiting for `holdfast cluster upgrade --finalize`")
            await asyncio.sleep(UPGRADE_POLL_S)
        if self._is_running and state.ended:
            if state.ended == "done" or state.passed:
                return
            state.batch = []
        if state.batch and state.action in GIVING and not self._is_running:
            await self._step(Action.WITHDRAW, state.batch)  # a frozen worker or node may still have that step
        elif state.batch:
            await self._finish_step()
        if self._is_running:
            await self._spread()
        if self._settings.goal is Goal.UNDO:
            await self._end("undone", _UNDO)
        elif not self._is_running:
            await self._end("aborted", _WITHDRAW)
        elif self._has_stood:
            await self._end("standing", _REWRITE)

    async def _is_adopted(self) -> bool:
        """Returns whether a standing rollout of 0.7.0 has become a group's change.

        Until then its job must stay as it is, because that release needs it after a rollback.
        """
        job = self._run.job
        request = RolloutsSurveyRequest(namespace=job.namespace, name=job.name, devices=["any"])
        try:
            return (await self._admin.rollouts_survey(request)).HasField("stands")
        except BusyError:
            return False

    async def _spread(self) -> None:
        """Runs the stages, until the last one has passed or too many devices have failed.

        It counts the devices first, because a restore may have rolled the saved state back.
        """
        state = self._state
        while not (self._has_stood or state.ended or state.reason):
            capacity = state.capacity
            if self._clock() >= self._pace.count_at:
                await self._judge_stage(self._rest_factor())
            elif capacity and self._clock() >= self._give_at:
                # The shortest stage goes first, so that few are half written and need long counts meanwhile.
                async with self._giving.one(capacity, self._pace.unjudged_s_max) as has_permit:
                    if has_permit:
                        await self._give(capacity)
            else:
                due_at = self._pace.count_at
                if capacity:
                    due_at = min(self._give_at, due_at)
                await asyncio.sleep(due_at - self._clock())

    def _rest_factor(self) -> int:
        if self._state.problem:
            return IDLE_REST_FACTOR
        if self._state.capacity:
            return WRITING_REST_FACTOR
        return REST_FACTOR

    async def _judge_stage(self, rest_factor: int) -> None:
        """Counts the devices that were written, and all others only if the decision depends on them."""
        state = self._state
        # A member that has lost a group's change may want it again, so it gives up its slot in any stage.
        actions: Actions = {}
        if self._plan.standing or state.limit < self._settings.total:
            actions = _REFILL
        if self._plan.standing and state.problem:  # a group must get its defaults in the end
            actions = dict.fromkeys(Vacancy, Action.REFILL)
        tally = await self._count(rest_factor, actions, only_marked=True)
        if tally.stands:  # the job's state is older than the rule, as after a restore
            state.passed = True
            state.problem = ""
            return
        tried = copy.copy(state)
        decide(tried, self._plan, self._settings, tally)
        # Perhaps nobody is waiting any more. Or somebody is again, for a change that no device has kept.
        is_stuck = tried.problem and (self._clock() >= self._pace.check_at or not tally.have_it)
        if tried.passed or tried.ended or is_stuck or self._must_count_refusals:
            tally = await self._count(rest_factor, actions)
            self._must_count_refusals = False
        decide(state, self._plan, self._settings, tally)
        if state.waits_since_ms:
            state.awaited = await self._some_with(state.awaited_outcome)
        await self._save()

    async def _some_with(self, outcome: str) -> list[str]:
        """Returns the first few of the written devices that have this outcome."""
        search = Search([EVERYWHERE], b"")
        survey = partial(self._survey, [outcome], only_marked=True)
        names: list[str] = []
        while self._state.counts.get(outcome) and len(names) < AWAITED_MAX and not search.is_over:
            async with self._counting.one(self._count_due_at({})):
                pages = await search.next_pages(AWAITED_MAX - len(names), survey)
            names += [each.device for each in devices_in(pages)]
        return names

    async def _give(self, capacity: int) -> None:
        state = self._state
        assert self._is_running, "no device gets the change after an abort or undo"
        size = min(capacity, self._batch_size)
        rank_max = state.next_search(self._settings)
        if self._search is None or self._searched != (state.stage, state.search, state.page):
            self._search = Search(await self._ranges(), state.page)
        search = self._search
        survey = partial(self._survey, [Outcome.WAITING], rank_max=rank_max)
        pages = await search.next_pages(size, survey)
        has_refusals = any(page.counts.get(Outcome.REFUSED) for page in pages)
        if has_refusals and self._refusals_stage != state.stage:  # they may be enough to abort
            self._must_count_refusals = True
            self._refusals_stage = state.stage
            self._search = None
            self._pace.count_at = 0.0
            return
        state.page = search.page
        if search.is_over:
            self._search = None
            state.search += 1
        self._searched = state.stage, state.search, state.page
        devices = [each.device for each in devices_in(pages)]
        if devices:
            state.news_ms = state.enough_ms = 0
            is_fast = size == BATCH_MAX and capacity >= 2 * size  # so the next step follows at once
            looking_ahead = search.looking_ahead(size, survey) if is_fast else nullcontext()
            async with looking_ahead:
                await self._step(Action.GIVE, devices)

    async def _ranges(self) -> list[KeyRange]:
        if self._plan.devices:
            return [EVERYWHERE]
        return await self._cluster.ranges_of(self._plan.selection.prefix)

    async def _end(self, ended: str, actions: Actions) -> None:
        state = self._state
        assert self._has_stood or not self._is_running, "the change stands, or is being taken back"
        only_marked = not self._has_stood  # or it has also reached devices without a mark
        if self._plan.standing:
            actions = _REWRITE
        await self._count(0, actions, only_marked=only_marked)
        while ended == "undone":
            state.counts = _with_refusals(state.counts)
            if not state.counts.get(Outcome.REVERTING):
                break
            await self._save()
            await asyncio.sleep(self._pace.count_at - self._clock())
            await self._count(REST_FACTOR, {}, only_marked=only_marked)
        assert not state.batch, "a rollout ends with no step open"
        state.passed = self._has_stood
        state.ended = ended
        state.generation = self._run.job.generation
        await self._save()

    async def _count(self, rest_factor: int, actions: Actions, *, only_marked: bool = False) -> Tally:
        """Counts the devices by outcome, and applies `actions` to those with a matching outcome."""
        state = self._state
        freed = state.freed  # the pass may free more
        totals = await self._visit(actions, only_marked=only_marked)
        unmarked = None if only_marked else totals.unmarked
        if not self._has_stood:
            totals.counts[DELETED] = max(0, state.given - freed - totals.slots)
        if self._is_running:
            self._excuse_deleted(totals.counts)
        state.complete(totals.counts, unmarked, self._settings)
        state.counts = {str(outcome): count for outcome, count in totals.counts.items() if count > 0}
        state.kept_bad = totals.kept_bad
        self._pace.rest_after(totals.busy_s, rest_factor, is_whole=not only_marked)
        return Tally(totals.counts, totals.began_ms, totals.ended_ms, totals.stands)

    def _excuse_deleted(self, counts: Counter[str]) -> None:
        """Counts deleted devices as excused, as far as the job has more excuses than the documents show."""
        unseen = max(0, len(self._settings.excused) - counts[Outcome.EXCUSED])
        gone = min(counts[DELETED], unseen)
        counts[DELETED] -= gone
        counts[Outcome.EXCUSED] += gone

    async def _visit(self, actions: Actions, *, only_marked: bool) -> Totals:
        """Makes the pass of a count."""
        search = Search([EVERYWHERE], b"")  # one page is usually enough
        totals = Totals()
        survey = partial(self._survey, actions, only_marked=only_marked)
        is_paced = actions is _REWRITE and self._is_running
        due_at = self._count_due_at(actions)
        limit = self._batch_size if is_paced else BATCH_MAX
        while not search.is_over:
            async with self._counting.one(due_at):
                began = self._clock()  # the wait for a permit must not prolong the pause after the count
                pages = await search.next_pages(limit, survey)
                busy_s = self._clock() - began
            if not totals.began_ms and not search.is_over:
                search = Search(await self._ranges(), search.page)
            totals.add(pages, busy_s)
            self._state.step = max(self._state.step, *(page.step for page in pages))  # after a restore
            if actions is _REWRITE:
                self._show_rewritten(totals)
            # A survey also lists the devices whose verdict has the name of a wanted outcome.
            listed = [each for each in devices_in(pages) if each.outcome in actions]
            if listed:
                if is_paced:
                    await self._wait_for_rate(len(listed))  # here it holds no permit
                due_at = self._count_due_at(actions)
                async with self._counting.one(due_at):
                    totals.replace(listed, await self._act(actions, listed))
            self._report()
        return totals

    def _show_rewritten(self, totals: Totals) -> None:
        """Counts as waiting all devices that the pass has not reached. The next step saves that."""
        state = self._state
        counts = Counter(totals.counts)
        counts[Outcome.WAITING] += max(0, (state.devices or self._settings.total) - counts.total())
        state.counts = {str(outcome): count for outcome, count in (+counts).items()}

    async def _wait_for_rate(self, devices: int) -> None:
        await asyncio.sleep(self._give_at - self._clock())
        self._give_at = self._clock() + devices / self._plan.rate

    def _count_due_at(self, actions: Actions) -> float:
        """The earliest count gets the next permit, so a short one passes long ones, but not for ever.

        A pass that takes the change back lets none go first.
        """
        is_taking_back = actions and not self._is_running
        if is_taking_back:
            return self._clock()
        return self._clock() + self._state.given / COUNTED_PER_S

    async def _act(self, actions: Actions, devices: Iterable[RolloutDevice]) -> Counter[str]:
        """Applies to each device the action for its outcome, and returns the counts of their new outcomes."""
        counts = Counter[str]()
        for action in dict.fromkeys(actions.values()):
            names = [each.device for each in devices if actions[each.outcome] is action]
            if names:
                counts.update(await self._step(action, names))
        return counts

    async def _survey(
        self, outcomes: Iterable[str], limit: int, places: KeyRange, **fields: Any
    ) -> RolloutsSurveyResponse:
        job = self._run.job
        request = RolloutsSurveyRequest(namespace=job.namespace, name=job.name, outcomes=outcomes, **fields)
        request.limit = limit
        request.page = places.start
        request.until = places.end
        return await self._admin.rollouts_survey(request, timeout_s=CALL_S)

    async def _step(self, action: Action, devices: list[str]) -> Mapping[str, int]:
        """Applies a rollout action to a batch of devices, and returns the counts of their new outcomes.

        The step is saved before it runs.
        """
        state = self._state
        assert not state.batch or action is Action.WITHDRAW, "the last step is finished or withdrawn"
        if action is Action.GIVE:
            await self._wait_for_rate(len(devices))
        state.step += 1
        state.action = action.value
        state.batch = devices
        await self._save()
        return await self._finish_step()

    async def _finish_step(self) -> Mapping[str, int]:
        state = self._state
        job = self._run.job
        assert state.batch, "a step has devices, or a restart would not find it open"
        request = RolloutsStepRequest(namespace=job.namespace, name=job.name, id=job.id, step=state.step)
        done = await self._admin.rollouts_step(request, timeout_s=CALL_S)
        if state.action == Action.GIVE:
            state.given += done.given
            counts = Counter(state.counts) + Counter({Outcome.PENDING.value: done.given})
            state.counts = dict(counts - Counter({Outcome.WAITING.value: done.given}))
        elif state.action == Action.REFILL and done.freed:
            state.free(done.freed)
        self._run.count(len(state.batch))
        state.batch = []
        self._report()
        return dict(done.counts)

    async def _save(self) -> None:
        saved = msgspec.to_builtins(self._state)
        if saved != self._run.state:
            await self._run.save(saved)
        self._report()

    def _report(self) -> None:
        state = self._state
        if not self._is_running:
            self._run.report(doing="taking the change back", done=None, total=None)
            return
        total = sum(state.counts.values()) or self._settings.total  # devices come and go
        doing = f"stage {state.stage}"
        done = state.counts.get(Outcome.SUCCEEDED, 0)
        if self._has_stood:
            doing = "rewriting the members"
            done = max(0, total - state.counts.get(Outcome.WAITING, 0))
        self._run.report(doing=state.ended or doing, done=done, total=total)


def _with_refusals(counts: dict[str, int]) -> dict[str, int]:
    """Recounts as refused the devices that still have the change after an undo.

    Their earlier values must have been refused.
    """
    result = Counter[str]()
    for outcome, count in counts.items():
        has_it = outcome in _HAVE_IT and outcome != Outcome.OVERRIDDEN
        result[Outcome.REFUSED.value if has_it else outcome] += count
    return dict(result)
