"""`holdfast simulate-devices`: its options, its namespace and its report."""

from __future__ import annotations

import re
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import click
from holdfast._shared import host_port

from holdfast_cli.calls import open_admin
from holdfast_cli.commands import (
    CommandError,
    Function,
    InterruptedCommandError,
    Options,
    cluster_options,
    note,
    run,
    subcommand,
)
from holdfast_cli.data.client import open_client
from holdfast_cli.devices import assignments
from holdfast_cli.lazy import asyncio
from holdfast_cli.lazy import placement_pb2 as pb
from holdfast_cli.output import print_line
from holdfast_cli.parameters import SECONDS
from holdfast_cli.tools.fleet import fleet, mqtt_fleet

if TYPE_CHECKING:
    from holdfast.devices import Devices

NAMESPACE = "fleet"
SHARDS = 3
REPORT_S = 5.0
BAD = {"firmware": "2.6.0"}
DEMO_SYNC_S = 3
"""How often each device of `holdfast dev --fleet` syncs, unless that exceeds DEMO_RATE_MAX."""
DEMO_RATE_MAX = 150
"""The syncs per second at which a stage of 1000 devices takes half a minute."""
GOOD_ROLLOUT = (
    "holdfast rollout start good volume=5 --label simulated=yes --canary 5% --growth 20 --soak 2s"
    " --deadline 10s --wait -n {namespace}"
)
"""The suggested command for a rollout that finishes. It has two stages, since each waits for two syncs."""
BAD_ROLLOUT = (
    "holdfast rollout start bad firmware=2.6.0 --label simulated=yes --canary 10 --deadline 10s --wait"
    " -n {namespace}"
)
"""The suggested command for a failing rollout.

It selects by label, because the namespace may have real devices too.
"""
DEVICES_MAX = 2_000_000
MQTT_DEVICES_MAX = 10_000

EXAMPLES = """
# Simulate a fleet in the namespace fleet, until Ctrl-C
$ holdfast simulate-devices --devices 100000 --offline 10%

# Run for a minute, then bring all devices online and compare each with its document
$ holdfast simulate-devices --duration 1m

# Connect over MQTT; run `holdfast mqtt create` first
$ holdfast simulate-devices --mqtt mqtt://127.0.0.1:1883
"""


def register(root: click.Group) -> None:
    subcommand(root, "simulate-devices", EXAMPLES)(simulate_devices)


def _share(_ctx: click.Context, _parameter: click.Parameter, text: str) -> float:
    match = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?) ?%|0", text)
    if match is None or float(match[1] or 0) > 100:
        raise click.BadParameter(f"{text!r} is not a share from 0% to 100%")
    return float(match[1] or 0) / 100


def _bad(_ctx: click.Context, _parameter: click.Parameter, text: str | None) -> dict[str, Any] | None:
    return BAD if text is None else assignments.patch_of((text,), None, "desired") or None


def _broker(_ctx: click.Context, _parameter: click.Parameter, text: str | None) -> tuple[str, int] | None:
    if text is None:
        return None
    with suppress(ValueError):
        url = urlsplit(text)
        if url.scheme == "mqtt" and url.hostname and url.username is None and url.path in {"", "/"}:
            return url.hostname, url.port or 1883
    raise click.BadParameter("write it as mqtt://HOST:PORT; simulated devices have no TLS and no password")


def _number(name: str, least: int, greatest: int, default: int, text: str) -> Callable[[Function], Function]:
    return click.option(
        name, type=click.IntRange(least, greatest), default=default, show_default=True, help=text
    )


