"""Builds the rows of `holdfast device history`, of which there may be more than Devices.History returns."""

from __future__ import annotations

import base64
from typing import Any

from holdfast._shared.documents import history
from holdfast._shared.documents.document import SECTIONS
from holdfast._shared.text import printable
from holdfast.devices import Device

from holdfast_cli.output import Fields


def rows(device: str, kept: dict[str, Fields], current: Device | None) -> list[Fields]:
    """Returns a row for each changed field, newest first. `kept` has a Cache.History by section."""
    sections: dict[str, Any] = {name: getattr(current, name) for name in SECTIONS} if current else {}
    stamped = {name: (section, section.stamps) for name, section in sections.items()}
    writes = {name: [*map(_write, response["changes"])] for name, response in kept.items()}
    return [row for each in history.rows(device, writes, stamped) for row in each]


def made_by(row: Fields) -> str:
    """Describes the user, the group and the rollout behind a change, as far as they are known."""
    causes = [f"{kind} {row[kind]}" for kind in ("group", "rollout") if row.get(kind)]
    if row.get("taken_back"):
        causes.append("taken back")
    details = printable(f"({', '.join(causes)})") if causes else ""
    return " ".join(filter(None, (row.get("author"), details)))


def _write(change: Fields) -> history.Write:
    event = change["event"]
    previous, value = (base64.b64decode(event.get(f"{name}_b64") or "") for name in ("previous", "value"))
    is_touch = event["kind"] == "touched"
    return history.Write(event["revision"], change["author"], change["stamp_ms"], previous, value, is_touch)
