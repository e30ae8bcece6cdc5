"""Declares `holdfast mqtt create` and its options."""

from __future__ import annotations

import click

from holdfast_cli.commands import Options, cluster_options, command_group, namespace_option, run, subcommand
from holdfast_cli.jobs.options import destination_option
from holdfast_cli.mqtt import create as creating

EXAMPLES = """
# Serve the devices of `fleet` through the broker that the workers call `default`
$ holdfast mqtt create -n fleet

# With `holdfast dev`: give the broker's URL, and let the firmware write its own settings
$ holdfast mqtt create -n fleet --to mqtt://127.0.0.1:1883 --allow desired
"""
PERMISSIONS = ("desired", "delete", "named")


def register(root: click.Group) -> None:
    group = command_group(
        root, "mqtt", "Bridges devices to an MQTT broker, with AWS shadow topics.", EXAMPLES
    )
    subcommand(group, "create", EXAMPLES)(create)


def _permissions(_ctx: click.Context, _parameter: click.Parameter, given: tuple[str, ...]) -> list[str]:
    words = {word.strip() for each in given for word in each.split(",")}
    if unknown := words - set(PERMISSIONS):
        raise click.BadParameter(f"{min(unknown)[:80]!r} is not one of {', '.join(PERMISSIONS)}")
    return sorted(words)


@click.argument("name", default="mqtt")
@destination_option
@click.option(
    "--prefix", default="$aws/things", show_default=True,
    help="Topics have the form PREFIX/DEVICE/shadow/... If the prefix contains a $, put it in single quotes.",
)  # fmt: skip
@click.option(
    "--allow", metavar="desired,delete,named", multiple=True, callback=_permissions,
    help="Let devices also write `desired`, delete their documents, or use named shadows.",
)  # fmt: skip
@click.option("--replace", is_flag=True, help="If the job already exists, update it with these options.")
@cluster_options
@namespace_option
def create(
    options: Options,
    name: str,
    destination: str,
    prefix: str,
    allow: list[str],
    replace: bool,
    namespace: str,
) -> None:
    """Creates a bridge between an MQTT broker and the devices of a namespace.

    The bridge is a job, which is called mqtt unless you give a NAME. Use `holdfast job` to show, pause or
    delete it. If the worker cannot use the broker, the command leaves no job behind.

    The bridge trusts the device name in a topic, so the broker must restrict each device to its own topics.
    See docs/guide/firmware.md.
    """
    work = creating.create(options, namespace, name, destination, prefix, allow, replace=replace)
    path = f"{namespace}/{name}"
    run(work, continues=f"if job {path} exists, it continues to run: see `holdfast job show {path}`")
