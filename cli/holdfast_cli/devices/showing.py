"""Formats values and documents for the device commands."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import click
from holdfast._shared.documents import patches
from holdfast._shared.text import printable

from holdfast_cli.commands import note
from holdfast_cli.lazy import fitting
from holdfast_cli.output import Fields, print_table, time_text

if TYPE_CHECKING:
    from holdfast.devices import Device

CELL_CHARS_MAX = 60
SECTIONS = ("desired", "reported", "labels")
_REMOVED = "removed but still reported"
_UNCONFIRMED = "unconfirmed"
_UNKNOWN = "unknown"
_EXPLANATIONS = {
    _REMOVED: "it may still run the old value",
    _UNCONFIRMED: "it may run a deleted value, or went down during a soak time",
    _UNKNOWN: "the report is from a backup, a mirror or an import, and the device has not repeated it",
}


def cut(text: str, chars_max: int = CELL_CHARS_MAX) -> str:
    if len(text) > chars_max:
        text = text[:chars_max] + "..."
    return printable(text)


def cell(value: Any) -> str:
    if value is None:
        return ""
    return cut(patches.dumps(value))


def labels(device: Device) -> str:
    return printable(",".join(f"{name}={value}" for name, value in device.labels.items()))


def _unconfirmed(device: Device) -> dict[str, list[patches.Path]]:
    """Returns the fields that may be out of sync although the delta lacks them, by their kind."""
    kinds: dict[str, list[patches.Path]] = {kind: [] for kind in _EXPLANATIONS}
    delta = patches.fields(device.delta)
    desired = dict(device.desired)
    reported = dict(device.reported)
    for pointer in dict.fromkeys([*device.unconfirmed, *device.unverified]):
        path = patches.path_of(pointer)
        if path in delta:
            continue
        if pointer in device.unverified:
            kinds[_UNKNOWN].append(path)
        elif patches.at(desired, path) is None and patches.at(reported, path) is not None:
            kinds[_REMOVED].append(path)
        else:
            kinds[_UNCONFIRMED].append(path)
    return {kind: paths for kind, paths in kinds.items() if paths}


def differences(device: Device) -> str:
    """Returns the cell DIFFERS of a listing: the fields of the delta, and then all else with its kind."""

    def names(paths: Iterable[patches.Path]) -> str:
        return cut(",".join(map(patches.where, paths)))

    parts = []
    if device.delta:
        parts.append(names(patches.fields(device.delta)))
    parts += [f"{kind}: {names(paths)}" for kind, paths in _unconfirmed(device).items()]
    if device.refused_row:
        parts.append("row refused")
    return "; ".join(parts)


def _verdicts(device: Device) -> dict[patches.Path, str]:
    """Returns the cell DIFFERS of each field for which it is not "no"."""
    verdicts = dict.fromkeys(patches.fields(device.delta), "yes")
    for kind, paths in _unconfirmed(device).items():
        verdicts |= dict.fromkeys(paths, _UNKNOWN if kind == _UNKNOWN else "yes")
    return verdicts


def connection_lines(device: Device) -> list[str]:
    connection = device.connection
    state = f"connection: {connection.state}"
    if connection.since_ms:
        state += f" since {time_text(connection.since_ms)}"
    lines = [state]
    if connection.rejection:
        title = "last request rejected" if connection.rejected else "an earlier request was rejected"
        lines.append(f"{title}: {time_text(connection.rejection_ms or 0)}, {printable(connection.rejection)}")
    return lines


def part(device: Device, root: str) -> Any:
    """Returns the part of a device that a path starting with `root` refers to."""
    if root == "connection":
        return vars(device.connection)
    return getattr(device, root)


def fields(device: Device) -> Fields:
    sections = {name: getattr(device, name) for name in SECTIONS}
    return {
        "device": device.name, **sections, "delta": device.delta, "partial": device.desired.partial,
        "revisions": {name: section.revision for name, section in sections.items()},
        "created_ms": device.created_ms, "heard_ms": device.heard_ms, "version": device.version,
        "connection": part(device, "connection"), "unconfirmed": list(device.unconfirmed),
        "unverified": list(device.unverified), "refused_row": device.refused_row,
    }  # fmt: skip


def row_fields(device: Device) -> Fields:
    return {"row_version": device.row_version, "row_deleted": device.row_deleted}


def _sources(device: Device) -> dict[str, Fields]:
    """Says who decides each setting and each default's field, by JSON Pointer."""
    sources: dict[str, Fields] = {}
    desired = patches.fields(device.desired)
    for path in sorted({*desired, *map(patches.path_of, (*device.defaults, *device.unset))}):
        pointer = patches.pointer(path)
        default = device.defaults.get(pointer)
        is_object = path not in desired and patches.at(dict(device.desired), path) is not None
        origin = None if is_object else device.source(pointer)
        kind, name = origin or ("none", None)
        if kind == "none" and default is None:
            continue
        source: Fields = {"source": kind}
        if name:
            source[kind] = name
        if default and default.applies:
            source["rollout"] = default.rollout
        elif default:
            source["default"] = {"value": default.value, "rollout": default.rollout, "group": default.group}
        if default and default.problem:
            source["problem"] = default.problem
        sources[pointer] = source
    return sources


