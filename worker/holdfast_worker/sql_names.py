"""The syntax in which commands name tables and columns."""

from __future__ import annotations

import re
from typing import Final

NAME: Final = r'"(?:[^"\0]|"")+"|[^".,:=\0][^.,:=\0]*'
PATH: Final = rf"(?:{NAME})(?:\.(?:{NAME}))*"
QUOTING: Final = 'if a name contains . , : or =, put it in double quotes: "a.b"'


def names_of(path: str) -> tuple[str, ...]:
    """Splits a PATH into its names, without their quotes."""
    names = re.findall(NAME, path)
    return tuple(name[1:-1].replace('""', '"') if name[0] == '"' else name for name in names)


def spelled(name: str) -> str:
    """Returns a name as a NAME, in quotes if it needs them."""
    is_plain = re.fullmatch(r'[^".,:=\s][^.,:=]*', name)
    return name if is_plain else '"' + name.replace('"', '""') + '"'


def table_of(text: str) -> tuple[str, str]:
    """Parses `[SCHEMA.]TABLE` into a schema and a table, or raises ValueError."""
    if not re.fullmatch(PATH, text) or len(names := names_of(text)) > 2:
        raise ValueError(f"{text!r} is not TABLE or SCHEMA.TABLE; {QUOTING}")
    return names[0] if len(names) == 2 else "", names[-1]
