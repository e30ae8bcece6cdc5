"""The verb and options of `holdfast mqtt`."""

from __future__ import annotations

import click

from holdfast_cli.commands import Options, cluster_options, namespace_option, noun, run, verb
from holdfast_cli.jobs.options import destination_option
from holdfast_cli.mqtt import create as creating

EXAMPLES = """
# Serve the devices of `fleet` at the workers' broker `default`
$ holdfast mqtt create -n fleet

# With `holdfast dev`, and for firmware that also writes its own settings
$ holdfast mqtt create -n fleet --to mqtt://127.0.0.1:1883 --allow desired
"""
RIGHTS = ("desired", "delete", "named")


def register(root: click.Group) -> None:
    """Registers the command."""
    group = noun(root, "mqtt", "Serves devices at an MQTT broker, with AWS's shadow topics.", EXAMPLES)
    verb(group, "create", EXAMPLES)(create)


def _rights(_ctx: click.Context, _parameter: click.Parameter, given: tuple[str, ...]) -> list[str]:
    words = {word.strip() for each in given for word in each.split(",")}
    if unknown := words - set(RIGHTS):
        raise click.BadParameter(f"{min(unknown)[:80]!r} is none of {', '.join(RIGHTS)}")
    return sorted(words)


@click.argument("name", default="mqtt")
@destination_option
@click.option(
    "--prefix", default="$aws/things", show_default=True,
    help="Topics are PREFIX/DEVICE/shadow/... Put a $ in single quotes.",
)  # fmt: skip
@click.option(
    "--allow", metavar="desired,delete,named", multiple=True, callback=_rights,
    help="Let devices also write `desired`, delete their documents, or use named shadows.",
)  # fmt: skip
@click.option("--replace", is_flag=True, help="If the job exists, give it these options.")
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
    """Creates a bridge between a broker and the devices of a namespace.

    It is a job, called mqtt unless you give a NAME; `holdfast job` shows, pauses and deletes it. If the
    worker cannot use the broker, no job is left behind.

    The bridge trusts the name in a topic, so the broker must confine each device to its own topics: see
    docs/guide/mqtt.md.
    """
    work = creating.create(options, namespace, name, destination, prefix, allow, replace=replace)
    run(work, continues=f"if job {name} exists, it goes on: see `holdfast job show {name}`")
