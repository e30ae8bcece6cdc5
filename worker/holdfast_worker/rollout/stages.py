"""The saved state of a rollout, and the decision after each count of its devices.

Invariants:
- `slots` never exceeds `limit`. A device that has fetched the change keeps its slot.
- `limit` is the canary's size, or at most 2 * growth * the number of devices that have answered.
- No stage grows, and the last does not end, while a device that has fetched the change is not judged.
- Only a device that has kept the change, and was heard after its soak time, counts in its favour.
- No stage passes while the silent and the bad devices together exceed the share that may fail.
"""

from __future__ import annotations

import math
from collections import Counter
from typing import Any, Final, NamedTuple

from holdfast._shared.documents.crash_signals import BRIEF_MS
from holdfast._shared.rollouts import DELETED, RANK_MAX, Goal, Outcome
from holdfast._shared.text import count_text
from holdfast.v1.rollouts_pb2 import RolloutPlan
from msgspec import Struct

QUIET_MS_MIN: Final = 10_000
"""The minimum time that devices have to fetch before they count as offline, whatever the deadline."""
DIVERGED_MAX: Final = 3
"""More devices than this may leave the values within their soak time only if as many have kept them.

Users turn a few dials. If most devices do it, their firmware probably falls back from the values.
"""
SEARCHES: Final = 3
"""The number of passes over all devices in a stage.

They select the lowest ranks, then all devices that can prove something, and then the rest.
"""
_START_AGAIN: Final = "abort it and start a new one, which tries the devices that were heard last"


class Settings(Struct):
    """The settings of a rollout, as the node has stored them.

    Attributes:
        total: The number of devices at the start.
        canary: The number of devices in the first stage.
        counts: The number of devices with each outcome at the start.
        cuts: The ranks up to which there were as many devices as the canary, twice as many, and so on.
        stands_at_once: Whether it changes a group without stages.
        excused: A checksum of the name of each device that an operator has excused.
    """

    plan: dict[str, Any]
    goal: Goal
    total: int
    canary: int
    counts: dict[str, int]
    cuts: list[int]
    stands_at_once: bool = False
    excused: list[int] = []


