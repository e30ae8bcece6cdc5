"""Turns the options of `holdfast follow create` into a job's settings."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

import click
from holdfast._shared.jobs.tables import COMPARE_EVERY_S, Order, Settings, section_of
from holdfast_worker import sql_names

_COLUMN: Final = re.compile(rf"\s*({sql_names.NAME})(?:=([^,\0]+))?(?:,(?=.)|\Z)")
_LIKE_A_QUERY: Final = re.compile(r'(?is)[^"]*(\bselect\s|\sjoin\s|,).*')


@dataclass(frozen=True, kw_only=True)
class CreateOptions:
    """The options of `holdfast follow create`. One that was left out is None, False or empty."""

    name: str
    namespace: str
    destination: str | None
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
    no_wait: bool


def settings_of(asked: CreateOptions, replaced: Settings | None) -> Settings:
    """Returns the settings, with those of `replaced` for what was left out. Raises click.UsageError."""
    kept = replaced or Settings(table=asked.name, compare_every_s=COMPARE_EVERY_S * asked.devices)
    table, devices = asked.table or kept.table, asked.devices or kept.devices
    prefix = kept.prefix if asked.prefix is None else asked.prefix
    if asked.query or _LIKE_A_QUERY.fullmatch(table):
        raise click.UsageError(
            "a job follows one table, and no query or join, because its trigger sees only that table's"
            " changes: give --table, and choose from its columns with --column"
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
    if len(keys := _columns_of([asked.key] if asked.key else [], "desired")) > 1:
        raise click.UsageError("--key must be one column. Add a generated column that joins these")
    return Settings(
        table=table, key=keys[0][0] if keys else kept.key, prefix=prefix, devices=devices,
        columns=_mapping_of(asked, kept),
        rate=kept.rate if asked.rate is None else asked.rate or None,
        compare_every_s=kept.compare_every_s if asked.compare_every_s is None else asked.compare_every_s,
        order=Order(installs=asked.install, takes_over=asked.take_over),
    )  # fmt: skip


def _mapping_of(asked: CreateOptions, kept: Settings) -> tuple[tuple[str, str], ...]:
    """The settings and the labels are each replaced as a whole, or kept."""
    named = _columns_of(asked.columns, "desired") + _columns_of(filter(None, asked.labels), "labels")
    sections = {section_of(field) for _, field in named}
    if asked.labels:
        sections.add("labels")
    return (*(each for each in kept.columns if section_of(each[1]) not in sections), *named)


def _columns_of(texts: Iterable[str], section: str) -> list[tuple[str, str]]:
    """Parses lists of COLUMN[=FIELD]. A field lies in `section`, unless it begins with a section's name."""
    columns = []
    for text in texts:
        at = 0
        while at < len(text) or not at:
            if not (match := _COLUMN.match(text, at)):
                raise click.UsageError(f"{text!r} is not COLUMN[=FIELD]; {sql_names.QUOTING}")
            (name,), at = sql_names.names_of(match[1]), match.end()
            field = match[2] or name.replace("~", "~0").replace("/", "~1")
            is_whole = section_of(field) in ("desired", "labels")
            columns.append((name, field if is_whole else f"{section}/{field}"))
    return columns
