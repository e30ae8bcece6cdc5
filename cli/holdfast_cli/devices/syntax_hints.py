"""Detects names that other tools would read as a path, a whole document or several devices.

Any text is a legal name, so these checks are heuristics. An existing name is accepted as it is. A new name is
refused with click.UsageError if its other interpretation exists, and otherwise causes a warning.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any

import click
from holdfast._shared.documents import patches
from holdfast._shared.text import printable
from holdfast.errors import HoldfastError

from holdfast_cli.commands import note
from holdfast_cli.lazy import asyncio

if TYPE_CHECKING:
    from holdfast.devices import Devices

SEARCH_S = 2.0
MEMBERS_MAX = 3
WARNINGS_MAX = 3
"""Limits on the search time for a pattern, the names looked up from a list, and the warnings."""

_LITERAL = "If you mean exactly this name, add --literal"
_SETTING = re.compile(r"[\w/.\[\]-]+=[^=].*|\s*\{\s*\".*", re.DOTALL)
_WILDCARD = re.compile(r"\.?\*|\?|\[.+\]|\{.+\}")
_OTHER_SYNTAX = re.compile(r"[.,]|\[.*\]|^\s|[\s:+|!<>*-]$|^#?$")
_NO_NAME = re.compile(r"""^(\$[.\[]|--|[\s{"'\u2018\u201c\u2013\u2014])|[\s:]$""")
"""Matches a field name that contains part of a JSONPath, an option, quotes or `:=`."""
_WRAPPERS = (
    ("state", "desired"), ("state", "reported"), ("properties", "desired"), ("properties", "reported"),
    ("current", "state", "desired"), ("content", "deviceContent"), ("desiredProperties",), ("desired",),
    ("reported",),
)  # fmt: skip
"""Where the sections are in the documents of AWS, Azure, Ditto and Holdfast."""
_MARKS = (
    {"thingId", "policyId"}, {"thingId", "attributes"}, {"thingId", "features"}, {"deviceId", "etag"},
    {"topic", "path", "headers", "value"},
)  # fmt: skip
"""Sets of fields that occur together only at the top level of an Azure or Ditto document."""
_BOOKKEEPING = ("$metadata", "$version")
_PARTS = {
    **dict.fromkeys(("labels", "tags", "attributes"), "labels are set with `device set --label`"),
    **dict.fromkeys(
        ("desired", "reported", "state", "properties", "features", "modulesContent"),
        "if it is a part of a whole document, give only its settings",
    ),
}
"""Advice for names that may be either a setting or a part of a whole document."""
KINDS = {
    str: "text", bool: "true or false", int: "a number", float: "a number", list: "an array",
    dict: "an object",
}  # fmt: skip


def quoted(path: patches.Path) -> str:
    """Formats a path the way a user would type it in a shell."""
    text = patches.pointer(path)
    if not text.startswith(("/-", "//")):
        text = text[1:]
    return shlex.quote(printable(text))


# ---- fields ----


def checked_patch(
    patch: patches.Json, current: patches.Json, *, is_typed: bool, is_argument: bool = False
) -> patches.Json:
    """Checks a patch for likely mistakes, and returns it without Azure's metadata fields.

    Args:
        patch: The patch as the user gave it.
        current: The current contents of the section.
        is_typed: Whether the names come from PATH=VALUE rather than from JSON.
        is_argument: Whether the patch is an argument rather than a file. A JSON argument may have a field
            called `desired` or `reported`.
    """
    new = {name: value for name, value in patch.items() if name not in current and value is not None}
    if not is_typed:
        sections = new.keys() & {"desired", "reported"}
        is_field = is_argument and len(sections) == 1 and "device" not in new
        _refuse_document({name: new[name] for name in new if not (is_field and name in sections)})
        bookkeeping = [name for name in _BOOKKEEPING if name in new]
        if bookkeeping:
            note(f"left out: {' and '.join(bookkeeping)}, which Azure adds to a section")
            patch = {name: value for name, value in patch.items() if name not in bookkeeping}
    warnings = [
        f"{name} becomes a field; {advice}" for name, advice in _PARTS.items() if type(new.get(name)) is dict
    ]
    for path, value in patches.fields(patch).items():
        if value is not None:
            if is_typed:
                _refuse_foreign_syntax(path, current)
            warnings += _field_warnings(path, patch, current)
        elif is_typed and _known_levels(current, path) < len(path):
            check_missing(path, current)
    for warning in list(dict.fromkeys(warnings))[:WARNINGS_MAX]:
        note(f"warning: {warning}")
    return patch


def warn_of_fields(documents: Iterable[patches.Json]) -> None:
    """Warns of names in the settings of a file that look like paths, or like another tool's syntax."""
    names = dict.fromkeys(name for each in documents for path in patches.fields(each) for name in path)
    odd = [name for name in names if _OTHER_SYNTAX.search(name) or "/" in name or name[0] == "$"]
    for name in odd[:WARNINGS_MAX]:
        note(f"warning: {name!r} is the name of one field; a file has no paths, so nest objects instead")


def _field_warnings(path: patches.Path, patch: patches.Json, current: patches.Json) -> Iterator[str]:
    """Yields the reasons why a field of the patch may be unintended."""
    known = _known_levels(current, path)
    old = patches.at(dict(current), path[:known])
    given = patches.at(patch, path[:known])
    if KINDS[type(old)] != KINDS[type(given)]:
        yield f"{quoted(path[:known])} changes from {KINDS[type(old)]} to {KINDS[type(given)]}"
    elif known < len(path):
        advice = _right_spelling(path, current, may_be_new=True)
        if advice:
            yield f"{quoted(path)} is a new field; to change what the device has: {advice}"
            return
        alike = [name for name in old if name.casefold() == path[known].casefold()]
        if alike:
            yield f"{path[known]!r} is a new field beside {alike[0]!r}"
            return
        odd = [name for name in path[known:] if _OTHER_SYNTAX.search(name) or name[0] in "/$"]
        if odd:
            yield f"{odd[0]!r} is the name of one new field; a PATH is written as in net/mtu=1400"


def warn_of_schema(schema: patches.Json) -> None:
    """Warns if a schema's property name looks like a section or a path.

    A rule for a field that no device has would silently check nothing.
    """
    names = schema.get("properties")
    if not isinstance(names, dict):
        return
    for name in names:
        if name in ("desired", "reported") or "." in name or "/" in name:
            note(
                f"warning: {name!r} is the name of one field: a schema begins inside desired, and"
                " nests `properties`"
            )
            return


def checked_for_fleet(patch: patches.Json, *, is_typed: bool) -> patches.Json:
    """Checks a patch that is meant for many devices, and returns it without Azure's metadata.

    It is stricter than `checked_patch`, because there is no single document that shows what the user intends.
    """
    for path, value in patches.fields(patch).items() if is_typed else ():
        _refuse_foreign_syntax(path, {})
        if path[0] == "labels" and len(path) > 1:
            raise click.UsageError(
                f"{quoted(path)} would be a setting, as a rollout changes no labels. Select devices with"
                f" --label NAME=VALUE, and set labels with `device set --label`. {_LITERAL}"
            )
        is_item = value is None and any(name.isdecimal() for name in path[1:])
        if is_item or any(map(_OTHER_SYNTAX.search, path)):
            raise click.UsageError(
                f"{quoted(path)}: the levels of a PATH are separated by /, as in net/mtu, and an array is"
                f" set as a whole. {_LITERAL}"
            )
    return checked_patch(patch, {}, is_typed=is_typed)


def check_missing(path: patches.Path, current: patches.Json) -> None:
    """Raises click.UsageError if a missing path to delete looks like a misspelt existing one."""
    advice = _right_spelling(path, current, may_be_new=False)
    beside = patches.at(dict(current), path[:-1])
    start = re.split(r"[=,*]", path[-1])[0]
    if start != path[-1] and isinstance(beside, dict) and any(name.startswith(start) for name in beside):
        advice = "give each name as its own word, without a value or a pattern"
    if advice:
        raise click.UsageError(f"{quoted(path)} is not set: {advice}")


def _refuse_foreign_syntax(path: patches.Path, current: patches.Json) -> None:
    """Raises click.UsageError if a path to set appears to use another tool's syntax."""
    known = _known_levels(current, path)
    meant = _other_reading(path)
    inner = _within_section(meant)
    if not known and inner and inner != meant:
        raise click.UsageError(
            f"{quoted(path)}: a PATH begins inside the section, so write {quoted(inner)}. `device set`"
            f" changes desired, and `device sync` reported. {_LITERAL}"
        )
    advice = ""
    if any(map(_OTHER_SYNTAX.search, path[known:])):
        advice = _right_spelling(path, current, may_be_new=True)
    if not advice and any(map(_NO_NAME.search, path[known:])):
        advice = "write PATH=VALUE as in net/mtu=1400, without other signs around the PATH"
    if advice:
        raise click.UsageError(f"{quoted(path)} would be a new field: {advice}. {_LITERAL}")


def _right_spelling(path: patches.Path, current: patches.Json, *, may_be_new: bool) -> str:
    """Suggests the right spelling of a path that seems to be written in another tool's syntax.

    Returns an empty string if there is nothing to suggest.
    """
    meant = _other_reading(path)
    if not _known_levels(current, meant):
        meant = _within_section(meant)
    known = _known_levels(current, meant)
    value = patches.at(dict(current), meant[:known])
    if isinstance(value, list) and (known < len(meant) or "[]" in path[-1]):
        return f"{quoted(meant[:known])} is an array, which is set and deleted as a whole"
    goes_deeper = may_be_new and known > _known_levels(current, path) and isinstance(value, dict)
    if known and (known == len(meant) or goes_deeper):
        return f"write {quoted(meant)}"
    return ""


def _other_reading(path: patches.Path) -> patches.Path:
    """Splits a path the way jq, JSONPath, HTTPie or Azure's command line would."""
    names = (name.strip(" +'\"") for part in path for name in re.split(r"[.\[\]:/\\]", part))
    return tuple(name for name in names if name not in ("", "$", "#"))


def _known_levels(values: Any, path: patches.Path) -> int:
    for depth, name in enumerate(path):
        if not isinstance(values, dict) or name not in values:
            return depth
        values = values[name]
    return len(path)


def _within_section(path: patches.Path) -> patches.Path:
    """Makes a path relative to its section by removing leading levels such as `desired`."""
    if path[:1] == ("features",) and path[2:3] in (("properties",), ("desiredProperties",)):
        return (path[1], *path[3:])  # this is how `device import` stores a Ditto thing
    return next((path[len(each) :] for each in _WRAPPERS if path[: len(each)] == each), path)


def _refuse_document(new: patches.Json) -> None:
    present = (each for each in _WRAPPERS if _known_levels(new, each) == len(each))
    wrapper = next((each for each in present if isinstance(patches.at(new, each), dict | None)), None)
    features = new["features"].values() if isinstance(new.get("features"), dict) else ()
    has_features = any(
        patches.at(each, (name,)) for each in features for name in ("properties", "desiredProperties")
    )
    is_shadow = isinstance(new.get("state"), dict) and new.keys() >= {"metadata", "version"}
    if wrapper or has_features or is_shadow or any(new.keys() >= marks for marks in _MARKS):
        part = f"the content of {quoted(wrapper)}" if wrapper else "the settings"
        raise click.UsageError(
            f"this seems to be a whole document: give only {part}, or use `device import`. If these"
            " are the names of fields, add --literal"
        )


# ---- devices ----


async def check_new_device(devices: Devices, name: str) -> None:
    """Refuses or warns about a new device name that looks like a setting, a pattern or a list."""
    if _SETTING.fullmatch(name):
        raise click.UsageError(f"{name!r} looks like a setting: name the device first. {_LITERAL}")
    other = await _meant_device(devices, name)
    if other is not None:
        raise click.UsageError(
            f"there is no device {name!r}, and a name is not a pattern or list: name one device, such as"
            f" {shlex.quote(printable(other))}, or change many with `rollout start`."
            f" {_LITERAL}"
        )
    if is_like_several(name):
        note(f"warning: {name!r} is the name of one device, not a pattern or a list")


def is_like_several(name: str) -> bool:
    return bool(_WILDCARD.search(name)) or "," in name


async def _meant_device(devices: Devices, name: str) -> str | None:
    """Returns an existing device that the name would match as a list or a pattern, if any."""
    with suppress(HoldfastError, TimeoutError):  # the caller may have permission for this name only
        async with asyncio.timeout(SEARCH_S):
            members = [
                each
                for each in re.findall(r"""[^\s,;|"'\u201c\u201d]+""", name)[:MEMBERS_MAX]
                if each != name
            ]
            existing = [str(each) for each in members if await devices.get(each)]
            if existing and ("," in name or existing == members):  # "hall lamp" may exist beside "hall"
                return existing[0]
            wildcard = _WILDCARD.search(name)
            if wildcard:
                pattern = re.sub(r"\.\*|\{.+\}", "*", name)
                async for each in devices.list(name[: wildcard.start()]):
                    if fnmatchcase(each.name, pattern):
                        return each.name
    return None
