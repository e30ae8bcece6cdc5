"""The options by which commands select devices."""

from __future__ import annotations

import functools
import json
import shlex
from collections.abc import Callable
from typing import Any

import click
from holdfast._shared.documents import patches
from holdfast.errors import HoldfastError

from holdfast_cli.commands import Function
from holdfast_cli.data.options import warn_if_pattern
from holdfast_cli.devices import assignments
from holdfast_cli.parameters import LABEL, SECONDS


def _checked(_ctx: click.Context, _parameter: click.Parameter, texts: tuple[str, ...]) -> tuple[str, ...]:
    from holdfast._shared.documents.conditions import condition_of  # loads protobuf

    for text in texts:
        try:
            condition_of(text)
        except HoldfastError as error:
            message = error.message.removeprefix("where: ")
            if not {*text} & {*"<>= "}:
                message += ". In a shell, put it in single quotes"
            raise click.BadParameter(message) from None
    return texts


def _escape_hint(labels: tuple[tuple[str, str], ...]) -> str:
    for name, value in labels:
        if assignments.is_like_several(value):
            path = f"labels/{name}" if name.isalnum() else json.dumps("labels" + patches.pointer((name,)))
            return f"If this is one value, write --where {shlex.quote(f'{path}={json.dumps(value)}')}"
    return ""


_OPTIONS = (
    click.option("--prefix", default="", help="Only devices whose names have this prefix."),
    click.option(
        "--label", "labels", type=LABEL, multiple=True, help="Only devices with this label. May be repeated."
    ),
    click.option(
        "--where",
        metavar="CONDITION",
        multiple=True,
        callback=_checked,
        help="Only devices that match this condition, such as 'reported/firmware<1.2' or"
        " 'reported/mode!=desired/mode'. May be repeated.",
    ),
    click.option(
        "--differs",
        is_flag=True,
        help="Only devices that are or may be out of sync, or whose row was refused.",
    ),
    click.option(
        "--silent-for",
        type=SECONDS,
        help="Only devices that have not been heard from for this long, such as 10m.",
    ),
    click.option(
        "--default-problems",
        is_flag=True,
        help="Only devices that lack a default of their groups, or keep one that no group gives.",
    ),
)


def deleted_rows_option(default: str) -> Callable[[Function], Function]:
    """Returns the option --deleted-rows, which rollouts lack. `default` describes what happens without it."""
    return click.option(
        "--deleted-rows",
        type=click.Choice(["include", "only"]),
        help=f"Select the devices whose database row is deleted too, or only those. Default: {default}.",
    )


def selection_options(function: Any) -> Any:
    """Adds the options that select devices, and passes them to the command as `selection`.

    `selection` holds keyword arguments for `Devices.list` and `selection_of`.
    """

    @functools.wraps(function)
    def command(
        *arguments: Any, prefix: str, labels: tuple[tuple[str, str], ...], where: tuple[str, ...],
        differs: bool, silent_for: float | None, default_problems: bool, **others: Any,
    ) -> Any:  # fmt: skip
        warn_if_pattern(prefix)
        selection = {
            "prefix": prefix,
            "labels": assignments.labels_of(labels, _escape_hint(labels)),
            "where": list(where),
            "differs": differs,
            "silent_for": silent_for or 0,
            "default_problems": default_problems,
        }
        return function(*arguments, selection=selection, **others)

    return functools.reduce(lambda inner, option: option(inner), reversed(_OPTIONS), command)
