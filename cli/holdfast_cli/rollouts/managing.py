"""Implements the `holdfast rollout` subcommands."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click
from holdfast._shared.documents import patches
from holdfast._shared.rollouts import BAD, UNKNOWN, Outcome, failure_text

from holdfast_cli.commands import CommandError, Options, note
from holdfast_cli.data.client import open_client
from holdfast_cli.output import Columns, count_text, print_rows
from holdfast_cli.rollouts import showing, typos, waiting

if TYPE_CHECKING:
    from holdfast.rollouts import Rollout, RolloutDevice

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
            with waiting.after(f"rollout {name} has started"):
                wait = waiting.until_settled if waits else waiting.for_worker
                rollout = await wait(client, name)
    showing.print_rollout(options, rollout)
    _check_success(rollout, waits=waits)


async def list_rollouts(options: Options, namespace: str) -> None:
    async with open_client(options, namespace) as client:
        rollouts = await client.rollouts.list()
    document = {"rollouts": list(map(dataclasses.asdict, rollouts))}
    empty = f"namespace {namespace} has no rollouts"
    print_rows(options, rollouts, _COLUMNS, dataclasses.asdict, document=document, empty=empty)
    for each in rollouts:
        why = each.problem or (each.state == "aborted" and each.reason)
        if why:
            note(f"{each.name}: {why}")


async def show(options: Options, namespace: str, name: str, outcomes: Sequence[str], *, waits: bool) -> None:
    async with open_client(options, namespace) as client:
        if waits:
            rollout = await waiting.until_settled(client, name)
        else:
            rollout = await client.rollouts.get(name)
        devices = []
        if outcomes:
            devices = [each async for each in client.rollouts.devices(name, outcomes)]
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
        if action == "abort" and rollout.stands:
            showing.print_rollout(options, rollout)
            note(_standing_text(rollout))
            return
        kept = []
        with waiting.after(f"the {action} is stored"):
            if action != "pause":
                wait = waiting.for_worker if action == "resume" else waiting.until_settled
                rollout = await wait(client, name)
            if rollout.state == "undone" and any(rollout.verdicts[each] for each in _NOT_RESTORED):
                kept = [each async for each in client.rollouts.devices(name, _NOT_RESTORED)]
    more = {}
    if action == "undo":
        more["kept"] = list(map(showing.device_fields, kept))
    showing.print_rollout(options, rollout, more)
    if kept and not options.is_json:
        _print_not_restored(options, rollout, kept)
    refused = sum(each.outcome == "refused" for each in kept)
    if refused:
        advice = "change the schema, and undo it again"
        raise CommandError(f"the earlier values of {count_text(refused, 'device')} are refused: {advice}")
    silent = sum(each.outcome == Outcome.SILENT for each in kept)
    if silent:
        note(f"{count_text(silent, 'device')} last reported the earlier values, but went silent")
    left = sum(each.verdict in (BAD, UNKNOWN) for each in kept) - silent
    if left:
        raise CommandError(
            f"{count_text(left, 'device')} may still run the values of rollout {name}. An offline device"
            " gets its earlier values when it returns:"
            f" see `holdfast rollout status {name} --devices bad --devices unknown -n {namespace}`."
            " MQTT devices are not told about deletions, so set a value for any field that had none before"
        )
    if rollout.state == "undone" and rollout.counts["deleted"]:
        gone = rollout.counts["deleted"]
        raise CommandError(
            f"the documents of {count_text(gone, 'device')} were deleted after rollout {name} had changed"
            " them, so they could not be restored. If those devices are in use, set their values by hand"
        )


async def excuse(options: Options, namespace: str, name: str, devices: Sequence[str]) -> None:
    async with open_client(options, namespace) as client:
        options.announce_cluster()
        outcomes = await client.rollouts.excuse(name, devices)
    showing.print_devices(options, outcomes)


def _standing_text(rollout: Rollout) -> str:
    name = rollout.name
    namespace = rollout.namespace
    group = rollout.plan["group"] or rollout.name
    return (
        f"nothing was changed, because rollout {name} already stands."
        f" `holdfast rollout undo {name} -n {namespace}` takes its change back,"
        f" and `holdfast group delete {group} -n {namespace}` removes all defaults of the group"
    )


def _print_not_restored(options: Options, rollout: Rollout, devices: Sequence[RolloutDevice]) -> None:
    click.echo(f"\nnot known to be restored on {count_text(len(devices), 'device')}:")
    showing.print_devices(options, devices[:KEPT_ROWS_MAX])
    if len(devices) > KEPT_ROWS_MAX:
        chosen = " ".join(f"--devices {verdict}" for verdict in _NOT_RESTORED)
        note(
            f"to list them all, run `holdfast rollout status {rollout.name} {chosen} -n {rollout.namespace}`"
        )


def _check_success(rollout: Rollout, *, waits: bool) -> None:
    if waits and rollout.state in {"aborted", "undone"}:
        raise CommandError(failure_text(rollout.name, rollout.state, rollout.reason))
    if waits and rollout.state == "standing" and rollout.counts["refused"]:
        count = rollout.counts["refused"]
        raise CommandError(
            f"rollout {rollout.name} stands, but its values do not fit {count_text(count, 'member')}:"
            f" see `holdfast device list --default-problems -n {rollout.namespace}`"
        )
    if waits and rollout.state == "done" and rollout.counts["kept"]:
        count = rollout.counts["kept"]
        raise CommandError(
            f"rollout {rollout.name} is done, but {count_text(count, 'device')} still"
            " reported a deleted value."
            " MQTT devices are not told about deletions, so roll out the value that they should use"
        )
