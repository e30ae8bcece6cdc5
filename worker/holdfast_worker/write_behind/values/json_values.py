"""Reads and writes JSON without losing digits, and supports the markers that `row_json` adds."""

from __future__ import annotations

import base64
import json
import re
import secrets
from decimal import Decimal
from typing import Any, Final

import msgspec
from holdfast._shared.row_json import AS_BASE64, AS_TEXT, UNLOADED

MISSING: Final = object()
"""The placeholder for an absent field. Inside a JSON column it becomes null."""
_DECODER: Final = msgspec.json.Decoder(float_hook=Decimal)
_ENCODER: Final = msgspec.json.Encoder(
    decimal_format="number", enc_hook=lambda marked: None if marked is MISSING else marked.text
)
# The decoder drops white space, so a mark is moved into its string, as text that no writer can guess.
_BASE64, _TEXT, _UNLOADED = (secrets.token_hex(16) for _ in range(3))


class Marked:
    """A JSON string that is marked as encoding the bytes `data`. Invalid base64 raises ValueError."""

    def __init__(self, text: str, *, is_base64: bool) -> None:
        self.text, self.is_base64 = text, is_base64
        self.data = from_base64(text) if is_base64 else text.encode()


def from_base64(text: str) -> bytes:
    """Decodes standard or URL-safe base64, or raises ValueError."""
    return base64.b64decode(text.replace("-", "+").replace("_", "/"), validate=True)


def json_text(value: Any) -> str:
    return _ENCODER.encode(value).decode()


def python_json_text(value: Any) -> str:
    """Serializes a value with the spacing and escapes of `json.dumps`."""
    text = msgspec.json.format(json_text(value), indent=0)
    return re.sub(r"[^ -~]+", lambda match: json.dumps(match[0])[1:-1], text)


def json_value(data: bytes) -> Any:
    """Parses JSON with exact decimals and the marks of `row_json`, or raises ValueError."""
    try:
        if data.find(b"\r") < 0:
            return _DECODER.decode(data)
        data = data.replace(b":" + UNLOADED, b':\r"%b"' % _UNLOADED.encode())
        for mark, inside in ((AS_BASE64, _BASE64), (AS_TEXT, _TEXT)):
            data = data.replace(mark + b'"', b'\r"' + inside.encode())
        return _with_marks(_DECODER.decode(data))
    except (msgspec.DecodeError, ArithmeticError, RecursionError) as why:
        raise ValueError(why) from None


def _with_marks(value: Any) -> Any:
    if type(value) is dict:
        return {
            _bare(name): MISSING if item == _UNLOADED else _with_marks(item) for name, item in value.items()
        }
    if type(value) is str and value.startswith((_BASE64, _TEXT)):
        return Marked(_bare(value), is_base64=value.startswith(_BASE64))
    return list(map(_with_marks, value)) if type(value) is list else value


def _bare(text: str) -> str:
    return text.removeprefix(_BASE64).removeprefix(_TEXT)