class State(Struct, kw_only=True):
    """The state that the job saves. Nodes read the fields up to `awaited`.

    Attributes:
        step: The number of the latest step, which applies `action` to the devices in `batch`.
        batch: The devices of that step. It is empty once the step is finished.
        passed: Whether a group's change has no stages left. The nodes then make it count for all members.
        ended: "done", "standing", "aborted" or "undone", or empty until then.
        generation: The job's generation when the rollout ended.
        reason: Why the rollout is aborting by itself.
        problem: Why the rollout can neither grow nor end.
        kept_bad: The total of `RolloutsSurveyResponse.kept_bad` in the last count.
        waits_since_ms: When the stage first had to wait for devices that do not answer, or 0.
        awaited: Some of those devices.
        awaited_outcome: The outcome that they have.
        given: How many devices have ever been given the change, not counting `batch`.
        freed: How many of them have lost it, and have given up their slot.
        replaced: How many of them are excused or have diverged, so that others may take their slots.
        deleted_before: How many of them had been deleted at the start of the stage.
        search: How many searches of this stage are finished.
        page: Where the current search continues.
        has_searched_again: Whether the searches were repeated, for devices that appeared behind them.
        fetched: The highest number of devices that any count found to have fetched the change.
        news_ms: When that number last rose or devices were written, or 0 to set it at the next count.
        enough_ms: Since when enough devices have fetched the change for a decision, or 0 if they have not.
        lead_before: The value of `Tally.lead` at the start of the stage.
        devices: The number of devices, deleted ones included, when all were last counted, or 0 before that.
        passed_over: The outcomes of those among them that were neither written nor waiting.
    """

    step: int = 0
    action: str = ""
    batch: list[str] = []
    passed: bool = False
    ended: str = ""
    generation: int = 0
    reason: str = ""
    problem: str = ""
    stage: int = 1
    limit: int
    counts: dict[str, int]
    kept_bad: int = 0
    waits_since_ms: int = 0
    awaited: list[str] = []
    awaited_outcome: str = ""
    given: int = 0
    freed: int = 0
    replaced: int = 0
    deleted_before: int = 0
    search: int = 0
    page: bytes = b""
    has_searched_again: bool = False
    fetched: int = 0
    news_ms: int = 0
    enough_ms: int = 0
    lead_before: int = 0
    devices: int = 0
    passed_over: dict[str, int] = {}

    @property
    def slots(self) -> int:
        """How many slots of the stages are taken."""
        return self.given - self.freed - self.replaced

    @property
    def capacity(self) -> int:
        """How many more devices may receive the change now, in the rollout's current stage."""
        if self.search < SEARCHES:
            return max(0, self.limit - self.slots)
        return 0

    def next_search(self, settings: Settings) -> int:
        """Returns the highest device rank to select in the stage's next search for devices.

        A stage that is large enough for all devices skips to the last search.
        """
        assert self.search < SEARCHES, "a stage has capacity only while a search is left"
        if self.limit >= settings.total:
            self.search = SEARCHES - 1
        cuts = (cut for at, cut in enumerate(settings.cuts) if settings.canary << at >= self.limit)
        rank_max_by_search = (next(cuts, RANK_MAX), RANK_MAX, RANK_MAX + 1)
        return rank_max_by_search[self.search]

    def free(self, count: int) -> None:
        """Makes slots available for other devices."""
        self.freed += count
        self.search_again()

    def replace(self, count: int) -> None:
        """Makes sure that this many devices in all have left their slots to others."""
        if count > self.replaced:
            self.replaced = count
            self.search_again()

    def wait_for(self, outcome: str, now_ms: int) -> None:
        """Records that the stage cannot pass because of the devices with this outcome."""
        self.waits_since_ms = self.waits_since_ms or now_ms
        self.awaited_outcome = str(outcome)

    def stop_waiting(self) -> None:
        self.waits_since_ms = 0
        self.awaited = []
        self.awaited_outcome = ""

    def search_again(self) -> None:
        """Repeats the searches of the stage, if they are finished."""
        if self.search >= SEARCHES:
            self.search = 0
            self.page = b""
            self.has_searched_again = False

    def complete(self, counts: Counter[str], unmarked: Counter[str] | None, settings: Settings) -> None:
        """Adds to a count the devices that it has left out.

        `unmarked` has the part of a count of all devices that was never written. If it is None, only the
        written ones were counted, and the others are taken to be as they were.
        """
        if unmarked is None:
            counts.update(self.passed_over)
            counts[Outcome.WAITING] += max(0, (self.devices or settings.total) - counts.total())
        else:
            self.devices = counts.total()
            self.passed_over = {name: n for name, n in (+unmarked).items() if name != Outcome.WAITING}


class Tally(NamedTuple):
    """A count of the devices by outcome, with the cluster's time at its start and its end.

    Attributes:
        stands: Whether the change of a group counts for all its members.
    """

    counts: Counter[str]
    began_ms: int
    ended_ms: int
    stands: bool = False

    @property
    def judged(self) -> int:
        return self.counts[Outcome.SUCCEEDED] + self.counts[Outcome.FAILED] + self.counts[Outcome.KEPT]

    @property
    def soaked(self) -> int:
        """The number of devices that are judged, or whose soak time is over."""
        return self.judged + self.counts[Outcome.SILENT] + self.counts[Outcome.DIVERGED]

    @property
    def fetched(self) -> int:
        return self.soaked + self.counts[Outcome.TRYING]

    @property
    def is_rejected(self) -> bool:
        """Whether more devices have left the values early than dials explain."""
        return self.counts[Outcome.DIVERGED] > max(DIVERGED_MAX, self.counts[Outcome.SUCCEEDED])

    @property
    def replaceable(self) -> int:
        """The number of devices that will prove nothing, and show no sign of harm."""
        if self.is_rejected:
            return self.counts[Outcome.EXCUSED]
        return self.counts[Outcome.EXCUSED] + self.counts[Outcome.DIVERGED]

    @property
    def answered(self) -> int:
        """The number of devices that are judged, or that had already reported the values.

        The latter are written only when no others are left.
        """
        return self.judged + self.counts[Outcome.UNCHANGED]

    @property
    def have_it(self) -> int:
        unknown = self.counts[Outcome.TRYING] + self.counts[Outcome.SILENT] + self.counts[Outcome.PENDING]
        return self.answered + unknown

    @property
    def lead(self) -> int:
        """The number of devices that have fetched the change, minus the number that are pending.

        It returns to its value from before a stage when half of that stage has fetched the change.
        """
        return self.fetched - self.counts[Outcome.PENDING]


