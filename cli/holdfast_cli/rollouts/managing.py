"""Implements the `holdfast rollout` subcommands."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

import click
from holdfast._admin.jobs import Jobs
from holdfast._shared.documents import patches
from holdfast._shared.retry import is_transient
from holdfast._shared.rollouts import BAD, UNKNOWN
from holdfast.errors import HoldfastError

from holdfast_cli.commands import EXIT_UNKNOWN, CommandError, Options, note
from holdfast_cli.data.client import open_client
from holdfast_cli.output import Columns, count_text, print_rows
from holdfast_cli.rollouts import showing, typos

if TYPE_CHECKING:
    from holdfast import Client
    from holdfast.rollouts import Rollout, RolloutDevice

POLL_S: Final = 0.25
PROGRESS_INTERVAL_S: Final = 5.0
"""The minimum interval between two progress lines."""
WORKER_S: Final = 10.0
"""How long a start waits for a worker, before it reports that there is none."""
STUCK_S: Final = 60.0
"""How long a command waits without a working job before giving up. The rollout is kept."""
KEPT_ROWS_MAX: Final = 20
_NOT_RESTORED: Final = (BAD, UNKNOWN, "overridden")
_COLUMNS: Columns[Rollout] = {
    "NAME": "name",
    "STATE": "state",
    "STAGE": "stage",
    "DEVICES": lambda rollout: str(sum(rollout.counts.values())),
    "VERDICTS": showing.counts_text,
}


async def start(
    options: Options, namespace: str, name: str, patch: patches.Json, selection: dict[str, Any],
    settings: dict[str, Any], *, waits: bool,
) -> None:  # fmt: skip
    """Starts a rollout and prints it.

    `selection` and `settings` are keyword arguments for `Rollouts.start`.
    """
    async with open_client(options, namespace) as client:
        options.announce_cluster()
        await typos.warn(client.devices, patch, selection, settings["devices"])
        rollout = await client.rollouts.start(name, patch, **selection, **settings)
        if not rollout.total:
            note("no device matches yet")
        if rollout.state != "planned":
            with _after(f"rollout {name} has started"):
                rollout = await (_wait_until_settled if waits else _wait_for_worker)(client, name)
    showing.print_rollout(options, rollout)
    _check_success(rollout, waits=waits)


async def list_rollouts(options: Options, namespace: str) -> None:
    async with open_client(options, namespace) as client:
        rollouts = await client.rollouts.list()
    document = {"rollouts": list(map(dataclasses.asdict, rollouts))}
    empty = f"namespace {namespace} has no rollouts"
    print_rows(options, rollouts, _COLUMNS, dataclasses.asdict, document=document, empty=empty)
    for each in rollouts:
        if why := each.problem or (each.state == "aborted" and each.reason):
            note(f"{each.name}: {why}")


async def show(options: Options, namespace: str, name: str, outcomes: Sequence[str], *, waits: bool) -> None:
    async with open_client(options, namespace) as client:
        rollout = await (_wait_until_settled(client, name) if waits else client.rollouts.get(name))
        devices = [each async for each in client.rollouts.devices(name, outcomes)] if outcomes else []
    if outcomes:
        showing.print_devices(options, devices, f"no device is {' or '.join(outcomes)}")
    else:
        showing.print_rollout(options, rollout)
    _check_success(rollout, waits=waits)


async def change(options: Options, namespace: str, name: str, action: str) -> None:
    """Applies `action` (pause, resume, abort or undo) to a rollout, and prints the result."""
    async with open_client(options, namespace) as client:
        options.announce_cluster()
        rollout = await getattr(client.rollouts, action)(name)
        kept = []
        with _after(f"the {action} is stored"):
            if action != "pause":
                rollout = await (_wait_for_worker if action == "resume" else _wait_until_settled)(
                    client, name
                )
            if rollout.state == "undone" and any(rollout.verdicts[each] for each in _NOT_RESTORED):
                kept = [each async for each in client.rollouts.devices(name, _NOT_RESTORED)]
    more = {"kept": list(map(showing.device_fields, kept))} if action == "undo" else {}
    showing.print_rollout(options, rollout, more)
    if kept and not options.is_json:
        _print_not_restored(options, rollout, kept)
    if refused := sum(each.outcome == "refused" for each in kept):
        advice = "change the schema, and undo it again"
        raise CommandError(f"the earlier values of {count_text(refused, 'device')} are refused: {advice}")
    if left := sum(each.verdict in (BAD, UNKNOWN) for each in kept):
        raise CommandError(
            f"{count_text(left, 'device')} may still run the values of rollout {name}. An offline device"
            " gets its earlier values when it returns:"
            f" see `holdfast rollout status {name} --devices bad --devices unknown -n {namespace}`."
            " MQTT devices are not told about deletions, so set a value for any field that had none before"
        )
    if rollout.state == "undone" and (gone := rollout.counts["deleted"]):
        raise CommandError(
            f"the documents of {count_text(gone, 'device')} were deleted after rollout {name} had changed"
            " them, so they could not be restored. If those devices are in use, set their values by hand"
        )


def _print_not_restored(options: Options, rollout: Rollout, devices: Sequence[RolloutDevice]) -> None:
    click.echo(f"\nnot restored on {count_text(len(devices), 'device')}:")
    showing.print_devices(options, devices[:KEPT_ROWS_MAX])
    if len(devices) > KEPT_ROWS_MAX:
        chosen = " ".join(f"--devices {verdict}" for verdict in _NOT_RESTORED)
        note(
            f"to list them all, run `holdfast rollout status {rollout.name} {chosen} -n {rollout.namespace}`"
        )


@contextmanager
def _after(done: str) -> Iterator[None]:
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


async def _wait_for_worker(client: Client, name: str) -> Rollout:
    """Waits up to WORKER_S for a worker to run the rollout, and returns its latest state."""
    for _ in range(int(WORKER_S / POLL_S)):
        if not await _lacks_worker(client, rollout := await client.rollouts.get(name)):
            break
        await asyncio.sleep(POLL_S)
    return rollout


async def _wait_until_settled(client: Client, name: str) -> Rollout:
    """Prints progress until the rollout ends or reaches the state `standing`.

    Short outages do not end the wait.
    """
    clock = asyncio.get_running_loop().time
    worked_at, printed_at, printed = clock(), clock(), ""
    while True:
        try:
            if (rollout := await client.rollouts.get(name)).is_settled:
                return rollout
            progress = f"{rollout.state}: {showing.counts_text(rollout)}. It waits for {rollout.waits_for}"
            text = rollout.problem or progress
            if not await _lacks_worker(client, rollout):
                worked_at = clock()
        except HoldfastError as failure:
            if not is_transient(failure.reason):
                raise
            text = str(failure)
        if clock() > worked_at + max(STUCK_S, client.timeout_s):
            raise CommandError(f"rollout {name} is stored, but makes no progress: {text}", EXIT_UNKNOWN)
        if clock() > printed_at + PROGRESS_INTERVAL_S and text != printed:
            printed_at, printed = clock(), text
            note(text)
        await asyncio.sleep(POLL_S)


def _check_success(rollout: Rollout, *, waits: bool) -> None:
    if waits and rollout.state in {"aborted", "undone"}:
        raise CommandError(
            f"rollout {rollout.name} was {rollout.state}" + (f": {rollout.reason}" if rollout.reason else "")
        )
    if waits and rollout.state == "done" and (count := rollout.counts["kept"]):
        raise CommandError(
            f"rollout {rollout.name} is done, but {count_text(count, 'device')} still"
            " reported a deleted value."
            " MQTT devices are not told about deletions, so roll out the value that they should use"
        )
