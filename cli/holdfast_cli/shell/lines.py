"""Cuts text into lines and words as sh does, without variables, patterns and pipes."""

from __future__ import annotations

import re
import shlex
from typing import Final

from holdfast._shared.text_files import undecoded

# Matches unquoted JSON and Windows paths, which would lose their quotes or backslashes. It is applied to a
# line whose quoted parts have been shortened to their first character.
_MANGLED: Final = re.compile(r'[{\[,]"|(?<!\\)\\\w')
_QUOTED: Final = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*\"""", re.DOTALL)
_OPERATORS: Final = frozenset(("|", ">", ">>", "<", "&&", "||", ";", "&"))
_LINE: Final = re.compile(rf"[ \t]*#[^\n]*|(?:{_QUOTED.pattern}|[^\n])+", re.DOTALL)


def lines_of(text: str) -> list[str]:
    """Splits pasted text into non-blank command lines.

    A line break inside quotes or after a backslash does not end a line.
    """
    lines = (line for line in _LINE.findall(text) if line.strip())
    return [_QUOTED.sub(lambda quoted: "" if quoted[0] == "\\\n" else quoted[0], line) for line in lines]


def words_of(line: str) -> list[str]:
    """Splits a line into words, or returns [] for a comment. Raises ValueError for bad syntax."""
    if line.lstrip().startswith("#"):
        return []
    if unreadable := undecoded(line):
        raise ValueError(unreadable)
    try:
        words = shlex.split(line)
    except ValueError as error:
        text = str(error).lower()
        raise ValueError(f"{text}: quote the whole word, or write \\ before a single quote") from None
    if match := _MANGLED.search(_QUOTED.sub(lambda quoted: quoted[0][: 1 + (quoted[0][0] == "\\")], line)):
        lost = "backslashes" if match[0][0] == "\\" else "quotes"
        raise ValueError(
            f"a word would lose its {lost}: write it in single quotes, as '{{\"a\": 1}}' or 'C:\\x'"
        )
    if operators := _OPERATORS.intersection(_QUOTED.sub("_", line).split()):
        operator = min(operators)
        raise ValueError(
            f"this shell has no {operator}: quote it, or run `holdfast ...` outside of the shell"
        )
    return words[1:] if words[:1] == ["holdfast"] else words
