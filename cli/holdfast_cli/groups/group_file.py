"""Reads a file of groups, as JSON or TOML.

It refuses every name that it does not know, so that a misspelt selection never means all devices. The rules
that do not concern the file's form, such as those for names and overlaps, are the node's.
"""

from __future__ import annotations

import difflib
import re
import sys
from collections.abc import Collection
from pathlib import Path
from typing import Any, Final

import click
from holdfast._shared.documents import patches
from holdfast._shared.text import printable
from holdfast._shared.text_files import TextFileError, read_text
from holdfast._shared.toml_text import TomlError, parse_toml
from holdfast.errors import HoldfastError
from holdfast.groups import Group

from holdfast_cli.data import json_document
from holdfast_cli.devices import syntax_hints
from holdfast_cli.files.rows import Number

BYTES_MAX: Final = 16 << 20
_TYPES: Final[dict[str, tuple[type, str]]] = {
    "name": (str, "text in quotes"),
    "values": (dict, 'an object, such as {"tz": "UTC"}'),
    "prefix": (str, "text in quotes"),
    "labels": (dict, 'an object, such as {"site": "oslo"}'),
    "all_devices": (bool, "true or false"),
    "priority": (int, "a whole number"),
}
_IGNORED: Final = ("candidates", "number", "members", "default_problems")
"""What commands print about a group besides its rule."""
_SHAPE: Final = (
    '{"groups": [{"name": ..., "labels": {...}, "values": {...}}]}, or a [[groups]] table for each'
)

Location = json_document.Path


class _MistakeError(ValueError):
    def __init__(self, location: Location, message: str) -> None:
        super().__init__(message)
        self.location = location


def read(file: Path) -> list[Group]:
    """Returns the groups of a file, or of stdin if the file is `-`. Raises click.UsageError."""
    is_toml = file.suffix.lower() == ".toml"
    try:
        text = read_text(sys.stdin.buffer if str(file) == "-" else file, bytes_max=BYTES_MAX)
        groups = _groups(parse_toml(text, Number) if is_toml else _json(text))
    except (TextFileError, json_document.JsonError) as error:
        raise click.UsageError(f"{file}: {error}") from None
    except TomlError as error:
        raise click.UsageError(f"{printable(str(file))}: not TOML: {error}") from None
    except _MistakeError as error:
        position = ""
        if error.location and not is_toml:
            position = f"{json_document.position_of(text, error.location)}: "
        raise click.UsageError(printable(f"{file}: {position}{error}")) from None
    syntax_hints.warn_of_fields(each.values for each in groups)
    return groups


def _json(text: str) -> Any:
    try:
        return json_document.read_json(text)
    except json_document.JsonError as error:
        if re.match(r"\s*(#|---|\[\[\w|[\w-]+\s*[:=])", text):
            raise _MistakeError(
                (), f"{error}. TOML needs a name that ends in .toml, and YAML is not read"
            ) from None
        raise


def _groups(document: Any) -> list[Group]:
    groups: dict[str, Group] = {}
    for count, (location, entry) in enumerate(_entries(document), 1):
        name = entry.get("name") if isinstance(entry, dict) else None
        title = f"group number {count}"
        if isinstance(name, str) and name:
            title = f"group {name[:80]}"
        try:
            group = _group(entry)
        except _MistakeError as error:
            raise _MistakeError((*location, *error.location), f"{title}: {error}") from None
        if group.name in groups:
            raise _MistakeError(location, f"{title} is given twice")
        groups[group.name] = group
    return list(groups.values())


def _entries(document: Any) -> list[tuple[Location, Any]]:
    """Finds the groups in an object with `groups`, in an array, or in the output of `group show`."""
    if isinstance(document, list):
        return [((at,), each) for at, each in enumerate(document)]
    if not isinstance(document, dict) or not document:
        raise _MistakeError((), f"it has no groups: write {_SHAPE}")
    if "groups" not in document and "name" in document:
        return [((), document)]
    _check_names(document, ["groups"], f"write {_SHAPE}")
    if not isinstance(document["groups"], list):
        raise _MistakeError(("groups",), f"`groups` must be a list: write {_SHAPE}")
    return [(("groups", at), each) for at, each in enumerate(document["groups"])]


def _check_names(entry: dict[str, Any], known: Collection[str], advice: str) -> None:
    for name in entry:
        if name not in known:
            guesses = difflib.get_close_matches(name.lower(), known, 1)
            hint = f"did you mean `{guesses[0]}`?" if guesses else advice
            raise _MistakeError((name,), f"{name[:80]!r} is not known: {hint}")


def _group(entry: Any) -> Group:
    if not isinstance(entry, dict):
        raise _MistakeError((), "it must be an object with a name, a selection and values")
    advice = "a group has name, values, priority, and labels, prefix or all_devices"
    _check_names(entry, [*_TYPES, *_IGNORED], advice)
    given = {name: _plain(value, (name,)) for name, value in entry.items() if name in _TYPES}
    for name, value in given.items():
        kind, description = _TYPES[name]
        if type(value) is not kind:
            raise _MistakeError((name,), f"`{name}` must be {description}, not {patches.dumps(value)[:40]}")
    for name in ("name", "values"):
        if name not in given:
            raise _MistakeError((), f"it lacks `{name}`")
    group = Group(**given)
    _check_selection(group)
    _check_values(group)
    return group


def _check_selection(group: Group) -> None:
    for name, value in group.labels.items():
        if not isinstance(value, str):
            message = f"the label {name[:80]} must be one text in quotes, not {patches.dumps(value)[:40]}"
            raise _MistakeError(("labels", name), message)
    has_criterion = bool(group.prefix or group.labels)
    if not (has_criterion or group.all_devices):
        raise _MistakeError(
            (), "it has no selection: give `labels` or `prefix`, or set `all_devices` to true"
        )
    if has_criterion and group.all_devices:
        raise _MistakeError(
            ("all_devices",), "`all_devices` contradicts its `labels` or `prefix`: remove one"
        )


def _check_values(group: Group) -> None:
    try:
        patches.checked(group.values, "values")
    except HoldfastError as error:
        raise _MistakeError(("values",), error.message) from None
    for path, value in patches.fields(group.values, ("values",)).items():
        if value is None or value == {}:
            message = f"{patches.where(path)} is {patches.dumps(value)}: to remove a default, leave it out"
            raise _MistakeError(path, message)


def _plain(value: Any, location: Location) -> Any:
    """Converts a parsed value to the types of JSON."""
    if len(location) > json_document.LEVELS_MAX:
        raise _MistakeError(location[:1], f"it has more than {json_document.LEVELS_MAX} levels")
    if isinstance(value, dict):
        return {name: _plain(each, (*location, name)) for name, each in value.items()}
    if isinstance(value, list):
        return [_plain(each, (*location, at)) for at, each in enumerate(value)]
    if isinstance(value, Number):
        return _number(value.replace("_", ""), location)
    if value is None or isinstance(value, str | int):
        return value
    raise _MistakeError(location, f"{patches.where(location)} is a date or time: put it in quotes")


def _number(literal: str, location: Location) -> int | float:
    if re.fullmatch(r"-?[0-9]{1,400}", literal):
        return int(literal)
    if patches.loses_digits(literal):
        raise _MistakeError(location, f"{patches.where(location)}: {patches.rounding_text(literal)}")
    return float(literal)