def _why_missing(problem: str) -> str:
    """Says in a word why a device lacks one of its groups' defaults."""
    if not problem:
        return "covered"
    return "withheld" if problem.startswith(fitting.WITHHELD) else "pending"


def _source_text(source: Fields) -> str:
    kind = source["source"]
    text = " ".join(filter(None, (kind, source.get(kind))))
    if kind == "none":
        text = _why_missing(source.get("problem", ""))
    default = source.get("default")
    if default:
        text += f" (group {default['group']}: {cell(default['value'])})"
    return printable(text)


def problems(device: Device) -> dict[str, str]:
    """Returns why defaults are withheld or kept, by JSON Pointer."""
    return {pointer: each.problem for pointer, each in device.defaults.items() if each.problem}


def problem_lines(device: Device) -> list[str]:
    """Describes each problem once, with its group and fields."""
    paths: dict[tuple[str, str], list[str]] = {}
    for pointer, problem in problems(device).items():
        paths.setdefault((device.defaults[pointer].group, problem), []).append(pointer[1:])
    return [
        printable(f"{cut(', '.join(names))} of group {group}: {problem}")
        for (group, problem), names in paths.items()
    ]


def all_fields(device: Device) -> Fields:
    """Returns the JSON of `device show`."""
    stamps = {
        name: {path: at._asdict() for path, at in getattr(device, name).stamps.items()} for name in SECTIONS
    }
    row = row_fields(device)
    return (
        fields(device) | row | {"point": device.desired.point, "stamps": stamps, "sources": _sources(device)}
    )


def print_device(device: Device) -> None:
    heard = f"last heard: {time_text(device.heard_ms or 0) or 'never'}"
    click.echo("\n".join([heard, *connection_lines(device), f"labels: {labels(device) or '-'}"]))
    if device.version:
        click.echo(f"version: {device.version}")
    if device.row_version is not None:
        line = f"row version: {device.row_version}"
        if device.row_deleted:
            line += " (deleted)"
        click.echo(line)
    click.echo("revisions: " + ", ".join(f"{name} {getattr(device, name).revision}" for name in SECTIONS))
    if device.refused_row:
        click.echo(f"row refused: {printable(device.refused_row)} (it keeps its earlier settings)")
    for kind, paths in _unconfirmed(device).items():
        click.echo(f"{kind}: {', '.join(map(patches.where, paths))} ({_EXPLANATIONS[kind]})")
    desired = patches.fields(device.desired)
    reported = patches.fields(device.reported)
    verdicts = _verdicts(device)
    sources = _sources(device)
    stamps = device.reported.stamps | device.desired.stamps
    rows = []
    for path in sorted({*reported, *map(patches.path_of, sources)}):
        pointer = patches.pointer(path)
        revision, time_ms = stamps.get(pointer, ("", 0))
        values = cell(desired.get(path)), cell(reported.get(path))
        source = _source_text(sources[pointer]) if pointer in sources else ""
        differs = verdicts.get(path, "no")
        rows.append((patches.where(path), *values, differs, revision, time_text(time_ms), source))
    print_table(("FIELD", "DESIRED", "REPORTED", "DIFFERS", "REVISION", "TIME", "SOURCE"), rows)
    for line in problem_lines(device):
        click.echo(f"problem: {line}")
    if any(source["source"] == "unknown" for source in sources.values()):
        note("a device's own credential does not show where its values come from")
    if any(len(patches.dumps(value)) > CELL_CHARS_MAX for value in (*desired.values(), *reported.values())):
        note("long values are truncated: -o json shows them in full")
