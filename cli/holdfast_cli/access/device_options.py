"""The options by which `token create` and `certs client` name devices."""

from __future__ import annotations

import re
from pathlib import Path

import click
from holdfast._shared.device_names import name_problem
from holdfast._shared.text_files import TextFileError, TextLines, undecoded

from holdfast_cli.commands import CommandError, Function

NAMES_MAX = 10_000_000
# JSON, a quoted cell, a stray space, or a heading.
_NO_NAME = re.compile(r"""[{\[" ].*|.* |(?i:(?:device|thing)[_ ]?(?:id|name)?|name|id)(?:[,;].*)?""")


def device_options(function: Function) -> Function:
    """Adds `device` and `devices`."""
    file = click.Path(path_type=Path, exists=True, dir_okay=False, allow_dash=True)
    many = click.option("--devices", type=file, help="One for each name in this file, one a line; -: stdin.")
    one = click.option("--device", metavar="NAME", help="It reaches only the document of this device.")
    return one(many(function))


def names_of(user: str, device: str | None, file: Path | None) -> list[str]:
    """The devices that the options name, each once. All are checked before any gets a credential."""
    if device is not None and file is not None:
        raise click.UsageError("give --device or --devices, not both")
    if not user and (device is not None or file is not None):
        raise click.UsageError("the name of the user is empty")
    if file is None:
        if device is not None and (problem := name_problem(device, user)):
            raise click.UsageError(problem)
        return [] if device is None else [device]
    try:
        with click.open_file(str(file), "rb") as source:
            names = _read(TextLines(source), user)  # type: ignore[arg-type]
    except TextFileError as problem:
        raise CommandError(f"{file}: {problem}") from None
    if not names:
        raise CommandError(f"{file} has no names: write one on each line")
    return names


def _read(lines: TextLines, user: str) -> list[str]:
    names: dict[str, None] = {}
    for line in lines:
        if not (name := line.rstrip("\r\n")):
            continue
        if problem := undecoded(name) or name_problem(name, user):
            raise TextFileError(f"line {lines.line}: {problem}")
        if _NO_NAME.fullmatch(name):
            raise TextFileError(
                f"line {lines.line}: {name[:80]!r} does not look like a name. Write only the names, without"
                " heading, quotes or spaces around them. If it is one, give it with --device"
            )
        names[name] = None
        if len(names) > NAMES_MAX:
            raise TextFileError(f"it has more than {NAMES_MAX} names: split it")
    return list(names)
