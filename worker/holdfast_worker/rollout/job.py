"""Leads a rollout: chooses the devices of each step, counts their outcomes, and takes the change back.

Invariants:
- A step is saved, with its devices, before a node writes one of them.
- A step that gives the change is either finished or withdrawn before the next one is saved.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final

import msgspec
from google.protobuf import json_format
from holdfast._admin.clients import admin_of, map_of
from holdfast._admin.methods import Admin
from holdfast._shared.documents.listing import shard_ranges
from holdfast._shared.rollouts import BATCH_MAX, DELETED, Action, Goal, Outcome
from holdfast.errors import ConditionFailedError
from holdfast.keys import KeyRange
from holdfast.units import EVERYWHERE
from holdfast.v1.rollouts_pb2 import (
    RolloutPlan,
    RolloutsStepRequest,
    RolloutsSurveyRequest,
    RolloutsSurveyResponse,
)

from holdfast_worker.rollout.search import Search
from holdfast_worker.rollout.stages import Settings, State, Tally, decide
from holdfast_worker.run import Run, StoppedError

CALL_S: Final = 30.0
BATCH_S: Final = 0.25
"""A step covers as many devices as the rate allows in this time."""
REST_S_MIN, REST_S_MAX = 0.25, 2.0
"""The bounds of the pause between two counts of a small fleet."""
REST_FACTOR, IDLE_REST_FACTOR = 2, 9
"""The minimum pause between two counts, as a multiple of the time that the last count took.

