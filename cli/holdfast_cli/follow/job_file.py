"""Reads the TOML file that states a job for devices.

It refuses every name that it does not know, so that a misspelt `where` never means all rows.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import click
import msgspec
from holdfast._shared.jobs.tables import CONDITIONS_MAX, JOINS_MAX, ColumnName, Join, Settings
from holdfast._shared.text import printable
from holdfast._shared.text_files import TextFileError, read_text
from holdfast._shared.toml_text import TomlError, parse_toml
from holdfast_worker import sql_names
from holdfast_worker.follow import conditions

BYTES_MAX: Final = 64 << 10
WHOLE: Final = "*"
"""Stands for all settings or labels, from a JSON column."""
_ON: Final = re.compile(rf"\s*({conditions.COLUMN})\s*=\s*({conditions.COLUMN})\s*")
_NAMES: Final = "the file has table, key, prefix and where, and then [join.NAME], [settings] and [labels]"


class _Join(msgspec.Struct, forbid_unknown_fields=True):
    on: str
    table: str = ""


class _File(msgspec.Struct, forbid_unknown_fields=True):
    table: str
    settings: dict[str, Any]
    key: str | list[str] = []
    prefix: str = ""
    where: str | list[str] = []
    join: dict[str, Any] = {}
    labels: dict[str, Any] = {}


def read(file: Path) -> Settings:
    """Returns what a file states, or stdin if the file is `-`. Raises click.UsageError."""
    try:
        text = read_text(sys.stdin.buffer if str(file) == "-" else file, bytes_max=BYTES_MAX)
        return _settings_of(msgspec.convert(parse_toml(text), _File))
    except TomlError as error:
        raise click.UsageError(f"{printable(str(file))}: not TOML: {error}") from None
    except msgspec.ValidationError as error:
        problem = f"{error}: {_NAMES}"
    except (TextFileError, ValueError) as error:
        problem = str(error)
    raise click.UsageError(printable(f"{file}: {problem}"))


def _settings_of(file: _File) -> Settings:
    sql_names.table_of(file.table)
    where = _texts(file.where)
    if len(file.join) > JOINS_MAX or len(where) > CONDITIONS_MAX:
        raise ValueError(f"a job has at most {JOINS_MAX} joins and {CONDITIONS_MAX} conditions")
    if not (desired := [*_fields(file.settings, "desired")]):
        raise ValueError('[settings] is empty: name a column for each, as in brightness = "brightness"')
    columns = (*desired, *_fields(file.labels, "labels"))
    for column in [*(name for name, _ in columns), *(conditions.condition_of(it).column for it in where)]:
        if isinstance(column, tuple) and column[0] not in file.join:
            advice = f"add [join.{column[0]}], or name a column of {file.table} by itself"
            raise ValueError(f"{conditions.spelled(column)} names no join: {advice}")
    key = tuple(map(_key_column, _texts(file.key)))
    joins = tuple(_join_of(name, stated) for name, stated in sorted(file.join.items()))
    return Settings(
        table=file.table, key=key[0] if len(key) == 1 else key or "", prefix=file.prefix, devices=True,
        columns=columns, joins=joins, where=tuple(where),
    )  # fmt: skip


def _texts(stated: str | list[str]) -> list[str]:
    return [stated] if isinstance(stated, str) else stated


def _key_column(text: str) -> str:
    if not isinstance(column := conditions.column_of(text), str):
        raise ValueError(f"the key has only columns of the main table, and not {text}")  # noqa: TRY004
    return column


def _join_of(name: str, stated: Any) -> Join:
    shape = f'[join.{name}] has table = "TABLE" and on = "{name}.COLUMN = COLUMN"'
    try:
        join = msgspec.convert(stated, _Join)
    except msgspec.ValidationError as error:
        raise ValueError(f"{error}: {shape}. Put the lines for the whole job above the first [") from None
    sides = [*map(conditions.column_of, match.groups())] if (match := _ON.fullmatch(join.on)) else []
    own = [each[1] for each in sides if isinstance(each, tuple) and each[0] == name]
    main = [each for each in sides if isinstance(each, str)]
    if not (own and main):
        raise ValueError(f"{join.on!r} does not join one column to one of the main table: {shape}")
    sql_names.table_of(join.table or name)
    return Join(name=name, table=join.table or name, column=own[0], main_column=main[0])


def _fields(stated: dict[str, Any], parent: str) -> Iterator[tuple[ColumnName, str]]:
    """Yields each column with its field. A table of TOML, like a slash in a name, nests a setting."""
    for name, value in stated.items():
        field = parent if name == WHOLE else f"{parent}/{name}"
        if isinstance(value, dict):
            yield from _fields(value, field)
            continue
        texts = value if isinstance(value, list) else [value]
        if name == "where" and any(re.search(r"[=<>]|\sis\s", str(each), re.IGNORECASE) for each in texts):
            raise ValueError(f"`where` has become {field}: put it above the first [")
        if not texts or not all(isinstance(each, str) for each in texts):
            raise ValueError(
                f'{field} needs a column in quotes, or a list such as ["own", "customer.default"]'
            )
        yield from ((conditions.column_of(each), field) for each in texts)
