"""The settings and the state of a job that follows a table. See docs/internals/following.md."""

from __future__ import annotations

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from holdfast._shared.device_prefixes import DELETED_PREFIX
from holdfast._shared.text import count_text

KIND: Final = "follow"
COMPARE_EVERY_S: Final = 24 * 3600
MARKER_KEY: Final = DELETED_PREFIX + b"\xfftable"
"""A key whose revision tells the job that its namespace was neither emptied nor restored.

It uses this prefix because programs already skip it.
"""

# Checked when a record is decoded, because any administrator of a namespace can write one.
Count = Annotated[int, Meta(ge=0, le=1 << 53)]


class Order(Struct, frozen=True, kw_only=True):
    """An operator's request, which the job carries out once. Each begins a comparison, unless it uninstalls.

    Attributes:
        incarnation: That of the cluster where it was given. A restored copy of the job ignores it.
        installs: Whether to create the trigger if it is missing.
        takes_over: Whether to take the notes even if the database records another reader.
        confirmed: How many devices or keys the comparison may delete, however implausible that is.
    """

    id: str = ""
    incarnation: int = 0
    installs: bool = False
    uninstalls: bool = False
    takes_over: bool = False
    confirmed: Count = 0


class Settings(Struct, frozen=True, kw_only=True):
    """The options of `holdfast follow create`.

    Attributes:
        table: The table as the user has spelled it, which is how a worker must permit it.
        key: The key column, or "" for the primary key.
        columns: Pairs of a column and its field. No other column reaches a device.
        rate: The most rows that a comparison reads in a second, or None for the default.
        compare_every_s: The time between comparisons, or 0 for none.
    """

    table: str
    key: str = ""
    prefix: str = ""
    devices: bool = False
    columns: tuple[tuple[str, str], ...] = ()
    rate: Annotated[int, Meta(ge=1)] | None = None
    compare_every_s: float = 0
    order: Order = Order()


def section_of(field: str) -> str:
    """Returns "desired" or "labels" for a field of `Settings.columns`."""
    return field.partition("/")[0]


def names_no_setting(settings: Settings) -> bool:
    """Returns whether a job for devices names no column as a setting."""
    return settings.devices and not any(section_of(field) == "desired" for _, field in settings.columns)


def format_of(settings: Settings) -> int:
    """Returns the job's `Job.format`. Workers of 0.7.0 leave 2 alone; they would send all columns."""
    return 2 if names_no_setting(settings) else 1


def kept_keys_text(path: str, count: int) -> str:
    """Explains why a job for cached keys is not current while its `State.unconfirmed` is `count`."""
    compare = f"holdfast follow compare {path}"
    return (
        f"it has kept {count_text(count, 'key')} without a TTL at its prefix, which may be out of date or no"
        f" copies at all. Move them away and run `{compare}`, or delete them with `{compare} --confirm"
        f" {path.partition('/')[2]}`"
    )


class Comparison(Struct, kw_only=True):
    """One pass over the documents and the table.

    Attributes:
        is_needed: Whether changes may have been missed, so that the job is not current until it has ended.
        step: It counts the devices whose rows are gone, removes them, and then stores the rows.
        after: Where the step continues, or None at its start.
        devices: The documents that had a row.
        gone: Those of them whose rows are gone.
        removed: Those of these that it has deleted so far.
        repaired: The rows whose documents were different or missing.
    """

    reason: str
    is_needed: bool
    confirmed: Count = 0
    step: Literal["count", "remove", "rows"] = "count"
    after: str | None = None
    devices: Count = 0
    gone: Count = 0
    removed: Count = 0
    rows: Count = 0
    repaired: Count = 0
    ended_ms: Count = 0


class State(Struct, kw_only=True):
    """What the job has saved.

    Attributes:
        version: The row version of its latest page.
        serial: The number of this save.
        proven: The number of a save before which all commits have arrived, except those of refused rows.
        current_ms: The time up to which all commits have arrived, or 0 before the first fill has ended.
        backlog: About how many notes wait in the database.
        refused: The number of rows that the cluster refuses.
        basis: What must stay the same for the notes to be complete, by the names in opening.py.
        order: The id of the latest order that it has carried out.
        unconfirmed: The number of devices without rows for which it has stopped, or of keys without a TTL
            that it has not invalidated.
        install_sql: What creates the trigger, while that is missing or would miss some changes.
        removal_sql: What removes it.
    """

    version: int = 0
    serial: Count = 0
    proven: Count = 0
    current_ms: Count = 0
    backlog: Count = 0
    refused: Count = 0
    basis: dict[str, str] = {}
    order: str = ""
    comparison: Comparison | None = None
    last_comparison: Comparison | None = None
    unconfirmed: Count = 0
    install_sql: str = ""
    removal_sql: str = ""

    @property
    def has_gap(self) -> bool:
        return self.comparison is not None and self.comparison.is_needed
