"""Turns PATH=VALUE arguments and files into patches. Invalid input raises click.UsageError."""

from __future__ import annotations

import json
import re
import sys
from decimal import Decimal
from pathlib import Path
from typing import Any

import click
from holdfast._shared.documents import patches
from holdfast._shared.text_files import TextFileError, read_text
from holdfast.errors import HoldfastError

from holdfast_cli.commands import note
from holdfast_cli.data.json_document import JsonError, read_json

_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?")
_OPERATIONS = ("add", "remove", "replace", "move", "copy", "test")
_LIKE_JSON = re.compile(
    r"""(?i)true|false|null|nan|[+-]?inf(inity)?|0x[0-9a-f]+|[+\u2212.][0-9.]+|-?[0-9]+([,_][0-9]+)+"""
    r"""|['\u2018\u201c\u201e].*['\u2019\u201c\u201d]|@.+\.json|\S*,|\s+\S+|\S+\s+"""
)
"""Matches values that are stored as text, but were probably meant as JSON or as curl's @FILE."""


def path_of(text: str) -> patches.Path:
    """Parses a JSON Pointer whose leading slash may be left out."""
    if not text:
        raise click.UsageError("a path is empty: write it as mode or net/mtu")
    return patches.path_of("/" + text.removeprefix("/"))


def are_assignments(words: tuple[str, ...]) -> bool:
    """Returns whether the words are PATH=VALUE pairs rather than a single JSON text."""
    return len(words) != 1 or not re.match(r"\s*(\{|\[\s*\{)", words[0])


def patch_of(words: tuple[str, ...], file: Path | None, section: str) -> patches.Json | None:
    """Builds a patch from PATH=VALUE pairs, a JSON object or a file, or None if none is given."""
    if file is not None:
        if words:
            raise click.UsageError("give PATH=VALUE or --file, not both")
        return _unwrapped(file, of_file(file, section), section)
    if not are_assignments(words):
        return _document(words[0], section)
    return _assigned(words, section) or None


def _assigned(words: tuple[str, ...], section: str) -> patches.Json:
    patch: patches.Json = {}
    paths = sorted(path_of(word.partition("=")[0]) for word in words)
    for above, below in zip(paths, paths[1:], strict=False):  # noqa: RUF007
        if below[: len(above)] == above:
            raise click.UsageError(f"{patches.where(above)} is given twice")
    for word in words:
        path, equals, text = word.partition("=")
        if not equals:
            raise click.UsageError(f"{word!r} is not PATH=VALUE, such as mode=eco or net/mtu=1400")
        if any(name.isdecimal() for name in path_of(path)[1:]):
            raise click.UsageError(
                f"{path!r}: an array is set as a whole. If this is an object, give it as JSON"
            )
        if text == "null" and len(path_of(path)) > 1:  # this patch would create the parent objects
            raise click.UsageError(
                f"{path!r}: delete an inner field with `device unset` (in a rollout: --unset),"
                " or give the patch as JSON"
            )
        if re.match(r'=|([^,{\["]*,|[\w.-]*[;& ]) ?[\w/.-]+=', text):
            note(f"warning: all of {text[:60]!r} is the value of {path!r}: give each setting as its own word")
        patches.put(patch, path_of(path), _value(section, path_of(path), text))
    return patch


def _unwrapped(file: Path, document: patches.Json, section: str) -> patches.Json:
    """Extracts the patch if the document is the JSON output of `device show` or `device sync`."""
    if document.keys() >= {"device", "desired", "reported", "delta", "revisions"}:
        inner = document[section]
        if document.get("labels") and section == "desired":
            note(f"the labels in {file} are not copied: set them with `device set --label`")
    elif document.keys() == {"patch", "point", "full"}:
        inner = document["patch"]
    else:
        return document
    if not isinstance(inner, dict):
        raise click.UsageError(f"{file}: its {section} is not a JSON object")
    return inner


def _value(section: str, names: patches.Path, text: str) -> Any:
    path = patches.where(names)
    if text in {"True", "False", "None"}:
        raise click.UsageError(f"{path}: write true, false or null, or '\"{text}\"' for text")
    is_number = _NUMBER.fullmatch(text)
    if not (is_number or text in {"true", "false", "null"} or text.startswith(("{", "[", '"'))):
        if _LIKE_JSON.fullmatch(text):
            note(f"warning: {path} gets the text {text[:60]!r}, as it is not JSON such as true, 1.5 or [1,2]")
        return text
    try:
        read_json(text)
    except JsonError as error:
        raise click.UsageError(f"{path}: {error}; put text in double quotes") from None
    nested = "".join(f"{{{json.dumps(name)}:" for name in names) + text + "}" * len(names)
    value = patches.at(_parsed(nested, section), names)  # nested, so that errors have the whole path
    if is_number and text not in {str(value), f"{Decimal(str(value)):f}"}:  # may be a version or serial
        raise click.UsageError(f"{path}: {text} would become {value}: write that, or '\"{text}\"' for text")
    return value


def labels_of(pairs: tuple[tuple[str, str], ...], escape_hint: str) -> dict[str, str]:
    """Converts --label pairs to a dict, and checks them for likely mistakes.

    `escape_hint` tells the user how to give a value that looks like several labels. If it is empty, such a
    value is accepted as it is.
    """
    advice = "give each label once, with its own --label"
    if len(dict(pairs)) < len(set(pairs)):
        raise click.UsageError(advice)
    for name, value in pairs:
        if escape_hint and is_like_several(value):
            raise click.UsageError(f"{advice}. {escape_hint}")
        if re.search(r"[\s:!<>]$", name) or re.match(r"""null$|.*\*|[\s="'\u2018\u201c]""", value):
            note(f"warning: the label's name is {name!r}, and its value is the text {value!r}")
    return dict(pairs)


def is_like_several(value: str) -> bool:
    """Returns whether a label's value looks like a list of labels, as in site=oslo,floor=2."""
    return bool(re.search(",[^,]+=", value))


def of_file(file: Path, section: str) -> patches.Json:
    """Reads a JSON object from a file, or from stdin if the file is `-`."""
    try:
        text = read_text(sys.stdin.buffer if str(file) == "-" else file, bytes_max=1 << 20)
        return _document(text, section)
    except (TextFileError, click.UsageError) as error:
        raise click.UsageError(f"{file}: {error}") from None


def _document(text: str, section: str) -> patches.Json:
    try:
        value = read_json(text)
    except JsonError as error:
        raise click.UsageError(f"{error}{_other_format(text)}") from None
    first = value[0] if isinstance(value, list) and value else value
    if isinstance(first, dict) and first.get("op") in _OPERATIONS and str(first.get("path")).startswith("/"):
        advice = 'a JSON Patch: give PATH=VALUE, or a merge patch such as {"mode": 1}'
        if first is not value:
            raise click.UsageError(f"this is {advice}")
        note(f"warning: op and path become fields, but look like {advice}")
    return _parsed(text, section)


def _other_format(text: str) -> str:
    """Returns advice for text that looks like a format other than a single JSON value."""
    if re.match(r"\s*\{.*\}\s*\n\{", text):
        return ". Give one object; `device import` reads one device per line"
    if re.match(r"\s*[\w\[<]", text):
        return '. Give a JSON object such as {"mode": "eco"}, not YAML, TOML, XML, CSV or NAME=VALUE'
    return ""


def _parsed(text: str, section: str) -> patches.Json:
    try:
        document = patches.parsed(text, section)
        patches.check_digits(text, section)
    except HoldfastError as error:
        raise click.UsageError(error.message) from None
    return document
