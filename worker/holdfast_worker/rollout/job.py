"""Leads a rollout: chooses the devices of each step, counts their outcomes, and takes the change back.

Invariants:
- A step is saved, with its devices, before a node writes one of them.
- A step that gives the change is either finished or withdrawn before the next one is saved.
"""

from __future__ import annotations

import asyncio
import copy
import math
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import nullcontext, suppress
from functools import partial
from typing import Any, Final

import msgspec
from google.protobuf import json_format
from holdfast._shared.rollouts import BATCH_MAX, DELETED, GIVING, Action, Goal, Outcome, Vacancy
from holdfast.errors import ConditionFailedError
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
from holdfast_worker.rollout.news import News
from holdfast_worker.rollout.pace import CHECK_S, IDLE_REST_FACTOR, REST_FACTOR, WRITING_REST_FACTOR, Pace
from holdfast_worker.rollout.search import Search, Totals, devices_in
from holdfast_worker.rollout.slots import Slots
from holdfast_worker.rollout.stages import Settings, State, Tally, decide, next_due_ms
from holdfast_worker.run import Run, StoppedError

CALL_S: Final = 30.0
BATCH_S: Final = 0.25
"""A step covers as many devices as the rate allows in this time."""
COUNTED_PER_S: Final = 1000
"""A pessimistic number of devices, which only orders the counts that wait for a slot."""

Actions = Mapping[Any, Action]
"""What to do with the devices that have each `Outcome` or `Vacancy`."""

_HAVE_IT: Final = (
    Outcome.PENDING, Outcome.TRYING, Outcome.SUCCEEDED, Outcome.FAILED, Outcome.UNCHANGED, Outcome.OVERRIDDEN,
)  # fmt: skip
_WITHDRAW: Final = dict.fromkeys((Outcome.PENDING, Outcome.TRYING, Outcome.OVERRIDDEN), Action.WITHDRAW)
_UNDO: Final = dict.fromkeys((*_HAVE_IT, Outcome.KEPT), Action.UNDO)
_RELEASE_LEAVERS: Final[Actions] = {Outcome.LEFT: Action.UNDO}
_FOLLOW_GROUP: Final[Actions] = {Outcome.WAITING: Action.GIVE, **_RELEASE_LEAVERS}
_KEEP_STAGE: Final[Actions] = {Vacancy.VACANT: Action.REFILL, **_RELEASE_LEAVERS}


