"""Declares `holdfast rollout start|status|pause|resume|excuse|abort|undo`, which managing.py implements."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click
from holdfast._shared.documents import patches
from holdfast._shared.rollouts import VERDICTS, Outcome

from holdfast_cli.commands import (
    Options,
    command_group,
    dry_run_option,
    in_namespace,
    note,
    run,
    subcommand,
)
from holdfast_cli.devices import assignments, syntax_hints
from holdfast_cli.devices.selecting import selection_options
from holdfast_cli.files import device_lists
from holdfast_cli.rollouts import managing
from holdfast_cli.rollouts.stages import stage_options

EXAMPLES = """
# How many devices would it change?
$ holdfast rollout start dim brightness=60 --label site=oslo --dry-run -n fleet

# Start with a canary of 1 %. The rollout aborts if too many devices are bad
$ holdfast rollout start dim brightness=60 --label site=oslo -n fleet
$ holdfast rollout status dim -n fleet

# Roll back: restore the earlier value of each device
$ holdfast rollout undo dim -n fleet
"""
_EXAMPLES = {
    "start": """
        # 20 devices first, and each must keep the value for 10 minutes
        $ holdfast rollout start mtu net/mtu=1400 --all --canary 20 --soak 10m -n fleet

        # Try another value on the devices that were bad
        $ holdfast rollout status mtu --devices bad -o json -n fleet > bad.json
        $ holdfast rollout start mtu-2 net/mtu=1300 --devices-from bad.json -n fleet

        # Set a default for a site, including devices that join it later
        $ holdfast rollout start oslo tz=Europe/Oslo --label site=oslo --standing -n fleet

        # Remove a default from that group
        $ holdfast rollout start oslo-2 --unset tz --label site=oslo --standing -n fleet
    """,
    "status": "# Which devices are bad, and why\n$ holdfast rollout status dim --devices bad -n fleet",
    "pause": "# Hold the rollout over the weekend\n$ holdfast rollout pause dim -n fleet",
    "resume": "# Continue a paused rollout\n$ holdfast rollout resume dim -n fleet",
    "excuse": "# Go on without a lamp that was unplugged\n$ holdfast rollout excuse dim lamp-17 -n fleet",
    "abort": "# Keep the change from reaching any more devices\n$ holdfast rollout abort dim -n fleet",
    "undo": "# Restore the earlier values\n$ holdfast rollout undo dim -n fleet",
}
_FILE = click.Path(path_type=Path, exists=True, dir_okay=False, allow_dash=True)


def register(root: click.Group) -> None:
    text = """Changes the settings of many devices in stages.

    A rollout is a job, so it needs a running worker. `job delete` removes a rollout and leaves its
    values in place.
    """
    group = command_group(root, "rollout", text, EXAMPLES)
    for function in (start, status, pause, resume, excuse, abort, undo):
        subcommand(group, function.__name__, _EXAMPLES[function.__name__])(function)


_wait = click.option(
    "--wait",
    is_flag=True,
    help="Wait until the rollout ends. Exits with 1 if it was aborted or undone, or if devices still report a"
    " deleted value.",
)


@click.argument("name")
@click.argument("words", metavar="[PATH=VALUE]...", nargs=-1)
@click.option("--file", type=_FILE, help="Read a JSON merge patch from this file (- for stdin).")
@click.option("--literal", is_flag=True, help="Accept names that look like mistakes, such as net.mtu.")
@click.option(
    "--unset",
    metavar="PATH",
    multiple=True,
    help="Delete this setting, or with --standing this default. May be repeated.",
)
@click.option("--all", "all_devices", is_flag=True, help="Select all devices of the namespace.")
@selection_options
@click.option("--device", "devices", metavar="NAME", multiple=True, help="Only this device. May be repeated.")
@click.option("--devices-from", type=_FILE, help="Only devices in this text, CSV or JSON file (- for stdin).")
@stage_options
@click.option(
    "--standing",
    is_flag=True,
    help="Change the defaults of the group with this selection, or create that group. With --canary 100%, the"
    " values count at once.",
)
@click.option(
    "--group",
    metavar="NAME",
    default="",
    help="With --standing: the group's name. Default: that of the group with this selection, or else of the"
    " rollout.",
)
@click.option(
    "--priority",
    type=int,
    help="With --standing: the group's priority. The higher one wins a field that two groups set. Default:"
    " its present one, or 0.",
)
@_wait
@dry_run_option
@in_namespace
def start(
    options: Options, name: str, words: tuple[str, ...], file: Path | None, unset: tuple[str, ...],
    selection: dict[str, Any], devices: tuple[str, ...], devices_from: Path | None,
    literal: bool, wait: bool, namespace: str, **settings: Any,
) -> None:  # fmt: skip
    """Starts a rollout: first a canary, then growing stages.

    The rollout aborts automatically if too many devices fail to report the change, or go down after it. A
    stage waits while too many are silent after their soak time. The rollout is refused if no device matches,
    if a device would violate the schema, or if another active rollout sets the same field on one of the
    devices.
    """
    if "=" in name or name.startswith("{"):
        raise click.UsageError(f"{name!r} looks like a setting: give the rollout a name first")
    if str(file) == str(devices_from) == "-":
        raise click.UsageError("--file and --devices-from cannot both read stdin")
    has_priority = settings["priority"] is not None
    if (settings["group"] or has_priority) and not settings["standing"]:
        raise click.UsageError("--group and --priority describe a group: add --standing")
    names = [*devices]
    if devices_from:
        names += device_lists.names_in(devices_from)
    patch = _patch(words, file, unset, is_literal=literal)
    if not (patch or has_priority):
        raise click.UsageError("give PATH=VALUE, --file or --unset")
    settings["devices"] = names or None
    follow = f"if the rollout has started, it continues. See `holdfast rollout status {name} -n {namespace}`"
    work = managing.start(options, namespace, name, patch, selection, settings, waits=wait)
    run(work, continues="" if settings["dry_run"] else follow)


def _patch(
    words: tuple[str, ...], file: Path | None, unset: tuple[str, ...], *, is_literal: bool
) -> patches.Json:
    patch = assignments.patch_of(words, file, "desired") or {}
    is_typed = not file and assignments.are_assignments(words)
    if not is_literal:
        patch = syntax_hints.checked_for_fleet(patch, is_typed=is_typed)
    for name, _, value in (word.partition("=") for word in words if is_typed):
        if value.startswith("{"):
            note(f"the object is merged into {name}, whose other fields stay: delete them with --unset")
    for path in map(assignments.path_of, unset):
        if not is_literal:
            deletion: patches.Json = {}
            patches.put(deletion, path, None)
            syntax_hints.checked_for_fleet(deletion, is_typed=True)
        if any(other[: len(path)] == path[: len(other)] for other in patches.fields(patch)):
            raise click.UsageError(f"{patches.where(path)} is given twice")
        patches.put(patch, path, None)
    return patch


@click.argument("name", required=False)
@click.option(
    "--devices",
    "outcomes",
    type=click.Choice([*dict.fromkeys([*VERDICTS, *(each.value for each in Outcome)])]),
    metavar="VERDICT",
    multiple=True,
    help="List the devices that are now good, bad, unknown, silent, waiting or overridden. May be repeated.",
)
@_wait
@in_namespace
def status(options: Options, name: str | None, outcomes: tuple[str, ...], wait: bool, namespace: str) -> None:
    """Shows one rollout, or lists all rollouts of the namespace."""
    if name is None and (outcomes or wait):
        raise click.UsageError("--devices and --wait need the name of a rollout")
    if name is None:
        run(managing.list_rollouts(options, namespace))
    else:
        run(managing.show(options, namespace, name, outcomes, waits=wait))


def _change(options: Options, namespace: str, name: str, action: str) -> None:
    follow = f"the {action} may still be in progress. See `holdfast rollout status {name} -n {namespace}`"
    run(managing.change(options, namespace, name, action), continues=follow)


@click.argument("name")
@in_namespace
def pause(options: Options, name: str, namespace: str) -> None:
    """Pauses a rollout until `resume`. Devices that were already written can still fetch the change."""
    _change(options, namespace, name, "pause")


@click.argument("name")
@in_namespace
def resume(options: Options, name: str, namespace: str) -> None:
    """Continues a paused rollout."""
    _change(options, namespace, name, "resume")


@click.argument("name")
@click.argument("devices", metavar="[DEVICE]...", nargs=-1)
@click.option(
    "--devices-from", type=_FILE, help="Also the devices in this text, CSV or JSON file (- for stdin)."
)
@in_namespace
def excuse(
    options: Options, name: str, devices: tuple[str, ...], devices_from: Path | None, namespace: str
) -> None:
    """Tells a rollout not to wait for up to 1000 devices, such as one that was unplugged.

    They count neither as good nor as bad, and others take their places in the stage. Make sure first that the
    change is not why they are silent.
    """
    names = [*devices]
    if devices_from:
        names += device_lists.names_in(devices_from)
    if not names:
        raise click.UsageError("give the names of devices, or --devices-from")
    run(managing.excuse(options, namespace, name, names))


@click.argument("name")
@in_namespace
def abort(options: Options, name: str, namespace: str) -> None:
    """Ends a rollout, and takes its change back from the devices that have not fetched it.

    Devices that have fetched the change keep it until you run `undo`. A change that already stands for its
    whole group stays as it is.
    """
    _change(options, namespace, name, "abort")


@click.argument("name")
@in_namespace
def undo(options: Options, name: str, namespace: str) -> None:
    """Ends a rollout, restores each device's earlier values, and waits for the devices to confirm them.

    Fields that someone has set since the rollout are left alone. The command lists the devices that it has
    not restored, and exits with 1 if some may still run the rollout's values or the schema refuses their
    earlier ones.
    """
    _change(options, namespace, name, "undo")
