"""`holdfast device list` and `watch`: find and count the devices of a fleet, and follow their changes."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from holdfast._shared.documents import patches
from holdfast._shared.text import printable
from holdfast.errors import HoldfastError, Reason

from holdfast_cli.commands import (
    CommandError,
    InterruptedCommandError,
    Options,
    cluster_options,
    namespace_option,
    note,
    print_staleness,
)
from holdfast_cli.data.client import call_cluster
from holdfast_cli.data.options import warn_if_pattern
from holdfast_cli.devices import showing
from holdfast_cli.devices.scans import noting_scans
from holdfast_cli.devices.selecting import deleted_rows_option, selection_options
from holdfast_cli.output import Fields, count_text, print_json, print_json_line, print_table, time_text
from holdfast_cli.state_files import StateFile, read_state, saving, write_state

if TYPE_CHECKING:
    from holdfast import Client
    from holdfast.devices import Device, Doubt, FleetChange

ROWS_DEFAULT = 100
LIST_EXAMPLES = """
# List the devices at one site that have not confirmed all their settings
$ holdfast device list --differs --label site=oslo -n fleet

# List the devices with old firmware, then count the devices on each version
$ holdfast device list --where 'reported/firmware<1.2' -n fleet
$ holdfast device list --count-by reported/firmware -n fleet

# Count the devices that run another target than they should
$ holdfast device list --where 'reported/target!=desired/target' --count -n fleet

# List the devices whose last MQTT request was rejected
$ holdfast device list --where connection/rejected=true -n fleet
"""
WATCH_EXAMPLES = """
# Print every change to any device, until Ctrl-C
$ holdfast device watch -n fleet

