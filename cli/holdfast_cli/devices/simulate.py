"""`holdfast simulate-devices`: its options, its namespace and its report."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import click

from holdfast_cli.commands import (
    CommandError,
    Function,
    InterruptedCommandError,
    Options,
    cluster_options,
    note,
    run,
    verb,
)
from holdfast_cli.data.client import open_client
from holdfast_cli.devices import fleet
from holdfast_cli.lazy import asyncio
from holdfast_cli.output import print_json
from holdfast_cli.parameters import SECONDS
from holdfast_cli.placement import client as placement

NAMESPACE = "fleet"
SHARDS = 3
REPORT_S = 5.0

EXAMPLES = """
# A living fleet in the namespace fleet, until Ctrl-C
$ holdfast simulate-devices --devices 100000 --offline 10%

# For a minute; then all return, and each is compared with its document
$ holdfast simulate-devices --duration 1m
"""


def register(root: click.Group) -> None:
    """Registers the command."""
    verb(root, "simulate-devices", EXAMPLES)(simulate_devices)


def _share(_ctx: click.Context, _parameter: click.Parameter, text: str) -> float:
    found = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?) ?%|0", text)
    if found is None or float(found[1] or 0) > 100:
        raise click.BadParameter(f"{text!r} is not a share from 0% to 100%")
    return float(found[1] or 0) / 100


def _number(name: str, least: int, greatest: int, default: int, text: str) -> Callable[[Function], Function]:
    return click.option(
        name, type=click.IntRange(least, greatest), default=default, show_default=True, help=text
    )


@_number("--devices", 1, 2_000_000, 1000, "How many.")
@click.option("--offline", default="10%", callback=_share, show_default=True, help="Away at any time.")
@_number("--watching", 0, 5000, 100, "So many keep a watch open; the others only sync.")
@_number("--rate", 1, 100_000, 50, "Regular syncs a second, of all together.")
@_number("--changes", 0, 100_000, 5, "Changes of settings a second.")
@click.option("--duration", type=SECONDS, help="Then check all devices and end. Default: until Ctrl-C.")
@click.option("--prefix", default="sim-", show_default=True, help="Of their names; a number follows.")
@click.option("--seed", type=int, default=1, help="For the random choices.")
@click.option(
    "-n", "--namespace", default=NAMESPACE, show_default=True, help="It is created if it is missing."
)
@cluster_options
def simulate_devices(options: Options, /, namespace: str, duration: float | None, **plan: Any) -> None:
    """Runs devices that sync, watch, report, fail and return.

    Their documents are made anew, with the label simulated=yes, and stay afterwards. Exit code 1: a device
    ends with wrong settings.
    """
    options.note_cluster()
    try:
        figures, wrong = run(simulate(options, namespace, fleet.Plan(**plan), duration))
    except InterruptedCommandError:
        if duration is not None:
            raise
        note("stopped; with --duration, the devices are checked at the end")
        return
    if options.is_json:
        print_json({**figures, "wrong": len(wrong)})
    else:
        click.echo(_line({**figures, "wrong": len(wrong)}))
    if wrong:
        note(f"these differ from their documents: {wrong[:10]}")
        click.get_current_context().exit(1)


def _line(figures: dict[str, int]) -> str:
    return ", ".join(f"{count} {name.replace('_', ' ')}" for name, count in figures.items())


async def simulate(
    options: Options, namespace: str, plan: fleet.Plan, seconds: float | None
) -> tuple[dict[str, int], list[str]]:
    """Returns the figures and the wrong devices. Raises HoldfastError, CommandError."""
    async with placement.PlacementClient(
        options.endpoints, options.timeout_s, **options.credentials
    ) as admin:
        if namespace not in [each.name for each in (await admin.ask("ListNamespaces")).namespaces]:
            wanted = {
                "name": namespace,
                "eviction": "EVICTION_NOEVICT",
                "unit_separator": b"/",
                "hashed": True,
            }
            await admin.ask("CreateNamespace", namespace=wanted, shards=SHARDS)
            note(f"namespace {namespace} is created")
    async with open_client(options, namespace) as client:
        async for found in client.devices.list(plan.prefix):
            if found.labels.get("simulated") != "yes" and found.name.removeprefix(plan.prefix).isdecimal():
                raise CommandError(f"{found.name!r} is not a simulated device: choose another --prefix")
        devices = fleet.Fleet(client.devices, plan)
        reporter = asyncio.create_task(_report(devices))
        try:
            await devices.join()
            note(f"{plan.devices} devices are running; try: holdfast device list --differs -n {namespace}")
            await devices.live(seconds)
            wrong = await devices.check()
        except ExceptionGroup as group:
            problem: Exception = group
            while isinstance(problem, ExceptionGroup):
                problem = problem.exceptions[0]
            raise problem from None
        finally:
            reporter.cancel()
    return devices.figures(), wrong


async def _report(devices: fleet.Fleet) -> None:
    while True:
        await asyncio.sleep(REPORT_S)
        figures = devices.figures()
        note(
            _line(figures)
            if devices.phase == "running"
            else f"{devices.phase}: {devices.done} of {figures['devices']}"
        )
