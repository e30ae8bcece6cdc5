"""Reads the configuration from a TOML file, HOLDFAST_* variables and flags. Later sources win.

Unknown HOLDFAST_* variables are ignored unless they resemble a known one, because service managers add
variables with such names.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from holdfast._shared.text_files import TextFileError, read_text
from holdfast._shared.toml_text import TomlError, parse_toml

from holdfast_node.config.errors import ConfigError, ErrorCollector
from holdfast_node.config.names import BY_VARIABLE, nearest, unknown_variable
from holdfast_node.config.node_config import Config, from_mapping
from holdfast_node.config.settings import ENVIRONMENT_PREFIX

_HEADING = re.compile(r"\s*(\[\[?)\s*([\w.-]+)\s*\]")
_KEY = re.compile(r"\s*([\w.-]+)\s*=")


def load(
    file: Path | None,
    environ: Mapping[str, str] | None = None,
    flags: Mapping[str, object] | None = None,
) -> Config:
    """Reads the file, then applies HOLDFAST_* variables, and then flags, which have dotted names.

    Empty variables and flags that are None count as absent. Raises one ConfigError that lists all errors.
    """
    read = TomlFile.read(file) if file is not None else None
    raw = read.document if read is not None else {}
    places: dict[str, str] = {}
    errors = ErrorCollector()
    for name, text in (environ or {}).items():
        with errors:
            key = _key_of(name)
            if key is not None and text.strip():
                _put(raw, key, text)
                places[key] = name
    for key, value in (flags or {}).items():
        if value is None:
            continue
        if key not in BY_VARIABLE.values():
            suggestion = nearest(key, BY_VARIABLE.values())
            raise ConfigError(
                key, f"no such setting{f'; did you mean {suggestion!r}?' if suggestion else ''}"
            )
        _put(raw, key, value)
        places[key] = ""
    errors.raise_all()
    try:
        return from_mapping(raw)
    except ConfigError as error:
        raise error.placed(
            lambda key: places[key] if key in places else read.place_of(key) if read is not None else ""
        ) from None


def _key_of(variable: str) -> str | None:
    """Returns the key that an environment variable sets, or None. Raises ConfigError for a likely typo."""
    if not variable.startswith(ENVIRONMENT_PREFIX):
        return None
    key = BY_VARIABLE.get(variable)
    if key is None and (error := unknown_variable(variable)) is not None:
        raise error
    return key


def _put(raw: dict[str, Any], key: str, value: object) -> None:
    table, dot, name = key.rpartition(".")
    inner = raw.setdefault(table, {}) if dot else raw
    if isinstance(inner, dict):  # otherwise from_mapping reports the table
        inner[name] = value


@dataclass(frozen=True, slots=True)
class TomlFile:
    """A parsed file, with the lines of its keys for error messages. Create it with `read`."""

    path: Path
    document: dict[str, Any]
    lines: dict[str, int]

    @classmethod
    def read(cls, path: Path) -> Self:
        """Reads and parses the file, and raises ConfigError if it is unreadable or not valid TOML."""
        try:
            text = read_text(path)
            return cls(path, parse_toml(text), _lines_of_keys(text))
        except OSError as error:
            raise ConfigError("", f"cannot read {path}: {error.strerror or error}") from None
        except TomlError as error:
            raise ConfigError("", f"{path} is not valid TOML: {error}") from None
        except TextFileError as error:
            raise ConfigError("", f"cannot read {path}: {error}") from None

    def place_of(self, key: str) -> str:
        """Returns the file and line of a key such as nodes[0].address, or else of its table."""
        while key and key not in self.lines:
            key = key.rpartition("." if key.rfind(".") > key.rfind("[") else "[")[0]
        return f"{self.path}, line {self.lines[key]}" if key else str(self.path)


def _lines_of_keys(text: str) -> dict[str, int]:
    """Returns the line number of each key and table heading.

    Multi-line strings are not recognised, because they are rare.
    """
    lines: dict[str, int] = {}
    tables: Counter[str] = Counter()
    where = ""
    for number, line in enumerate(text.split("\n"), 1):
        if match := _HEADING.match(line):
            name = match[2]
            lines.setdefault(name, number)
            if match[1] == "[[":
                name = f"{name}[{tables[name]}]"
                tables[match[2]] += 1
            lines.setdefault(name, number)
            where = f"{name}."
        elif match := _KEY.match(line):
            lines.setdefault(where + match[1], number)
    return lines