@_number("--devices", 1, DEVICES_MAX, 1000, "Number of devices.")
@click.option(
    "--offline",
    default="10%",
    callback=_share,
    show_default=True,
    help="Share of the devices that are offline at any time.",
)
@_number("--watching", 0, 5000, 100, "Number of devices that keep a watch open; the others only sync.")
@_number("--rate", 1, 100_000, 50, "Regular syncs per second, for all devices together.")
@_number("--changes", 0, 100_000, 5, "Settings changes per second.")
@click.option(
    "--duration", type=SECONDS, help="Check all devices and exit after this time. Default: run until Ctrl-C."
)
@click.option(
    "--prefix",
    default="sim-",
    show_default=True,
    help="Prefix of the device names, which is followed by a number.",
)
@click.option(
    "--bad", metavar="PATH=VALUE", callback=_bad,
    help="A setting that makes a device hang: it still fetches its settings, but reports nothing. Default:"
    " firmware=2.6.0.",
)  # fmt: skip
@click.option(
    "--mqtt", "broker", metavar="URL", callback=_broker,
    help=f"Connect each device to this broker, using the shadow topics. At most {MQTT_DEVICES_MAX} devices.",
)  # fmt: skip
@click.option("--seed", type=int, default=1, help="Random seed.")
@click.option(
    "-n",
    "--namespace",
    default=NAMESPACE,
    show_default=True,
    help="Namespace of the devices. Created if missing.",
)
@cluster_options
def simulate_devices(
    options: Options, /, namespace: str, duration: float | None, broker: tuple[str, int] | None, **plan: Any
) -> None:
    """Simulates a fleet of devices.

    The devices sync, watch, report, go offline and come back. Their documents are recreated with the label
    simulated=yes, and are kept afterwards. The exit code is 1 if a device ends up with the wrong settings.
    """
    if broker is not None:
        _check_broker(broker, plan["devices"])
    options.announce_cluster()
    try:
        stats, wrong = run(simulate(options, namespace, fleet.Plan(**plan), duration, broker))
    except InterruptedCommandError:
        if duration is not None:
            raise
        note("stopped; with --duration, the devices are checked at the end")
        return
    result = {**stats, "wrong": len(wrong)}
    print_line(options, result, _line(result))
    if wrong:
        note(f"these differ from their documents: {wrong[:10]}")
        click.get_current_context().exit(1)


def _check_broker(broker: tuple[str, int], devices: int) -> None:
    if devices > MQTT_DEVICES_MAX:
        raise click.UsageError(f"with --mqtt, --devices may be at most {MQTT_DEVICES_MAX}, not {devices}")
    mqtt_fleet.check_system()
    try:
        socket.create_connection(broker, timeout=5).close()
    except OSError as error:
        raise CommandError(f"no broker answers at {host_port.join(*broker)}: {error}") from None


def _line(stats: dict[str, int]) -> str:
    return ", ".join(f"{count} {name.replace('_', ' ')}" for name, count in stats.items())


async def create_namespace(options: Options, namespace: str) -> None:
    """Creates the fleet's namespace if it does not exist."""
    async with open_admin(options) as admin:
        known = (await admin.list_namespaces(pb.ListNamespacesRequest())).namespaces
        if all(each.name != namespace for each in known):
            noevict = pb.Namespace.EVICTION_NOEVICT
            wanted = pb.Namespace(name=namespace, eviction=noevict, unit_separator=b"/", hashed=True)
            await admin.create_namespace(pb.CreateNamespaceRequest(namespace=wanted, shards=SHARDS))
            note(f"namespace {namespace} is created")


def _fleet_of(service: Devices, plan: fleet.Plan, broker: tuple[str, int] | None) -> fleet.Fleet:
    if broker is None:
        return fleet.Fleet(service, plan)
    return mqtt_fleet.MqttFleet(service, plan, broker)


async def simulate(
    options: Options,
    namespace: str,
    plan: fleet.Plan,
    seconds: float | None,
    broker: tuple[str, int] | None,
    *,
    is_quiet: bool = False,
) -> tuple[dict[str, int], list[str]]:
    """Runs the simulation, and returns its stats and the devices that ended with wrong settings.

    With `is_quiet`, no stats are printed once the devices are running. Raises HoldfastError or CommandError
    on failure.
    """
    await create_namespace(options, namespace)
    async with open_client(options, namespace, follows=True) as client:
        async for device in client.devices.list(plan.prefix, deleted_rows="include"):
            if device.labels.get("simulated") != "yes" and device.name.removeprefix(plan.prefix).isdecimal():
                raise CommandError(f"{device.name!r} is not a simulated device: choose another --prefix")
        devices = _fleet_of(client.devices, plan, broker)
        reporter = asyncio.create_task(_report(devices))
        try:
            await devices.join()
            if is_quiet:
                reporter.cancel()
            note(f"{plan.devices} devices are running; try: holdfast device list --differs -n {namespace}")
            note(f"to see a good rollout finish: {GOOD_ROLLOUT.format(namespace=namespace)}")
            if plan.bad == BAD:
                note(f"to see a bad rollout stop: {BAD_ROLLOUT.format(namespace=namespace)}")
            await devices.live(seconds)
            wrong = await devices.check()
        except ExceptionGroup as group:
            error: Exception = group
            while isinstance(error, ExceptionGroup):
                error = error.exceptions[0]
            raise error from None
        finally:
            reporter.cancel()
    return devices.stats(), wrong


async def _report(devices: fleet.Fleet) -> None:
    while True:
        await asyncio.sleep(REPORT_S)
        stats = devices.stats()
        note(
            _line(stats)
            if devices.phase == "running"
            else f"{devices.phase}: {devices.done} of {stats['devices']}"
        )
