"""Reads a TOML file, and remembers the lines of its keys for error messages."""

from __future__ import annotations

import re
import tomllib
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from holdfast._shared.text_files import TextFileError, read_text

from holdfast_node.config.problems import ConfigError
from holdfast_node.config.toml_mistakes import explain

_HEADING = re.compile(r"\s*(\[\[?)\s*([\w.-]+)\s*\]")
_KEY = re.compile(r"\s*([\w.-]+)\s*=")


@dataclass(frozen=True, slots=True)
class TomlFile:
    """A parsed file. Create it with `read`."""

    path: Path
    document: dict[str, Any]
    lines: dict[str, int]

    @classmethod
    def read(cls, path: Path) -> Self:
        """Raises ConfigError if the file cannot be read or is not valid TOML."""
        try:
            text = read_text(path)
            return cls(path, tomllib.loads(text), _lines_of_keys(text))
        except OSError as problem:
            raise ConfigError("", f"cannot read {path}: {problem.strerror or problem}") from None
        except tomllib.TOMLDecodeError as problem:
            raise ConfigError("", f"{path} is not valid TOML: {explain(text, str(problem))}") from None
        except TextFileError as problem:
            raise ConfigError("", f"cannot read {path}: {problem}") from None
        except ValueError:
            raise ConfigError("", f"cannot read {path}: a number has thousands of digits") from None
        except RecursionError:
            raise ConfigError("", f"cannot read {path}: its lists or tables are nested too deeply") from None

    def place_of(self, key: str) -> str:
        """The file and the line of a key such as nodes[0].address, or of its table if it is missing there."""
        while key and key not in self.lines:
            key = key.rpartition("." if key.rfind(".") > key.rfind("[") else "[")[0]
        return f"{self.path}, line {self.lines[key]}" if key else str(self.path)


def _lines_of_keys(text: str) -> dict[str, int]:
    """The line of each key and table heading. Text of several lines is not recognised: such keys are rare."""
    lines: dict[str, int] = {}
    tables: Counter[str] = Counter()
    where = ""
    for number, line in enumerate(text.split("\n"), 1):
        if found := _HEADING.match(line):
            name = found[2]
            lines.setdefault(name, number)
            if found[1] == "[[":
                name = f"{name}[{tables[name]}]"
                tables[found[2]] += 1
            lines.setdefault(name, number)
            where = f"{name}."
        elif found := _KEY.match(line):
            lines.setdefault(where + found[1], number)
    return lines