def decide(state: State, plan: RolloutPlan, settings: Settings, tally: Tally) -> None:
    """Decides whether the rollout aborts, grows, ends or waits, and updates `state` accordingly."""
    state.given = max(state.given, tally.have_it + state.freed)  # a restore may have set it back
    state.problem = ""
    state.replace(tally.replaceable)
    # The first few answers must not decide alone, so they count as a share of the whole canary.
    if _has_failed(state, plan, tally, max(tally.fetched, min(settings.canary, state.slots))):
        return
    if state.capacity:
        state.stop_waiting()
    else:
        _judge_stage(state, plan, tally)


def _trial_ms(plan: RolloutPlan) -> int:
    """Returns the time within which a device that has fetched the change is judged."""
    trial_ms = plan.deadline_ms + plan.soak_ms
    if plan.heard_again:
        trial_ms += plan.deadline_ms
    return trial_ms


def _judge_stage(state: State, plan: RolloutPlan, tally: Tally) -> None:
    has_slots = state.slots < state.limit
    is_last = not tally.counts[Outcome.WAITING] or (has_slots and state.has_searched_again)
    if has_slots and not is_last:
        state.search = 0
        state.has_searched_again = True
    elif not _has_passed(state, plan, tally, is_last=is_last):
        return
    elif tally.counts[Outcome.TRYING]:
        _wait_for_trials(state, plan, tally)
    else:
        _after_stage(state, plan, tally, is_last=is_last)


def _wait_for_trials(state: State, plan: RolloutPlan, tally: Tally) -> None:
    """Records the wait for devices whose trial should have ended long ago."""
    if tally.began_ms - state.news_ms < 2 * _trial_ms(plan) + BRIEF_MS:
        return
    state.wait_for(Outcome.TRYING, tally.ended_ms)
    state.problem = (
        f"the trial of {count_text(tally.counts[Outcome.TRYING], 'device')} does not end. If an upgrade is"
        " under way, finalize it, since silent devices stay on trial until then. Otherwise excuse them"
    )


def _has_passed(state: State, plan: RolloutPlan, tally: Tally, *, is_last: bool) -> bool:
    """Returns whether the stage has settled without too many failures among the judged devices."""
    is_settled = _is_settled(state, plan, tally, is_last=is_last)
    return is_settled and not _has_failed(state, plan, tally, tally.soaked)


def _after_stage(state: State, plan: RolloutPlan, tally: Tally, *, is_last: bool) -> None:
    """Continues after a stage without failures, unless its answers do not justify that."""
    if _doubts_devices(state, plan, tally) or _is_lost(state, plan, tally):
        return
    if _lacks_answers(state, plan, tally, is_last=is_last) or _doubts_deleted(state, plan, tally):
        return
    state.stop_waiting()
    if is_last and plan.standing:
        state.passed = True
    elif is_last:
        state.ended = "done"
    else:
        state.stage += 1
        state.limit = min(_allowed(plan, tally.answered), math.ceil(state.limit * plan.growth))
        state.search = 0
        state.page = b""
        state.lead_before = tally.lead
        state.deleted_before = tally.counts[DELETED]


def _allowed(plan: RolloutPlan, answered: int) -> int:
    """Returns how many devices may have the change after so many answers."""
    return math.ceil(2 * plan.growth * answered)


def _doubts_devices(state: State, plan: RolloutPlan, tally: Tally) -> bool:
    """Returns whether too many devices may have been harmed without saying so, and records the wait.

    Silence is a problem only after the deadline, since devices may just sync rarely.
    """
    silent = tally.counts[Outcome.SILENT]
    if 100 * (silent + tally.counts[Outcome.FAILED]) > plan.max_failures_percent * tally.soaked:
        state.wait_for(Outcome.SILENT, tally.ended_ms)
        if tally.ended_ms - state.waits_since_ms >= plan.deadline_ms:
            state.problem = (
                f"{silent} of the {count_text(tally.soaked, 'device')} that took the change went silent. It"
                " continues when they are heard, which for an idle MQTT connection takes 1.5 keepalives."
                " If the change has harmed them, undo it. If they are off for another reason, excuse them."
                " Firmware that never speaks unasked needs a rollout with --mute-firmware"
            )
        return True
    if tally.is_rejected:
        state.wait_for(Outcome.DIVERGED, tally.ended_ms)
        state.problem = (
            f"{tally.counts[Outcome.DIVERGED]} devices left the values before they were good, and only"
            f" {tally.counts[Outcome.SUCCEEDED]} kept them. If their firmware falls back from the change,"
            " undo it. If their users have changed them, excuse them"
        )
        return True
    return False


