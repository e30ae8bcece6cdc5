"""Formats values and documents for the device commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from holdfast._shared.documents import patches

from holdfast_cli.output import Fields, time_text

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
        "device": device.name, **sections, "delta": device.delta,
        "revisions": {name: section.revision for name, section in sections.items()},
        "created_ms": device.created_ms, "heard_ms": device.heard_ms, "version": device.version,
        "connection": part(device, "connection"), "unconfirmed": list(device.unconfirmed),
    }  # fmt: skip
