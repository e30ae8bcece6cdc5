"""Recognises what Django has declared in SQLite, where a column's type does not tell it."""

from __future__ import annotations


def is_json_field(column: str, creation: str) -> bool:
    """Returns whether a table's CREATE statement has the CHECK with which Django declares a JSONField."""
    name = '"' + column.replace('"', '""') + '"'
    return f"(JSON_VALID({name}) OR {name} IS NULL)" in creation
