"""The words that nodes, workers and clients share about rollouts. See docs/design/rollouts.md."""

from __future__ import annotations

from enum import StrEnum
from typing import Any, Final

KIND: Final = "rollout"
ENDS: Final = frozenset(("done", "aborted", "undone"))
"""The states in which a rollout needs no worker."""
DELETED: Final = "deleted"
"""Counts the devices that were given the change, and whose documents no longer know of it."""
BATCH_MAX: Final = 250
"""The devices of a step. Their names are in the job's state."""
RANK_MAX: Final = 0xFFFF
"""Of a device whose answer would prove something. See `rank_max` in rollouts.proto."""


class Goal(StrEnum):
    """What the operator wants, in the job's settings."""

    RUN = "run"
    ABORT = "abort"
    UNDO = "undo"


class Action(StrEnum):
    """What a step does. WITHDRAW is UNDO for the devices that have not fetched the change."""

    GIVE = "give"
    WITHDRAW = "withdraw"
    UNDO = "undo"


class Outcome(StrEnum):
    """The outcome of a device. rollouts.proto explains each."""

    WAITING = "waiting"
    PENDING = "pending"
    TRYING = "trying"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    UNCHANGED = "unchanged"
    OVERRIDDEN = "overridden"
    REFUSED = "refused"
    REVERTING = "reverting"
    UNDONE = "undone"
    KEPT = "kept"
    LEFT = "left"


def state_of(goal: object, saved: dict[str, Any], generation: int, *, is_paused: bool) -> str:
    """As Rollout.state. The arguments are those of its job."""
    ended = saved.get("ended", "")
    if goal == Goal.UNDO:  # which can be repeated
        return "undone" if ended == "undone" and saved.get("generation") == generation else "undoing"
    if goal == Goal.ABORT or saved.get("reason"):
        return "aborted" if ended == "aborted" else "aborting"
    return "done" if ended == "done" else "paused" if is_paused else ended or "running"
