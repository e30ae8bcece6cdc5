"""Converts transactions to and from the JSON format that `holdfast txn` documents.

Keys and values are text, base64:..., or key_b64 and value_b64 as other commands print them. A value that is
not a string is stored as JSON, as in `holdfast load`. A null field counts as absent.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Iterable
from difflib import get_close_matches
from typing import Any, NamedTuple

import click
from holdfast import Compare, Step
from holdfast.errors import HoldfastError

from holdfast_cli.data.json_document import Path, path_text
from holdfast_cli.files.rows import Number, decode_base64, json_text, ttl_ms_of
from holdfast_cli.output import BASE64, bytes_field, parse_bytes
from holdfast_cli.parameters import parse_ttl

_WHOLE = re.compile(r"-?[0-9]+\Z")
_SHOWN = 60
_SIMILAR = 0.7


class Transaction(NamedTuple):
    """The arguments of `Client.txn`."""

    compares: list[Compare]
    then: list[Step]
    otherwise: list[Step]


class SpecError(ValueError):
    """The document does not describe a transaction.

    Attributes:
        path: The location of the mistake in the document.
    """

    def __init__(self, path: Path, message: str) -> None:
        super().__init__(f"{path_text(path)}: {message}" if path else message)
        self.path = path


# ---- the values of fields ----------------------------------------------------------


def _shown(value: Any) -> str:
    text = json_text(value)
    return text if len(text) <= _SHOWN else f"{text[:_SHOWN]}..."


def _expect(holds: bool, expected: str, value: Any) -> None:
    if not holds:
        raise ValueError(f"must be {expected}, not {_shown(value)}")


def _text(value: Any) -> bytes:
    _expect(type(value) is str, "text in quotes", value)
    try:
        value.encode()
    except UnicodeEncodeError:
        raise ValueError(f"{_shown(value)} has half a character, a \\ud8.. or \\udc.. alone") from None
    return parse_bytes(value)


def _value(value: Any) -> bytes:
    return _text(value if type(value) is str else json_text(value))


def _base64(value: Any) -> bytes:
    return decode_base64(value, "it")


def _whole(value: Any) -> int:
    _expect(isinstance(value, Number) and _WHOLE.match(value) is not None, "a whole number", value)
    return int(value)


def _flag(value: Any) -> bool:
    _expect(isinstance(value, bool), "true or false", value)
    return value is True


def _ttl(value: Any) -> int | None:
    _expect(isinstance(value, str) and bool(value.strip()), "a duration such as 30s, or never", value)
    return parse_ttl(value)


def _ttl_ms(value: Any) -> int | None:
    return ttl_ms_of(str(_whole(value)))


# Maps each field to its argument of `Step` or `Compare`, and to the function that converts its value.
_FIELDS: dict[str, tuple[str, Callable[[Any], Any]]] = {
    "key": ("key", _text),
    "key_b64": ("key", _base64),
    "value": ("value", _value),
    "value_b64": ("value", _base64),
    "ttl": ("ttl_ms", _ttl),
    "ttl_ms": ("ttl_ms", _ttl_ms),
    "if_revision": ("if_revision", _whole),
    "if_absent": ("if_absent", _flag),
    "if_present": ("if_present", _flag),
    "previous": ("return_previous", _flag),
    "by": ("by", _whole),
    "initial": ("initial", _whole),
    "minimum": ("minimum", _whole),
    "maximum": ("maximum", _whole),
    "revision": ("revision", _whole),
    "exists": ("exists", _flag),
}
_KEY = ("key", "key_b64")
_COMPARE = (*_KEY, "revision", "exists")
_STEPS = {
    "get": _KEY,
    "put": (
        *_KEY, "value", "value_b64", "ttl", "ttl_ms", "if_revision", "if_absent", "if_present", "previous",
    ),
    "delete": (*_KEY, "if_revision", "previous"),
    "increment": (*_KEY, "by", "initial", "minimum", "maximum", "ttl", "ttl_ms"),
    "touch": (*_KEY, "ttl", "ttl_ms"),
}  # fmt: skip


# ---- reading -----------------------------------------------------------------------


def parse(document: Any) -> Transaction:
    """Converts a document from `read_json` to a transaction, or raises SpecError."""
    parts = Transaction._fields
    if not isinstance(document, dict):
        raise SpecError((), f"must be an object with {', '.join(parts)}, not {_shown(document)}")
    sections: dict[str, list[Any]] = {}
    for name, entries in document.items():
        _check_name((), name, parts)
        if not isinstance(entries, list):
            raise SpecError((name,), f"must be a list, not {_shown(entries)}")
        read = _compare if name == "compares" else _step
        sections[name] = [read((name, position), entry) for position, entry in enumerate(entries)]
    if not any(sections.values()):
        raise SpecError((), "it has no compares and no steps")
    return Transaction(*(sections.get(name, []) for name in parts))


def _compare(path: Path, entry: Any) -> Compare:
    arguments = _arguments(path, entry, _COMPARE)
    key, revision, exists = (arguments.get(name) for name in ("key", "revision", "exists"))
    if (revision is None) == (exists is None):
        raise SpecError(path, "give either revision or exists")
    if revision is not None:
        return _checked(path, Compare.revision, key=key, revision=revision)
    return _checked(path, Compare.exists if exists else Compare.absent, key=key)


def _step(path: Path, entry: Any) -> Step:
    if not isinstance(entry, dict) or len(entry) != 1:
        raise SpecError(path, f"must be an object with one of {', '.join(_STEPS)}, not {_shown(entry)}")
    kind, fields = next(iter(entry.items()))
    _check_name(path, kind, _STEPS)
    arguments = _arguments((*path, kind), fields, _STEPS[kind])
    if kind == "put" and "value" not in arguments:
        raise SpecError((*path, kind), 'value is missing; an empty value is ""')
    if kind == "touch":
        if "ttl_ms" not in arguments:
            raise SpecError((*path, kind), 'ttl is missing; write "never" if the key must never expire')
        arguments["ttl_ms"] = arguments["ttl_ms"] or 0
    make: Callable[..., Step] = getattr(Step, kind)
    return _checked((*path, kind), make, **arguments)


def _arguments(path: Path, fields: Any, allowed: Iterable[str]) -> dict[str, Any]:
    if not isinstance(fields, dict):
        raise SpecError(path, f"must be an object with a key, not {_shown(fields)}")
    arguments: dict[str, Any] = {}
    for name, value in fields.items():
        _check_name(path, name, allowed)
        if value is None:
            continue
        argument, convert = _FIELDS[name]
        if argument in arguments:
            raise SpecError((*path, name), f"{argument} is already given in another form")
        try:
            arguments[argument] = convert(value)
        except click.BadParameter as error:
            raise SpecError((*path, name), error.message) from None
        except ValueError as error:
            raise SpecError((*path, name), str(error)) from None
    if "key" not in arguments:
        raise SpecError(path, "key is missing")
    return arguments


def _check_name(path: Path, name: str, allowed: Iterable[str]) -> None:
    names = list(allowed)
    if name in names:
        return
    near = get_close_matches(name.lower(), names, 1, _SIMILAR)
    advice = f"did you mean {near[0]}?" if near else f"the valid fields are {', '.join(names)}"
    raise SpecError((*path, name), f"unknown field; {advice}")


def _checked[Made: (Compare, Step)](path: Path, make: Callable[..., Made], **arguments: Any) -> Made:
    try:
        return make(**arguments)
    except HoldfastError as error:
        raise SpecError(path, error.message.removeprefix(f"{error.field}: ")) from None


# ---- printing ----------------------------------------------------------------------


def describe(transaction: Transaction) -> dict[str, Any]:
    """Converts a transaction to a document that `parse` can read back."""
    compares = [
        {**_bytes("key", compare.key), "revision": compare.revision_is}
        if compare.revision_is is not None
        else {**_bytes("key", compare.key), "exists": compare.exists_is}
        for compare in transaction.compares
    ]
    then, otherwise = ([_described(step) for step in steps] for steps in transaction[1:])
    return {"compares": compares, "then": then, "otherwise": otherwise}


def _described(step: Step) -> dict[str, Any]:
    fields = _bytes("key", step.key)
    if step.kind == "put":
        fields |= _bytes("value", step.value)
    for name in _STEPS[step.kind]:
        if name in ("ttl", "key", "key_b64", "value", "value_b64"):
            continue
        value = getattr(step, _FIELDS[name][0])
        is_default = (name, value) == ("ttl_ms", 0) and step.kind != "touch"
        if value is not None and value is not False and not is_default:
            fields[name] = value
    return {step.kind: fields}


def _bytes(name: str, data: bytes) -> dict[str, Any]:
    """Encodes bytes as a text field if `parse` would read them back unchanged, or else as base64."""
    if data.startswith(BASE64.encode()):
        return {f"{name}_b64": base64.b64encode(data).decode()}
    return bytes_field(name, data)
