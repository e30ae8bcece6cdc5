"""Validates the value of one setting, and accepts forms such as "64MiB", "true" or a quoted number.

Environment variables are always text, so a file and the environment accept the same forms.
"""

from __future__ import annotations

import math
import re
from typing import Any

from holdfast._redaction import has_secret, redact
from holdfast._shared.quantities import parse_duration, parse_size

from holdfast_node.config.errors import ConfigError
from holdfast_node.config.settings import Setting

_KIND_NAMES = {str: "text in quotes", int: "an integer", bool: "true or false", list: "a list"}
_TRUTHS = {
    "true": True,
    "yes": True,
    "on": True,
    "1": True,
    "false": False,
    "no": False,
    "off": False,
    "0": False,
}
_INTEGER = re.compile(r"[+-]?[0-9](?:_?[0-9])*\Z")
_EXAMPLES = {"ms": ' or a duration such as "300ms"', "bytes": ' or a size such as "64MiB"', "": ""}
# Longer numbers exceed every limit, and Python refuses to convert very long ones.
_DIGITS_MAX = 30


def checked(key: str, value: Any, setting: Setting) -> Any:
    """Validates a value and returns it in the setting's type, or the default if it is absent.

    Raises ConfigError for `key` if the value is invalid, or is required and absent.
    """
    if value is None:
        if setting.default is None:
            raise ConfigError(key, f"is required: {setting.text}")
        return setting.default
    converted = _converted(value, setting)
    if converted in setting.choices:
        return converted
    words = "".join(f' or "{word}"' for word in setting.choices if setting.kind is int)
    if type(converted) is not setting.kind:
        kind = _KIND_NAMES[setting.kind] + _EXAMPLES[setting.unit] + words
        raise ConfigError(key, f"must be {kind}, not {_shown(value)}")
    if isinstance(converted, int) and setting.maximum and not setting.minimum <= converted <= setting.maximum:
        limits = f"{setting.minimum}..{setting.maximum} {setting.unit}".rstrip()
        raise ConfigError(key, f"must be {limits}{words}, not {_shown(value)}")
    if isinstance(converted, str):
        _check_text(key, converted)
    if setting.choices and not words:
        raise ConfigError(key, f"must be one of {', '.join(setting.choices)}, not {_shown(value)}")
    return converted


def _converted(value: Any, setting: Setting) -> Any:
    """Converts a value to the setting's type, or returns it unchanged if that is not possible."""
    if isinstance(value, tuple) and setting.kind is list:
        return list(value)
    if not isinstance(value, str) or setting.kind is list:
        return value
    text = value.strip()
    if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'":  # env files of Docker keep the quotes
        text = text[1:-1].strip()
    if setting.kind is bool:
        return _TRUTHS.get(text.lower(), value)
    if setting.kind is int and text.lower() not in setting.choices:
        number = _number(text.lower(), setting.unit)
        return value if number is None else number
    return text.lower() if text.lower() in setting.choices else text


def _number(text: str, unit: str) -> int | None:
    if len(text) > _DIGITS_MAX:
        return None
    if _INTEGER.match(text):
        return int(text)
    if not unit or not text[-1:].isalpha():  # only a whole number may go without a unit
        return None
    try:
        number = parse_duration(text) if unit == "ms" else parse_size(text)
    except ValueError:
        return None
    whole = round(number)
    return whole if math.isclose(number, whole, rel_tol=1e-14) else None  # 1.001 * 1000 is not exact


def _check_text(key: str, text: str) -> None:
    """Rejects text that contains a secret or a control character.

    A secret would later be displayed as the name of a file, host or zone. A control character such as a tab
    appears when a Windows path is written in TOML's double quotes.
    """
    if key != "join_token" and has_secret(text):
        raise ConfigError(key, f"{_shown(text)} contains a secret: give only a name, an address or a file")
    for character in text:
        if character < " ":
            raise ConfigError(
                key,
                f'{text!r} contains a control character. In "..." a backslash starts a code such as \\t:'
                " write '...', which keeps backslashes",
            )


def _shown(value: Any) -> str:
    """Formats a value for an error message as it is written in TOML, redacted and shortened."""
    if isinstance(value, bool):
        return str(value).lower()
    text = redact(repr(value) if isinstance(value, str | list | dict | float | int) else str(value))
    return text if len(text) <= 80 else f"{text[:77]}..."