def _is_lost(state: State, plan: RolloutPlan, tally: Tally) -> bool:
    """Returns whether the rollout cannot go on because no device has kept the change, and records that."""
    if tally.have_it or tally.replaceable or tally.counts[DELETED]:
        return False
    loss = "no device has kept the change: they were overwritten, or have left the selection"
    if not plan.standing:
        state.reason = loss
        return True
    if state.slots >= state.limit:
        return False
    state.wait_for(Outcome.OVERRIDDEN, tally.ended_ms)
    state.problem = (  # later members would get it untried
        f"{loss}. Reset these fields on other members so that they try it, or abort it and start a new"
        " one with --canary 100%"
    )
    if tally.counts[Outcome.WAITING]:
        state.search_again()
    return True


def _lacks_answers(state: State, plan: RolloutPlan, tally: Tally, *, is_last: bool) -> bool:
    """Returns whether too few devices have answered for the rollout to grow or end, and records the wait."""
    answered = tally.answered
    needed = state.limit + 1
    if is_last:
        answered += tally.counts[Outcome.DIVERGED]  # nobody is left to take their slots
        needed = max(1, tally.have_it + tally.counts[DELETED])
    if _allowed(plan, answered) >= needed:
        return False
    if tally.counts[Outcome.EXCUSED] and not tally.have_it:
        state.wait_for(Outcome.EXCUSED, tally.ended_ms)
        state.problem = (
            "all devices that could try the change are excused. It continues when one of them proves good."
            " Otherwise undo it, or abort it to leave them the values"
        )
        return True
    state.wait_for(Outcome.PENDING, tally.ended_ms)
    state.problem = (
        f"only {answered} of the {state.slots} devices that were given the change have answered."
        f" It continues when {math.floor((needed - 1) / (2 * plan.growth)) + 1} have. If the others stay"
        f" offline, excuse them, so that others take their places. If they are overridden, {_START_AGAIN}"
    )
    return True


def _doubts_deleted(state: State, plan: RolloutPlan, tally: Tally) -> bool:
    """Returns whether too many devices of the stage could have failed unseen, and records the wait."""
    deleted = max(0, tally.counts[DELETED] - state.deleted_before)
    doubtful = tally.counts[Outcome.FAILED] + tally.counts[Outcome.SILENT] + deleted
    if 100 * doubtful <= plan.max_failures_percent * (tally.soaked + deleted):
        return False
    state.wait_for("", tally.ended_ms)
    state.problem = (
        f"{count_text(deleted, 'device')} may have failed in this stage, but their documents were"
        f" deleted. If the change is not why, excuse them by name, or {_START_AGAIN}"
    )
    return True


def _has_failed(state: State, plan: RolloutPlan, tally: Tally, judged: int) -> bool:
    """Returns whether too many devices have failed, and if so records the reason in the state."""
    refused = tally.counts[Outcome.REFUSED]
    failed = tally.counts[Outcome.FAILED] + refused
    if 100 * failed <= plan.max_failures_percent * (judged + refused):
        return False
    outcome = "failed or were refused" if refused else "failed"
    state.reason = (
        f"{failed} of {judged + refused} devices {outcome}, more than {plan.max_failures_percent:g} %"
    )
    return True


def _is_settled(state: State, plan: RolloutPlan, tally: Tally, *, is_last: bool) -> bool:
    """Returns whether the stage is ready to be judged.

    It is once enough devices have fetched the change, or no more are doing so, and they have had time to
    answer.
    """
    is_enough = tally.lead >= state.lead_before
    if is_last:  # nothing is judged after it, so the pending devices must be too few to abort it
        doubtful = tally.counts[Outcome.PENDING] + tally.counts[Outcome.FAILED]
        is_enough &= 100 * doubtful <= plan.max_failures_percent * tally.have_it
    if is_enough:
        state.enough_ms = state.enough_ms or tally.ended_ms
    else:
        state.enough_ms = 0
    if not state.news_ms or tally.fetched > state.fetched:
        state.news_ms = tally.ended_ms
        state.fetched = max(state.fetched, tally.fetched)
    waited_ms = tally.began_ms - (state.enough_ms or state.news_ms)
    # Failures are also weighed while later devices are still trying.
    if tally.counts[Outcome.TRYING] and waited_ms < _trial_ms(plan):
        return False
    return is_enough or waited_ms >= max(plan.deadline_ms, QUIET_MS_MIN)
