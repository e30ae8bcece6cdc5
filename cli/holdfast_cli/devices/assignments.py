"""Turns PATH=VALUE and files into patches. Raises click.UsageError."""

from __future__ import annotations

import json
import re
import sys
from decimal import Decimal
from functools import reduce
from operator import getitem
from pathlib import Path
from typing import Any, cast

import click
from holdfast._shared.documents import patches
from holdfast._shared.text_files import TextFileError, read_text
from holdfast.errors import HoldfastError

from holdfast_cli.commands import note

_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?")


def path_of(text: str) -> patches.Path:
    """A JSON Pointer, whose first slash may be left out."""
    if not text:
        raise click.UsageError("a path is empty: write it as mode or net/mtu")
    return tuple(name.replace("~1", "/").replace("~0", "~") for name in text.removeprefix("/").split("/"))


def patch_of(words: tuple[str, ...], file: Path | None, section: str) -> patches.Json | None:
    """Of PATH=VALUE..., one JSON object, or a file. None: nothing is given."""
    if file is not None:
        if words:
            raise click.UsageError("give PATH=VALUE or --file, not both")
        return _unwrapped(file, of_file(file, section), section)
    if len(words) == 1 and words[0].lstrip().startswith("{"):
        return _parsed(words[0], section)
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
        if text == "null" and len(path_of(path)) > 1:  # as a patch, it would put objects above it
            raise click.UsageError(f"delete {path!r} with `holdfast device unset`, or give the patch as JSON")
        patches.put(patch, path_of(path), _value(section, path_of(path), text))
    return patch or None


def _unwrapped(file: Path, found: patches.Json, section: str) -> patches.Json:
    """The patch in what `show` or `sync` has printed with -o json."""
    if found.keys() >= {"device", "desired", "reported", "delta", "revisions"}:
        inner = found[section]
        if found.get("labels") and section == "desired":
            note(f"the labels in {file} are not copied: set them with --label")
    elif found.keys() == {"patch", "point", "full"}:
        inner = found["patch"]
    elif any(isinstance(found.get(name), dict) for name in ("desired", "reported")):
        raise click.UsageError(
            f"{file} seems to hold a whole document: give only the content of `{section}`. To set a field of"
            " such a name, give the JSON as an argument"
        )
    else:
        return found
    if not isinstance(inner, dict):
        raise click.UsageError(f"{file}: its {section} is no JSON object")
    return inner


def _value(section: str, names: patches.Path, text: str) -> Any:
    path = patches.where(names)
    if text in {"True", "False", "None"}:
        raise click.UsageError(f"{path}: write true, false or null, or '\"{text}\"' for text")
    is_number = _NUMBER.fullmatch(text)
    if not (is_number or text in {"true", "false", "null"} or text.startswith(("{", "[", '"'))):
        return text
    try:
        json.loads(text)
    except (ValueError, RecursionError) as problem:
        raise click.UsageError(f"{path}: is not JSON ({problem}); put text in double quotes") from None
    nested = "".join(f"{{{json.dumps(name)}:" for name in names) + text + "}" * len(names)
    value = reduce(
        getitem, names, cast("Any", _parsed(nested, section))
    )  # so that errors have the whole path
    if is_number and text not in {
        str(value),
        f"{Decimal(str(value)):f}",
    }:  # perhaps a version or a serial number
        raise click.UsageError(f"{path}: {text} would become {value}: write that, or '\"{text}\"' for text")
    return value


def labels_of(pairs: tuple[tuple[str, str], ...]) -> dict[str, str]:
    if len(dict(pairs)) < len(set(pairs)) or any(re.search(",[^,]+=", value) for _, value in pairs):
        raise click.UsageError("give each label once, with a --label of its own")
    return dict(pairs)


def of_file(file: Path, section: str) -> patches.Json:
    """The JSON object in a file; -: stdin."""
    try:
        return _parsed(read_text(sys.stdin.buffer if str(file) == "-" else file, bytes_max=1 << 20), section)
    except (TextFileError, click.UsageError) as problem:
        raise click.UsageError(f"{file}: {problem}") from None


def _parsed(text: str, section: str) -> patches.Json:
    try:
        return patches.parsed(text, section)
    except HoldfastError as problem:
        raise click.UsageError(problem.message) from None
