"""Checks the value of one setting, and takes it as people write it: "64MiB", "true", or a number in quotes.

Environment variables are always text, so a file and the environment accept the same forms.
"""

from __future__ import annotations

import re
from fractions import Fraction
from typing import Any

from holdfast._redaction import has_secret, redact

from holdfast_node.config.problems import ConfigError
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
_QUANTITY = re.compile(r"([0-9]+(?:\.[0-9]+)?)\s*([a-z]+)\Z")
_UNITS = {
    "ms": {"ms": 1, "s": 1000, "m": 60_000, "min": 60_000, "h": 3_600_000, "d": 86_400_000},
    "bytes": {
        "b": 1,
        **{
            f"{letter}{rest}": 1024**power
            for power, letter in enumerate("kmgt", 1)
            for rest in ("", "b", "ib")
        },
    },
}
_EXAMPLES = {"ms": ' or a duration such as "300ms"', "bytes": ' or a size such as "64MiB"', "": ""}
# Longer numbers exceed every limit, and Python refuses to convert very long ones.
_DIGITS_MAX = 30


def checked(key: str, value: Any, setting: Setting) -> Any:
    """The value in the setting's type; its default if it is absent. Raises ConfigError with `key`."""
    if value is None:
        if setting.default is None:
            raise ConfigError(key, f"is required: {setting.text}")
        return setting.default
    found = _converted(value, setting)
    if found in setting.choices:
        return found
    words = "".join(f' or "{word}"' for word in setting.choices if setting.kind is int)
    if type(found) is not setting.kind:
        kind = _KIND_NAMES[setting.kind] + _EXAMPLES[setting.unit] + words
        raise ConfigError(key, f"must be {kind}, not {_shown(value)}")
    if isinstance(found, int) and setting.maximum and not setting.minimum <= found <= setting.maximum:
        limits = f"{setting.minimum}..{setting.maximum} {setting.unit}".rstrip()
        raise ConfigError(key, f"must be {limits}{words}, not {_shown(value)}")
    if isinstance(found, str):
        _check_text(key, found)
    if setting.choices and not words:
        raise ConfigError(key, f"must be one of {', '.join(setting.choices)}, not {_shown(value)}")
    return found


def _converted(value: Any, setting: Setting) -> Any:
    """The value in the setting's type, or unchanged if it has none of the forms."""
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
    found = _QUANTITY.match(text)
    if not unit or found is None or found[2] not in _UNITS[unit]:
        return None
    number = Fraction(found[1]) * _UNITS[unit][found[2]]
    return int(number) if number.denominator == 1 else None


def _check_text(key: str, text: str) -> None:
    """Refuses secrets, which would be shown as names of files, hosts or zones, and control characters.

    Where a Windows path is in double quotes, TOML reads a tab in it.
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
    """The value as it is written in TOML, shortened."""
    if isinstance(value, bool):
        return str(value).lower()
    text = redact(repr(value) if isinstance(value, str | list | dict | float | int) else str(value))
    return text if len(text) <= 80 else f"{text[:77]}..."
