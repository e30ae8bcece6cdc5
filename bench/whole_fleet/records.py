"""Made-up devices. Each is a function of its number, so that any of them can be checked."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from bench.large_fleet import settings_of

SITE_DEVICES = 20
SECTIONS = ("desired", "reported", "labels")


def name_of(number: int) -> str:
    return f"lamp-{number:09}"


def desired_of(number: int) -> dict[str, Any]:
    """Returns 13 settings, two of them nested."""
    return json.loads(settings_of(number))


def members_of(site: int) -> list[str]:
    return [name_of(site * SITE_DEVICES + member) for member in range(SITE_DEVICES)]


def device_of(number: int) -> dict[str, Any]:
    """Returns a line of `holdfast device import`, with about 650 bytes of JSON."""
    desired = desired_of(number)
    return {
        "device": name_of(number),
        "desired": desired,
        "reported": desired | {"battery": number % 100},
        "labels": {"site": f"site-{number // SITE_DEVICES}", "model": f"m{number % 7}"},
    }


def write(count: int, lines: Path, rows: Path) -> None:
    """Writes the devices as JSON Lines, and as rows for PostgreSQL's COPY."""
    with lines.open("w") as lines_file, rows.open("w") as rows_file:
        for device in map(device_of, range(count)):
            print(json.dumps(device), file=lines_file)
            sections = (json.dumps(device[name]) for name in SECTIONS)
            print(device["device"], 1, *sections, sep="\t", file=rows_file)
