"""Waits for long-running work, such as a plan or a drain, and shows its progress on stderr.

Ctrl-C or a lost connection ends the wait, but the work continues in the cluster. The error message then names
the command that resumes the wait.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import click

from holdfast_cli import progress_display
from holdfast_cli.calls import Answer
from holdfast_cli.lazy import polling

# After this long without progress, the user gets a hint about where to look.
STUCK_S = 30.0


def wait_option(default: bool = True) -> Callable[[Any], Any]:
    """Returns a decorator that adds the --wait/--no-wait option."""
    return click.option(
        "--wait/--no-wait", "wait", default=default,
        help=f"Wait for completion and show progress. Default: {'wait' if default else 'no-wait'}.",
    )  # fmt: skip


class Step(NamedTuple):
    """A progress update: `done` of `total` units, described by `text`.

    Attributes:
        advice: What the user can do about a wait that the planner cannot end. It is printed once.
    """

    done: int
    total: int
    text: str
    has_ended: bool
    advice: str = ""


async def wait_until_done(
    read: Callable[[], Awaitable[Answer]], step_of: Callable[[Answer], Step], title: str
) -> Answer:
    """Polls `read` and shows the progress until `step_of` reports that the work has ended.

    Raises the same errors as `polling.poll`.
    """
    last, changed_at, has_hinted = "", time.monotonic(), False
    advised: set[str] = set()

    def show(response: Answer) -> bool:
        nonlocal last, changed_at, has_hinted
        step = step_of(response)
        display.show(step.done, step.total, step.text)
        if step.advice and step.advice not in advised:
            advised.add(step.advice)
            display.print(f"{title}: {step.advice}")
        if step.text != last:
            last, changed_at = step.text, time.monotonic()
        elif time.monotonic() - changed_at > STUCK_S and not (has_hinted or step.has_ended or step.advice):
            has_hinted = True
            display.print(
                f"{title}: no progress for {STUCK_S:.0f} s; `holdfast plan explain` shows the reason"
            )
        return step.has_ended

    with progress_display.ProgressDisplay(title) as display:
        return await polling.poll(
            read, show, lambda error: display.print(f"{title}: {error.message}; still trying")
        )
