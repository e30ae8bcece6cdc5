"""Finds the column or field that names a device, and validates names, for lists and imports."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from holdfast._shared.row_errors import RowError

from holdfast_cli.files.columns import plain
from holdfast_cli.files.devices import cells
from holdfast_cli.files.devices.entries import WarningCallback, shown
from holdfast_cli.files.tables import TOTAL

TITLES: Final = ("device", "deviceid", "thingname", "thingid", "devicename", "thing", "id", "name")
"""The possible titles of the column or field that names the device, in order of preference."""
USUAL_TITLE: Final = re.compile(
    "devices?|things?"
    "|(dev|device|thing|client|host)?(ids?|names?|serial(number|no)?s?|eui|macaddress|imei|uuid)"
)
"""Matches the `plain` form of likely titles, for warnings and errors. It never selects a column."""
RENAME: Final = "to choose another, call it `device`"
_COMMENT: Final = re.compile(r"# |```|\(\d+ rows?\)\Z")
_EXPONENT: Final = re.compile(r"\d([.,]\d+)?[eE]\+\d{2,3}")
_MAY_BE_ALTERED: Final = re.compile(r"[1-9]\d{14}0{3,}|\d+[.,]0+|\d{1,3}(,\d{3})+")
"""Matches numbers that a spreadsheet may have cut to 15 digits, or given decimals or separators."""


def best_title(titles: Sequence[str], kind: str, advice: str, warn: WarningCallback) -> str | None:
    """Returns the title most likely to name the devices, or None.

    Warns unless the choice is certain. `kind` is "column" or "field".
    """
    simple = [plain(title) for title in titles]
    at = next((simple.index(title) for title in TITLES if title in simple), None)
    if at is None:
        return None
    others = [it for index, it in enumerate(titles) if index != at and USUAL_TITLE.fullmatch(simple[index])]
    if others or simple[at] != "device":
        passed_over = f", not {' or '.join(map(shown, others))}" if others else ""
        warn(f"the {kind} {shown(titles[at])} names the devices{passed_over}; {advice}")
    return titles[at]


def refuse_comment(cell: str) -> None:
    """Raises RowError if the cell is a comment or begins a row of totals."""
    if _COMMENT.match(cell) or TOTAL.match(cell):
        raise RowError(
            f"{shown(cell)} is a comment or a row of totals, not a device",
            'remove the line, or write a name as ="NAME"',
        )


def name_in(cell: str, warn: WarningCallback) -> str:
    """Returns the device name in a cell. Raises RowError for a comment or a spreadsheet artifact."""
    refuse_comment(cell)
    if _EXPONENT.fullmatch(cell):
        raise RowError(f"{cell} is a long number that a spreadsheet has rounded", "format the column as text")
    if _MAY_BE_ALTERED.fullmatch(cell):
        warn("a name looks like a number that a spreadsheet has rounded or reformatted: check its digits")
    return cells.text_of(cell)
