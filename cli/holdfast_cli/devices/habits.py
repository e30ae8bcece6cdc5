"""Recognizes what other tools would read as a path, a whole document or several devices.

Any text is a legal name, so these are only suspicions. A name that exists is taken as it is. A new one is
refused if its other reading exists, and otherwise gets a warning. Raises click.UsageError.
"""

from __future__ import annotations

import re
import shlex
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any

import click
from holdfast._shared.documents import patches
from holdfast.errors import HoldfastError

from holdfast_cli.commands import note
from holdfast_cli.lazy import asyncio

if TYPE_CHECKING:
    from holdfast.devices import Devices

SEARCH_S, MEMBERS_MAX, WARNINGS_MAX = 2.0, 3, 3
"""How long to look for a device that a pattern matches, and for how many names of a list."""

_LITERAL = "If you mean this very name, add --literal"
_SETTING = re.compile(r"[\w/.\[\]-]+=[^=].*|\s*\{\s*\".*", re.DOTALL)
_WILDCARD = re.compile(r"\.?\*|\?|\[.+\]|\{.+\}")
_OTHER_SYNTAX = re.compile(r"\.|\[.*\]|^\s|[\s:+]$|^[*-]?$")
_WRAPPERS = (
    ("state", "desired"), ("state", "reported"), ("properties", "desired"), ("properties", "reported"),
    ("current", "state", "desired"), ("desiredProperties",), ("desired",), ("reported",),
)  # fmt: skip
"""Where the sections are in the documents of AWS, Azure, Ditto and Holdfast."""
_MARKS = (
    {"thingId", "policyId"}, {"thingId", "attributes"}, {"thingId", "features"}, {"deviceId", "etag"},
    {"deviceId", "tags"}, {"state", "metadata", "version"},
)  # fmt: skip
"""Fields that occur together only at the top of such a document."""
_BOOKKEEPING = ("$metadata", "$version")
_LABELS = ("labels", "tags", "attributes")


def quoted(path: patches.Path) -> str:
    """A path as it is typed in a shell."""
    text = patches.pointer(path)
    return shlex.quote(patches.printable(text if text.startswith(("/-", "//")) else text[1:]))


# ---- fields ----


def checked_patch(patch: patches.Json, current: patches.Json, *, is_typed: bool) -> patches.Json:
    """The patch without the bookkeeping of Azure.

    current: the section as it is. is_typed: the names come from PATH=VALUE, and not from JSON.
    """
    new = {name: value for name, value in patch.items() if name not in current and value is not None}
    if bookkeeping := [name for name in _BOOKKEEPING if name in new]:
        note(f"left out: {' and '.join(bookkeeping)}, which Azure adds to a section")
        patch = {name: value for name, value in patch.items() if name not in bookkeeping}
    if not is_typed:
        _refuse_document(new)
    warnings = [
        f"{name} becomes a setting; labels are set with --label"
        for name in _LABELS
        if isinstance(new.get(name), dict)
    ]
    for path, value in patches.fields(patch).items():
        known = _known_levels(current, path)
        if is_typed and not known:
            _refuse_section(path)
        odd = next((name for name in path[known:] if _OTHER_SYNTAX.search(name)), None)
        if odd is not None and value is not None:
            if is_typed and (advice := right_spelling(path, current)):
                raise click.UsageError(f"{quoted(path)} would be a new field: {advice}. {_LITERAL}")
            warnings.append(f"{odd!r} is the name of one new field; the levels of a PATH are separated by /")
    for warning in list(dict.fromkeys(warnings))[:WARNINGS_MAX]:
        note(f"warning: {warning}")
    return patch


def checked_for_fleet(patch: patches.Json, *, is_typed: bool) -> patches.Json:
    """As `checked_patch`, for many devices. No one document can tell what is meant, so it refuses more."""
    for path in patches.fields(patch) if is_typed else ():
        _refuse_section(path)
        if any(map(_OTHER_SYNTAX.search, path)):
            raise click.UsageError(
                f"{quoted(path)}: the levels of a PATH are separated by /, as in net/mtu, and an array is"
                f" set as a whole. {_LITERAL}"
            )
    return checked_patch(patch, {}, is_typed=is_typed)


