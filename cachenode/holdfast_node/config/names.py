"""Recognises setting names, and suggests the intended name for an unknown one."""

from __future__ import annotations

import difflib
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from holdfast_node.config.errors import ConfigError
from holdfast_node.config.settings import SETTINGS, environment_name, settings_of

TABLES = ("raft", "wal", "tls", "auth", "audit", "web")
LISTS = ("nodes", "namespaces")

BY_VARIABLE = {environment_name(s.name): s.name for s in SETTINGS if "[]" not in s.name}
_REMOVED = {"initial_level": "a new cluster always starts at the highest feature level"}
"""Why the settings of the previous release that no longer exist are not needed."""
_HEADINGS = {**{name: f"[{name}]" for name in TABLES}, **{name: f"[[{name}]]" for name in LISTS}}


def nearest(name: str, known: Iterable[str], similarity: float = 0.5) -> str | None:
    """Returns the most similar known name or None, ignoring case and treating - as _."""
    plain = {_normalize(other): other for other in known}
    matches = difflib.get_close_matches(_normalize(name), plain, 1, similarity)
    return plain[matches[0]] if matches else None


def is_table(value: Any) -> bool:
    """Returns whether a value was written as [name] or [[name]]."""
    return isinstance(value, Mapping) or (
        isinstance(value, list) and bool(value) and all(isinstance(row, Mapping) for row in value)
    )


def unknown_key(where: str, name: str, value: Any, known: Collection[str]) -> ConfigError:
    """Builds the error for an unknown key in the table with the prefix `where`, such as "raft."."""
    key = f"{where}{name}"
    if key in _REMOVED:
        return _removed(key, key)
    if is_table(value):
        table = nearest(name, _HEADINGS)
        return ConfigError(key, f"no such table{f'; did you mean {_HEADINGS[table]}?' if table else ''}")
    elsewhere = _heading_with(_normalize(name)) if _normalize(name) not in known else None
    if elsewhere is not None:
        return ConfigError(key, f"no such setting here; {elsewhere}")
    suggestion = nearest(name, known)
    return ConfigError(key, f"no such setting{f'; did you mean {suggestion!r}?' if suggestion else ''}")


def unknown_variable(name: str) -> ConfigError | None:
    """Returns an error if an unknown HOLDFAST_* variable was removed, or resembles a known one.

    Other variables are assumed to belong to another program.
    """
    for key in _REMOVED:
        if name == environment_name(key):
            return _removed(name, key)
    suggestion = nearest(name, BY_VARIABLE, 0.9)
    return (
        ConfigError(name, f"no such environment variable; did you mean {suggestion!r}?")
        if suggestion
        else None
    )


def _removed(name: str, key: str) -> ConfigError:
    return ConfigError(name, f"no longer exists, because {_REMOVED[key]}: remove it")


def _heading_with(name: str) -> str | None:
    """Returns a hint that says where the setting belongs, or None if there is no single place."""
    if name in settings_of(""):
        return f"{name} belongs at the top of the file, above the first [table]"
    tables = [table for table in (*TABLES, *LISTS) if name in _fields(table)]
    return f"it belongs below {_HEADINGS[tables[0]]}" if len(tables) == 1 else None


def _fields(table: str) -> Collection[str]:
    return settings_of(f"{table}." if table in TABLES else f"{table}[].")


def _normalize(name: str) -> str:
    return name.strip().lower().replace("-", "_").replace(" ", "_")
