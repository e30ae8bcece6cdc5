"""The saved state of a rollout, and the decision after each count of its devices.

Invariant: before the last stage, `given` never exceeds `limit`, which grows only after devices have answered.
"""

from __future__ import annotations

import enum
import math
from collections import Counter
from typing import Final, NamedTuple

from holdfast._shared.rollouts import BATCH_MAX, Outcome
from holdfast.v1.rollouts_pb2 import RolloutPlan
from msgspec import Struct

REPLACE_MS_MIN: Final = 30_000
"""However short the deadline is, the devices of a stage have so long to fetch before others replace them."""


class State(Struct, kw_only=True):
    """What the job saves. Nodes read the fields up to `counts`.

    Attributes:
        step: the number of the latest step, which does `action` to the devices in `batch`.
        batch: empty once the step is finished.
        ended: done, standing, aborted or undone; empty before. generation: of the job at that time.
        reason: why it aborts by itself.
        total: the devices that matched at the start.
        given: how many devices have got the change, without those in `batch`.
        page: where the search for further devices goes on.
        reach: no device from this page on has the change, unless `has_tried_all`.
        has_gaps: the change was withdrawn during this pass over the devices, so another pass follows.
        is_spread: no device waits.
        since_ms: when the stage last had news that it waits for. 0: at the next count.
        fetched: the most devices that a count has found to have fetched the change.
        given_before, fetched_before, answered_before: at the start of the stage.
    """

    step: int = 0
    action: str = ""
    batch: list[str] = []
    ended: str = ""
    generation: int = 0
    reason: str = ""
    stage: int = 1
    limit: int
    counts: dict[str, int]
    total: int
    given: int = 0
    page: bytes = b""
    reach: bytes = b""
    has_tried_all: bool = False
    has_gaps: bool = False
    is_spread: bool = False
    since_ms: int = 0
    fetched: int = 0
    given_before: int = 0
    fetched_before: int = 0
    answered_before: int = 0

    @property
    def room(self) -> int:
        """How many devices the next step may take. The last stage also takes those that are new."""
        if self.is_spread:
            return 0
        return BATCH_MAX if self.limit >= self.total else max(0, self.limit - self.given)

    def turn_page(self, following: bytes) -> None:
        """following: empty at the end of a pass."""
        self.page, self.reach = following, max(self.reach, following)
        if not following:
            self.has_tried_all, self.is_spread, self.has_gaps = True, not self.has_gaps, False

    def begin_stage(self, tally: Tally) -> None:
        self.given_before, self.answered_before = self.given, tally.answered
        self.fetched_before = self.fetched = tally.fetched


class Tally(NamedTuple):
    """A count of the devices by outcome, with the cluster's time at its start and its end."""

    counts: Counter[str]
    began_ms: int
    ended_ms: int

    @property
    def answered(self) -> int:
        return self.counts[Outcome.SUCCEEDED] + self.counts[Outcome.FAILED]

    @property
    def fetched(self) -> int:
        return self.answered + self.counts[Outcome.TRYING]


class Next(enum.Enum):
    """What the job does after a count. REPLACE: gives the change to other devices than the pending ones."""

    WAIT = enum.auto()
    ABORT = enum.auto()
    GROW = enum.auto()
    REPLACE = enum.auto()
    FINISH = enum.auto()


def decide(state: State, plan: RolloutPlan, canary: int, tally: Tally) -> Next:
    """Changes the state as the decision requires."""
    # The first few answers must not decide alone, so they count as a share of the whole canary.
    if _has_failed(state, plan, tally, max(tally.fetched, min(canary, state.given))):
        return Next.ABORT
    if plan.standing and state.is_spread:
        return Next.FINISH
    if state.room or not _is_settled(state, plan, tally):
        return Next.WAIT
    return _after_stage(state, plan, tally)


def _after_stage(state: State, plan: RolloutPlan, tally: Tally) -> Next:
    if _has_failed(state, plan, tally, tally.answered):
        return Next.ABORT
    has_answers = tally.answered > (0 if state.has_tried_all else state.answered_before)
    if state.is_spread:
        is_open = tally.counts[Outcome.PENDING] or tally.counts[Outcome.TRYING]
        return Next.FINISH if has_answers or not is_open else Next.WAIT
    if not has_answers:
        if tally.began_ms < state.since_ms + REPLACE_MS_MIN:
            return Next.WAIT
        state.has_gaps = True
        return Next.REPLACE
    state.stage, state.limit = state.stage + 1, math.ceil(state.limit * plan.growth)
    state.begin_stage(tally)
    return Next.GROW


def _has_failed(state: State, plan: RolloutPlan, tally: Tally, judged: int) -> bool:
    """If so, the state gets the reason."""
    # A new device may lack what the schema asks for. That must not end the defaults of its group.
    refused = 0 if plan.standing else tally.counts[Outcome.REFUSED]
    failed = tally.counts[Outcome.FAILED] + refused
    if 100 * failed <= plan.max_failures_percent * (judged + refused):
        return False
    how = "failed or were refused" if refused else "failed"
    state.reason = f"{failed} of {judged + refused} devices {how}, more than {plan.max_failures_percent:g} %"
    return True


def _is_settled(state: State, plan: RolloutPlan, tally: Tally) -> bool:
    """Whether half of the stage has fetched the change or no more devices do, and those have answered."""
    half = state.fetched_before + (state.given - state.given_before) / 2
    if not state.since_ms or (state.fetched < half and state.fetched < tally.fetched):
        state.since_ms = tally.ended_ms
    state.fetched = max(state.fetched, tally.fetched)
    waited_ms = tally.began_ms - state.since_ms
    # In a large fleet some device is always trying. Those that were at `since_ms` have answered by then.
    trial_ms = plan.deadline_ms * (1 + plan.heard_again) + plan.soak_ms
    if tally.counts[Outcome.TRYING] and waited_ms < trial_ms:
        return False
    return state.fetched >= half or waited_ms >= plan.deadline_ms
