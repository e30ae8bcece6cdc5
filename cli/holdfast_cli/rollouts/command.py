"""`holdfast rollout start|status|pause|resume|abort|undo`: the verbs. managing.py does their work."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click
from holdfast._shared.documents import patches
from holdfast._shared.rollouts import VERDICTS, Outcome

from holdfast_cli.commands import (
    Options,
    cluster_options,
    dry_run_option,
    namespace_option,
    note,
    noun,
    run,
    verb,
)
from holdfast_cli.devices import assignments, habits
from holdfast_cli.devices.selecting import selection_options
from holdfast_cli.files import device_lists
from holdfast_cli.parameters import SECONDS
from holdfast_cli.rollouts import managing

EXAMPLES = """
# How many devices would it change?
$ holdfast rollout start dim brightness=60 --label site=oslo --dry-run -n fleet

# First 1 % of them. It aborts by itself if they do not report the value
$ holdfast rollout start dim brightness=60 --label site=oslo -n fleet
$ holdfast rollout status dim -n fleet

# Give each device its earlier value
$ holdfast rollout undo dim -n fleet
"""
_EXAMPLES = {
    "start": """
        # 20 devices first, and each must keep the value for 10 minutes
        $ holdfast rollout start mtu net/mtu=1400 --all --canary 20 --soak 10m -n fleet

        # Again, for the bad ones
        $ holdfast rollout status mtu --devices bad -o json -n fleet > bad.json
        $ holdfast rollout start mtu-2 net/mtu=1300 --devices-from bad.json -n fleet

        # The default of a site, also for devices that come later
        $ holdfast rollout start oslo tz=Europe/Oslo --label site=oslo --standing -n fleet
    """,
    "status": "# Which devices are bad, and why\n$ holdfast rollout status dim --devices bad -n fleet",
    "pause": "# Over the weekend\n$ holdfast rollout pause dim -n fleet",
    "resume": "# After a pause\n$ holdfast rollout resume dim -n fleet",
    "abort": "# No further device gets it\n$ holdfast rollout abort dim -n fleet",
    "undo": "# Back to the earlier values\n$ holdfast rollout undo dim -n fleet",
}
_FILE = click.Path(path_type=Path, exists=True, dir_okay=False, allow_dash=True)


def register(root: click.Group) -> None:
    """Registers the commands."""
    text = """Changes the settings of many devices in stages.

    A rollout is a job, so a worker must run. `holdfast job delete` removes one, and leaves its values.
    """
    group = noun(root, "rollout", text, EXAMPLES)
    for function in (start, status, pause, resume, abort, undo):
        verb(group, function.__name__, _EXAMPLES[function.__name__])(function)


def _in_namespace(function: Any) -> Any:
    return cluster_options(namespace_option(function))


_wait = click.option(
    "--wait",
    is_flag=True,
    help="Return when it has ended. Exit code 1: it was aborted, or devices keep a deleted value.",
)


@click.argument("name")
@click.argument("words", metavar="[PATH=VALUE]...", nargs=-1)
@click.option("--file", type=_FILE, help="Take a JSON merge patch from this file; -: stdin.")
@click.option("--literal", is_flag=True, help="Take names as they are, even net.mtu or desired.")
@click.option("--unset", metavar="PATH", multiple=True, help="Delete this setting. May be repeated.")
@click.option("--all", "is_for_all", is_flag=True, help="Select all devices of the namespace.")
@selection_options
@click.option("--device", "devices", metavar="NAME", multiple=True, help="Only this device. May be repeated.")
@click.option("--devices-from", type=_FILE, help="Only those in this list, CSV or JSON; -: stdin.")
@click.option("--canary", metavar="SHARE|COUNT", help="The first stage, such as 2% or 20. Default: 1%.")
@click.option("--growth", type=float, help="The factor from one stage to the next. Default: 5.")
@click.option("--rate", type=float, help="Devices written per second. Default: 1000.")
@click.option("--soak", type=SECONDS, help="How long a device must stay well with the values. Default: 1m.")
@click.option(
    "--deadline",
    type=SECONDS,
    help="A device is bad if it does not report them so long after receiving them. Default: 5m.",
)
@click.option("--max-failures", metavar="SHARE", help="Abort if more devices are bad. Default: 10%.")
@click.option("--heard-again", is_flag=True, help="A device must also be heard after the soak time.")
@click.option(
    "--standing",
    is_flag=True,
    help="Make the values the defaults of the selected group, also for devices that come later.",
)
@_wait
@dry_run_option
@_in_namespace
def start(
    options: Options, name: str, words: tuple[str, ...], file: Path | None, unset: tuple[str, ...],
    is_for_all: bool, selection: dict[str, Any], devices: tuple[str, ...], devices_from: Path | None,
    literal: bool, wait: bool, namespace: str, **settings: Any,
) -> None:  # fmt: skip
    """Starts a rollout: first a canary, then growing stages.

    It aborts by itself if too many devices do not report the change, or do not stay well. It is refused if it
    matches no device, violates the schema for one, or sets a field of another running rollout.
    """
    if "=" in name or name.startswith("{"):
        raise click.UsageError(f"{name!r} looks like a setting: give the rollout a name first")
    if str(file) == str(devices_from) == "-":
        raise click.UsageError("--file and --devices-from cannot both read stdin")
    names = [*devices, *(device_lists.names_in(devices_from) if devices_from else ())]
    if is_for_all == bool(names or any(selection.values())):
        raise click.UsageError(
            "give either --all, or a selection such as --label, --prefix, --where or --device"
        )
    patch = _patch(words, file, unset, is_literal=literal)
    settings["devices"] = names or None
    follow = f"if it has started, it goes on. See `holdfast rollout status {name} -n {namespace}`"
    work = managing.start(options, namespace, name, patch, selection, settings, waits=wait)
    run(work, continues="" if settings["dry_run"] else follow)


def _patch(
    words: tuple[str, ...], file: Path | None, unset: tuple[str, ...], *, is_literal: bool
) -> patches.Json:
    patch = assignments.patch_of(words, file, "desired") or {}
    is_typed = not file and assignments.are_assignments(words)
    if not is_literal:
        patch = habits.checked_for_fleet(patch, is_typed=is_typed)
    for name, _, value in (word.partition("=") for word in words if is_typed):
        if value.startswith("{"):
            note(f"the object is merged into {name}, whose other fields stay: delete them with --unset")
    for path in map(assignments.path_of, unset):
        if not is_literal:
            deletion: patches.Json = {}
            patches.put(deletion, path, None)
            habits.checked_for_fleet(deletion, is_typed=True)
        if any(other[: len(path)] == path[: len(other)] for other in patches.fields(patch)):
            raise click.UsageError(f"{patches.where(path)} is given twice")
        patches.put(patch, path, None)
    if not patch:
        raise click.UsageError("give PATH=VALUE, --file or --unset")
    return patch


@click.argument("name", required=False)
@click.option(
    "--devices",
    "outcomes",
    type=click.Choice([*dict.fromkeys([*VERDICTS, *(each.value for each in Outcome)])]),
    metavar="VERDICT",
    multiple=True,
    help="List the devices that are now good, bad, unknown, waiting or overridden. May be repeated.",
)
@_wait
@_in_namespace
def status(options: Options, name: str | None, outcomes: tuple[str, ...], wait: bool, namespace: str) -> None:
    """Shows a rollout, or lists those of the namespace."""
    if name is None and (outcomes or wait):
        raise click.UsageError("--devices and --wait need the name of a rollout")
    if name is None:
        run(managing.list_rollouts(options, namespace))
    else:
        run(managing.show(options, namespace, name, outcomes, waits=wait))


def _change(options: Options, namespace: str, name: str, action: str) -> None:
    follow = f"the {action} may go on. See `holdfast rollout status {name} -n {namespace}`"
    run(managing.change(options, namespace, name, action), continues=follow)


@click.argument("name")
@_in_namespace
def pause(options: Options, name: str, namespace: str) -> None:
    """Writes no further devices until `resume`. Those that were written still fetch the change."""
    _change(options, namespace, name, "pause")


@click.argument("name")
@_in_namespace
def resume(options: Options, name: str, namespace: str) -> None:
    """Continues after a pause."""
    _change(options, namespace, name, "resume")


@click.argument("name")
@_in_namespace
def abort(options: Options, name: str, namespace: str) -> None:
    """Ends a rollout, and takes its change back from the devices that have not fetched it.

    The others keep it until `undo`.
    """
    _change(options, namespace, name, "abort")


@click.argument("name")
@_in_namespace
def undo(options: Options, name: str, namespace: str) -> None:
    """Ends a rollout, gives each device its earlier values, and judges the devices as the rollout did.

    Fields that were set since then stay, and are listed. Exit code 1: some devices may still run the
    rollout's values, or the schema refuses their earlier ones. They are listed too.
    """
    _change(options, namespace, name, "undo")
