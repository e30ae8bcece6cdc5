"""Turns the options of `holdfast follow create` into a job's settings."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import click
import msgspec
from holdfast._shared.jobs.tables import COMPARE_EVERY_S, ColumnName, Order, Settings, section_of
from holdfast_worker import sql_names
from holdfast_worker.follow.conditions import column_of

from holdfast_cli.follow import job_file

_COLUMN: Final = re.compile(
    rf"\s*((?:(?:{sql_names.NAME})\.)?(?:{sql_names.NAME}))(?:=([^,\0]+))?(?:,(?=.)|\Z)"
)
_LIKE_A_QUERY: Final = re.compile(r'(?is)[^"]*(\bselect\s|\sjoin\s|,).*')


@dataclass(frozen=True, kw_only=True)
class CreateOptions:
    """The options of `holdfast follow create`. One that was left out is None, False or empty."""

    name: str
    namespace: str
    destination: str | None
    file: Path | None
    table: str | None
    query: str | None
    key: str | None
    prefix: str | None
    devices: bool
    columns: tuple[str, ...]
    labels: tuple[str, ...]
    compare_every_s: float | None
    rate: int | None
    install: bool
    take_over: bool
    replace: bool
    dry_run: bool
    no_wait: bool


def settings_of(asked: CreateOptions, replaced: Settings | None) -> Settings:
    """Returns the settings, with those of `replaced` for what was left out. Raises click.UsageError."""
    is_for_devices = asked.devices or asked.file is not None
    compare_every_s = COMPARE_EVERY_S if is_for_devices else 0
    kept = replaced or Settings(table=asked.name, compare_every_s=compare_every_s)
    return msgspec.structs.replace(
        _from_file(asked, asked.file) if asked.file else _from_options(asked, kept),
        rate=kept.rate if asked.rate is None else asked.rate or None,
        compare_every_s=kept.compare_every_s if asked.compare_every_s is None else asked.compare_every_s,
        order=Order(installs=asked.install, takes_over=asked.take_over),
    )


def _from_file(asked: CreateOptions, file: Path) -> Settings:
    if asked.table or asked.query or asked.key or asked.prefix or asked.columns or asked.labels:
        raise click.UsageError(
            "the file states the table, the key, the prefix and the columns: leave out their options"
        )
    return job_file.read(file)


def _from_options(asked: CreateOptions, kept: Settings) -> Settings:
    table, devices = asked.table or kept.table, asked.devices or kept.devices
    prefix = kept.prefix if asked.prefix is None else asked.prefix
    if asked.query or _LIKE_A_QUERY.fullmatch(table):
        raise click.UsageError(
            "a job follows no query, because it needs a trigger on each table: give --table, or state joins"
            " and conditions in a file, for --file"
        )
    if not devices and not prefix:
        raise click.UsageError(
            "give --devices, or the --prefix of the cached keys that the table invalidates"
        )
    if not devices and (asked.columns or asked.labels or asked.compare_every_s or asked.rate):
        raise click.UsageError("--column, --label, --compare-every and --rate need --devices")
    try:
        sql_names.table_of(table)
    except ValueError as flaw:
        raise click.UsageError(str(flaw)) from None
    key = _key_of(asked.key) if asked.key else kept.key
    columns = _mapping_of(asked, kept)
    return msgspec.structs.replace(
        kept, table=table, key=key, prefix=prefix, devices=devices, columns=columns
    )


def _key_of(text: str) -> str | tuple[str, ...]:
    names = []
    for name, _ in _columns_of([text], "desired"):
        if not isinstance(name, str):
            raise click.UsageError(f"--key has only columns of the main table; {sql_names.QUOTING}")
        names.append(name)
    return names[0] if len(names) == 1 else tuple(names)


def _mapping_of(asked: CreateOptions, kept: Settings) -> tuple[tuple[ColumnName, str], ...]:
    """The settings and the labels are each replaced as a whole, or kept."""
    named = _columns_of(asked.columns, "desired") + _columns_of(filter(None, asked.labels), "labels")
    sections = {section_of(field) for _, field in named}
    if asked.labels:
        sections.add("labels")
    return (*(each for each in kept.columns if section_of(each[1]) not in sections), *named)


def _columns_of(texts: Iterable[str], section: str) -> list[tuple[ColumnName, str]]:
    """Parses lists of COLUMN[=FIELD]. A field lies in `section`, unless it begins with a section's name."""
    columns = []
    for text in texts:
        at = 0
        while at < len(text) or not at:
            if not (match := _COLUMN.match(text, at)):
                raise click.UsageError(f"{text!r} is not COLUMN[=FIELD]; {sql_names.QUOTING}")
            name, at = column_of(match[1]), match.end()
            field = match[2] or sql_names.names_of(match[1])[-1].replace("~", "~0").replace("/", "~1")
            is_whole = section_of(field) in ("desired", "labels")
            columns.append((name, field if is_whole else f"{section}/{field}"))
    return columns
