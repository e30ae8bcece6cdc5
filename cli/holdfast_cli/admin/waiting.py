"""Waits for long-running work, such as a plan or a drain, and shows its progress on stderr.

Ctrl-C or a lost connection ends the wait, but the work continues in the cluster. The error message then names
the command that resumes the wait.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from holdfast_cli import progress_display
from holdfast_cli.calls import Answer
from holdfast_cli.lazy import polling

if TYPE_CHECKING:
    from holdfast.v1.placement_pb2 import Node


def wait_option(default: bool = True) -> Callable[[Any], Any]:
    """Returns a decorator that adds the --wait/--no-wait option."""
    return click.option(
        "--wait/--no-wait", "wait", default=default,
        help=f"Wait for completion and show progress. Default: {'wait' if default else 'no-wait'}.",
    )  # fmt: skip


class Step(NamedTuple):
    """A progress update: `done` of `total` units, described by `text`.

    Attributes:
        advice: What the user can do about a wait that may not end by itself. Each line is printed once.
    """

    done: int
    total: int
    text: str
    has_ended: bool
    advice: Sequence[str] = ()

    def with_obstacles(self, nodes: Iterable[Node]) -> Step:
        """Adds what the cluster says holds up these nodes' replicas. Lasting obstacles become advice."""
        obstacles = [obstacle for node in nodes for obstacle in node.obstacles]
        if self.has_ended or not obstacles:
            return self
        lasting = [obstacle.text for obstacle in obstacles if obstacle.is_lasting]
        passing = [obstacle.text for obstacle in obstacles if not obstacle.is_lasting]
        return self._replace(text="; ".join([self.text, *passing[:1]]), advice=[*self.advice, *lasting])


async def wait_until_done(
    read: Callable[[], Awaitable[Answer]], step_of: Callable[[Answer], Step], title: str
) -> Answer:
    """Polls `read` and shows the progress until `step_of` reports that the work has ended.

    Raises the same errors as `polling.poll`.
    """
    advised: set[str] = set()

    def show(response: Answer) -> bool:
        step = step_of(response)
        display.show(step.done, step.total, step.text)
        for line in step.advice:
            if line not in advised:
                advised.add(line)
                display.print(f"{title}: {line}")
        return step.has_ended

    with progress_display.ProgressDisplay(title) as display:
        return await polling.poll(
            read, show, lambda error: display.print(f"{title}: {error.message}; still trying")
        )