def right_spelling(path: patches.Path, current: patches.Json) -> str:
    """How to write a path that is not in the section, if its other reading leads into it."""
    meant = _other_reading(path)
    meant = meant if _known_levels(current, meant) else _within_section(meant)
    known = _known_levels(current, meant)
    value = patches.at(dict(current), meant[:known])
    if isinstance(value, list) and (known < len(meant) or "[]" in path[-1]):
        return f"{quoted(meant[:known])} is an array, which is set and deleted as a whole"
    is_likelier = known == len(meant) or (known > _known_levels(current, path) and isinstance(value, dict))
    return f"write {quoted(meant)}" if known and is_likelier else ""


def _other_reading(path: patches.Path) -> patches.Path:
    """As jq, JSONPath, HTTPie or Azure's command line would split it."""
    names = (name.strip(" :+'\"") for part in path for name in re.split(r"[.\[\]]", part))
    return tuple(name for name in names if name not in ("", "$"))


def _known_levels(values: Any, path: patches.Path) -> int:
    for depth, name in enumerate(path):
        if not isinstance(values, dict) or name not in values:
            return depth
        values = values[name]
    return len(path)


def _within_section(path: patches.Path) -> patches.Path:
    """A path without the levels that a whole document has above its settings."""
    if path[:1] == ("features",) and path[2:3] in (("properties",), ("desiredProperties",)):
        return (path[1], *path[3:])  # as `device import` stores a thing of Ditto
    return next((path[len(each) :] for each in _WRAPPERS if path[: len(each)] == each), path)


def _refuse_section(path: patches.Path) -> None:
    meant = _other_reading(path)
    if (inner := _within_section(meant)) and inner != meant:
        raise click.UsageError(
            f"{quoted(path)}: a PATH begins inside the section, so write {quoted(inner)}. `set` changes"
            f" desired, and `sync` reported. {_LITERAL}"
        )


def _refuse_document(new: patches.Json) -> None:
    present = (each for each in _WRAPPERS if _known_levels(new, each) == len(each))
    wrapper = next((each for each in present if isinstance(patches.at(new, each), dict | None)), None)
    features = new["features"].values() if isinstance(new.get("features"), dict) else ()
    has_features = any(
        patches.at(each, (name,)) for each in features for name in ("properties", "desiredProperties")
    )
    if wrapper or has_features or any(new.keys() >= marks for marks in _MARKS):
        part = f"the content of {quoted(wrapper)}" if wrapper else "the settings"
        raise click.UsageError(
            f"this seems to be a whole document: give only {part}, or use `holdfast device import`. If these"
            " are the names of fields, add --literal"
        )


# ---- devices ----


async def check_new_device(devices: Devices, name: str) -> None:
    """For the name of a device that has no document."""
    if _SETTING.fullmatch(name):
        raise click.UsageError(f"{name!r} looks like a setting: name the device first. {_LITERAL}")
    if (other := await _meant_device(devices, name)) is not None:
        raise click.UsageError(
            f"there is no device {name!r}, and a name is no pattern or list: name one device, such as"
            f" {shlex.quote(patches.printable(other))}, or change many with `holdfast rollout start`."
            f" {_LITERAL}"
        )
    if is_like_several(name):
        note(f"warning: {name!r} is the name of one device, not a pattern or a list")


def is_like_several(name: str) -> bool:
    return bool(_WILDCARD.search(name)) or "," in name


async def _meant_device(devices: Devices, name: str) -> str | None:
    """A device that the name would mean as a list or a pattern."""
    with suppress(HoldfastError, TimeoutError):  # the caller may have the right to this name only
        async with asyncio.timeout(SEARCH_S):
            for member in re.findall(r"[^\s,;]+", name)[:MEMBERS_MAX]:
                if member != name and await devices.get(member):
                    return str(member)
            if wildcard := _WILDCARD.search(name):
                pattern = re.sub(r"\.\*|\{.+\}", "*", name)
                async for each in devices.list(name[: wildcard.start()]):
                    if fnmatchcase(each.name, pattern):
                        return each.name
    return None
