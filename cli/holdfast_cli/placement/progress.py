"""Waits until a plan or a drain is done, and shows its progress on stderr.

On a terminal the progress is one line that updates itself, otherwise a new line for every change.

Waiting only reads. Ctrl-C or a lost connection ends the wait, never the work: the message names the command
that follows the work again. The wait also ends when no node answers for UNANSWERED_S_MAX.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

import click
from holdfast._shared import retry
from holdfast._shared.status.overview import has_ended, progress_text, word
from holdfast.errors import HoldfastError

from holdfast_cli.commands import (
    EXIT_REFUSED,
    EXIT_UNKNOWN,
    CommandError,
    InterruptedCommandError,
    Options,
)
from holdfast_cli.lazy import asyncio
from holdfast_cli.placement import connection, progress_display
from holdfast_cli.placement.calls import ask_placement

if TYPE_CHECKING:
    from holdfast.v1.placement_pb2 import Plan

POLL_INTERVAL_S = 0.2
# Longer than any election, so that a wait survives a change of the placement leader.
UNANSWERED_S_MAX = 60.0
# Without progress for this long, the user gets a hint where to look.
STUCK_S = 30.0

Found = TypeVar("Found")

_PHASE_NUMBERS = {"prepare": 0, "seal": 1, "retire": 2, "done": 3, "cancelling": 2, "cancelled": 3}


def wait_option(default: bool = True) -> Callable[[Any], Any]:
    """--wait/--no-wait."""
    return click.option(
        "--wait/--no-wait", "wait", default=default,
        help=f"Wait until it is done and show progress. Default: {'wait' if default else 'no-wait'}.",
    )  # fmt: skip


class Step(NamedTuple):
    """Progress at one moment: `done` of `total` units, described by `text`."""

    done: int
    total: int
    text: str
    has_ended: bool


async def wait_until_done(
    read: Callable[[], Awaitable[Found]], step_of: Callable[[Found], Step], title: str
) -> Found:
    """Polls `read` until its step has ended, or until no node has answered for UNANSWERED_S_MAX."""
    answered_at = changed_at = time.monotonic()
    is_unanswered = has_hinted = False
    last = ""
    with progress_display.ProgressDisplay(title) as display:
        while True:
            now = time.monotonic()
            try:
                found = await read()
            except (HoldfastError, CommandError) as problem:
                if not _is_temporary(problem) or now - answered_at > UNANSWERED_S_MAX:
                    raise
                if not is_unanswered:
                    display.print(f"{title}: {problem}; still trying")
                is_unanswered = True
            else:
                answered_at, is_unanswered = now, False
                step = step_of(found)
                display.show(step.done, step.total, step.text)
                if step.has_ended:
                    return found
                if step.text != last:
                    last, changed_at = step.text, now
                elif now - changed_at > STUCK_S and not has_hinted:
                    has_hinted = True
                    display.print(
                        f"{title}: no progress for {STUCK_S:.0f} s; `holdfast plan explain` shows the reason"
                    )
            await asyncio.sleep(POLL_INTERVAL_S)


def _is_temporary(problem: HoldfastError | CommandError) -> bool:
    if isinstance(problem, HoldfastError):
        return retry.may_pass(problem.reason)
    return not isinstance(problem, connection.UnsupportedVerbError)


def plan_step(plan: Plan) -> Step:
    """The progress of a plan."""
    return Step(_PHASE_NUMBERS.get(word(plan, "phase"), 0), 3, progress_text(plan), has_ended(plan))


def follow_plan(options: Options, number: int) -> Plan:
    """Waits until the plan has ended. Raises CommandError when its end is not known."""
    follow = f"`holdfast plan show {number} --wait` follows it"
    try:
        answer = ask_placement(
            options,
            lambda placement: wait_until_done(
                lambda: placement.ask("GetPlan", id=number),
                lambda found: plan_step(found.plan),
                f"plan {number}",
            ),
            continues=f"plan {number} continues in the cluster; {follow}, `holdfast plan cancel {number}`"
            " cancels it",
        )
    except (connection.UnsupportedVerbError, InterruptedCommandError):
        raise
    except CommandError as problem:
        text = f"{problem.message}. Plan {number} continues without this command; {follow}"
        raise CommandError(text, EXIT_UNKNOWN) from None
    plan: Plan = answer.plan
    return plan


def require_phase(plan: Plan, wanted: str) -> None:
    """Raises CommandError when the plan has ended in another phase than `wanted` (done | cancelled)."""
    phase = word(plan, "phase")
    if not has_ended(plan) or phase == wanted:
        return
    if phase == "cancelled":
        reason = plan.progress or "no reason given"
        text = (
            f"plan {plan.id} was cancelled: {reason}; the shards are unchanged. Fix the cause and try again"
        )
    else:
        text = f"plan {plan.id} is {phase}: it was too late to cancel it"
    raise CommandError(text, EXIT_REFUSED)
