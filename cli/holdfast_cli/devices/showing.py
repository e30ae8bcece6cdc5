"""Formats values and documents for the device commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click
from holdfast._shared.documents import patches

from holdfast_cli.commands import note
from holdfast_cli.output import Fields, print_table, time_text

if TYPE_CHECKING:
    from holdfast.devices import Device

CELL_CHARS_MAX = 60
SECTIONS = ("desired", "reported", "labels")


def cut(text: str, chars_max: int = CELL_CHARS_MAX) -> str:
    return patches.printable(text[:chars_max] + "..." * (len(text) > chars_max))


def cell(value: Any) -> str:
    return "" if value is None else cut(patches.dumps(value))


def labels(device: Device) -> str:
    return patches.printable(",".join(f"{name}={value}" for name, value in device.labels.items()))


def differing(device: Device) -> list[patches.Path]:
    return [*dict.fromkeys([*patches.fields(device.delta), *map(patches.path_of, device.unconfirmed)])]


def connection_lines(device: Device) -> list[str]:
    connection = device.connection
    lines = [
        f"connection: {connection.state}"
        + f" since {time_text(connection.since_ms or 0)}" * bool(connection.since_ms)
    ]
    if connection.rejection:
        title = "last request rejected" if connection.rejected else "an earlier request was rejected"
        lines.append(
            f"{title}: {time_text(connection.rejection_ms or 0)}, {patches.printable(connection.rejection)}"
        )
    return lines


def part(device: Device, root: str) -> Any:
    """Returns the part of a device that a path starting with `root` refers to."""
    return vars(device.connection) if root == "connection" else getattr(device, root)


def fields(device: Device) -> Fields:
    sections = {name: getattr(device, name) for name in SECTIONS}
    return {
        "device": device.name, **sections, "delta": device.delta, "partial": device.desired.partial,
        "revisions": {name: section.revision for name, section in sections.items()},
        "created_ms": device.created_ms, "heard_ms": device.heard_ms, "version": device.version,
        "connection": part(device, "connection"), "unconfirmed": list(device.unconfirmed),
    }  # fmt: skip


def _sources(device: Device) -> dict[str, Fields]:
    """Says who decides each setting and each default's field, by JSON Pointer."""
    sources: dict[str, Fields] = {}
    for path in sorted({*patches.fields(device.desired), *map(patches.path_of, device.defaults)}):
        pointer = patches.pointer(path)
        default, rollout = device.defaults.get(pointer), device.rollouts.get(pointer)
        if default and default.applies:
            sources[pointer] = {"source": "group", "rollout": default.rollout}
            continue
        kind = (
            "rollout" if rollout else "own" if patches.at(dict(device.desired), path) is not None else "unset"
        )
        sources[pointer] = {"source": kind} | ({"rollout": rollout} if rollout else {})
        if default:
            sources[pointer]["default"] = {"value": default.value, "rollout": default.rollout}
    return sources


def _source_text(source: Fields) -> str:
    text = " ".join(filter(None, (source["source"], source.get("rollout"))))
    if default := source.get("default"):
        text += f" (group {default['rollout']}: {cell(default['value'])})"
    return patches.printable(text)


def all_fields(device: Device) -> Fields:
    """Returns the JSON of `device show`."""
    stamps = {
        name: {path: at._asdict() for path, at in getattr(device, name).stamps.items()} for name in SECTIONS
    }
    row = {"row_version": device.row_version, "row_deleted": device.row_deleted}
    return (
        fields(device) | row | {"point": device.desired.point, "stamps": stamps, "sources": _sources(device)}
    )


def print_device(device: Device) -> None:
    heard = f"last heard: {time_text(device.heard_ms or 0) or 'never'}"
    click.echo("\n".join([heard, *connection_lines(device), f"labels: {labels(device) or '-'}"]))
    if device.version:
        click.echo(f"version: {device.version}")
    if device.row_version is not None:
        click.echo(f"row version: {device.row_version}" + " (deleted)" * bool(device.row_deleted))
    click.echo("revisions: " + ", ".join(f"{name} {getattr(device, name).revision}" for name in SECTIONS))
    if device.unconfirmed:
        paths = ", ".join(patches.where(patches.path_of(each)) for each in device.unconfirmed)
        click.echo(f"unconfirmed: {paths} (it may run a deleted value, or went down during a soak time)")
    desired, reported = patches.fields(device.desired), patches.fields(device.reported)
    delta, sources = differing(device), _sources(device)
    stamps, rows = device.reported.stamps | device.desired.stamps, []
    for path in sorted({*reported, *map(patches.path_of, sources)}):
        revision, time_ms = stamps.get(pointer := patches.pointer(path), ("", 0))
        values = cell(desired.get(path)), cell(reported.get(path))
        source = _source_text(sources[pointer]) if pointer in sources else ""
        rows.append((patches.where(path), *values, path in delta, revision, time_text(time_ms), source))
    print_table(("FIELD", "DESIRED", "REPORTED", "DIFFERS", "REVISION", "TIME", "SOURCE"), rows)
    if any(len(patches.dumps(value)) > CELL_CHARS_MAX for value in (*desired.values(), *reported.values())):
        note("long values are truncated: -o json shows them in full")
