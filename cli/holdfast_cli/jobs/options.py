"""The options of the commands that create jobs."""

from __future__ import annotations

import click

from holdfast_cli.commands import Function


def destination_option(function: Function) -> Function:
    """--to. Pass its value through `tracking.destination_name`."""
    return click.option(
        "--to", "destination", metavar="DESTINATION", default="default", show_default=True,
        help="A destination in the workers' configuration. With `holdfast dev`, also its URL or address.",
    )(function)  # fmt: skip
