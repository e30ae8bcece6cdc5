"""`holdfast sample-settings`: generates realistic settings of a fleet of devices, as JSON Lines.

The same arguments give the same rows. Device ids start with a random digit or letter, so that a fleet is
spread evenly over the shards of `holdfast dev --shards N`. The keys of a device share its id as a prefix.
Some have a TTL.
"""

from __future__ import annotations

import json
import random
import string
from collections.abc import Iterator
from typing import Any, NamedTuple

import click

from holdfast_cli.commands import Options, subcommand

ALPHABET = string.digits + string.ascii_lowercase  # `holdfast dev --shards` spreads such keys evenly

EXAMPLES = """
# Load the settings of a thousand devices
$ holdfast sample-settings --devices 1000 | holdfast load -

# Write another fleet to a file
$ holdfast sample-settings --devices 50000 --seed 7 > fleet.jsonl
"""


class Row(NamedTuple):
    """One setting of a device. `ttl` is in seconds, or None if the setting does not expire."""

    key: str
    value: str
    ttl: int | None


# Maps each model to its percentage of the fleet and its firmware versions.
MODELS: dict[str, tuple[int, tuple[str, ...]]] = {
    "thermostat": (40, ("4.2.1", "4.2.3", "4.3.0")),
    "lock": (20, ("2.0.7", "2.1.0")),
    "camera": (15, ("7.11.2", "7.12.0")),
    "meter": (15, ("1.8.4",)),
    "gateway": (10, ("3.4.9", "3.5.0-rc2")),
}
ZONES = (
    "Europe/Berlin",
    "Europe/Madrid",
    "America/Chicago",
    "America/Sao_Paulo",
    "Asia/Tokyo",
    "Asia/Kolkata",
)


def settings_of_fleet(devices: int, seed: int) -> Iterator[Row]:
    """Generates the settings of a fleet, device by device."""
    rng = random.Random(seed)
    names = list(MODELS)
    shares = [MODELS[name][0] for name in names]
    for number in range(devices):
        model = rng.choices(names, shares)[0]
        device = "".join(rng.choices(ALPHABET, k=6)) + f"-{model}-{number:06d}"
        yield from settings_of_device(device, model, rng)


def settings_of_device(device: str, model: str, rng: random.Random) -> Iterator[Row]:
    """Generates one device's configuration, firmware and network settings, and any overrides."""
    versions = MODELS[model][1]
    yield _row(device, "config", _CONFIGS[model](rng))
    yield _row(
        device,
        "firmware",
        {"target": rng.choice(versions), "window": f"{rng.randrange(24):02d}:00", "force": False},
    )
    ntp = f"ntp{rng.randrange(1, 5)}.example.net"
    yield _row(device, "network", {"ntp": ntp, "keepalive_s": rng.choice([30, 60, 120]), "tls": "1.3"})
    yield Row(f"{device}/report_interval_s", str(rng.choice([15, 60, 300, 900])), None)
    yield Row(f"{device}/timezone", rng.choice(ZONES), None)
    if rng.random() < 0.1:
        reason = rng.choice(["holiday", "maintenance", "guest"])
        yield _row(device, "override", {"reason": reason, "by": f"user-{rng.randrange(10_000)}"}, 3600)
    if rng.random() < 0.02:
        yield Row(f"{device}/debug_until_expiry", "verbose", 600)


def _row(device: str, name: str, document: dict[str, Any], ttl: int | None = None) -> Row:
    return Row(f"{device}/{name}", json.dumps(document, separators=(",", ":")), ttl)


def _thermostat(rng: random.Random) -> dict[str, Any]:
    day = rng.randrange(190, 230) / 10
    schedule = [{"at": "06:30", "c": day}, {"at": "22:00", "c": day - 3}]
    return {"mode": rng.choice(["heat", "cool", "auto"]), "schedule": schedule, "hysteresis_c": 0.3}


def _lock(rng: random.Random) -> dict[str, Any]:
    return {"auto_lock_s": rng.choice([0, 30, 120]), "codes": rng.randrange(1, 6), "beep": rng.random() < 0.5}


def _camera(rng: random.Random) -> dict[str, Any]:
    size = rng.choice(["1280x720", "1920x1080", "3840x2160"])
    return {"size": size, "fps": rng.choice([10, 15, 30]), "night": "auto", "motion": rng.randrange(1, 11)}


def _meter(rng: random.Random) -> dict[str, Any]:
    return {"tariff": rng.choice(["day", "night", "flat"]), "sample_s": rng.choice([1, 10, 60]), "phases": 3}


def _gateway(rng: random.Random) -> dict[str, Any]:
    return {"channel": rng.randrange(11, 27), "children_max": 64, "uplink": rng.choice(["lte", "ethernet"])}


_CONFIGS = {
    "thermostat": _thermostat,
    "lock": _lock,
    "camera": _camera,
    "meter": _meter,
    "gateway": _gateway,
}


def register(root: click.Group) -> None:
    subcommand(root, "sample-settings", EXAMPLES)(sample_settings)


@click.option(
    "--devices", type=click.IntRange(1, 10_000_000), default=100, show_default=True, help="Number of devices."
)
@click.option(
    "--seed", type=int, default=1, show_default=True, help="Random seed. Each seed gives a different fleet."
)
def sample_settings(_options: Options, devices: int, seed: int) -> None:
    """Generates sample data for `load`.

    It prints realistic settings for a fleet of devices as JSON Lines, about five keys per device.
    """
    for row in settings_of_fleet(devices, seed):
        fields: dict[str, Any] = {"key": row.key, "value": row.value}
        if row.ttl is not None:
            fields["ttl"] = row.ttl
        click.echo(json.dumps(fields, separators=(",", ":")))