class _BadDefaultError(Exception):
    """Too many members of a group that stands have failed, so whatever is serving others must stop."""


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
        self._run, self._cluster, self._admin = run, cluster, cluster.admin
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
        self._pace, self._give_at = Pace(self._plan, self._clock), 0.0
        self._must_count_refusals, self._refusals_stage = False, 0  # the last stage that has counted them
        self._counting: Slots = run.shared.setdefault((Slots, "counting", run.job.namespace), Slots())
        self._giving: Slots = run.shared.setdefault((Slots, "giving", run.job.namespace), Slots())
        self._news: News | None = None
        self._search: Search | None = None
        self._searched = 0, 0, b""  # the stage, search and page at which `_search` stands
        self._batch_size = max(1, min(BATCH_MAX, int(self._plan.rate * BATCH_S)))

    async def work(self) -> None:
        state, goal = self._state, self._settings.goal
        is_running = goal is Goal.RUN and not state.reason
        if state.batch and state.action in GIVING and not is_running:
            await self._step(Action.WITHDRAW, state.batch)  # a frozen worker or node may still have that step
        elif state.batch:
            await self._finish_step()
        if is_running and not state.ended:
            await self._spread()
        if is_running and state.ended == "standing" and not state.reason:
            async with self._cluster.following(news := News(self._plan, self._run.job.id)):
                with suppress(_BadDefaultError):
                    await self._stand(news)
                self._news = None
        if goal is Goal.UNDO:
            await self._end("undone", _UNDO)
        elif goal is Goal.ABORT or state.reason:
            await self._end("aborted", {**_WITHDRAW, **self._suspects()})

    def _suspects(self) -> Actions:
        """A default must not return to a bad device once somebody has overridden it."""
        return {Outcome.FAILED: Action.WITHDRAW} if self._plan.standing else {}

    async def _spread(self) -> None:
        """Runs the stages, until the last one has passed or too many devices have failed.

        It counts the devices first, because a restore may have rolled the saved state back.
        """
        state = self._state
        while not state.ended and not state.reason:
            capacity = state.capacity(self._plan, self._settings)
            if self._clock() >= self._pace.count_at:
                rest_factor = WRITING_REST_FACTOR if capacity else REST_FACTOR
                await self._judge_stage(IDLE_REST_FACTOR if state.problem else rest_factor)
            elif capacity and self._clock() >= self._give_at:
                # The shortest stage goes first, so that few are half written and need long counts meanwhile.
                async with self._giving.one(capacity, self._pace.unjudged_s_max) as has_slot:
                    if has_slot:
                        await self._give(capacity)
            else:
                due_at = min(self._give_at, self._pace.count_at) if capacity else self._pace.count_at
                await asyncio.sleep(due_at - self._clock())

    async def _judge_stage(self, rest_factor: int) -> None:
        """Counts the devices that were written, and all others only if the decision depends on them."""
        state = self._state
        will_stand = state.will_stand(self._plan, self._settings)
        actions = _RELEASE_LEAVERS if will_stand else {}
        if state.limit < self._settings.total:
            # A group must get its defaults in the end, but others try them only once this stage is judged.
            actions = {**_KEEP_STAGE, **({Vacancy.SPENT: Action.REFILL} if state.problem else {})}
        tally = await self._count(rest_factor, actions, only_marked=True)
        decide(tried := copy.copy(state), self._plan, self._settings, tally)
        # Perhaps nobody is waiting any more.
        is_stuck = tried.problem and self._clock() >= self._pace.check_at
        # A group whose stage has room for all stands in any case, and `_stand` begins with a whole count.
        if (tried.ended and not will_stand) or is_stuck or self._must_count_refusals:
            tally = await self._count(rest_factor, actions)
            self._must_count_refusals = False
        decide(state, self._plan, self._settings, tally)
        await self._save()

    async def _stand(self, news: News) -> None:
        """Follows the group until too many devices have failed. It counts only when there is a reason."""
        self._news, state, due_at = news, self._state, 0.0
        while True:
            count_at = max(self._pace.count_at, due_at if news.is_live and not news.must_count else 0)
            if self._clock() >= count_at:
                count_at = news.turn_at()
            if self._clock() >= count_at:  # it goes first, however fast devices join
                news.must_count = news.has_lost_movers = news.has_gap = False
                verdict_old_at = self._pace.verdict_old_at
                tally = await self._count(IDLE_REST_FACTOR, _FOLLOW_GROUP)
                if self._pace.verdict_old_at != verdict_old_at:  # the tally is older than the last verdict
                    tally = await self._count(IDLE_REST_FACTOR, {}, only_marked=True)
                await self._judge_group(tally)
                due_ms = next_due_ms(state, self._plan, tally)
                due_s = (due_ms - tally.ended_ms) / 1000 if due_ms else math.inf
                due_at = min(self._clock() + due_s, self._pace.check_at)
            elif news.movers:
                await self._serve_movers(news)
                await self._save()
            else:
                await news.wait(min(count_at - self._clock(), CHECK_S))

    async def _judge_group(self, tally: Tally) -> None:
        decide(self._state, self._plan, self._settings, tally)
        self._pace.note_verdict()
        await self._save()
        if self._state.reason:
            raise _BadDefaultError

    async def _prepare_to_serve(self, devices: Iterable[RolloutDevice], pass_s: float = 0) -> None:
        """Waits for the rate, and judges a group if it would otherwise grow much or long on an old verdict.

        `pass_s` is how long the pass that found the devices has kept the group from counting.
        """
        if not (waiting := sum(each.outcome == Outcome.WAITING for each in devices)):
            return
        await asyncio.sleep(self._give_at - self._clock())  # here it holds no slot
        is_due = self._state.outgrows_verdict(waiting) or pass_s >= self._pace.unjudged_s_max
        if is_due and self._clock() >= self._pace.verdict_old_at:
            # Nobody serves the leavers once the verdict has aborted the rollout.
            tally = await self._count(WRITING_REST_FACTOR, _RELEASE_LEAVERS, only_marked=True)
            await self._judge_group(tally)

    async def _serve_movers(self, news: News) -> None:
        """Serves the devices that have joined or left the group, which need not wait for a count.

        A step adds the devices that it has written to the pending ones. Any other result needs a count.
        """
        names = [*news.movers][: self._batch_size]
        for name in names:
            del news.movers[name]
        page = await self._survey(_FOLLOW_GROUP, len(names), EVERYWHERE, devices=names)
        await self._prepare_to_serve(page.devices)
        outcomes = await self._act(_FOLLOW_GROUP, page.devices)
        news.must_count |= outcomes[Outcome.PENDING] != len(names)

    async def _give(self, capacity: int) -> None:
        state = self._state
        size, rank_max = min(capacity, self._batch_size), state.next_search(self._settings)
        if self._search is None or self._searched != (state.stage, state.search, state.page):
            self._search = Search(await self._ranges(), state.page)
        search, survey = self._search, partial(self._survey, [Outcome.WAITING], rank_max=rank_max)
        pages = await search.next_pages(size, survey)
        has_refusals = not self._plan.standing and any(page.counts.get(Outcome.REFUSED) for page in pages)
        if has_refusals and self._refusals_stage != state.stage:  # they may be enough to abort
            self._must_count_refusals, self._refusals_stage = True, state.stage
            self._search, self._pace.count_at = None, 0.0
            return
        state.page = search.page
        if search.is_over:
            self._search, state.search = None, state.search + 1
        self._searched = state.stage, state.search, state.page
        if devices := [each.device for each in devices_in(pages)]:
            state.news_ms = state.enough_ms = 0
            is_fast = size == BATCH_MAX and capacity >= 2 * size  # so the next step follows at once
            async with search.looking_ahead(size, survey) if is_fast else nullcontext():
                await self._step(Action.GIVE, devices)

    async def _ranges(self) -> list[KeyRange]:
        return (
            [EVERYWHERE] if self._plan.devices else await self._cluster.ranges_of(self._plan.selection.prefix)
        )

    async def _end(self, ended: str, actions: Actions) -> None:
        state = self._state
        await self._count(0, actions, only_marked=True)
        while ended == "undone":
            state.counts = _with_refusals(state.counts)
            if not state.counts.get(Outcome.REVERTING):
                break
            await self._save()
            await asyncio.sleep(self._pace.count_at - self._clock())
            await self._count(REST_FACTOR, {}, only_marked=True)
        state.ended, state.generation = ended, self._run.job.generation
        await self._save()

    async def _count(self, rest_factor: int, actions: Actions, *, only_marked: bool = False) -> Tally:
        """Counts the devices by outcome, and applies `actions` to those with a matching outcome."""
        state, freed = self._state, self._state.freed
        totals = await self._visit(actions, only_marked=only_marked)
        unmarked = None if only_marked else totals.unmarked
        if not self._plan.standing:
            totals.counts[DELETED] = state.deleted(totals.counts, unmarked)
        elif Vacancy.VACANT in actions:  # at other times, a device takes a new place whenever it joins
            totals.counts[DELETED] = max(0, state.given - freed - totals.places)
        state.complete(totals.counts, unmarked, self._settings)
        state.counts = {str(outcome): count for outcome, count in totals.counts.items() if count > 0}
        state.kept_bad = totals.kept_bad
        self._pace.rest_after(totals.busy_s, rest_factor, is_whole=not only_marked)
        return Tally(totals.counts, totals.began_ms, totals.ended_ms, totals.due_ms)

    async def _visit(self, actions: Actions, *, only_marked: bool) -> Totals:
        """Makes the pass of a count, and serves the movers of a group between its pages."""
        search, totals = Search([EVERYWHERE], b""), Totals()  # one page is usually enough
        survey = partial(self._survey, actions, only_marked=only_marked)
        news, pass_began = self._news if actions is _FOLLOW_GROUP else None, self._clock()
        due_at, limit = self._count_due_at(actions), self._batch_size if news else BATCH_MAX
        while not search.is_over:
            async with self._counting.one(due_at):
                began = self._clock()  # the wait for a slot must not prolong the pause after the count
                pages = await search.next_pages(limit, survey)
                busy_s = self._clock() - began
            if not totals.began_ms and not search.is_over:
                search = Search(await self._ranges(), search.page)
            totals.add(pages, busy_s)
            self._state.step = max(self._state.step, *(page.step for page in pages))  # after a restore
            listed = devices_in(pages)
            if news and (listed or search.is_over):
                news.end_turn(totals.busy_s)  # at a low rate, the steps could take hours
            if news and listed:
                await self._prepare_to_serve(listed, self._clock() - pass_began)
            if listed:
                async with self._counting.one(due_at := self._count_due_at(actions)):
                    totals.replace(listed, await self._act(actions, listed))
            self._report()
            if news and news.movers:
                await self._serve_movers(news)
                news.must_count = True  # this count may have passed them already
        return totals

    def _count_due_at(self, actions: Actions) -> float:
        """The earliest count gets the next slot, so a short one passes long ones, but not for ever.

        A pass that takes the change back lets none go first.
        """
        is_taking_back = actions and (self._settings.goal is not Goal.RUN or self._state.reason)
        return self._clock() + (0 if is_taking_back else self._state.given / COUNTED_PER_S)

    async def _act(self, actions: Actions, devices: Iterable[RolloutDevice]) -> Counter[str]:
        """Applies to each device the action for its outcome, and returns the counts of their new outcomes."""
        counts = Counter[str]()
        for action in dict.fromkeys(actions.values()):
            if names := [each.device for each in devices if actions[each.outcome] is action]:
                counts.update(await self._step(action, names))
        return counts

    async def _survey(
        self, outcomes: Iterable[str], limit: int, places: KeyRange, **fields: Any
    ) -> RolloutsSurveyResponse:
        job = self._run.job
        request = RolloutsSurveyRequest(namespace=job.namespace, name=job.name, outcomes=outcomes, **fields)
        request.limit, request.page, request.until = limit, places.start, places.end
        return await self._admin.rollouts_survey(request, timeout_s=CALL_S)

    async def _step(self, action: Action, devices: list[str]) -> Mapping[str, int]:
        """Applies a rollout action to a batch of devices, and returns the counts of their new outcomes.

        The step is saved before it runs.
        """
        state = self._state
        if action is Action.GIVE:
            await asyncio.sleep(self._give_at - self._clock())
            self._give_at = self._clock() + len(devices) / self._plan.rate
        state.step, state.action, state.batch = state.step + 1, action.value, devices
        await self._save()
        return await self._finish_step()

    async def _finish_step(self) -> Mapping[str, int]:
        state, job = self._state, self._run.job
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
        if (saved := msgspec.to_builtins(self._state)) != self._run.state:
            await self._run.save(saved)
        self._report()

    def _report(self) -> None:
        state, settings = self._state, self._settings
        is_running = settings.goal is Goal.RUN and not state.reason
        doing = (state.ended or f"stage {state.stage}") if is_running else "taking the change back"
        self._run.report(doing=doing, done=state.counts.get(Outcome.SUCCEEDED, 0), total=settings.total)


def _with_refusals(counts: dict[str, int]) -> dict[str, int]:
    """Recounts as refused the devices that still have the change after an undo.

    Their earlier values must have been refused.
    """
    result = Counter[str]()
    for outcome, count in counts.items():
        has_it = outcome in _HAVE_IT and outcome != Outcome.OVERRIDDEN
        result[Outcome.REFUSED.value if has_it else outcome] += count
    return dict(result)