# Print JSON, and let the next run resume where this one ends
$ holdfast device watch --prefix lamp- --resume ./fleet-point -o json -n fleet
"""


@selection_options
@deleted_rows_option("they are left out")
@click.option(
    "--limit",
    type=click.IntRange(min=1),
    help="Maximum number of devices. Default: 100 in a table, otherwise all.",
)
@click.option("--count", is_flag=True, help="Print only the number of devices.")
@click.option(
    "--count-by",
    metavar="PATH",
    multiple=True,
    help="Count the devices, grouped by this field. Up to 4 fields.",
)
@cluster_options
@namespace_option
def list_devices(
    options: Options, selection: Fields, limit: int | None, count: bool, count_by: tuple[str, ...],
    deleted_rows: str | None, namespace: str,
) -> None:  # fmt: skip
    """Lists or counts devices. With -o json, it prints one document per line.

    A CONDITION consists of a PATH, an operator (= != < <= > >= has in) and a value or a second PATH. A PATH
    begins with desired/, reported/, labels/ or delta/. Put text that begins like that in double quotes.
    Strings such as 1.10 are compared as versions, and PATH=null finds the devices that do not have the field.
    MQTT devices also have connection/state (connected, disconnected or unknown) and connection/rejected.
    """
    selection["deleted_rows"] = deleted_rows
    if count or count_by:
        _count(options, namespace, selection, count_by, limit)
        return
    columns = _columns_of(selection)
    rows = []
    ages_ms = set()
    doubts = list["Doubt"]()
    has_problems = selection["default_problems"]

    async def work(client: Client) -> None:
        seen = 0
        async for each in client.devices.list(**selection, stamps=has_problems, on_doubt=doubts.append):
            if seen == _rows_max(options, limit):
                note(f"there are more than {count_text(seen, 'device')}: raise --limit")
                break
            seen += 1
            ages_ms.add(each.age_ms)
            if options.is_json:
                print_json_line(_json_of(each, selection))
            else:
                rows.append([cell(each) for _, cell in columns])

    with noting_scans():
        call_cluster(options, namespace, None, work)
    print_staleness(ages_ms)
    if not options.is_json:
        print_table([title for title, _ in columns], sorted(rows))
    for doubt in doubts:
        note(str(doubt))


def _columns_of(selection: Fields) -> list[tuple[str, Callable[[Device], str]]]:
    """Returns the title and the cell of each column. They include what the selection asks about."""
    from holdfast._shared.documents.conditions import condition_of, value_at  # loads protobuf

    def value(path: patches.Path, device: Device) -> str:
        return showing.cell(value_at(showing.part(device, path[0]), path[1:]))

    paths = dict.fromkeys(path for each in selection["where"] for path in condition_of(each).paths)
    columns: list[tuple[str, Callable[[Device], str]]] = [
        ("DEVICE", lambda device: printable(device.name)),
        ("HEARD", lambda device: time_text(device.heard_ms or 0)),
        ("DIFFERS", showing.differences),
        ("LABELS", lambda device: showing.cut(showing.labels(device))),
        *((patches.where(path), partial(value, path)) for path in paths),
    ]
    if selection["default_problems"]:
        columns.append(("PROBLEM", lambda device: "; ".join(showing.problem_lines(device))))
    if selection["deleted_rows"]:
        columns.append(("ROW", lambda device: "deleted" if device.row_deleted else ""))
    return columns


def _rows_max(options: Options, limit: int | None) -> int | None:
    """Returns how many rows to print, or None for all."""
    if limit:
        return limit
    if options.is_json:
        return None
    return ROWS_DEFAULT


def _json_of(device: Device, selection: Fields) -> Fields:
    fields = showing.fields(device)
    if selection["default_problems"]:
        fields["default_problems"] = showing.problems(device)
    if selection["deleted_rows"]:
        fields |= showing.row_fields(device)
    return fields


def _count(
    options: Options, namespace: str, selection: Fields, by: tuple[str, ...], limit: int | None
) -> None:
    with noting_scans():
        counts = call_cluster(
            options, namespace, None, lambda client: client.devices.count(**selection, by=by)
        )
    print_staleness([counts.age_ms])
    groups = counts.groups[: _rows_max(options, limit)]
    total = counts.total if by else min(counts.total, limit or counts.total)
    if options.is_json:
        document: dict[str, Any] = {"count": total}
        if by:
            document["groups"] = [
                {"values": dict(zip(by, values, strict=True)), "count": count} for values, count in groups
            ]
        if counts.doubts:
            document["doubts"] = [vars(each) for each in counts.doubts]
        print_json(document)
    elif by:
        rows = [(count, *(showing.cell(each) or "(missing)" for each in values)) for values, count in groups]
        print_table(("DEVICES", *map(printable, by)), rows)
    else:
        print_json(total)
    if total < counts.total:
        note(f"there are more than {count_text(total, 'device')}: raise --limit")
    if len(groups) < len(counts.groups):
        note(f"there are {len(counts.groups)} different values: raise --limit")
    for doubt in counts.doubts:
        note(str(doubt))


@click.option("--prefix", default="", help="Only devices whose names have this prefix.")
@click.option("--count", type=click.IntRange(min=1), help="Exit after this many changes.")
@click.option(
    "--resume", "file", type=StateFile(),
    help="Save the position in this file, so that a later watch can resume from it.",
)  # fmt: skip
@cluster_options
@namespace_option
def watch(options: Options, prefix: str, count: int | None, file: Path | None, namespace: str) -> None:
    """Prints changes to devices as they happen.

    Each line has a device, a field and the new value, which is null if the field was deleted. A device that
    only checks in, without changing anything, is not printed. With -o json there is one line for each change
    to a document.
    """
    warn_if_pattern(prefix)
    since = None if file is None else _read_point(file)

    async def follow(client: Client) -> None:
        async with client.devices.watch_fleet(prefix, since) as changes:
            note(f"watching the devices of {namespace} ...")
            async with saving(file, lambda: changes.point, _write_point):
                seen = 0
                async for change in changes:
                    _print_change(options, change)
                    seen = seen + 1
                    if seen == count:
                        return

    async def work(client: Client) -> None:
        try:
            await follow(client)
        except HoldfastError as error:
            if file is not None and (error.reason is Reason.COMPACTED or error.field == "point"):
                note(f"to watch from now on, delete {file}. `device list` shows the current documents")
            raise

    with suppress(InterruptedCommandError):  # Ctrl-C is the normal end of a watch
        call_cluster(options, namespace, None, work)


def _read_point(file: Path) -> str | None:
    content = read_state(file)
    try:
        if content is None:
            return None
        return str(json.loads(content)["fleet_point"])
    except KeyError, TypeError, ValueError:
        raise CommandError(f"{file} is not the position of a `device watch`: use another file") from None


def _write_point(file: Path, point: str) -> None:
    write_state(file, json.dumps({"fleet_point": point}).encode() + b"\n")


def _print_change(options: Options, change: FleetChange) -> None:
    if options.is_json:
        print_json_line({**vars(change), "fields": [*change.fields]})
        return
    lines: list[tuple[Any, ...]] = []
    if change.created:
        lines.append(("created",))
    if change.deleted:
        lines.append(("deleted",))
    lines += [(path, patches.dumps(value)) for path, value in change.fields.items()]
    for line in lines:
        click.echo("\t".join(map(printable, (change.device, *line))))
