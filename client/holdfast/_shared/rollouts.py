"""The rollout states and verdicts that nodes, workers and clients share. See docs/internals/rollouts.md."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final

KIND: Final = "rollout"
ENDS: Final = frozenset(("done", "standing", "aborted", "undone"))
"""The states in which a rollout needs no worker."""
ACTIVE: Final = frozenset(("running", "paused"))
"""The states in which a rollout may still give its change to a device."""
DELETED: Final = "deleted"
"""The name of the count of devices that got the change, but whose documents no longer record it."""
BATCH_MAX: Final = 250
"""The most devices in one step. Their names are kept in the job's state."""
AWAITED_MAX: Final = 5
"""How many devices a rollout names as those that its stage waits for."""
START_BY: Final = "start_by_ms"
"""The setting of a standing rollout whose change is not known to be in its group's rule."""
START_MS: Final = 60_000
"""How long such a job waits for its change to reach the rules."""
RANK_MAX: Final = 0xFFFF
"""The highest rank of a device whose response can show whether a change works.

See `rank_max` in rollouts.proto.
"""


class Goal(StrEnum):
    """What the operator wants a rollout to do, as stored in the settings of its job."""

    RUN = "run"
    ABORT = "abort"
    UNDO = "undo"


class Action(StrEnum):
    """What a rollout step does to a device.

    WITHDRAW is UNDO for what a device may have missed. REFILL frees the place of a `Vacancy`. REWRITE
    stores the settings that the device's groups give it now.
    """

    GIVE = "give"
    REFILL = "refill"
    WITHDRAW = "withdraw"
    UNDO = "undo"
    REWRITE = "rewrite"


GIVING: Final = (Action.GIVE, Action.REFILL)
"""The actions that only an active rollout may take."""


class Outcome(StrEnum):
    """A device's state in a rollout, as nodes report it to workers.

    rollouts.proto explains each value. Users see the verdict that is derived from it.
    """

    WAITING = "waiting"
    PENDING = "pending"
    TRYING = "trying"
    SILENT = "silent"
    DIVERGED = "diverged"
    EXCUSED = "excused"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    UNCHANGED = "unchanged"
    OVERRIDDEN = "overridden"
    REFUSED = "refused"
    REVERTING = "reverting"
    UNDONE = "undone"
    KEPT = "kept"


class Vacancy(StrEnum):
    """The outcomes that only workers ask for: a device holds a slot in a stage, but not the change."""

    VACANT = "vacant"
    SPENT = "spent"


GOOD, BAD, UNKNOWN = "good", "bad", "unknown"
VERDICTS: Final = (GOOD, BAD, UNKNOWN, Outcome.WAITING.value, Outcome.OVERRIDDEN.value)
"""All verdicts that users see. The last two are for devices that are not judged."""
OUTCOMES_ASKED: Final = frozenset((*VERDICTS, *Outcome, *Vacancy, "left"))
"""What a survey may ask for. No device has the last one, but the workers of 0.7.0 ask for it."""
_ALWAYS: Final[dict[str, str]] = {"waiting": "waiting", "overridden": "overridden", "refused": BAD}
_OF_CHANGE: Final = _ALWAYS | {
    "succeeded": GOOD,
    "unchanged": GOOD,
    "failed": BAD,
    "undone": "waiting",
    "diverged": "overridden",
}
_OF_UNDO: Final = _ALWAYS | {"undone": GOOD}


def mark_id(job_id: str) -> int:
    """Returns the id of the marks that a rollout leaves in documents."""
    return int.from_bytes(hashlib.blake2s(job_id.encode(errors="replace"), digest_size=8).digest())


def verdict_of(outcome: str, state: str, *, is_bad: bool = False) -> str:
    """Returns the verdict for a device's outcome, given the rollout's `state`.

    `is_bad` says whether a device with the outcome KEPT is bad.
    """
    known = _OF_UNDO if state in ("undoing", "undone") else _OF_CHANGE
    return BAD if is_bad else known.get(outcome, UNKNOWN)


def verdicts_of(counts: Mapping[str, int], state: str, kept_bad: int = 0) -> dict[str, int]:
    """Converts a rollout's device counts by outcome to counts by verdict, for Rollout.verdicts.

    `kept_bad` is the field of that name in RolloutsSurveyResponse.
    """
    verdicts, kept_bad = dict.fromkeys(VERDICTS, 0), min(kept_bad, counts.get(Outcome.KEPT, 0))
    for outcome, count in counts.items():
        verdicts[verdict_of(outcome, state)] += count
    return verdicts | {BAD: verdicts[BAD] + kept_bad, UNKNOWN: verdicts[UNKNOWN] - kept_bad}


def awaits_start(settings: Mapping[str, Any]) -> bool:
    """Returns whether the call that has stored a rollout's job is going to change it again."""
    return START_BY in settings and settings.get("goal") == Goal.RUN


def has_passed(settings: Mapping[str, Any], saved: Mapping[str, Any]) -> bool:
    """Returns whether a group's change has no stages left, given the settings and saved state of its job."""
    return bool(settings.get("stands_at_once") or saved.get("passed") or saved.get("ended") == "standing")


def state_of(goal: object, saved: dict[str, Any], generation: int, *, is_paused: bool) -> str:
    """Derives Rollout.state from the goal, saved state and generation of the rollout's job."""
    ended = saved.get("ended", "")
    if goal == Goal.UNDO:  # an undo can be repeated
        return "undone" if ended == "undone" and saved.get("generation") == generation else "undoing"
    if goal == Goal.ABORT or saved.get("reason"):
        return "aborted" if ended == "aborted" else "aborting"
    return ended if ended in ("done", "standing") else "paused" if is_paused else ended or "running"


def failure_text(name: str, state: str, reason: str | None) -> str:
    """Says how a rollout has ended that was aborted or undone."""
    return f"rollout {name} was {state}" + (f": {reason}" if reason else "")
