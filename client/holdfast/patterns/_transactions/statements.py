"""Classifies SQL statements by their effect on a transaction. Unknown statements count as writes."""

from __future__ import annotations

import enum
import re

_FIRST_WORD = re.compile(r"(?:[\s(]|--[^\n]*|/\*.*?\*/)*+(\w+)", re.DOTALL)
_WRITING_WORD = re.compile(r"\b(?:INSERT|(?<!FOR )UPDATE|DELETE|MERGE|INTO|TRUNCATE|CALL)\b", re.IGNORECASE)
_TENANT = re.compile(
    r"""\s*(?:USE\s|SELECT\s+set_config\b|SET\s+(?:SESSION\s+|LOCAL\s+)?"?(?:search_path|SCHEMA|\w+\.))""",
    re.IGNORECASE,
)
_TO = re.compile(r"\bTO\b", re.IGNORECASE)


class Kind(enum.Enum):
    """The effect of an SQL statement on its transaction."""

    BEGIN = enum.auto()
    SAVEPOINT = enum.auto()  # sets or releases one
    UNDO = enum.auto()  # rolls back to a savepoint
    READ = enum.auto()
    WRITE = enum.auto()
    COMMIT = enum.auto()
    ROLLBACK = enum.auto()


_KINDS = {
    **dict.fromkeys(("BEGIN", "START"), Kind.BEGIN),
    **dict.fromkeys(("SAVEPOINT", "RELEASE"), Kind.SAVEPOINT),
    **dict.fromkeys(("COMMIT", "END"), Kind.COMMIT),
    "ROLLBACK": Kind.ROLLBACK,
    **dict.fromkeys(("SELECT", "WITH", "VALUES", "TABLE", "EXPLAIN", "DECLARE", "FETCH", "CLOSE"), Kind.READ),
    **dict.fromkeys(("SHOW", "DESCRIBE", "SET", "RESET", "USE", "PRAGMA"), Kind.READ),
}


def kind_of(statement: object) -> Kind:
    match = _FIRST_WORD.match(statement) if isinstance(statement, str) else None
    if match is None:
        return Kind.WRITE
    word, text = match[1].upper(), match.string
    is_compound = ";" in text.rstrip("; \t\r\n")
    if is_compound and _KINDS.get(word) is not Kind.READ:  # such as a block of PL/SQL
        return Kind.WRITE
    if (is_compound or word in ("WITH", "EXPLAIN")) and _WRITING_WORD.search(text, match.end()):
        return Kind.WRITE
    if word == "ROLLBACK" and _TO.search(text, match.end()):
        return Kind.UNDO
    return _KINDS.get(word, Kind.WRITE)


def savepoint_of(statement: object, kind: Kind) -> str:
    """Returns the name of the savepoint that a statement sets or rolls back to, or an empty string."""
    words = str(statement).upper().rstrip("; ").split() if kind in (Kind.SAVEPOINT, Kind.UNDO) else []
    return words[-1] if words and words[0] != "RELEASE" else ""


def chooses_tenant(statement: object) -> bool:
    """Returns whether a statement selects a schema or database, or sets a row-security variable."""
    return isinstance(statement, str) and _TENANT.match(statement) is not None