A rollout is idle if it is standing, or lacks answers. Either may last for days.
"""

_HAVE_IT: Final = (
    Outcome.PENDING, Outcome.TRYING, Outcome.SUCCEEDED, Outcome.FAILED, Outcome.UNCHANGED, Outcome.OVERRIDDEN,
)  # fmt: skip
_WITHDRAW: Final = dict.fromkeys((Outcome.PENDING, Outcome.TRYING, Outcome.OVERRIDDEN), Action.WITHDRAW)
_UNDO: Final = dict.fromkeys((*_HAVE_IT, Outcome.KEPT), Action.UNDO)
_FOLLOW_GROUP: Final = {Outcome.WAITING: Action.GIVE, Outcome.LEFT: Action.UNDO}


async def work(run: Run) -> None:
    def ranges_of(prefix: str) -> list[KeyRange]:
        return shard_ranges(map_of(run.client), run.job.namespace, prefix)

    try:
        await Rollout(run, admin_of(run.client), ranges_of).work()
    except ConditionFailedError as error:
        if error.field != "home":  # "home" means that the rollout began in an earlier namespace of this name
            raise
        raise StoppedError(error.message) from None


class Rollout:
    """Drives a rollout for one attempt of its job."""

    def __init__(self, run: Run, admin: Admin, ranges_of: Callable[[str], list[KeyRange]]) -> None:
        """`ranges_of` divides all places at the shard boundaries within a prefix."""
        self._ranges_of = ranges_of
        self._run, self._admin, self._settings = run, admin, run.settings(Settings)
        first = {"limit": self._settings.canary, "counts": self._settings.counts}
        try:
            self._plan = json_format.ParseDict(self._settings.plan, RolloutPlan(), ignore_unknown_fields=True)
            self._state = msgspec.convert(run.state or first, State)
        except (json_format.Error, msgspec.ValidationError) as error:
            raise StoppedError(f"its plan or state is damaged: {error}. Delete the job") from None
        self._clock = asyncio.get_running_loop().time
        self._give_at = self._count_at = 0.0
        self._search: Search | None = None
        self._searched = 0, 0, b""  # the stage, search and page at which `_search` stands
        self._batch_size = max(1, min(BATCH_MAX, int(self._plan.rate * BATCH_S)))

    async def work(self) -> None:
        state, goal = self._state, self._settings.goal
        is_running = goal is Goal.RUN and not state.reason
        if state.batch and state.action == Action.GIVE and not is_running:
            await self._step(Action.WITHDRAW, state.batch)  # a frozen worker or node may still have that step
        elif state.batch:
            await self._finish_step()
        if is_running and not state.ended:
            await self._spread()
        while is_running and state.ended == "standing" and not state.reason:
            await asyncio.sleep(self._count_at - self._clock())
            await self._judge(IDLE_REST_FACTOR, _FOLLOW_GROUP)
        if goal is Goal.UNDO:
            await self._end("undone", _UNDO)
        elif goal is Goal.ABORT or state.reason:
            await self._end("aborted", _WITHDRAW)

    async def _spread(self) -> None:
        """Runs the stages, until the last one has passed or too many devices have failed.

        It counts the devices first, because a restore may have rolled the saved state back.
        """
        state = self._state
        while not state.ended and not state.reason:
            if self._clock() >= self._count_at:
                await self._judge(IDLE_REST_FACTOR if state.problem else REST_FACTOR, {})
            elif state.capacity and self._clock() >= self._give_at:
                await self._give()
            else:
                due_at = min(self._give_at, self._count_at) if state.capacity else self._count_at
                await asyncio.sleep(due_at - self._clock())

    async def _give(self) -> None:
        state = self._state
        size, rank_max = min(state.capacity, self._batch_size), state.next_search(self._settings)
        prefix = self._plan.selection.prefix
        if self._search is None or self._searched != (state.stage, state.search, state.page):
            self._search = Search([EVERYWHERE] if self._plan.devices else self._ranges_of(prefix), state.page)
        devices = await self._search.next_devices(
            size, partial(self._survey, [Outcome.WAITING], rank_max=rank_max)
        )
        state.page = self._search.page
        if self._search.is_over:
            self._search, state.search = None, state.search + 1
        self._searched = state.stage, state.search, state.page
        if devices:
            state.news_ms = state.enough_ms = 0
            await self._step(Action.GIVE, devices)

    async def _judge(self, rest_factor: int, actions: Mapping[Outcome, Action]) -> None:
        decide(self._state, self._plan, self._settings, await self._count(rest_factor, actions))
        await self._save()

    async def _end(self, ended: str, actions: Mapping[Outcome, Action]) -> None:
        state = self._state
        await self._count(0, actions)
        while ended == "undone":
            state.counts = _with_refusals(state.counts)
            if not state.counts.get(Outcome.REVERTING):
                break
            await self._save()
            await asyncio.sleep(self._count_at - self._clock())
            await self._count(REST_FACTOR, {})
        state.ended, state.generation = ended, self._run.job.generation
        await self._save()

    async def _count(self, rest_factor: int, actions: Mapping[Outcome, Action]) -> Tally:
        """Counts all devices by outcome, and applies `actions` to the devices with a matching outcome."""
        state, plan = self._state, self._plan
        counts, times_ms, place, busy_s = Counter[str](), list[int](), b"", 0.0
        kept_bad = 0
        limit = self._batch_size if Action.GIVE in actions.values() else BATCH_MAX
        while not times_ms or place:
            began = self._clock()
            page = await self._survey(actions, limit, KeyRange(place, b""))
            busy_s += self._clock() - began
            state.step = max(state.step, page.step)  # a restore may have set it back
            counts.update(page.counts)
            kept_bad += page.kept_bad
            counts.subtract(each.outcome for each in page.devices)
            for action in dict.fromkeys(actions.values()):
                if names := [
                    each.device for each in page.devices if actions[Outcome(each.outcome)] is action
                ]:
                    counts.update(await self._step(action, names))
            place = page.next
            times_ms.append(page.now_ms)
            self._report()
        if not plan.standing:  # a standing rollout gives a device the change each time that it joins
            counts[DELETED] = max(0, state.given - counts.total() + counts[Outcome.WAITING])
        state.counts = {str(outcome): count for outcome, count in counts.items() if count > 0}
        state.kept_bad = kept_bad
        spare_s = min(plan.soak_ms, plan.deadline_ms) / 10_000  # a delay that hardly slows a stage
        rest_s = min(spare_s, max(REST_S_MAX, IDLE_REST_FACTOR * busy_s))
        self._count_at = self._clock() + max(REST_S_MIN, rest_s, rest_factor * busy_s)
        return Tally(counts, times_ms[0], times_ms[-1])

    async def _survey(
        self, outcomes: Iterable[Outcome], limit: int, places: KeyRange, rank_max: int | None = None
    ) -> RolloutsSurveyResponse:
        job = self._run.job
        request = RolloutsSurveyRequest(
            namespace=job.namespace,
            name=job.name,
            outcomes=outcomes,
            limit=limit,
            page=places.start,
            until=places.end,
            rank_max=rank_max,
        )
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
