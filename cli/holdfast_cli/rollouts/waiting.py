"""Waits for a rollout that a command has started or changed."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from holdfast._admin.jobs import Jobs
from holdfast._shared.retry import is_transient
from holdfast.errors import HoldfastError

from holdfast_cli.commands import EXIT_UNKNOWN, CommandError, note
from holdfast_cli.rollouts import showing

if TYPE_CHECKING:
    from holdfast import Client
    from holdfast.rollouts import Rollout

POLL_S: Final = 0.25
PROGRESS_INTERVAL_S: Final = 5.0
"""The minimum interval between two progress lines."""
WORKER_S: Final = 10.0
"""How long a start waits for a worker, before it reports that there is none."""
STUCK_S: Final = 60.0
"""How long a command waits without a working job before giving up. The rollout is kept."""


@contextmanager
def after(done: str) -> Iterator[None]:
    """Converts a read error in the block to a CommandError that says the write succeeded.

    The original error would claim that nothing was changed.
    """
    try:
        yield
    except HoldfastError as error:
        raise CommandError(f"{done}, but its state cannot be read: {error}", EXIT_UNKNOWN) from None


async def _lacks_worker(client: Client, rollout: Rollout) -> bool:
    """Returns whether the rollout has a problem because no worker is running it.

    A problem alone does not show this, because it may be that devices are offline, which can last for days.
    """
    entry = rollout.problem and await Jobs(client).get(rollout.namespace, rollout.name)
    return bool(entry and entry.phase != "running")


async def for_worker(client: Client, name: str) -> Rollout:
    """Waits up to WORKER_S for a worker to run the rollout, and returns its latest state."""
    for _ in range(int(WORKER_S / POLL_S)):
        rollout = await client.rollouts.get(name)
        if not await _lacks_worker(client, rollout):
            break
        await asyncio.sleep(POLL_S)
    return rollout


async def until_settled(client: Client, name: str) -> Rollout:
    """Prints progress until the rollout ends.

    Short outages do not end the wait.
    """
    clock = asyncio.get_running_loop().time
    worked_at = clock()
    printed_at = clock()
    printed = ""
    while True:
        try:
            rollout = await client.rollouts.get(name)
            if rollout.is_settled:
                return rollout
            progress = (
                f"{rollout.state} {name}: {showing.counts_text(rollout)}. It waits for {rollout.waits_for}"
            )
            text = rollout.problem or progress
            if rollout.problem:
                effect = showing.group_text(rollout)
                if effect:
                    text += f". Group {effect}"
            if not await _lacks_worker(client, rollout):
                worked_at = clock()
        except HoldfastError as failure:
            if not is_transient(failure.reason):
                raise
            text = str(failure)
        if clock() > worked_at + max(STUCK_S, client.timeout_s):
            raise CommandError(f"rollout {name} is stored, but makes no progress: {text}", EXIT_UNKNOWN)
        if clock() > printed_at + PROGRESS_INTERVAL_S and text != printed:
            printed_at = clock()
            printed = text
            note(text)
        await asyncio.sleep(POLL_S)
