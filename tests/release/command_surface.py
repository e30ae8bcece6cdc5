"""Describes the command line as plain data: commands, arguments, options and the values they accept.

Hidden commands and options are not documented, so they are left out.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

PATHS = ("file", "filename", "directory", "path")

Described = dict[str, Any]


def describe() -> Described:
    """Command -> its arguments in order, and its options by every spelling."""
    from holdfast_cli.app import root

    return {name: _verb(command) for name, command in sorted(_commands(root, "holdfast"))}


def _commands(command: click.Command, name: str) -> Iterator[tuple[str, click.Command]]:
    yield name, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for word in command.list_commands(context):
            inner = command.get_command(context, word)
            assert inner is not None
            if not inner.hidden:
                yield from _commands(inner, f"{name} {word}")


def _verb(command: click.Command) -> Described:
    context = click.Context(command)
    parameters = command.get_params(context)
    arguments = [_accepted(p) for p in parameters if isinstance(p, click.Argument)]
    options = {
        spelling: _accepted(p)
        for p in parameters
        if isinstance(p, click.Option) and not p.hidden
        for spelling in (*p.opts, *p.secondary_opts)
    }
    return {"arguments": arguments, "options": dict(sorted(options.items()))}


def _accepted(parameter: click.Parameter) -> Described:
    """The values that a parameter accepts."""
    kind = parameter.type.name.removesuffix(" range")
    found: Described = {"takes": "path" if kind in PATHS else kind}
    # An option whose value may be left out is still a flag to the programs that use it as one.
    if isinstance(parameter, click.Option) and (parameter.is_flag or parameter._flag_needs_value):
        found["takes"] = "nothing"
    if isinstance(parameter, click.Argument):
        found["name"] = parameter.make_metavar(click.Context(click.Command(""))).strip("[].")
    if isinstance(parameter.type, click.Choice):
        found["choices"] = [str(choice) for choice in parameter.type.choices]
    if getattr(parameter.type, "name", "").endswith(" range") and found["takes"] != "nothing":
        found["bounds"] = [parameter.type.min, parameter.type.max]  # type: ignore[attr-defined]
    if parameter.required:
        found["required"] = True
    if parameter.multiple or parameter.nargs != 1:
        found["many"] = True
    if parameter.envvar:
        found["variables"] = [parameter.envvar] if isinstance(parameter.envvar, str) else [*parameter.envvar]
    return found
